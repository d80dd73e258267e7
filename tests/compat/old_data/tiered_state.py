"""Fills the tier of a cluster, which feature level 13 adds, and lets queues work on it."""

import shutil

from secured import PATIENCE, wait_for

from .basic_state import SMALL_SEGMENTS, append, batch, create, padded, partition
from .full_state import begin, receive, settle
from .nodes import Nodes

TIER = "--tier tier"
BUSY_TIER = f"{TIER} --tier-interval 2s --tier-grace 1s"
TIERED = f"{SMALL_SEGMENTS} remote.storage.enable=true local.retention.bytes=0"
# A page lists 32 objects.
OBJECTS = 36
COLD_JOBS = 40


def objects(nodes: Nodes, topic: str) -> int:
    topic_id = nodes.json(f"topic describe {topic}")["id"]
    return len(list(nodes.home.glob(f"tier/*/{topic_id}/0/*")))


def make_cold(nodes: Nodes, topic: str) -> None:
    """Appends records until the earlier ones are only in the tier."""
    end = max(partition(nodes, topic)["high_watermark"], 1)
    append(nodes, topic, padded(10))
    wait_for(lambda: any(it["local_start_offset"] >= end for it in nodes.json(f"topic describe {topic}")["tier"]["partitions"]), topic)


def write_history(nodes: Nodes) -> None:
    create(nodes, "history", TIERED)
    producer = begin(nodes, "historian")
    for number in range(OBJECTS):
        before = objects(nodes, "history")
        producer.produce("history", f"event {number}")
        producer.flush(PATIENCE)
        (producer.abort_transaction if number % 5 == 0 else producer.commit_transaction)(PATIENCE)
        producer.begin_transaction()
        wait_for(lambda: objects(nodes, "history") > before)
    make_cold(nodes, "history")
    nodes.run("topic delete-records history --partition 0 --before 4")
    nodes.run("group reset cold-group --topic history --to-offset 12")

    # The second generation of a tier, with records that wait for their upload.
    create(nodes, "retiered", TIERED)
    make_cold(nodes, "retiered")
    nodes.run("topic alter retiered --yes --config remote.storage.enable=false --config remote.log.delete.on.disable=true")
    wait_for(lambda: objects(nodes, "retiered") == 0)
    nodes.run("topic alter retiered --config remote.storage.enable=true")
    make_cold(nodes, "retiered")
    nodes.run("topic alter retiered --config remote.log.copy.disable=true")
    nodes.produce("retiered", ["not uploaded"])


def write_queues(nodes: Nodes) -> None:
    """Leaves one queue with copies and a cold backlog, and one that has copied its whole backlog."""
    create(nodes, "cold", TIERED)
    for number in range(COLD_JOBS):
        headers = [("duramen-priority", str(number % 2).encode())]
        append(nodes, "cold", [batch([{"key": b"job", "value": f"{number},".encode(), "headers": headers}])])
    make_cold(nodes, "cold")
    for queue, priorities in [("cold", 0), ("cold-urgent", 1)]:
        nodes.run(f"queue create {queue} --topic cold --set start=earliest --set max.priority={priorities} --set", "filter=exists key")
    done, rejected, _leased, released = receive(nodes, "cold", 4)
    settle(nodes, "cold", done)
    settle(nodes, "cold", rejected, outcome="OUTCOME_REJECT", error="too old")
    settle(nodes, "cold", released, outcome="OUTCOME_RELEASE")
    wait_for(lambda: nodes.json("queue describe cold-urgent")["partitions"][0]["ready"] == COLD_JOBS)


def newest_catalog(nodes: Nodes) -> int:
    return max((int(it.name) for it in nodes.home.glob("tier/*/catalog/manifests/????????")), default=0)


def await_catalog(nodes: Nodes) -> None:
    """Waits for a catalog that was begun after this call."""
    before = newest_catalog(nodes)
    wait_for(lambda: newest_catalog(nodes) >= before + 2)


def adopt_topic(nodes: Nodes) -> None:
    """Restores a topic whose objects belong to another cluster."""
    with Nodes(nodes.program, nodes.home.with_name("lost")) as lost:
        (lost.home / "tier").symlink_to(nodes.home / "tier")
        lost.start([1], BUSY_TIER)
        create(lost, "adopted", TIERED, replicas=1)
        make_cold(lost, "adopted")
        await_catalog(lost)
    (catalog,) = nodes.home.glob("tier/*/catalog")
    nodes.run(f"restore tier/{catalog.parent.name} --replicas 3")
    shutil.rmtree(catalog)
    make_cold(nodes, "adopted")


def write(nodes: Nodes) -> None:
    adopt_topic(nodes)
    write_history(nodes)
    write_queues(nodes)
