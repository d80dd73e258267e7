"""Checks what a backup contains while the cluster changes, and what a restore adds."""

import collections
import json
import shutil
import subprocess
import threading

import confluent_kafka as ck
import pika
import pytest
from secured import GRPC, HOST, PATIENCE, PROGRAM, Servers, password_login, wait_for
from simple_store import SimpleStore

S3 = "s3://backups/cluster"
COMPACTED = "--config cleanup.policy=compact --config max.compaction.lag.ms=1 --config delete.retention.ms=0"


class Node:
    """A cluster of one node without security. Its commands run in `home`."""

    def __init__(self, servers, home, store):
        self.servers, self.home = servers, home
        self.env = {"DURAMEN_SERVERS": servers.addresses(GRPC), **store.variables()}

    def __call__(self, line, lines=(), code=0):
        """Runs a command, and returns the lines of its result. `self.notes` gets its stderr."""
        stdin = "".join(f"{it}\n" for it in lines)
        options = dict(cwd=self.home, env=self.env, capture_output=True, text=True, timeout=PATIENCE, umask=0o022)
        done = subprocess.run([PROGRAM, *line.split()], input=stdin, **options)
        assert done.returncode == code, f"{line}: {done.stdout}{done.stderr}"
        self.notes = done.stderr
        return done.stdout.splitlines()

    def json(self, line):
        return json.loads(self(f"{line} --json")[0])

    def create(self, *topics, options="--partitions 1"):
        for topic in topics:
            self(f"topic create {topic} --replicas 1 {options}")

    def work(self, queue, options=""):
        return self(f"queue work {queue} --idle-exit 1 {options} -- /bin/sh -c /bin/cat")

    def transaction(self, name):
        producer = ck.Producer({**self.servers.kafka(), "transactional.id": name, "transaction.timeout.ms": 900_000})
        producer.init_transactions(PATIENCE)
        return producer


@pytest.fixture
def store():
    with SimpleStore() as store:
        yield store
        store.shutdown()


def start(name, tmp_path, store):
    (tmp_path / name).mkdir()
    with Servers(tmp_path / name, 1) as servers:
        servers.start([1], mode="off")
        yield Node(servers, tmp_path, store)


@pytest.fixture
def old(tmp_path, store):
    yield from start("old", tmp_path, store)


@pytest.fixture
def new(tmp_path, store):
    yield from start("new", tmp_path, store)


def back_up_around(old, store, disturb):
    """Makes a backup that reads the groups and queues, copies a-out, waits for `disturb`, and copies c-in.

    The four partitions of b-hold occupy all jobs of the backup. Each gets a record during its first
    upload, and its second upload waits.
    """
    old.create("b-hold", options="--partitions 4")
    for partition in range(4):
        old(f"produce b-hold --partition {partition}", ["first"])
    hold, uploads, done = old.json("topic describe b-hold")["id"], collections.Counter(), []
    barrier = threading.Barrier(4, lambda: done.append(disturb()), PATIENCE)

    def on_upload(key):
        if hold in key:
            partition = key.split("/")[-2]
            uploads[partition] += 1
            if uploads[partition] == 1:
                old(f"produce b-hold --partition {partition}", ["second"])
            else:
                barrier.wait()

    store.on_upload = on_upload
    old(f"backup {S3}")
    assert len(done) == 1
    found = old.json(f"verify {S3}")
    assert found["sound"] and not found.get("warnings")


def numbers(start, end):
    return [str(it) for it in range(start, end)]


@pytest.mark.parametrize("committed, end", [(5, 20), (5, 30), (0, 30)])
def test_records_that_a_group_deletes_during_a_backup_are_saved_or_processed(old, new, store, committed, end):
    def process(count):
        old("produce a-out", old(f"consume c-in --group app --count {count}"))

    def disturb():
        old("produce c-in", numbers(20, end))
        process(end - committed)
        old(f"topic delete-records c-in --partition 0 --before {end} --yes")

    old.create("a-out", "c-in")
    old("produce c-in", numbers(0, 20))
    if committed:
        process(committed)
    back_up_around(old, store, disturb)
    new(f"restore {S3}")
    assert new("consume a-out") + new("consume c-in --group app") == numbers(0, end)


