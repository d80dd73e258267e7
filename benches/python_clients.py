"""usage: python_clients.py PROGRAM [PAIRS]

Compares the Python SDK with confluent-kafka on one cluster of three nodes. Both must be installed.
Both producers are idempotent, wait for a majority, and linger 5 ms for batches of up to 1 MB. Both consumers read
the same topic in a new group, verify checksums and commit each second. Their clocks start at the first record.
"""

import importlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

import duramen

# The environment of the type checks lacks this package.
kafka = importlib.import_module("confluent_kafka")
KEYS = [b"%d" % number for number in range(1000)]
# The size of a value, and the number of records.
WORKLOADS = [(100, 500_000), (1000, 100_000)]


def rate(count: int, step: Callable[[], int]) -> float:
    """Repeats a step that returns its number of records. The first one connects, and is not measured."""
    remaining = measured = count - step()
    start = time.perf_counter()
    while remaining > 0:
        remaining -= step()
    return measured / (time.perf_counter() - start)


def produce_sdk(client: duramen.Client, topic: str, value: bytes, count: int) -> float:
    with client.producer(topic) as producer:
        for rounds in [1, count // len(KEYS)]:
            start = time.perf_counter()
            for _ in range(rounds):
                for key in KEYS:
                    producer.send(value, key=key)
            producer.flush()
        return count / (time.perf_counter() - start)


def produce_kafka(servers: str, topic: str, value: bytes, count: int) -> float:
    options = {"enable.idempotence": True, "acks": "all", "partitioner": "murmur2_random", "delivery.report.only.error": True}
    producer = kafka.Producer({"bootstrap.servers": servers, "linger.ms": 5, "queue.buffering.max.messages": count, **options})
    for rounds in [1, count // len(KEYS)]:
        start = time.perf_counter()
        for _ in range(rounds):
            for key in KEYS:
                producer.produce(topic, value, key)
        producer.flush()
    return count / (time.perf_counter() - start)


def consume_sdk(client: duramen.Client, topic: str, count: int, batched: bool) -> float:
    with client.group_consumer(uuid.uuid4().hex, topic) as consumer:
        records = itertools.chain.from_iterable(consumer.batches(500)) if batched else iter(consumer)
        return rate(count, lambda: len([record.value for record in itertools.islice(records, 500)]))


def consume_kafka(servers: str, topic: str, count: int, batched: bool) -> float:
    # By default, librdkafka pauses for a second whenever its queue is full.
    options = {"fetch.queue.backoff.ms": 5, "fetch.wait.max.ms": 10, "check.crcs": True, "auto.commit.interval.ms": 1000}
    with closing(kafka.Consumer({"bootstrap.servers": servers, "group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest", **options})) as consumer:
        consumer.subscribe([topic])
        batches = map(consumer.consume, itertools.repeat(500))
        records: Iterator[Any] = itertools.chain.from_iterable(batches) if batched else map(consumer.poll, itertools.repeat(60))
        return rate(count, lambda: len([record.value() for record in itertools.islice(records, 500)]))


def compare(client: duramen.Client, servers: str, size: int, count: int, pairs: int) -> None:
    rates, value = defaultdict(list), os.urandom(size)
    for pair in range(pairs):
        topics = [client.admin.create_topic(uuid.uuid4().hex, partitions=6).name for _ in range(2)]
        runs = {"produce": [partial(produce_sdk, client, topics[0], value, count), partial(produce_kafka, servers, topics[1], value, count)]}
        for name, batched in [("consume records", False), ("consume batches", True)]:
            runs[name] = [partial(consume_sdk, client, topics[pair % 2], count, batched), partial(consume_kafka, servers, topics[pair % 2], count, batched)]
        order = -1 if pair % 2 else 1
        for name, both in runs.items():
            rates[name].append([run() for run in both[::order]][::order])
        for topic in topics:
            assert sum(partition.high_watermark or 0 for partition in client.admin.describe_topic(topic).partitions) == count + len(KEYS)
            client.admin.delete_topic(topic)
    for name, results in rates.items():
        ours, theirs = (round(statistics.median(column), -3) for column in zip(*results, strict=True))
        ratios = sorted(sdk / other for sdk, other in results)
        print(f"| {name}, {size:,} B | {ours:,.0f} | {theirs:,.0f} | {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}) |", flush=True)


def main(program: str, pairs: str = "6") -> None:
    with subprocess.Popen([program, "dev", "--port", "0", "--json"], stdout=subprocess.PIPE) as cluster:
        try:
            node = [*itertools.takewhile(lambda event: event["event"] != "ready", map(json.loads, cluster.stdout or []))][-1]
            print("| records per second | SDK | confluent-kafka | ratio (range) |\n|---|--:|--:|--:|")
            for size, count in WORKLOADS:
                compare(duramen.connect(node["grpc"]), node["kafka"], size, count, int(pairs))
        finally:
            cluster.terminate()


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
