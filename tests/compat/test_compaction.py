"""Checks compacted topics with Kafka clients."""

import os
import socket
import struct
import subprocess
import time

import confluent_kafka as ck
import kafka
import pytest
from confluent_kafka import admin as ck_admin

EAGER = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1", "delete.retention.ms": "0"}


def create(cluster, name, config):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([ck_admin.NewTopic(name, 1, config=config)])[name].result(timeout=30)
    return admin


def produce(producer, name, records):
    """Writes records as one batch. Returns their errors."""
    errors = []
    for key, value in records:
        producer.produce(name, key=key, value=value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    return [error for error in errors if error]


def read(cluster, name, offset=0, level="read_committed"):
    """Reads up to the end with fetches of one batch. Returns offsets, keys and values."""
    consumer = ck.Consumer(
        {
            "bootstrap.servers": cluster.kafka,
            "group.id": name,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "max.partition.fetch.bytes": 1,
            "check.crcs": True,
            "isolation.level": level,
        }
    )
    consumer.assign([ck.TopicPartition(name, 0, offset)])
    records = []
    while not (message := consumer.poll(60)).error():
        records.append((message.offset(), message.key(), message.value()))
    assert message.error().code() == ck.KafkaError._PARTITION_EOF
    consumer.close()
    return records


def wait_for(cluster, name, expected):
    """Waits until the log has exactly these records, including those of transactions."""
    deadline = time.monotonic() + 90
    while (found := read(cluster, name, level="read_uncommitted")) != expected:
        assert time.monotonic() < deadline, found


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_consumers_advance_over_removed_records(cluster, name, codec):
    create(cluster, name, EAGER)
    settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 1000}
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, **settings})
    old, new = b"old" * 100, b"new" * 100
    for _ in range(10):
        assert not produce(producer, name, [(b"a", old), (b"b", old), (b"c", old)])
    assert not produce(producer, name, [(b"a", old), (b"b", new), (b"c", None), (b"d", new), (b"a", old)])
    assert not produce(producer, name, [(b"a", new)])
    expected = [(31, b"b", new), (33, b"d", new), (35, b"a", new)]
    wait_for(cluster, name, expected)
    assert read(cluster, name, 32) == expected[1:]
    assert read(cluster, name, 34) == expected[2:]

    other = kafka.KafkaConsumer(bootstrap_servers=cluster.kafka, max_partition_fetch_bytes=1, consumer_timeout_ms=60_000)
    partition = kafka.TopicPartition(name, 0)
    other.assign([partition])
    other.seek(partition, 0)
    assert [(it.offset, it.key, it.value) for _, it in zip(expected, other)] == expected
    assert other.offsets_for_times({partition: 1})[partition].offset == 31
    other.close()

    # The producer's sequence continues after batches that have lost their records.
    assert not produce(producer, name, [(b"e", new)])
    assert read(cluster, name, 36) == [(36, b"e", new)]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_records_without_keys_are_rejected(cluster, name, codec):
    create(cluster, name, {"cleanup.policy": "compact,delete"})
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "compression.type": codec})
    [error] = produce(producer, name, [(None, b"value" * 100)])
    assert error.code() == ck.KafkaError.INVALID_RECORD
    assert not produce(producer, name, [(b"", b"value")])
    assert read(cluster, name) == [(0, b"", b"value")]


