"""Restores clusters from the catalogs in their tier, and verifies the tier."""

import contextlib
import json
import re

import confluent_kafka as ck
import pytest
from secured import PATIENCE, Servers, wait_for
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


def read_in_group(node, count):
    consumer = ck.Consumer({**node.servers.kafka(), "group.id": "app", "auto.offset.reset": "earliest"})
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
    old, new = tier.start("old", tier.options()), tier.start("new", tier.options())
    old.create("events", options="--partitions 1")
    producer, values = ck.Producer(old.servers.kafka()), [f"{it:0700000}" for it in range(30)]
    for value in values:
        producer.produce("events", value)
        producer.flush()
    old("topic alter events --config remote.storage.enable=true")
    tier.wait_for("events", len(values))
    new("restore tier")
    assert new("consume events") == values
    requests = re.search(r'store_requests_total{.*"get".*} (\d+)', new.servers.page(1, "/metrics", tls=False)[1])
    # The restore reads the footer and the last block. The replay reads the footer, two single blocks, and the rest in three parts.
    assert int(requests[1]) <= 8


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
    assert "expired" in plain.notes and missing.name in plain.notes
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
