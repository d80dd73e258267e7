"""Lets three kinds of queue work through a history that exceeds the disks, and then restores it twice."""

import importlib
import shutil
import subprocess
import sys
import threading
import time
import zlib
from argparse import Namespace
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from tier_endure import kafka
from tier_servers import TIER, TOPIC, Cluster, seaweed, wait_for
from tier_steps import records_in, say, step, value

PROTOS = Path(__file__).resolve().parents[2] / "proto"
BACKUP = "s3://tier/backup"
INTERVAL = 5
RESERVE_BYTES = 32 << 20
TRANSACTION_RECORDS = 20
SESSIONS = 4
QUEUES = {"plain": "order=none", "priority": "max.priority=2", "sessions": "sessions=on"}
# The serial number at each committed offset.
History = dict[int, int]


def free_bytes(cluster: Cluster) -> int:
    return min(shutil.disk_usage(str(node.port)).free for node in cluster.nodes.values())


def write(cluster: Cluster, count: int) -> History:
    """Aborts every tenth transaction."""
    history: History = {}
    reports: list[Any] = []
    producer = kafka.Producer({"bootstrap.servers": cluster.servers(kafka=True), "transactional.id": "history"})
    producer.init_transactions(60)
    number = 0
    while len(history) < count:
        wait_for("uploads", lambda: free_bytes(cluster) > 3 * RESERVE_BYTES)
        serials = range(number * TRANSACTION_RECORDS, (number + 1) * TRANSACTION_RECORDS)
        reports.clear()
        producer.begin_transaction()
        for serial in serials:
            headers = {"duramen-priority": str(serial % 3)}
            producer.produce(TOPIC, value(serial), str(serial % SESSIONS), headers=headers, on_delivery=lambda _, it: reports.append(it))
        assert producer.flush(60) == 0
        number += 1
        if number % 10 == 0:
            producer.abort_transaction(60)
        else:
            producer.commit_transaction(60)
            history.update(zip((it.offset() for it in reports), serials, strict=True))
    return history


class Worker:
    """Uses generated stubs, because the Python SDK has no sessions."""

    def __init__(self, cluster: Cluster) -> None:
        files = [str(it) for it in PROTOS.glob("duramen/v1/*.proto")]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTOS}", "--python_out=.", "--grpc_python_out=.", *files], check=True)
        sys.path.append(str(Path.cwd()))
        self.channel = importlib.import_module("grpc").insecure_channel(cluster.servers().split(",")[0])

    def call(self, service: str, method: str, **fields: Any) -> Any:
        module = f"duramen.v1.{service.lower()}_pb2"
        request = getattr(importlib.import_module(module), f"{method}Request")(**fields)
        stub = getattr(importlib.import_module(f"{module}_grpc"), f"{service}ServiceStub")(self.channel)
        return getattr(stub, method)(request, timeout=60)

    def batches(self, queue: str) -> Iterator[Any]:
        limits = {"max_messages": 100, "max_wait_ms": 3000}
        if queue != "sessions":
            while messages := self.call("Queue", "Receive", queue=queue, **limits).messages:
                yield messages
            return
        for token in range(1, SESSIONS + 1):
            lock = self.call("Session", "AcceptSession", queue=queue, token=token, lease_ms=3_600_000, max_wait_ms=10_000).lock
            while messages := self.call("Session", "ReceiveFromSession", lock=lock, **limits).received.messages:
                yield messages

    def drain(self, queue: str, history: History) -> None:
        """Checks that each message arrives once, and in order within its priority or session."""
        lines = {"plain": 1, "priority": 3, "sessions": SESSIONS}[queue]
        last = [-1] * lines
        left = dict(history)
        for messages in self.batches(queue):
            for message in messages:
                serial = left.pop(message.record.offset)
                assert message.record.value == value(serial) and serial > last[serial % lines]
                last[serial % lines] = serial
            self.call("Queue", "Settle", queue=queue, settlements=[{"receipt": it.receipt} for it in messages])
        assert not left, f"{len(left)} messages were not delivered"


