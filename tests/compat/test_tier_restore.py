"""Restores clusters from the catalogs in their tier, and verifies the tier."""

import contextlib
import json
import re
import shutil

import confluent_kafka as ck
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from secured import HTTP, PATIENCE, Servers, wait_for
from test_backup_contents import Node, numbers

TIERED = "--partitions 1 --config remote.storage.enable=true"


class Tier:
    """A directory, and the clusters that use it."""

    def __init__(self, home, stack):
        self.home, self.stack, self.dir = home, stack, home / "tier"
        self.dir.mkdir()

    def variables(self):
        return {}

    def options(self, grace="1h"):
        return f"--tier {self.dir} --tier-interval 1s --tier-grace {grace}"

    def start(self, name, options):
        (self.home / name).mkdir()
        servers = self.stack.enter_context(Servers(self.home / name, 1, options))
        servers.start([1], mode="off")
        return Node(servers, self.home, self)

    def newest(self):
        return max(self.dir.glob("*/catalog/manifests/????????"), default=None)

    def wait_for(self, topic, end, is_uploaded=True):
        """Waits until a catalog has the topic up to an offset."""

        def is_saved():
            topics = json.loads(wait_for(self.newest).read_text().splitlines()[1])["topics"]
            found = [it["partitions"][0] for it in topics if it["name"] == topic]
            return any(it["end"] == end and is_uploaded != bool(it["chunks"]) for it in found)

        wait_for(is_saved)

    def objects(self, topic_id):
        return sorted(self.dir.glob(f"*/{topic_id}/0/*"))


@pytest.fixture
def tier(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Tier(tmp_path, stack)


def read_in_group(node, count, reset="earliest"):
    consumer = ck.Consumer({**node.servers.kafka(), "group.id": "app", "auto.offset.reset": reset})
    with contextlib.closing(consumer):
        consumer.subscribe(["events"])
        return [consumer.poll(PATIENCE).value().decode() for _ in range(count)]


def test_cluster_is_restored_while_the_old_one_runs(tier):
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options("1s"))
    old.create("events", options=TIERED)
    old.create("state", options="--partitions 1 --config cleanup.policy=compact")
    old("queue create jobs --topic events")
    old("produce state --key k", ["first", "last"])
    old("produce events", numbers(0, 10))
    assert read_in_group(old, 4) == numbers(0, 4)
    old.work("jobs")
    old("produce events", numbers(10, 20))
    tier.wait_for("events", 20)
    old("topic alter events --config remote.log.copy.disable=true")
    old("produce events", numbers(20, 25))
    tier.wait_for("events", 25, is_uploaded=False)
    assert tier.newest().read_text().startswith("duramen-backup 2 ")
    adopted = tier.objects(old.json("topic describe events")["id"])

    restored = new.json("restore tier")
    assert new.json("restore tier")["number"] == restored["number"]
    assert new("consume events") == numbers(0, 25)
    assert new("consume state")[-1] == "last"
    assert read_in_group(new, 21) == numbers(4, 25)
    assert sorted("".join(new.work("jobs"))) == sorted("".join(numbers(10, 25)))

    own = new.json("topic describe events")["id"]
    new("topic alter events --config remote.log.copy.disable=false")
    wait_for(lambda: tier.objects(own))
    new("queue delete jobs --yes")
    new("topic delete events --yes")
    wait_for(lambda: not tier.objects(own))
    assert adopted and all(it.exists() for it in adopted)


def test_restored_object_with_several_blocks_is_read_without_a_restart(tier):
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options())
    values = [f"{it:0100000}" for it in range(40)]
    old.create("events", options="--partitions 1")
    old("produce events", values)
    old("topic alter events --config remote.storage.enable=true")
    tier.wait_for("events", len(values))
    assert tier.objects(old.json("topic describe events")["id"])[-1].stat().st_size > 3 << 20
    assert " 4.00 MB (0 B copied)" in "".join(new("restore tier"))
    assert new("consume events") == values


