"""The records and the reporting that all measurements share."""

import random
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

import duramen
from tier_servers import TOPIC, Cluster

RECORD_BYTES = 500_000
VALUES = [random.Random(seed).randbytes(RECORD_BYTES) for seed in range(31)]
STARTED = time.monotonic()
FAILURES: list[str] = []


def value(serial: int) -> bytes:
    return VALUES[serial % len(VALUES)]


def records_in(gigabytes: float) -> int:
    return int(gigabytes * 1e9 / RECORD_BYTES)


def say(text: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)


@contextmanager
def step(name: str) -> Iterator[None]:
    """Reports a failure, and lets the following steps run."""
    try:
        yield
    except Exception:
        FAILURES.append(name)
        say(f"FAILED: {name}\n{traceback.format_exc(limit=-2)}")


def fill(cluster: Cluster, count: int, partitions: int) -> float:
    """Writes records at full speed, and returns the seconds until all are acknowledged."""
    with duramen.connect(cluster.servers()) as client, client.producer(TOPIC, delivery_timeout=30) as producer:
        start = time.monotonic()
        for serial in range(count):
            producer.send(value(serial), partition=serial % partitions)
        producer.flush()
        return time.monotonic() - start
