"""Fills a cluster with the state that version 0.1.0 can have."""

import json
import queue
from collections.abc import Iterator
from typing import Any

from kafka.record.default_records import DefaultRecordBatchBuilder
from secured import wait_for

from .contents import Json
from .nodes import Nodes, service

# No limit by time may end during the life of the test.
CENTURY_MS = 100 * 365 * 86_400_000
SMALL_SEGMENTS = "segment.bytes=64KiB max.message.bytes=16KiB"
# A state machine writes a snapshot after 5,000 entries.
SNAPSHOT_ENTRIES = 5_100
CODECS = ["gzip", "snappy", "lz4", "zstd"]


def create(nodes: Nodes, topic: str, settings: str = "", partitions: int = 1, replicas: int = 3) -> None:
    config = dict(it.split("=") for it in f"retention.ms=-1 segment.ms={CENTURY_MS} {settings}".split())
    options = " ".join(f"--config {key}={value}" for key, value in config.items())
    nodes.run(f"topic create {topic} --partitions {partitions} --replicas {replicas} {options}")


def partition(nodes: Nodes, topic: str) -> Json:
    return nodes.json(f"topic describe {topic}")["partitions"][0]


def batch(records: list[Json], codec: int = 0, producer: int = -1, sequence: int = -1) -> bytes:
    builder = DefaultRecordBatchBuilder(2, codec, False, producer, 0 if producer >= 0 else -1, sequence, 1 << 20)
    for offset, record in enumerate(records):
        builder.append(
            offset, 1_500_000_000_000 + offset, record.get("key"), record["value"], record.get("headers", [])
        )
    return bytes(builder.build())


def append(nodes: Nodes, topic: str, batches: list[bytes]) -> None:
    """Stores each batch in an entry of its own, in the first partition."""
    leader = nodes.leader(topic)
    for one in batches:
        assert nodes.call("Log", "Produce", leader, topic=topic, batches=one).HasField("ack")


def padded(count: int) -> list[bytes]:
    """Returns batches of 8 kB, so that eight of them fill a small segment."""
    return [
        batch([{"value": f"{number}/{it}".encode().ljust(2000, b".")} for it in range(4)]) for number in range(count)
    ]


def write_topics(nodes: Nodes) -> None:
    create(nodes, "plain", partitions=3)
    lines = (json.dumps({"id": f"k{number % 7}", "number": number}) for number in range(90))
    nodes.produce("plain", lines, "--key-field id")
    unusual = [
        {"value": None, "key": b""},
        {"value": b"", "headers": [("a", b"1"), ("a", None), ("b", b"\xff")]},
        {"value": bytes(range(256)), "key": b"\xfe"},
    ]
    append(nodes, "plain", [batch(unusual)])

    create(nodes, "compressed")
    records = [{"key": b"k", "value": f"{number} heartwood".encode() * 20} for number in range(10)]
    append(nodes, "compressed", [batch(records, codec) for codec in range(1, len(CODECS) + 1)])
    create(nodes, "segments", SMALL_SEGMENTS)
    append(nodes, "segments", padded(30))
    create(nodes, "empty")

    create(nodes, "trimmed", f"{SMALL_SEGMENTS} retention.bytes=100KiB")
    append(nodes, "trimmed", padded(40))
    wait_for(lambda: partition(nodes, "trimmed")["log_start_offset"] > 0)
    nodes.run("topic alter trimmed --config retention.bytes=-1")

    for topic in ["deleted", "recreated"]:
        create(nodes, topic)
        nodes.produce(topic, ["deleted"])
        nodes.run(f"topic delete {topic}")
    create(nodes, "recreated")
    nodes.produce("recreated", ["second life"])


def move_replica(nodes: Nodes) -> None:
    create(nodes, "moved", replicas=2)
    nodes.produce("moved", ["before the move"])
    replicas = partition(nodes, "moved")["replicas"]
    nodes.run(f"topic move moved --partition 0 --from {replicas[0]} --to {min({1, 2, 3} - set(replicas))}")
    nodes.produce("moved", ["after the move"])


def write_idempotently(nodes: Nodes) -> Json:
    """Returns a producer's last batch and its next one."""
    create(nodes, "idempotent")
    producer = nodes.call("Log", "InitProducer").producer_id
    batches = [batch([{"value": f"payment {it}".encode()}], producer=producer, sequence=it) for it in range(4)]
    append(nodes, "idempotent", batches[:3])
    return {"producer": producer, "last": batches[2].hex(), "next": batches[3].hex()}


def coordinator(nodes: Nodes, group: str) -> int:
    return nodes.call("Group", "FindCoordinator", group=group).coordinator.id


def join(nodes: Nodes, group: str, topic: str) -> tuple[Any, Any]:
    """Joins as a static member with a long session. Returns the stream and its first grant."""
    requests: queue.Queue[Any] = queue.Queue()
    join_group = {"group": group, "member_id": "member-1", "instance_id": "instance-1", "session_ms": 1_800_000}
    requests.put(service("Group")[0].MemberRequest(join=join_group | {"subscription": {"topics": [topic]}}))
    stream: Iterator[Any] = nodes.stub("Group", coordinator(nodes, group)).Member(iter(requests.get, None))
    for response in stream:
        assert not response.HasField("error"), response
        if response.assignment.granted:
            return stream, response.assignment.granted[0]
    raise AssertionError("the stream has ended")


def write_groups(nodes: Nodes) -> None:
    nodes.run("consume plain --group finished --json")
    nodes.run("consume segments --group halfway --count 50")
    nodes.run("group reset deleted-group --topic plain --to-earliest")
    nodes.run("group delete deleted-group")
    nodes.run("group reset with-member --topic segments --to-offset 7")
    join(nodes, "with-member", "segments")


def cause_snapshots(nodes: Nodes) -> None:
    """Makes the metadata and a shard of groups write snapshots of what they hold now."""
    node = coordinator(nodes, "busy")
    for number in range(SNAPSHOT_ENTRIES):
        nodes.call("Admin", "AlterTopic", name="empty", set={"retention.bytes": str((1 << 30) + number % 2)})
        offset = {"partition": {"topic": "segments"}, "offset": number // 50, "metadata": "checkpoint"}
        committed = nodes.call("Group", "CommitOffsets", node, group="busy", offsets=[offset])
        assert not committed.refused, committed


def write(nodes: Nodes) -> Json:
    write_topics(nodes)
    move_replica(nodes)
    write_groups(nodes)
    return write_idempotently(nodes)
