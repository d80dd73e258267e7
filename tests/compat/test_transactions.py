"""Checks transactions with confluent-kafka.

KILLS is the number of killed leaders in the last test; each takes about five seconds.
"""

import os
import signal
import subprocess
import threading
import time
from concurrent.futures import Future, wait
import uuid

import confluent_kafka as ck
import pytest
from confluent_kafka import admin as ck_admin
from conftest import Cluster
from differential.wire import Node
from secured import freeze

KILLS = int(os.environ.get("KILLS", "3"))
PARTITIONS = 3

# The kills must end. A consumer whose session times out, or whose request to leave is lost, leaves its old
# member id in the group. As in Kafka, each new coordinator gives that member a whole session, which is longer
# than the time between kills. Some kills find no leader, hence the spare ones.
PLAN = f"""
[[fault]]
kind = "kill"
target = "leader of out/0"
start = "3s"
every = "5s"
times = {4 * KILLS}

[[fault]]
kind = "lost_ack"
every = "5s"
for = "1s"
probability = 0.1
"""


def create(cluster, *topics, replicas=-1):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    for created in admin.create_topics([ck_admin.NewTopic(it, PARTITIONS, replicas) for it in topics]).values():
        created.result(timeout=30)


def retry(call, *arguments):
    """Repeats a call of a transaction, as the documentation of librdkafka demands."""
    for _ in range(5):
        try:
            return call(*arguments, 30)
        except ck.KafkaException as error:
            if not error.args[0].retriable():
                raise
    raise TimeoutError(call)


def transactional(cluster, name, **settings):
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name, **settings})
    retry(producer.init_transactions)
    return producer


def write(producer, topic, value):
    """Begins a transaction, and stores the value in every partition."""
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        producer.produce(topic, value, partition=partition)
    assert producer.flush(30) == 0


def consumer_of(cluster, group, **settings):
    settings = {"enable.auto.commit": False, "auto.offset.reset": "earliest", **settings}
    return ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": group, **settings})


def read(cluster, topic, level="read_committed"):
    """Returns the values of each partition up to its current end."""
    consumer = consumer_of(cluster, uuid.uuid4().hex, **{"isolation.level": level, "enable.partition.eof": True})
    consumer.assign([ck.TopicPartition(topic, it, 0) for it in range(PARTITIONS)])
    values, ended, deadline = [[] for _ in range(PARTITIONS)], set(), time.monotonic() + 60
    while len(ended) < PARTITIONS:
        assert time.monotonic() < deadline, values
        message = consumer.poll(1)
        if message is not None and not message.error():
            values[message.partition()].append(message.value().decode())
        elif message is not None and message.error().code() == ck.KafkaError._PARTITION_EOF:
            ended.add(message.partition())
    consumer.close()
    return values


def wait_for(cluster, topic, expected):
    deadline = time.monotonic() + 60
    while (values := read(cluster, topic)) != expected:
        assert time.monotonic() < deadline, values


def test_only_committed_records_are_read(cluster, name):
    create(cluster, name)
    producer = transactional(cluster, name)
    for value, end in [("a", producer.commit_transaction), ("b", producer.abort_transaction)] * 2:
        write(producer, name, value)
        retry(end)
    write(producer, name, "c")
    assert read(cluster, name) == [["a", "a"]] * PARTITIONS
    assert read(cluster, name, "read_uncommitted") == [["a", "b", "a", "b", "c"]] * PARTITIONS
    admin, place = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka}), ck.TopicPartition(name, 0)
    for level, end in [(ck.IsolationLevel.READ_COMMITTED, 8), (ck.IsolationLevel.READ_UNCOMMITTED, 9)]:
        listed = admin.list_offsets({place: ck_admin.OffsetSpec.latest()}, isolation_level=level)
        assert listed[place].result(30).offset == end
    retry(producer.commit_transaction)
    wait_for(cluster, name, [["a", "a", "c"]] * PARTITIONS)


def test_new_producer_fences_the_old_one(cluster, name):
    create(cluster, name)
    old = transactional(cluster, name)
    write(old, name, "old")
    new = transactional(cluster, name)
    with pytest.raises(ck.KafkaException, match="fenced"):
        retry(old.commit_transaction)
    write(new, name, "new")
    retry(new.commit_transaction)
    wait_for(cluster, name, [["new"]] * PARTITIONS)


def test_transaction_is_aborted_after_its_timeout(cluster, name):
    create(cluster, name)
    slow, other = transactional(cluster, name, **{"transaction.timeout.ms": 5_000}), transactional(cluster, name + "2")
    write(slow, name, "slow")
    write(other, name, "other")
    retry(other.commit_transaction)
    wait_for(cluster, name, [["other"]] * PARTITIONS)
    with pytest.raises(ck.KafkaException, match="fenced"):
        retry(slow.commit_transaction)


