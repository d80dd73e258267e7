"""Produce requests."""

import time
import uuid

from differential.stage import INT_MAX, LONG_MAX, ROLES, codes, is_fine, until
from differential.wire import APPEND_TIME, CONTROL, GZIP, TIME, batch

CODECS = {"plain": 0, "gzip": GZIP}
DAY = 86_400_000


def outcome(answer):
    """Leaves out the offset, which depends on the outcomes of earlier cases."""
    return {name: it for name, it in answer.items() if name != "base_offset"}


def new_producer(s):
    return until(lambda: s.call("InitProducerId", 4, transactional_id=None), is_fine)["producer_id"]


def produce(s):
    s.create()
    for version in range(3, 14):
        yield f"version {version}", s.produce(batch(), version=version)
    for role, at in ROLES.items():
        yield f"at the {role}", s.produce(batch(), at)
    for acks in (1, 2, -2):
        yield f"acks {acks}", s.produce(batch(), acks=acks)
    for index in (-1, 1, INT_MAX):
        yield f"partition {index}", s.produce(batch(), index=index)
    for name in ("missing", "", "a b"):
        yield f"topic {name!r}", s.produce(batch(), topic={"name": name})
    yield "unknown id", s.produce(batch(), version=13, topic={"topic_id": uuid.UUID(int=77)})
    yield "longest timeout", s.produce(batch(), timeout_ms=INT_MAX)
    yield "no topics", s.produce(None, topic_data=[])


def unusual_batches(s):
    s.create()
    cases = {
        "null key and value": {"key": None, "value": None},
        "empty key and value": {"key": b"", "value": b""},
        "no records": {"times": ()},
        "wrong checksum": {"crc": 1},
        "count too high": {"count": 2},
        "count too low": {"times": (TIME, TIME), "count": 1},
        "negative count": {"count": -1},
        "last delta too high": {"last_delta": 5},
        "base offset": {"offset": 7},
        "magic 1": {"magic": 1},
        "no timestamp": {"times": (-1,)},
        "timestamp 0": {"times": (0,)},
        "largest timestamp": {"times": (LONG_MAX,)},
    }
    for codec, attributes in CODECS.items():
        for label, fields in cases.items():
            yield f"{label}, {codec}", outcome(s.produce(batch(attributes=attributes, **fields)))
    for label, records in {"empty": b"", "truncated": batch()[:-1], "two batches": batch() * 2, "control": batch(attributes=CONTROL)}.items():
        yield label, outcome(s.produce(records))


def inexact_max_timestamp(s):
    s.create()
    for codec, attributes in CODECS.items():
        for stated in (TIME + 9, TIME + 1, 0, -1):
            stored = s.produce(batch((TIME, TIME + 5, TIME + 1), attributes=attributes, max_time=stated))
            yield f"{stated}, {codec}", s.fetch(stored["base_offset"]) if is_fine(stored) else stored
    for timestamp in (TIME + 2, TIME + 6, -3):
        yield f"offset at {timestamp}", s.list_offset(timestamp)


def log_append_time(s):
    s.create({"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "1"})
    for codec, attributes in CODECS.items():
        records = batch((TIME, TIME + 1), attributes=attributes, writer=(new_producer(s), 0, 0))
        yield f"produce, {codec}", (stored := s.store(records))
        yield f"fetch, {codec}", (fetched := s.fetch(stored["base_offset"]))
        yield f"the answer has the stored time, {codec}", stored["log_append_time_ms"] == int.from_bytes(fetched["records"][35:43])
        yield f"a retry gets the same answer, {codec}", s.store(records) == stored
    yield "offset after the producer's time", s.list_offset(TIME + DAY)
    yield "flag set by the producer", s.produce(batch(attributes=APPEND_TIME))


def limits_of_timestamps(s):
    s.create({"message.timestamp.before.max.ms": str(3 * DAY), "message.timestamp.after.max.ms": str(DAY)})
    now = int(time.time() * 1000)
    for codec, attributes in CODECS.items():
        for days in (-4, -2, 0, 2):
            yield f"{days} days, {codec}", s.produce(batch((now, now + days * DAY, now), attributes=attributes))
        yield f"no timestamp, {codec}", s.produce(batch((-1,), attributes=attributes))
        yield f"none and an old one, {codec}", s.produce(batch((-1, TIME), attributes=attributes))


def idempotence(s):
    s.create()
    producer = new_producer(s)
    steps = {"first": (0, 0), "again": (0, 0), "next": (0, 1), "gap": (0, 5), "new epoch with a gap": (1, 3), "new epoch": (1, 0), "old epoch": (0, 2)}
    for label, (epoch, sequence) in steps.items():
        yield label, {**s.produce(batch(writer=(producer, epoch, sequence))), "log_append_time_ms": None}
    yield "negative sequence", s.produce(batch(writer=(producer, 1, -1)))
    for role, at in ROLES.items():
        yield f"producers at the {role}", s.call("DescribeProducers", 0, at, topics=[{"name": s.name, "partition_indexes": [0, 1]}])
    yield "new producer with a gap", s.produce(batch(writer=(new_producer(s), 0, 5)))


def small_limit(s):
    s.create({"max.message.bytes": "1000"})
    for size in (929, 930):
        records = batch(value=bytes(size))
        yield f"{len(records)} bytes", s.produce(records)
    yield "small when compressed", s.produce(batch(value=bytes(100_000), attributes=GZIP))


def large_requests(s):
    s.create({"max.message.bytes": "13200000"}, partitions=8)

    def send(sizes, version):
        data = [{"index": index, "records": batch(value=bytes(size))} for index, size in enumerate(sizes)]
        return s.produce(None, version=version, topic={"partition_data": data})

    yield "almost 100 MiB", send([13_100_000] * 8, 13)
    for version in (3, 9):
        yield f"one batch is too large, version {version}", send([10, 40_000_000, 10], version)
    yield "the records", s.fetch(0, partitions=[{"partition": 7}])
    yield "more than 100 MiB", sorted(codes(send([106_000_000], 9)))


def large_records(s):
    s.create({"max.message.bytes": "70000000"})
    for size in (17_000_000, 67_000_000, 68_000_000):
        yield f"{size} bytes", s.produce(batch(value=bytes(size)))