def test_replay_reads_many_blocks_with_each_request(tier):
    old, new = tier.start("old", tier.options()), tier.start("new", f"--tier {tier.dir}")
    old.create("events", options="--partitions 1")
    producer, values = ck.Producer(old.servers.kafka()), [f"{it:0700000}" for it in range(30)]
    for value in values:
        producer.produce("events", value)
        producer.flush()
    old("topic alter events --config remote.storage.enable=true")
    tier.wait_for("events", len(values))
    new("restore tier")

    def metric(series):
        return sum(map(float, re.findall(rf"(?m)^duramen_{series} (.*)", new.servers.page(1, "/metrics", tls=False)[1])))

    wait_for(lambda: metric("tier_catalog_timestamp_seconds"))
    before = metric('store_requests_total{operation="get"}')
    assert new("consume events") == values
    # The replay reads the footer, two single blocks, and the rest in three parts.
    assert metric('store_requests_total{operation="get"}') - before <= 6


@pytest.mark.parametrize("problem", [" is damaged", ": the object does not exist"])
def test_consumer_and_log_name_a_damaged_object(tier, problem):
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options())
    old.create("events", options=TIERED)
    for end in (1, 2):
        old("produce events", ["value"])
        tier.wait_for("events", end)
    new("restore tier")
    damaged = tier.objects(old.json("topic describe events")["id"])[0]
    damaged.write_bytes(bytes(damaged.stat().st_size))
    if "exist" in problem:
        damaged.unlink()
    with open(new.servers.home / "notes", "w") as notes, new.servers.spawn("consume events", stderr=notes) as consumer:
        try:
            for file in ("notes", "1.log"):
                wait_for(lambda file=file: f"{damaged.name}{problem}" in new.servers.read(file), new.servers.home / file)
        finally:
            consumer.kill()
    assert re.search(r"duramen_store_damaged_reads_total [1-9]", new.servers.page(1, "/metrics", tls=False)[1])


def test_old_cluster_prunes_catalogs_and_spares_the_objects_of_the_new_one(tier):
    old, new = tier.start("old", tier.options("2s")), tier.start("new", tier.options())
    old.create("events", "kept", options=TIERED)
    old("produce events", ["old"])
    tier.wait_for("events", 1)
    catalog = tier.newest()
    assert new.json("restore tier")["copied_bytes"] == 0
    new("produce events", ["new"])
    first, second = (it.json("topic describe events")["id"] for it in (old, new))
    objects = wait_for(lambda: tier.objects(second))
    old("topic delete events --yes")
    wait_for(lambda: not tier.objects(first) and not catalog.exists())
    assert tier.objects(second) == objects
    old("verify tier", code=1)
    assert "several clusters" in old.notes and str(catalog.parents[1].relative_to(tier.home)) in old.notes


def test_missing_tier_and_bad_objects_are_reported(tier):
    old, plain = tier.start("old", tier.options()), tier.start("plain", "")
    old.create(*"abc", options=TIERED)
    for topic in "abc":
        old(f"produce {topic}", ["value"])
    for topic in "abc":
        tier.wait_for(topic, 1)
    assert old.json("verify tier")["sound"]
    plain("restore tier", code=1)
    assert "--tier" in plain.notes and "--topic" in plain.notes

    missing, short, changed = (tier.objects(old.json(f"topic describe {it}")["id"])[0] for it in "abc")
    short.write_bytes(short.read_bytes()[:-1] + b"?")
    assert short.name in "".join(old("verify tier", code=1))
    missing.unlink()
    short.write_bytes(short.read_bytes()[:50])
    content = bytearray(changed.read_bytes())
    content[70] ^= 1
    changed.write_bytes(content)
    report = "".join(old("verify tier", code=1))
    assert all(it.name in report for it in (missing, short, changed))
    plain("restore tier", code=1)
    assert "a-0 starts at offset 1" in plain.notes and f"{short.name} is damaged" in plain.notes
    plain.create(*"abc")


def test_secured_cluster_writes_catalogs(tier):
    with Servers(tier.home, 3, tier.options()) as servers:
        servers.start_secured().run(f"topic create events {TIERED}")
        (tier.home / "lines").write_text("value\n")
        servers.run("produce events --file lines")
        tier.wait_for("events", 1)

        def metrics():
            return "".join(servers.page(it, "/metrics", node_dir="certs/node-1")[1] for it in servers.ids)

        wait_for(lambda: re.search(r"duramen_tier_catalog_timestamp_seconds [1-9]", metrics()))


