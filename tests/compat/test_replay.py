"""Checks `duramen replay` with the records and partitions of a Kafka client."""

import json
import os
import subprocess

import confluent_kafka as ck
from confluent_kafka import admin as ck_admin
from signing import PROGRAM, run


def test_resumed_replay_keeps_the_partitions_of_its_keys(cluster, name, tmp_path):
    def duramen(*arguments):
        command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc]
        return subprocess.run(command, timeout=60).returncode

    target = f"{name}-target"
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    topics = [ck_admin.NewTopic(name, 1), ck_admin.NewTopic(target, 2, config={"max.message.bytes": "4096"})]
    for created in admin.create_topics(topics).values():
        created.result(timeout=20)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka})
    for number in range(200):
        producer.produce(name, key=b"%d" % number, value=os.urandom(6000 if number == 100 else 10))
    assert producer.flush(30) == 0

    replay = ["replay", name, "--to", target, "--by-key", "--state", str(tmp_path / "state.json")]
    assert duramen(*replay) == 1, "one record is too large"
    admin.create_partitions([ck_admin.NewPartitions(target, 3)])[target].result(timeout=20)
    assert duramen("topic", "alter", target, "--reset", "max.message.bytes") == 0
    assert duramen(*replay) == 0

    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name})
    ends = [consumer.get_watermark_offsets(ck.TopicPartition(target, it), timeout=20)[1] for it in range(3)]
    consumer.assign([ck.TopicPartition(target, it, 0) for it in range(2)])
    keys = sorted(int(record.key()) for record in consumer.consume(200, timeout=20))
    consumer.close()
    assert (sum(ends), ends[2]) == (200, 0)
    assert keys == list(range(200))


def filtered_replay(cluster, name, values, state):
    """Replays those of the values whose `n` is 1 into a topic for small records."""
    run(cluster, f"topic create {name} --partitions 1")
    run(cluster, f"topic create {name}-target --partitions 1 --config max.message.bytes=4096")
    producer = ck.Producer({"bootstrap.servers": cluster.kafka})
    for value in values:
        producer.produce(name, value)
    assert producer.flush(30) == 0
    command = [PROGRAM, "replay", name, "--to", f"{name}-target", "--filter", "value.n == 1", "--state", state, "--servers", cluster.grpc]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def test_replay_saves_its_progress_over_skipped_records(cluster, name, tmp_path):
    too_large, file = json.dumps({"n": 1, "rest": os.urandom(6000).hex()}), tmp_path / "state.json"
    assert filtered_replay(cluster, name, ["{}", "{}", too_large], file).returncode == 1
    state = json.loads(file.read_text())
    assert (state["plan"]["ranges"]["0"]["next"], state["written"]) == (2, 0)


def test_filter_warns_once_of_values_with_a_schema(cluster, name, tmp_path):
    for prefix, warnings in [(b"", 0), (b"\0\0\0\0\1", 1)]:
        done = filtered_replay(cluster, f"{name}-{warnings}", [prefix + b'{"n": 1}'] * 2, tmp_path / f"{warnings}.json")
        assert (done.returncode, done.stderr.count("seems to have a schema")) == (0, warnings)
