"""Passes a long history through small disks during faults, and times replacements and restores."""

import importlib
import itertools
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import duramen
from tier_servers import NODE_PORTS, TIER, TOPIC, Cluster, Store, seaweed
from tier_steps import RECORD_BYTES, records_in, say, step, value

# The environment of the type checks lacks this package.
kafka = importlib.import_module("confluent_kafka")
PARTITIONS = 3
WRITERS = 24
INTERVAL = 3
# The partition, offset, key and value of each record.
Records = Iterator[tuple[int, int, bytes | None, bytes | None]]


class History:
    """Remembers the place of each acknowledged record. A record's key is its serial number."""

    def __init__(self, patience: float) -> None:
        self.patience = patience
        self.serials = itertools.count()
        self.places: dict[int, tuple[int, int]] = {}
        self.errors: dict[int, str] = {}

    def write(self, cluster: Cluster, count: int) -> None:
        def work(partition: int) -> None:
            progress = time.monotonic()
            while len(self.places) < count:
                serial = next(self.serials)
                try:
                    stored = producer.send_now(value(serial), key=str(serial), partition=partition)
                except duramen.DuramenError as error:
                    self.errors[serial] = type(error).__name__
                    if time.monotonic() > progress + self.patience:
                        raise
                    time.sleep(0.5)
                else:
                    self.places[serial], progress = (stored.partition, stored.offset), time.monotonic()

        with duramen.connect(cluster.servers()) as client, client.producer(TOPIC, delivery_timeout=self.patience) as producer:
            with ThreadPoolExecutor(WRITERS) as pool:
                list(pool.map(work, (it % PARTITIONS for it in range(WRITERS))))

    def check(self, records: Records, ends: list[int]) -> None:
        """A record whose write has failed may be stored, but only once."""
        positions, seen = [0] * PARTITIONS, set()
        for partition, offset, key, data in records:
            serial, place = int(key or -1), (partition, offset)
            assert offset == positions[partition], f"expected offset {positions[partition]}, got {place}"
            assert serial in self.errors or self.places.get(serial) == place, f"record {serial} has moved to {place}"
            assert serial not in seen and data == value(serial), f"{place} is repeated or damaged"
            seen.add(serial)
            positions[partition] += 1
            if positions == ends:
                break
        assert positions == ends and seen >= self.places.keys(), f"read to {positions} of {ends}; {len(self.places.keys() - seen)} are missing"


def through_sdk(cluster: Cluster) -> Records:
    with duramen.connect(cluster.servers()) as client, client.consumer(TOPIC) as consumer:
        for record in consumer.records(timeout=30):
            yield record.partition, record.offset, record.key, record.value


def through_kafka(cluster: Cluster) -> Records:
    settings = {"bootstrap.servers": cluster.servers(kafka=True), "group.id": "check", "enable.auto.commit": False, "auto.offset.reset": "error"}
    with closing(kafka.Consumer(settings | {"max.partition.fetch.bytes": 8 << 20, "fetch.queue.backoff.ms": 5})) as consumer:
        consumer.assign([kafka.TopicPartition(TOPIC, it, 0) for it in range(PARTITIONS)])
        while (record := consumer.poll(30)) is not None:
            assert not record.error(), record.error()
            yield record.partition(), record.offset(), record.key(), record.value()


def write_with_faults(options: Namespace, cluster: Cluster, store: Store, history: History) -> None:
    first, count = len(history.places), records_in(options.gigabytes)
    one, two, three = cluster.nodes.values()
    faults = [(one, 2), (store, options.outage), (two, 2), (three, 2)]
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(history.write, cluster, count)
        for number, (server, seconds) in enumerate(faults, 1):
            while len(history.places) < first + (count - first) * number / (len(faults) + 1) and not writing.done():
                wait([writing], 0.05)
            if writing.done():
                writing.result()
            before = len(history.places)
            server.kill()
            time.sleep(seconds)
            name = "the store" if server is store else f"the node on port {server.port}"
            say(f"killed {name} for {seconds} s after {before} records; {len(history.places) - before} were acknowledged meanwhile")
            server.start()
        writing.result()


def replace(cluster: Cluster) -> float:
    lost = min(cluster.nodes)
    cluster.destroy(lost)
    start = time.monotonic()
    cluster.add(next(NODE_PORTS), cluster.servers())
    cluster.await_nodes()
    cluster.run("node", "remove", str(lost))
    cluster.await_replicas()
    return time.monotonic() - start


def restore(options: Namespace, old: Cluster, history: History) -> float:
    with closing(Cluster(options, old.store, disk_bytes=old.disk_bytes)) as new:
        start = time.monotonic()
        new.run("restore", options.source.format(tier=TIER, cluster=old.id))
        seconds = time.monotonic() - start
        ends, expected = new.partitions("high_watermark"), old.partitions("high_watermark")
        assert ends == expected, f"restored {ends} of {expected} in {seconds:.2f} s"
        for serial, (partition, offset) in list(history.places.items())[:: max(1, len(history.places) // 5)]:
            assert new.run("consume", TOPIC, f"-p{partition}", f"-o{offset}", "-n1", "--template={key}").strip() == str(serial)
        return seconds


def endure(options: Namespace) -> None:
    store = seaweed(options)
    cluster = Cluster(options, store, INTERVAL, int(options.disk_gigabytes * 1e9))
    cluster.create(PARTITIONS)
    history = History(patience=options.outage + 45)
    earlier: dict[str, float] = {}

    def report(name: str, seconds: float) -> None:
        say(f"{name}: {seconds:.2f} s" + (f", ratio {seconds / earlier[name]:.2f} (goal: at most 2)" if name in earlier else ""))
        earlier[name] = seconds

    def settle() -> float:
        """Returns the time by which a catalog covers all records."""
        with step("trim"):
            cluster.await_replicas()
            cluster.await_trim()
            stored = sum(store.objects(f"bench/{cluster.id}/").values())
            say(f"{len(history.places) * RECORD_BYTES / 1e9:.2f} GB written, {stored / 1e9:.2f} in the store, {cluster.segment_bytes() / 1e9:.2f} on a node")
        return time.monotonic() + 3 * INTERVAL

    def recover(cataloged: float) -> None:
        # Kafka's consumer creates the shards of the groups, so both measurements must follow one.
        for name, read in [("the SDK", through_sdk), ("confluent-kafka", through_kafka)]:
            with step(f"read through {name}"):
                start, ends = time.monotonic(), cluster.partitions("high_watermark")
                history.check(read(cluster), ends)
                say(f"{name} read all {sum(ends)} records at their offsets, {sum(ends) * RECORD_BYTES / 1e6 / (time.monotonic() - start):.0f} MB/s")
        with step("restore"):
            if cluster.store:
                time.sleep(max(0, cataloged - time.monotonic()))
                report("restore", restore(options, cluster, history))
        with step("replace a node"):
            # Each node in turn, because the loss of a leader takes longer.
            times = [round(replace(cluster), 2) for _ in range(3)]
            say(f"seconds of each replacement: {times}")
            report("replace a node", sum(times) / len(times))

    history.write(cluster, records_in(options.first_gigabytes))
    recover(settle())
    with step("write during faults"):
        write_with_faults(options, cluster, store, history)
    say(f"failed writes: {dict(Counter(history.errors.values()))}")
    recover(settle())