def read_committed(node):
    settings = {"group.id": "unused", "isolation.level": "read_committed", "enable.partition.eof": True, "enable.auto.commit": False}
    with contextlib.closing(ck.Consumer({**node.servers.kafka(), **settings, "fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([ck.TopicPartition("events", 0, 0)])
        values = []
        while not (message := consumer.poll(PATIENCE)).error():
            values.append(message.value().decode())
        return values


def tier_of(node):
    return node.json("topic describe events")["tier"]["partitions"][0]


def test_committed_records_are_read_although_an_adopted_object_ends_in_an_aborted_transaction(tier):
    def begin(producer, values):
        producer.begin_transaction()
        for value in values:
            producer.produce("events", value)
        producer.flush()

    old, new, third = (tier.start(name, tier.options()) for name in ("old", "new", "third"))
    old.create("events", options=TIERED)
    aborting, holding = old.transaction("aborting"), old.transaction("holding")
    begin(aborting, ["aborted"])
    begin(holding, ["0"])
    aborting.abort_transaction()
    wait_for(lambda: tier_of(old)["tier_end_offset"] == 1)
    old("topic alter events --config remote.log.copy.disable=true")
    holding.commit_transaction()
    begin(aborting, numbers(1, 100))
    aborting.commit_transaction()
    tier.wait_for("events", 104, is_uploaded=False)
    old.servers.stop([1])

    catalogs = tier.newest().parents[1]
    new("restore tier")
    shutil.rmtree(catalogs)
    new("topic alter events --yes --config remote.log.copy.disable=false --config local.retention.ms=1")
    wait_for(lambda: tier_of(new)["local_start_offset"] == 104)
    tier.wait_for("events", 104)
    third("restore tier")
    for node in (new, third):
        assert [read_committed(node) for _ in range(3)] == [numbers(0, 100)] * 3
        assert node("consume events") == numbers(0, 100)


def test_groups_and_queues_continue_at_the_first_object_that_exists(tier):
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options())
    old.create("events", options=TIERED)
    old("queue create open --topic events --set max.priority=5")
    old("queue create behind --topic events")
    old("produce events", numbers(0, 5))
    old("consume events --group app --count 2")
    wait_for(lambda: tier_of(old)["tier_end_offset"] == 5)
    oldest = tier.objects(old.json("topic describe events")["id"])
    old("produce events", numbers(5, 10))
    tier.wait_for("events", 10)
    for path in oldest:
        path.unlink()
    assert new.json("restore tier")["gone"] == [{"topic": "events", "partition": 0, "start": 0, "end": 5}]
    assert read_in_group(new, 5, reset="error") == numbers(5, 10)
    for queue in ("open", "behind"):
        assert sorted("".join(new(f"queue work {queue} --count 5 -- /bin/cat"))) == numbers(5, 10)


@pytest.mark.parametrize("gone", [1, 2])
def test_resumed_restore_skips_the_objects_that_have_expired_meanwhile(tier, gone):
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options())
    old.create("events", options=TIERED)
    for end in (1, 2):
        old("produce events", [end - 1])
        wait_for(lambda end=end: tier_of(old)["tier_end_offset"] == end)
    old("topic alter events --config remote.log.copy.disable=true")
    old("produce events", [2])
    tier.wait_for("events", 3, is_uploaded=False)
    objects = tier.objects(old.json("topic describe events")["id"])
    old.servers.stop([1])
    batches = tier.newest().parents[1] / "batches"
    hidden = batches.rename(tier.home / "hidden")
    new("restore tier", code=1)
    hidden.rename(batches)
    for path in objects[:gone]:
        path.unlink()
    new("restore tier")
    assert new.json("topic describe events")["partitions"][0]["log_start_offset"] == gone
    assert new("consume events") == numbers(gone, 3)


def test_catalog_keeps_and_names_the_partitions_of_a_dead_node(tier):
    def wait_for_stale(count):
        series = re.compile(r"(?m)^duramen_tier_catalog_stale_partitions (\d+)")
        wait_for(lambda: sum(int(it) for node in servers.ids for it in series.findall(servers.page(node, "/metrics", tls=False)[1])) == count)
        assert ("catalog-stale" in servers.page(1, "/v1/problems", tls=False)[1]) == (count > 0)

    servers = tier.stack.enter_context(Servers(tier.home, 3, tier.options()))
    servers.start(servers.ids, mode="off")
    old = Node(servers, tier.home, tier)
    old.create("single", options="--partitions 30")
    old("queue create deleted --topic single")
    lost = [at for at, it in enumerate(old.json("topic describe single")["partitions"]) if it["replicas"] == [3]]
    old(f"produce single --partition {lost[0]}", ["read", "kept"])
    old("consume single --group app --count 1")
    old(f"topic create events {TIERED}")
    tier.wait_for("events", 0)
    # This pauses the catalogs. One that the stop interrupts would wait for its timeout.
    old("topic delete events --yes")
    servers.stop([3])
    wait_for(lambda: all("duramen_peers_down 1" in servers.page(it, "/metrics", tls=False)[1] for it in (1, 2)))
    old("queue delete deleted --yes")
    old(f"topic create events {TIERED} --replicas 2")
    old("produce events", ["later"])
    tier.wait_for("events", 1)
    wait_for_stale(len(lost))
    name = f"could not read single-{lost[0]},"
    assert name in servers.read("1.log") + servers.read("2.log")
    assert name in old.json("verify tier")["warnings"][0]

    new = tier.start("new", tier.options())
    restored = new.json("restore tier")
    assert [it["partition"] for it in restored["stale"]] == lost and name in new.notes
    assert all(it["time"] < restored["time"] for it in restored["stale"])
    assert new("consume events") == ["later"] and new("consume single --group app") == ["kept"]
    servers.start([3], mode="off")
    wait_for_stale(0)


def test_unfinished_restore_uploads_no_skipped_offsets_and_stops_no_catalog(tier):
    node = tier.start("node", tier.options())
    node.create("events", options=TIERED)
    for start in (0, 10, 20):
        node("produce events", numbers(start, start + 10))
        node("topic delete-records events --partition 0 --before 10 --yes")
        node("backup dir")
    node("topic delete events --yes")
    last = max(tier.home.glob("dir/batches/*/0/*"))
    hidden = last.rename(tier.home / "hidden")
    node("restore dir", code=1)
    node.create("other", options=TIERED)
    tier.wait_for("other", 0)
    assert node.json("verify tier")["backups"][0]["stale"] == [{"topic": "events", "partition": 0, "time": None}]
    wait_for(lambda: any(tier.dir.glob(f"*/{node.json('topic describe events')['id']}/0/0-{10:020}-*")))
    hidden.rename(last)
    node("restore dir")
    assert node("consume events") == numbers(10, 30)


def test_restored_records_leave_the_disk_before_the_restore_ends(tier):
    node = tier.start("node", tier.options())
    node.create("events", options=f"{TIERED} --config local.retention.ms=1d")
    values = [f"{it:0100000}" for it in range(41)]
    for part in (values[:-1], values[-1:]):
        node("produce events --compression none", part)
        node("backup dir")
    node("topic delete events --yes")
    last = max(tier.home.glob("dir/batches/*/0/*"))
    hidden = last.rename(tier.home / "hidden")
    node("restore dir", code=1)
    [replica] = node.servers.home.glob(f"data-1/partitions/{node.json('topic describe events')['id']}-*")

    def is_trimmed():
        with contextlib.suppress(FileNotFoundError):
            return not any(values[1].encode() in it.read_bytes() for it in replica.glob("*.log"))

    wait_for(is_trimmed, "the oldest records stay on the disk")
    hidden.rename(last)
    assert node.json("restore dir")["copied_bytes"] < 2 * len(values[-1])
    assert node("consume events") == values


def test_no_catalog_is_written_without_the_schema_registry(tier):
    old, new = tier.start("old", ""), tier.start("new", tier.options())
    SchemaRegistryClient({"url": f"http://{old.servers.addresses(HTTP)}"}).register_schema("s", Schema('"string"', "AVRO"))
    old("backup dir")
    next(tier.home.glob("dir/batches/*/0/*")).unlink()
    new("restore dir", code=1)
    new.create("events", options=TIERED)
    wait_for(lambda: tier.newest() or "the schema registry is not available" in new.servers.read("1.log"))
    assert not tier.newest()