@pytest.mark.parametrize("end", [10, 15])
def test_messages_that_are_compacted_during_a_backup_are_saved_or_processed(old, new, store, end):
    def disturb():
        old("produce c-in --key k", numbers(10, end))
        old(f"queue work jobs --count {end} --output a-out -- /bin/cat")
        wait_for(lambda: len(old("consume c-in")) == 1)

    old.create("a-out")
    old.create("c-in", options=f"--partitions 1 {COMPACTED}")
    old("queue create jobs --topic c-in")
    old("produce c-in --key k", numbers(0, 10))
    back_up_around(old, store, disturb)
    new(f"restore {S3}")
    new.work("jobs", "--output a-out")
    assert sorted(filter(None, new("consume a-out")), key=int) == numbers(0, end)


def test_key_whose_tombstone_expires_during_a_backup_stays_deleted(old, new, store):
    def disturb():
        old("produce c-in --key gone -Z", [""])
        old("produce c-in --key kept", ["last"])
        wait_for(lambda: old("consume c-in") == ["last"])

    old.create("a-out")
    old.create("c-in", options=f"--partitions 1 {COMPACTED}")
    old("produce c-in --key gone", ["value"])
    back_up_around(old, store, disturb)
    new(f"restore {S3}")
    assert new("consume c-in") == ["last"]


def test_group_that_had_lost_its_records_before_a_backup_does_not_fail_it(old):
    old.create("t")
    old("produce t", numbers(0, 10))
    old("consume t --group abandoned --count 2")
    old("topic delete-records t --partition 0 --before 8 --yes")
    assert old.json("backup dir")["records"] == 2
    assert old.json("verify dir")["warnings"] == []


def test_open_transaction_is_named_and_can_be_left_out(old, new):
    old.create("t")
    old("produce t", ["before"])
    producer = old.transaction("slow one")
    producer.begin_transaction()
    producer.produce("t", b"open")
    producer.flush()
    old("produce t", ["behind"])
    consumer = ck.Consumer({**old.servers.kafka(), "group.id": "ahead"})
    consumer.commit(offsets=[ck.TopicPartition("t", 0, 3)], asynchronous=False)

    old("backup dir --transaction-wait 18446744073709551615s1000ms", code=2)
    old("backup dir --transaction-wait 6s", code=1)
    waiting, error = [line for line in old.notes.splitlines() if "holds back" in line]
    for part in ['"slow one" (open, age ', "t-0 at offset 1", "duramen txn abort 'slow one'", "--last-stable"]:
        assert part in waiting and part in error
    saved = old.json("backup dir --last-stable --transaction-wait 0s")
    assert saved["left_out"] == [{"topic": "t", "partition": 0, "start": 1, "end": 3}] and "slow one" in old.notes
    assert "t-0 leaves out the offsets 1 to 2" in old.json("verify dir")["warnings"][0]
    new("restore dir")
    assert "t-0 leaves out the offsets 1 to 2" in new.notes
    new("produce t", ["restored"])
    assert new("consume t") == ["before", "restored"] and new("consume t --group ahead") == ["restored"]

    producer.commit_transaction()
    assert old.json("backup dir")["left_out"] == []
    new("topic delete t --yes")
    new("restore dir")
    assert new("consume t") == ["before", "open", "behind"]


def test_size_of_a_backup_does_not_follow_removed_batches(old, new):
    old.create("t", options=f"--partitions 1 {COMPACTED}")
    producer = old.transaction("changelog")
    for number in range(100):
        producer.begin_transaction()
        producer.produce("t", str(number), "key")
        producer.flush()
        producer.abort_transaction() if number % 10 == 5 else producer.commit_transaction()
    wait_for(lambda: old("consume t") == ["99"])
    assert old.json("backup dir")["total_bytes"] < 300
    assert old.json("backup dir")["copied_bytes"] == 0
    assert new.json("restore dir")["copied_bytes"] < 300
    assert new("consume t --print-offset") == old("consume t --print-offset")


