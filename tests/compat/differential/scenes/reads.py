"""Fetches and offsets, also after a leader change, a deletion and a compaction."""

import itertools
import uuid

from differential.stage import FOLLOWER, INT_MAX, LEADER, LONG_MAX, ROLES, STRANGER, is_fine, only, until
from differential.wire import TIME, batch, batches


def fill(s):
    s.create()
    s.store(batch((TIME, TIME + 30, TIME + 10)))
    s.store(batch((TIME + 20, TIME + 25)))


def fetch(s):
    fill(s)
    for version in range(4, 18):
        yield f"version {version}", s.fetch(3, version=version)
    for offset in (-1, 0, 1, 5, 6, LONG_MAX):
        yield f"offset {offset}", s.fetch(offset)
    for (role, at), version in itertools.product(ROLES.items(), (10, 12)):
        yield f"at the {role}, version {version}", {"error_code": s.fetch(0, at, version)["error_code"]}
    for size in (0, 1, INT_MAX):
        yield f"max bytes {size}", s.fetch(max_bytes=size)
        yield f"partition max bytes {size}", s.fetch(partitions=[{"partition_max_bytes": size}])
    for size in (-1, INT_MAX):
        yield f"min bytes {size}", s.fetch(3, min_bytes=size, max_wait_ms=10)
    for index in (-1, 1):
        yield f"partition {index}", s.fetch(partitions=[{"partition": index}])
    yield "negative wait", s.fetch(5, min_bytes=1, max_wait_ms=-1)
    yield "committed", s.fetch(3, isolation_level=1)
    yield "unknown topic", s.fetch(topic={"topic": "missing"})
    yield "unknown id", s.fetch(version=13, topic={"topic_id": uuid.UUID(int=77)})
    yield "no topics", s.fetch(topics=[])
    yield "unknown session", s.fetch(session_id=77, session_epoch=1)
    yield "rack", s.fetch(3, rack_id="a")


def sizes_of_responses(s):
    s.create(partitions=4)
    for index in range(4):
        s.store(batch(value=bytes(400_000)), index=index)
    for total, each in [(1, 1), (1_000_000, 1_000_000), (1_300_000, 500_000), (INT_MAX, 1_000), (INT_MAX, INT_MAX)]:
        fetched = s.fetch(max_bytes=total, partitions=[{"partition": index, "partition_max_bytes": each} for index in range(4)])
        yield f"{total} in all, {each} each", [len(batches(it["records"])) for it in fetched["partitions"]]


def list_offsets(s):
    fill(s)
    for version in range(1, 11):
        yield f"version {version}", s.list_offset(TIME + 1, version=version)
    for timestamp in (-99, -5, -4, -3, -2, -1, 0, TIME, TIME + 20, TIME + 30, TIME + 31, LONG_MAX):
        yield f"time {timestamp}", s.list_offset(timestamp)
    for role, at in ROLES.items():
        yield f"at the {role}", s.list_offset(-1, at)
    for index, timestamp in itertools.product((-1, 1), (-1, -5)):
        yield f"partition {index}, time {timestamp}", s.list_offset(timestamp, partition_index=index)
    yield "no topics", s.call("ListOffsets", 10, topics=[])


def empty_partition(s):
    s.create()
    for timestamp in (-4, -3, -2, -1, 0):
        yield f"time {timestamp}", s.list_offset(timestamp)
    for offset in (0, 1):
        yield f"fetch {offset}", s.fetch(offset)
        yield f"delete {offset}", s.delete_records(offset)


def leader_change(s):
    fill(s)
    s.note_epoch(LEADER)
    assert is_fine(s.reassign([STRANGER, FOLLOWER]))
    until(lambda: all(sorted(s.metadata(at)["partitions"][0]["replica_nodes"]) == [FOLLOWER, STRANGER] for at in s.nodes))
    s.elect(STRANGER)
    s.note_epoch(STRANGER)
    s.store(batch((TIME + 40,)), STRANGER)
    yield "fetch", s.fetch(0, STRANGER)
    yield "produce at the old leader", s.produce(batch())
    for timestamp in (-4, -3, -2, -1, TIME + 1, TIME + 31):
        yield f"time {timestamp}", s.list_offset(timestamp, STRANGER)
    for at in s.nodes:
        yield f"metadata at node {at}", {it: only(s.metadata(at), "partitions")[it] for it in ("leader_id", "leader_epoch", "replica_nodes")}
    for label, epoch in {"no": -1, "old": s.epochs[0], "current": s.epochs[1], "future": INT_MAX}.items():
        yield f"fetch with {label} epoch", s.fetch(6, STRANGER, partitions=[{"current_leader_epoch": epoch}])
        yield f"list with {label} epoch", s.list_offset(-1, STRANGER, current_leader_epoch=epoch)
        for at in s.nodes:
            topics = [{"topic": s.name, "partitions": [{"leader_epoch": epoch}]}]
            yield f"end of {label} epoch at node {at}", only(s.call("OffsetForLeaderEpoch", 4, at, replica_id=-1, topics=topics), "topics", "partitions")


def deleted_records(s):
    fill(s)
    for role, at in ROLES.items():
        yield f"at the {role}", s.delete_records(0, at)
    yield "unknown partition", s.delete_records(0, index=1)
    for offset in (-2, 6, LONG_MAX):
        yield f"before {offset}", s.delete_records(offset)
    for offset in (2, 1, 4, -1):
        yield f"before {offset}", s.delete_records(offset)
        for timestamp in (-3, -2, -1, 0, TIME + 15, TIME + 28):
            yield f"before {offset}, time {timestamp}", s.list_offset(timestamp)
        for start in (1, 4):
            yield f"before {offset}, fetch {start}", s.fetch(start)
    yield "produce", s.produce(batch())


def compaction(s):
    s.create({"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"})
    for number, key in enumerate([b"a", b"b", b"a", b"c"]):
        s.store(batch((TIME + number * 1000,), key))
    yield "null key", s.produce(batch(key=None))

    def first(offset):
        return batches(s.fetch(offset)["records"])[0]["contents"]

    until(lambda: first(0)[0][0] == 1)
    for offset in range(4):
        yield f"fetch {offset}", first(offset)
    for timestamp in (-3, -2, -1, TIME):
        yield f"time {timestamp}", s.list_offset(timestamp)
    yield "delete records", s.delete_records(-1)


def compaction_with_retention(s):
    s.create({"cleanup.policy": "compact,delete"})
    s.store(batch())
    yield "delete records", s.delete_records(-1)
