"""Defines the workloads, which are the same for all systems."""

from dataclasses import dataclass
from typing import Any

# A measurement counts as disturbed if other processes used at least this many cores. Smaller values
# are the kernel's own work for the servers.
DISTURBED_CORES = 0.3

LARGE_BATCH_BYTES = 1_000_000


def taken(report: dict[str, Any]) -> float:
    """Returns the cores used by other processes, on this machine and its host."""
    return (report.get("other_cores") or 0) + (report.get("stolen_cores") or 0)


@dataclass(frozen=True)
class Row:
    bench: str
    title: str
    nodes: int
    size: int = 1000
    partitions: int = 1
    # The largest batch. With 0, each record is written alone.
    batch_bytes: int = LARGE_BATCH_BYTES
    linger_ms: int = 5
    # Clients that run at a time; the consumers of an end-to-end row.
    clients: int = 1
    preload_mb: int = 0
    # Messages that the consumer of a queue acknowledges together.
    batch: int = 1
    # Records per second of an end-to-end row.
    rate: int = 1000
    # Seconds in which a new topic gets its files and the client its connections, before the usual warm-up.
    settling: int = 0

    @property
    def is_plain(self) -> bool:
        """Whether systems without Kafka's partitions and batches can run it."""
        return self.partitions == 1 and self.clients == 1 and self.batch_bytes == LARGE_BATCH_BYTES


def on_both(name: str, bench: str, title: str, **shape: int) -> dict[str, Row]:
    return {f"{name}-r{nodes}": Row(bench, title, nodes, **shape) for nodes in (1, 3)}


ROWS = {
    **on_both("produce", "produce", "produce batches of 1 MB"),
    **on_both("produce-100", "produce", "the same with records of 100 bytes", size=100),
    **on_both("produce-16k", "produce", "produce batches of 16 kB to 100 partitions",
              partitions=100, batch_bytes=16_384),
    **on_both("wait-1", "wait", "one client waits for each record", partitions=12),
    **on_both("wait-200", "wait", "200 clients wait for each record", partitions=12, clients=200),
    **on_both("e2e", "e2e", "1,000 records/s through one partition", linger_ms=0),
    **on_both("turn-100", "e2e", "5,000 records/s over 100 partitions", partitions=100, rate=5000,
              settling=6),
    "turn-1000-r3": Row("e2e", "5,000 records/s over 1,000 partitions", 3, partitions=1000, rate=5000,
                        settling=20),
    "follow-r1": Row("e2e", "deliveries to 100 consumers of 200 records/s", 1,
                     partitions=12, clients=100, rate=200, linger_ms=0),
    "replay-r1": Row("consume", "replay batches of 1 MB", 1, preload_mb=1000),
    "replay-single-r1": Row("consume", "replay batches of one record", 1,
                            partitions=12, batch_bytes=0, preload_mb=36),
    "replay-16k-r1": Row("consume", "replay batches of 16 kB from 100 partitions", 1,
                         partitions=100, batch_bytes=16_384, preload_mb=400),
    "transactions-r3": Row("transactions", "32 clients commit transactions on three partitions", 3,
                           partitions=12, clients=32),
    "commits-r3": Row("commits", "32 groups commit offsets", 3, partitions=12, clients=32),
    "queue-batches-r3": Row("queue", "queue of 100 bytes, in batches", 3, size=100, batch=500),
    "queue-single-r3": Row("queue", "queue of 100 bytes, one by one", 3, size=100),
    "get-r1": Row("get", "one client gets and acknowledges each message of AMQP", 1, size=100),
}