def test_single_topics_are_restored_beside_others(old, new):
    old.create("a", "b", "c")
    old("queue create jobs --topic a --topic b")
    for topic in "abc":
        old(f"produce {topic}", [f"{topic}1", f"{topic}2"])
        old(f"consume {topic} --group app --count 1")
    old("backup dir")

    # The cluster of the backup has lost one topic of the queue, and has gone on with the other.
    old("topic delete a --yes")
    assert old.work("jobs") == ["b1b2"] and old("consume b --group app") == ["b2"]
    old("restore dir --topic a --topic typo", code=1)
    assert 'no topic "typo"' in old.notes
    assert old.json("restore dir --topic a")["topics"] == 1
    assert old.work("jobs") == ["a1a2"]
    assert old("consume a --group app") == ["a2"] and old("consume b --group app") == []

    new.create("c")
    new("queue create jobs --topic c")
    for line, refusal in [("", 'topic "c" exists'), ("--topic a", 'queue "jobs" exists')]:
        new(f"restore dir {line}", code=1)
        assert refusal in new.notes
    new("topic describe a", code=1)
    new("restore dir --topic a --no-queues --no-groups")
    assert new.work("jobs") == [] and new("consume a --group app") == ["a1", "a2"]

    new("topic delete a --yes")
    new("queue delete jobs --yes")
    for topic in "aab":
        new(f"restore dir --topic {topic}")
    assert sorted(new.work("jobs")[0][::2]) == list("aabb") and new("consume c") == []


def test_queue_that_loses_its_dead_letter_topic_is_named(old, new):
    old.create("orders", "dlq")
    old("queue create jobs --topic orders --set dead.letters=dlq")
    old("backup dir")
    new.create("dlq")
    new("restore dir --topic orders")
    assert "duramen queue alter jobs --set 'dead.letters=dlq'" in new.notes


def test_queue_with_sessions_that_reads_another_topic_stops_a_restore_at_once(old):
    old.create("carts", "other")
    old("queue create carts --topic carts --set sessions=on")
    old("backup dir")
    old("topic delete carts --yes")
    old("queue alter carts --topic other")
    old("restore dir --topic carts", code=1)
    assert "has sessions, and reads another topic" in old.notes
    old("backup dir")


def test_amqp_exchanges_route_after_a_restore(tmp_path):
    def connect(servers):
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, servers.port(2, GRPC)))

    for name in ["old", "new"]:
        (tmp_path / name).mkdir()
    with Servers(tmp_path / "old", 1) as old, Servers(tmp_path / "new", 1) as new:
        for servers in [old, new]:
            servers.start([1], mode="off", options=lambda _: f"--amqp-listen {HOST}:{servers.port(2, GRPC)}")
        with connect(old) as connection:
            channel = connection.channel()
            channel.exchange_declare("work", durable=True)
            channel.queue_declare("jobs", durable=True)
            for exchange in ["work", "amq.topic"]:
                channel.queue_bind("jobs", exchange, "key")
        old.run("backup ../dir", login="")
        for _ in range(2):
            new.run("restore ../dir", login="")
        assert "exchange" not in new.printed
        with connect(new) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for exchange in ["work", "amq.topic"]:
                channel.basic_publish(exchange, "key", exchange, mandatory=True)
                assert wait_for(lambda: channel.basic_get("jobs", auto_ack=True)[2]) == exchange.encode()


def test_users_acls_and_quotas_are_copied_only_on_request(tmp_path):
    for name in ["old", "new"]:
        (tmp_path / name).mkdir()
    with Servers(tmp_path / "old", 1) as old, Servers(tmp_path / "new", 1) as new:
        old.start_secured().create_user("shop")
        old.create_topic("shop")
        old.json("user key create shop --out ../shop.key")
        old.json("user key create shop --signing --out ../signing.key")
        old.json("user key create admin --out ../admin.key")
        old.run("quota set --for shop --requests 500 --fetch-bytes 7000")
        for resource in ["describe --cluster", "read,describe-configs --topic *"]:
            old.run(f"acl add --for shop --allow {resource}")
        assert not old.json("backup ../dir", password_login("shop"))["security"]
        assert "no permission for alter" in old.run("backup ../dir --security", password_login("shop"), code=1)
        assert not (tmp_path / "dir/security").exists()
        assert old.json("backup ../dir --security")["security"] and "skipped 1 signing key" in old.printed

        new.start_secured().run("quota set --for shop --requests 9")
        assert "without --security" in new.run("restore ../dir --number 1 --security", code=1)
        new.run("restore ../dir")
        assert new.json("acl list") == []
        for _ in range(2):
            assert new.json("restore ../dir --security")["security"]
        assert 'user "admin" exists' in new.printed and 'user "shop" exists' not in new.printed
        assert new.json("acl list") == old.json("acl list")
        [quota] = new.json("quota list")
        assert (quota["requests"], quota["fetch_bytes"]) == (9, 7000)
        shutil.copy(old.home / "shop.password", new.home)
        new.run("consume shop", password_login("shop"))
        for key, code in [("shop", 0), ("signing", 1), ("admin", 1)]:
            new.run("consume shop", f"--tls-ca ca.pem --token-file ../{key}.key", code)
        assert "export the users" in str(old.audit()) and "create user" in str(new.audit()[-8:])

        assert old.json("verify ../dir", login="")["sound"]
        old.run("backup ../dir --keep 1")
        assert not list((tmp_path / "dir/security").iterdir())