def test_existing_topic_is_compacted_after_a_change_of_its_settings(cluster, name):
    admin = create(cluster, name, {})
    producer = ck.Producer({"bootstrap.servers": cluster.kafka})
    assert not produce(producer, name, [(b"a", b"1"), (None, b"2"), (b"a", b"3")])

    def change(key, operation, value):
        entry = ck_admin.ConfigEntry(key, value, incremental_operation=ck_admin.AlterConfigOpType[operation])
        resource = ck_admin.ConfigResource("topic", name, incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result(timeout=30)

    change("cleanup.policy", "APPEND", "compact")
    change("max.compaction.lag.ms", "SET", "1")
    for key, value in [("min.compaction.lag.ms", "2"), ("min.cleanable.dirty.ratio", "1.5"), ("cleanup.policy", "x")]:
        with pytest.raises(ck.KafkaException) as refused:
            change(key, "SET", value)
        assert refused.value.args[0].code() == ck.KafkaError.INVALID_CONFIG
    wait_for(cluster, name, [(1, None, b"2"), (2, b"a", b"3")])
    resource = ck_admin.ConfigResource("topic", name)
    config = admin.describe_configs([resource])[resource].result(timeout=30)
    assert config["cleanup.policy"].value == "delete,compact"
    assert config["min.cleanable.dirty.ratio"].value == "0.5"


def test_only_committed_values_replace_earlier_ones(cluster, name):
    create(cluster, name, EAGER)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name})
    producer.init_transactions(60)

    def write(*records):
        producer.begin_transaction()
        assert not produce(producer, name, records)

    write((b"a", b"old"), (b"a", b"committed"), (b"b", b"committed"))
    producer.commit_transaction(60)
    write((b"a", b"aborted"), (b"b", None), (b"c", b"aborted"))
    producer.abort_transaction(60)
    committed = [(1, b"a", b"committed"), (2, b"b", b"committed")]
    wait_for(cluster, name, committed)

    # Another topic shows that there was time for two compactions during an open transaction.
    write((b"a", b"open"), (b"b", b"open"))
    clock, ticks = f"{name}-clock", ck.Producer({"bootstrap.servers": cluster.kafka})
    create(cluster, clock, EAGER)
    for offset in [1, 3]:
        assert not produce(ticks, clock, [(b"k", b""), (b"k", b"")])
        wait_for(cluster, clock, [(offset, b"k", b"")])
    assert read(cluster, name, level="read_uncommitted") == committed + [(8, b"a", b"open"), (9, b"b", b"open")]
    assert read(cluster, name) == committed
    producer.abort_transaction(60)
    wait_for(cluster, name, committed)

    write((b"a", b"new"), (b"b", None))
    producer.commit_transaction(60)
    wait_for(cluster, name, [(11, b"a", b"new")])
    assert read(cluster, name) == [(11, b"a", b"new")]


def batches(cluster, name, offset):
    """Sends one fetch of version 4 for at most one byte. Returns the base offset, the flag of markers and the
    number of records of each batch."""
    metadata = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka}).list_topics(name, 30)
    leader = metadata.brokers[metadata.topics[name].partitions[0].leader]
    topic = struct.pack(">ih", 1, len(name)) + name.encode() + struct.pack(">ii", 1, 0)
    request = struct.pack(">hhihiiiib", 1, 4, 7, -1, -1, 0, 1, 1, 0) + topic + struct.pack(">qi", offset, 1)
    with socket.create_connection((leader.host, leader.port), 30) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = stream.read(*struct.unpack(">i", stream.read(4)))[8 + len(topic) :]
    assert response[:2] == b"\0\0"
    found, rest = [], response[26:]
    while rest:
        base, size, attributes, count = struct.unpack(">qi9xh34xi", rest[:61])
        found.append((base, attributes & 0x20 > 0, count))
        rest = rest[12 + size :]
    return found


def test_fetch_skips_empty_batches_and_reaches_the_end(cluster, name):
    create(cluster, name, EAGER)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name})
    producer.list_topics(name, 30)
    producer.init_transactions(60)
    for number in range(6):
        producer.begin_transaction()
        assert not produce(producer, name, [(b"key", b"%d" % number)])
        producer.abort_transaction(60) if number == 5 else producer.commit_transaction(60)
    deadline = time.monotonic() + 90
    while (found := [batches(cluster, name, offset) for offset in (0, 3, 9)]) != [[(8, False, 1)]] * 2 + [[(11, True, 1)]]:
        assert all(count > 0 for part in found for _, _, count in part), found
        assert time.monotonic() < deadline, found
    assert read(cluster, name) == [(8, b"key", b"4")]


def test_policy_that_removes_more_records_needs_a_confirmation(cluster, name):
    def alter(*arguments):
        command = [os.environ.get("DURAMEN", "duramen"), "topic", "alter", name, *arguments, "--servers", cluster.grpc]
        return subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)

    create(cluster, name, {"cleanup.policy": "compact"})
    assert "add --yes" in alter("--reset", "cleanup.policy").stderr
    assert alter("--config", "cleanup.policy=compact,delete", "--yes").returncode == 0
    assert alter("--config", "cleanup.policy=compact").returncode == 0
