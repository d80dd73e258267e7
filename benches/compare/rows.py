"""Defines the workloads, which are the same for all systems."""

from dataclasses import dataclass


# A measurement counts as disturbed if other processes used at least this many cores. Smaller values
# are the kernel's own work for the servers.
DISTURBED_CORES = 0.3


def taken(report):
    """Returns the cores used by other processes, on this machine and its host."""
    return (report.get("other_cores") or 0) + (report.get("stolen_cores") or 0)


@dataclass(frozen=True)
class Row:
    bench: str
    title: str
    # The column's title in tables.
    short: str
    size: int = 1024
    nodes: int = 1
    partitions: int = 1
    preload_mb: int = 0
    # Messages that the consumer of a queue acknowledges together.
    batch: int = 1
    # Records per second of an end-to-end row.
    rate: int = 1000
    # Whether each record of an end-to-end row has its own key, and waits 5 ms for its batch.
    is_keyed: bool = False


def keyed(partitions, rate):
    short = f"{partitions:,} partition{'s' if partitions > 1 else ''} at {rate:,}/s"
    return Row("e2e", f"Keyed records, {short}", short, size=1000, nodes=3,
               partitions=partitions, rate=rate, is_keyed=True)


ROWS = {
    "produce-1k-r1": Row("produce", "Produce 1 KiB, one node", "1 KiB"),
    "produce-1k-r3": Row("produce", "Produce 1 KiB, three replicas", "1 KiB", nodes=3),
    "produce-100-r1": Row("produce", "Produce 100 B, one node", "100 B", size=100),
    "produce-100-r3": Row("produce", "Produce 100 B, three replicas", "100 B", size=100, nodes=3),
    "produce-1k-8p-r1": Row(
        "produce", "Produce 1 KiB to 8 partitions, one node", "1 KiB × 8 partitions",
        partitions=8),
    "produce-1k-8p-r3": Row(
        "produce", "Produce 1 KiB to 8 partitions, three replicas", "1 KiB × 8 partitions",
        nodes=3, partitions=8),
    "e2e-r1": Row("e2e", "End to end at 1,000 records/s, one node", "end to end at 1,000/s"),
    "e2e-r3": Row(
        "e2e", "End to end at 1,000 records/s, three replicas", "end to end at 1,000/s", nodes=3),
    **{f"keyed-{partitions}p-{rate}": keyed(partitions, rate) for partitions, rate in [
        (1, 5000), (12, 5000), (100, 5000), (1000, 5000), (1, 500), (1000, 500)]},
    "replay-1k": Row("consume", "Replay 1 KiB, one node", "replay 1 KiB", preload_mb=1000),
    "replay-100": Row(
        "consume", "Replay 100 B, one node", "replay 100 B", size=100, preload_mb=400),
    "queue-batches-r3": Row(
        "queue", "Queue of 100 B messages in batches, three replicas", "queue, batches",
        size=100, nodes=3, batch=500),
    "queue-single-r3": Row(
        "queue", "Queue of 100 B messages one by one, three replicas", "queue, one by one",
        size=100, nodes=3),
}
