"""Checks that a transactional changelog stays small, and that five clients read it and its restored copy.

TRANSACTIONS sets the size of the first part. The second part is twice as large. With fewer than 20,000, aborted records stay in the
active segment, and kafka-go returns them, as it does from Kafka.
"""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka as ck
import pytest
from conftest import Cluster
from secured import wait_for
from test_compaction import create

HERE = Path(__file__).parent
BUILT = HERE.parents[2] / "target/compat/changelog"
TRANSACTIONS = int(os.environ.get("TRANSACTIONS", "100000"))
KEYS, PRODUCERS = 100, 20
# kafka-go and kafka-python 2.0 return the markers of transactions as records, from Kafka as well.
MARKER_KEYS = {"00000000", "00000001"}


def run(*command, cwd=HERE, env=None):
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return done.stdout


def duramen(cluster, *arguments):
    return run(os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc)


@pytest.fixture(scope="module")
def readers():
    """Installs the clients. Returns the command of each."""
    run("go", "build", "-o", BUILT / "kafka-go", "./records", cwd=HERE / "../go")
    run("npm", "ci", "--silent", "--no-audit", "--no-fund", cwd=HERE / "../node")
    run(sys.executable, "-m", "pip", "install", "-q", "--upgrade", "--target", BUILT / "python", "kafka-python==2.0.2")
    # Its own copy of six cannot be imported since Python 3.12.
    run(sys.executable, "-m", "pip", "install", "-q", "--upgrade", "--target", BUILT / "python/kafka/vendor", "six==1.17.0")
    run("mvn", "-q", "-B", "dependency:build-classpath", f"-Dmdep.outputFile={BUILT}/classpath", cwd=HERE / "../java")
    return {
        "kafka-go": [BUILT / "kafka-go"],
        "kafkajs": ["node", "../node/records.js"],
        "kafka-python 2.0": ["env", f"PYTHONPATH={BUILT / 'python'}", sys.executable, "records.py"],
        "Java": ["java", "-cp", (BUILT / "classpath").read_text(), "Records.java"],
    }


def librdkafka(cluster, name):
    """Reads up to the end with the default sizes. Any error fails the test."""
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name, "enable.partition.eof": True})
    consumer.assign([ck.TopicPartition(name, 0, ck.OFFSET_BEGINNING)])
    records = []
    while not (message := consumer.poll(60)).error():
        records.append((message.offset(), message.key(), message.value()))
    assert message.error().code() == ck.KafkaError._PARTITION_EOF
    consumer.close()
    return records


def check_clients(readers, cluster, name, records):
    assert librdkafka(cluster, name) == records
    expected = [[str(offset), key.hex(), value.hex()] for offset, key, value in records]
    for client, command in readers.items():
        lines = [line.split() for line in run(*command, cluster.kafka, name, expected[-1][0]).splitlines()]
        assert [line for line in lines if line[1] not in MARKER_KEYS] == expected, client


def check_restored(readers, cluster, name, records, archive):
    duramen(cluster, "backup", archive)
    copy = Cluster(1)
    try:
        duramen(copy, "restore", archive)
        check_clients(readers, copy, name, records)
    finally:
        copy.stop()


def transact(cluster, name, numbers, aborts):
    """Runs one transaction for each number. Returns the last committed value of each key."""
    settings = {"bootstrap.servers": cluster.kafka, "linger.ms": 0}
    producer = ck.Producer({**settings, "transactional.id": f"{name}-{numbers.start % PRODUCERS}"})
    producer.list_topics(name, 60)
    producer.init_transactions(60)
    values = {}
    for number in numbers:
        key, value = b"key %d" % (number % KEYS), b"value %d" % number
        producer.begin_transaction()
        producer.produce(name, key=key, value=value)
        if aborts(number):
            producer.flush(60)
            producer.abort_transaction(60)
        else:
            producer.commit_transaction(60)
            values[key] = value
    return values


def write(cluster, name, start, end):
    """Runs transactions in parallel. Each key has one producer. In the first half, every 97th is aborted."""
    def work(first):
        return transact(cluster, name, range(first, end, PRODUCERS), lambda it: it % 97 == 0 and 2 * it < start + end)

    with ThreadPoolExecutor(PRODUCERS) as pool:
        return {key: value for part in pool.map(work, range(start, start + PRODUCERS)) for key, value in part.items()}


def sizes(directory, topic_id):
    """The bytes of each replica's directory, including preallocated space."""
    def size(replica):
        return sum(max(it.stat().st_size, it.stat().st_blocks * 512) for it in replica.iterdir())

    return [size(replica) for replica in directory.glob(f"*/partitions/{topic_id}-*")]


def wait_small(directory, topic_id, limit):
    deadline = time.monotonic() + 120
    while True:
        try:
            if max(found := sizes(directory, topic_id)) <= limit:
                return found
        except FileNotFoundError as replaced:
            found = replaced
        assert time.monotonic() < deadline, found
        time.sleep(0.5)


def test_changelog_stays_small_and_all_clients_read_it(readers, request, tmp_path, name):
    cluster = Cluster(os.environ.get("DURAMEN_NODES", "3"), "--dir", str(tmp_path / "data"))
    request.addfinalizer(cluster.stop)
    create(cluster, name, {"cleanup.policy": "compact", "segment.bytes": str(4 << 20)})
    topic_id = json.loads(duramen(cluster, "topic", "describe", name, "--json"))["id"]
    for start, end in [(0, TRANSACTIONS), (TRANSACTIONS, 3 * TRANSACTIONS)]:
        values = write(cluster, name, start, end)
        print(f"{end} transactions: replicas have {wait_small(tmp_path / 'data', topic_id, 10 << 20)} bytes")
        records = librdkafka(cluster, name)
        assert {key: value for _, key, value in records} == values
    check_clients(readers, cluster, name, records)
    check_restored(readers, cluster, name, records, tmp_path / "archive")

    # Without the active segment, only the live keys remain, and the last marker is gone.
    duramen(cluster, "topic", "alter", name, "--config", "max.compaction.lag.ms=1")
    wait_for(lambda: len(librdkafka(cluster, name)) == KEYS, patience=120)
    print(f"completely compacted: replicas have {wait_small(tmp_path / 'data', topic_id, (1 << 20) + (100 << 10))} bytes")
    records = librdkafka(cluster, name)
    assert len(records) == KEYS and {key: value for _, key, value in records} == values
    check_clients(readers, cluster, name, records)
    check_restored(readers, cluster, name, records, tmp_path / "compacted")


def test_all_clients_read_a_restored_topic_with_aborted_transactions(readers, request, tmp_path, name):
    cluster = Cluster(1)
    request.addfinalizer(cluster.stop)
    create(cluster, name, {})
    transact(cluster, name, range(12), lambda number: number % 4 != 2)
    records = librdkafka(cluster, name)
    assert [value for _, _, value in records] == [b"value 2", b"value 6", b"value 10"]
    check_restored(readers, cluster, name, records, tmp_path / "archive")