def test_search_for_a_coordinator_waits_for_its_election():
    """After three errors within 0.3 s, librdkafka would hang in send_offsets_to_transaction."""
    cluster = Cluster(3)
    node, deadline = Node(cluster.nodes[1]["kafka"]), time.monotonic() + 60

    def coordinators():
        assert time.monotonic() < deadline
        found = node.call("FindCoordinator", 4, key_type=0, coordinator_keys=[str(it) for it in range(64)])
        return {it["node_id"] for it in found["coordinators"]}

    try:
        while coordinators() != {1, 2, 3}:
            # A connection that has waited in vain would not wait again.
            node.close()
        freeze(cluster.nodes[3]["pid"])
        while not (found := coordinators()) <= {1, 2}:
            assert -1 not in found
    finally:
        os.kill(cluster.nodes[3]["pid"], signal.SIGCONT)
        node.close()
        cluster.stop()


def send_offsets(producer, offsets, group):
    """Treats a hang like an error. librdkafka ignores the timeout while it looks for the group's coordinator.

    It also waits for a cached coordinator whose state it has destroyed. It destroys that of all nodes when each
    of its connections has failed, which these kills can cause.
    """
    done = Future()

    def send():
        try:
            done.set_result(retry(producer.send_offsets_to_transaction, offsets, group))
        except Exception as error:
            done.set_exception(error)

    threading.Thread(target=send, daemon=True).start()
    if not wait([done], timeout=40).done:
        raise ck.KafkaException(ck.KafkaError(ck.KafkaError._TIMED_OUT))
    done.result()


def copy(cluster, protocol, source):
    """Copies `in` to `out` like a process that ends at its first error, and aborts every fifth transaction."""
    producer = transactional(cluster, "copier")
    # With the default interval of 3 s, one failed heartbeat would end the session.
    session = {"session.timeout.ms": 6_000, "heartbeat.interval.ms": 500} if protocol == "classic" else {}
    consumer = consumer_of(cluster, "copiers", **{"group.protocol": protocol, **session})
    consumer.subscribe(["in"])
    try:
        for turn in range(1, 1_000_000):
            if source():
                return
            messages = [it for it in consumer.consume(5, 0.2) if not it.error()]
            if not messages:
                continue
            offsets = {it.partition(): ck.TopicPartition("in", it.partition(), it.offset() + 1) for it in messages}
            for commits in [False, True] if turn % 5 == 0 else [True]:
                producer.begin_transaction()
                for message in messages:
                    producer.produce("out", message.value(), partition=message.partition())
                producer.flush(60)
                send_offsets(producer, list(offsets.values()), consumer.consumer_group_metadata())
                retry(producer.commit_transaction if commits else producer.abort_transaction)
            source.copied.update((it.partition, it.offset) for it in offsets.values())
    except ck.KafkaException as error:
        print("restarting after", error)
    finally:
        consumer.close()


class Source:
    """Feeds `in` until enough leaders are killed. Calling it returns whether all is copied."""

    def __init__(self, cluster):
        self.cluster, self.count, self.copied = cluster, 0, {}
        self.producer = ck.Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True})
        self.deadline = time.monotonic() + 120 + 20 * KILLS

    def __call__(self):
        kills = sum((it["kind"], it["what"]) == ("kill", "hit") for it in self.cluster.faults)
        assert time.monotonic() < self.deadline, (kills, self.count, self.copied)
        if kills >= KILLS and self.count >= 5 * KILLS:
            return self.copied == dict.fromkeys(range(PARTITIONS), self.count)
        for partition in range(PARTITIONS):
            self.producer.produce("in", str(self.count), partition=partition)
        self.count += 1
        return False


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_records_are_copied_exactly_once_while_leaders_are_killed(tmp_path, protocol):
    plan = tmp_path / "plan.toml"
    plan.write_text(PLAN)
    cluster = Cluster(3, "--faults", str(plan), "--seed", "7")
    try:
        create(cluster, "in", "out")
        source = Source(cluster)
        while not source():
            copy(cluster, protocol, source)
        print(f"{source.count * PARTITIONS} records")
        wait_for(cluster, "out", [[str(it) for it in range(source.count)]] * PARTITIONS)
    finally:
        cluster.stop()


@pytest.mark.parametrize("replicas", [-1, 1])
def test_commands_say_that_a_transaction_holds_records_back(cluster, name, replicas):
    """The node that a command asks first may lag, or have no replica."""
    def duramen(*arguments):
        command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc]
        return subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)

    create(cluster, name, replicas=replicas)
    assert duramen("queue", "create", name).returncode == 0
    assert "transaction" not in duramen("consume", name).stderr
    producer = transactional(cluster, name)
    write(producer, name, b"open")
    for command in (["consume"], ["replay"], ["queue", "explain"]):
        # A busy machine may miss the timeout of the note.
        notes = (duramen(*command, name).stderr for _ in range(5))
        note = next(filter(lambda it: "open transaction" in it, notes), "")
        for partition in range(PARTITIONS):
            assert f"offsets 0 to 0 of {name}-{partition} wait for an open transaction" in note, command
    assert "may need a restart" in duramen("txn", "abort", name, "--yes").stdout