def test_users_acls_and_quotas_are_saved_and_restored_alone(tmp_path):
    for name in ["old", "new"]:
        (tmp_path / name).mkdir()
    with Servers(tmp_path / "old", 1) as old, Servers(tmp_path / "new", 1) as new:
        old.start_secured().create_user("shop")
        old.create_topic("shop")
        old.run("backup ../all --security")
        new.start_secured().create_topic("shop")
        assert "--security-only" in new.run("restore ../all --security", code=1)

        old.run("quota set --for shop --requests 500")
        assert old.json("backup ../users --security-only")["topics"] == 0
        assert old.json("verify ../users", login="")["sound"]
        for mixed in ["../all --security-only", "../users"]:
            assert "use a new one" in old.run(f"backup {mixed} --keep 1", code=1)

        assert "--security-only" in new.run("restore ../users", code=1)
        assert new.json("restore ../all --security-only")["topics"] == 0
        shutil.copy(old.home / "shop.password", new.home)
        new.run("consume shop", password_login("shop"))
        new.run("restore ../users --security-only")
        assert [it["requests"] for it in new.json("quota list")] == [500]


def test_backup_does_not_wait_for_a_transaction_that_begins_during_its_last_pass(old, store):
    def disturb():
        producer.begin_transaction()
        producer.produce("c-in", b"open")
        producer.flush()

    old.create("a-out", "c-in")
    producer = old.transaction("later")
    back_up_around(old, store, disturb)
    assert old.json(f"verify {S3}")["backups"][0]["left_out"] == []


def test_cluster_without_security_has_no_users_to_save(old):
    old("backup dir --security", code=1)
    assert "runs without security" in old.notes


def test_backup_in_an_existing_directory_is_private(old, tmp_path):
    for name in ["dir", "dir/batches"]:
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(0o755)
    old("queue create jobs")
    old("produce jobs", ["secret"])
    old("backup dir")
    modes = {str(path): path.stat().st_mode & 0o077 for path in (tmp_path / "dir").rglob("*")}
    assert len(modes) >= 8 and not any(modes.values()), modes


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
def test_backup_needs_no_hard_links(old, tmp_path):
    source = "#include <errno.h>\nint link() { errno = EPERM; return -1; }\nint linkat() { return link(); }"
    subprocess.run("cc -shared -fPIC -x c -o nolinks.so -".split(), input=source, text=True, cwd=tmp_path, check=True)
    old.env["LD_PRELOAD"] = str(tmp_path / "nolinks.so")
    assert [old.json("backup dir")["number"] for _ in range(2)] == [1, 2]


def test_old_backups_are_deleted_without_bulk_deletions(old, store):
    old.create("t")
    old("produce t", ["old"])
    old(f"backup {S3}")
    old("topic delete t --yes")
    old(f"backup {S3} --keep 1")
    assert list(store.objects) == ["cluster/manifests/00000002"]


def test_append_times_survive_compaction_and_a_restore(old, new):
    old.create("stamped", options="--partitions 1 --config message.timestamp.type=LogAppendTime")
    producer, told = ck.Producer({**old.servers.kafka(), "compression.type": "zstd"}), []
    for keys in ("aab", "c"):
        for key in keys:
            producer.produce("stamped", key=key, value="v" * 200, timestamp=5, on_delivery=lambda _, it: told.append(it.timestamp()[1]))
        assert producer.flush(PATIENCE) == 0
    assert min(told) > 5

    def timestamps(node):
        return [json.loads(it)["timestamp"] for it in node("replay stamped --json")]

    assert timestamps(old) == told
    old(f"topic alter stamped --yes {COMPACTED}")
    wait_for(lambda: timestamps(old) == told[1:])
    old(f"backup {S3}")
    new(f"restore {S3}")
    assert timestamps(new) == told[1:]
