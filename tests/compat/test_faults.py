"""Checks that an idempotent producer and a group lose, repeat and reorder nothing while leaders are killed.

KILLS is the number of kills; each takes about two seconds.
"""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as ck
from confluent_kafka import admin as ck_admin
from conftest import Cluster

KILLS = int(os.environ.get("KILLS", "5"))
PARTITIONS = 3

# librdkafka doubles its pause between connections to a node up to 10 s, even if they succeed. It would
# then rarely meet a leader that lives for a second.
RECONNECT = {"reconnect.backoff.max.ms": 200}

PLAN = """
[[fault]]
kind = "kill"
target = "leader of elms/0"
start = "1s"
every = "2s"

[[fault]]
kind = "lost_ack"
every = "5s"
for = "1s"
probability = 0.2
"""


def kills(cluster):
    """Counts the killed leaders. The plan skips a kill while the partition has no leader."""
    return sum((it["kind"], it["what"]) == ("kill", "hit") for it in cluster.faults)


def produce(cluster):
    """Numbers the records of each partition during the kills. Every record must be stored."""
    settings = {"bootstrap.servers": cluster.kafka, "enable.idempotence": True, "linger.ms": 5}
    producer = ck.Producer({**settings, **RECONNECT, "message.timeout.ms": 120_000})
    failures, counts = [], [0] * PARTITIONS

    def delivered(error, _):
        if error:
            failures.append(error)

    deadline = time.monotonic() + 60 + 10 * KILLS
    while kills(cluster) < KILLS:
        assert time.monotonic() < deadline, cluster.faults
        for partition in range(PARTITIONS):
            value = b"%d" % counts[partition]
            producer.produce("elms", value, partition=partition, on_delivery=delivered)
            counts[partition] += 1
        producer.poll(0.002)
    assert producer.flush(120) == 0
    assert not failures
    return counts


def consume(cluster, seen, stop):
    """Reads as a member of a group. Records can come twice after a rebalance, but never with a gap."""
    settings = {"bootstrap.servers": cluster.kafka, "auto.offset.reset": "earliest"}
    consumer = ck.Consumer({**settings, **RECONNECT, "group.id": "elms", "auto.commit.interval.ms": 500})
    last = {}
    consumer.subscribe(["elms"], on_assign=lambda *_: last.clear())
    while not stop.is_set():
        message = consumer.poll(0.2)
        if message is not None and message.error() is None:
            partition, offset = message.partition(), message.offset()
            assert last.get(partition, offset - 1) == offset - 1
            last[partition] = offset
            seen.append((partition, offset, int(message.value())))
    consumer.close()


def test_nothing_is_lost_repeated_or_reordered_while_leaders_are_killed(tmp_path):
    plan = tmp_path / "plan.toml"
    plan.write_text(PLAN)
    cluster = Cluster(3, "--faults", str(plan), "--seed", "7")
    try:
        admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
        admin.create_topics([ck_admin.NewTopic("elms", PARTITIONS)])["elms"].result(timeout=30)
        seen, stop = [], threading.Event()
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(consume, cluster, seen, stop) for _ in range(3)]
            try:
                counts = produce(cluster)
                deadline = time.monotonic() + 120
                while len(set(seen)) < sum(counts) and time.monotonic() < deadline:
                    time.sleep(0.2)
            finally:
                stop.set()
        for reader in readers:
            reader.result()
        found = set(seen)
        again = len(seen) - len(found)
        print(f"{kills(cluster)} kills, {sum(counts)} records, {again} read again after a rebalance")
        # The offset of each record is its number: nothing is missing, stored twice or out of order.
        assert sorted(found) == [
            (partition, number, number)
            for partition in range(PARTITIONS)
            for number in range(counts[partition])
        ]
    finally:
        cluster.stop()


def test_producer_waits_while_the_queue_of_a_partition_is_full(tmp_path):
    plan = tmp_path / "plan.toml"
    plan.write_text('[[fault]]\nkind = "slow_fsync"\ndelay = "800ms"\n')
    cluster = Cluster(1, "--faults", str(plan))
    try:
        admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
        topic = ck_admin.NewTopic("elms", 1, config={"max.message.bytes": str(16 << 20)})
        admin.create_topics([topic])["elms"].result(timeout=60)
        settings = {"bootstrap.servers": cluster.kafka, "message.max.bytes": 16 << 20, "retries": 0}
        producer, errors = ck.Producer(settings), []
        # The queue holds 64 MiB, so the last record exceeds it by a few bytes.
        for _ in range(8):
            producer.produce("elms", bytes(8 << 20), on_delivery=lambda it, _: errors.append(it))
        assert producer.flush(60) == 0
        assert errors == [None] * 8
    finally:
        cluster.stop()