def write_other(cluster: Cluster, done: threading.Event) -> None:
    """Writes to an unrelated topic without retries."""
    producer = kafka.Producer({"bootstrap.servers": cluster.servers(kafka=True), "retries": 0})
    errors: list[Any] = []
    least = free_bytes(cluster)
    while not done.wait(0.1):
        producer.produce("other", bytes(1000), on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(30) == 0 and errors[-1] is None, errors[-1:]
        least = min(least, free_bytes(cluster))
    say(f"another topic took {len(errors)} records without an error; each disk kept at least {least / 1e6:.0f} MB free")


def digest(records: Iterable[tuple[int, bytes]]) -> str:
    count = 0
    checksum = 0
    for offset, data in records:
        count += 1
        checksum = zlib.crc32(data, zlib.crc32(offset.to_bytes(8), checksum))
    return f"{count} {checksum}"


def through_librdkafka(cluster: Cluster) -> Iterator[tuple[int, bytes]]:
    settings = {"bootstrap.servers": cluster.servers(kafka=True), "group.id": "check", "enable.auto.commit": False, "isolation.level": "read_committed"}
    with closing(kafka.Consumer(settings | {"enable.partition.eof": True, "max.partition.fetch.bytes": 8 << 20, "fetch.queue.backoff.ms": 5})) as consumer:
        consumer.assign([kafka.TopicPartition(TOPIC, 0, kafka.OFFSET_BEGINNING)])
        while (record := consumer.poll(30)) is not None and not record.error():
            yield record.offset(), record.value()


def through_java(options: Namespace, cluster: Cluster) -> str:
    command = ["java", "-cp", f"{options.jars}/*", str(Path(__file__).with_name("Digest.java")), cluster.servers(kafka=True), TOPIC]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def queues(options: Namespace) -> None:
    store = seaweed(options)

    def start() -> Cluster:
        return Cluster(options, store, INTERVAL, int(options.disk_gigabytes * 1e9), f"--disk-reserve-bytes={RESERVE_BYTES}")

    cluster = start()
    cluster.create(1, "retention.ms=-1", f"retention.bytes={int(options.gigabytes * 1.5e9)}")
    cluster.run("topic", "create", "other", "-r3")
    history = write(cluster, records_in(options.gigabytes))
    expected = digest((offset, value(serial)) for offset, serial in history.items())
    cluster.await_trim()
    # From here on, the local retention would not remove what the queues write.
    cluster.run("topic", "alter", TOPIC, "--config=local.retention.bytes=-2", "--config=local.retention.ms=1d")
    say(f"{len(history)} records are committed; each disk has at least {free_bytes(cluster) / 1e6:.0f} MB free")
    worker = Worker(cluster)
    done = threading.Event()
    with step("write another topic"), ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write_other, cluster, done)
        for queue, setting in QUEUES.items():
            with step(f"the queue {queue}"):
                cluster.run("queue", "create", queue, "--topic", TOPIC, "--set=start=earliest", f"--set={setting}")
                worker.drain(queue, history)
                say(f"the queue {queue} delivered each record once")
        done.set()
        writing.result()
    assert digest(through_librdkafka(cluster)) == expected
    say("the topic still has every record")
    cluster.run("backup", BACKUP, seconds=options.limit)
    cluster.close()
    for source in (BACKUP, f"{TIER}/{cluster.id}"):
        with step(f"restore {source}"), closing(start()) as new:
            began = time.monotonic()
            new.run("restore", source, seconds=options.limit)
            say(f"restored {source} in {time.monotonic() - began:.1f} s")
            for _ in range(3):
                assert digest(through_librdkafka(new)) == expected
                assert through_java(options, new) == expected
            say("librdkafka and Java each read the same records three times")
