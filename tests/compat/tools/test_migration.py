"""Moves records and groups between a real Kafka and Duramen."""

import subprocess
from contextlib import closing
from types import SimpleNamespace

import confluent_kafka as ck
import pytest
from confluent_kafka import admin as ck_admin
from differential.real_kafka import real_kafka
from secured import PATIENCE, wait_for
from test_import import committed, import_topic
from tools.test_tools import CURRENT, PACKAGE, java, java_command


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    with real_kafka(tmp_path_factory.mktemp("kafka"), nodes=1) as addresses:
        yield SimpleNamespace(kafka=addresses[1])


def administer(cluster, call, argument):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    (result,) = getattr(admin, call)([argument]).values()
    return result.result(PATIENCE)


def set_setting(cluster, topic, key, value):
    entry = ck_admin.ConfigEntry(key, value, incremental_operation=ck_admin.AlterConfigOpType.SET)
    administer(cluster, "incremental_alter_configs", ck_admin.ConfigResource("topic", topic, incremental_configs=[entry]))


def read(cluster, topic):
    found = {}
    with closing(ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": "reader", "enable.partition.eof": True, "check.crcs": True})) as consumer:
        consumer.assign([ck.TopicPartition(topic, 0, ck.OFFSET_BEGINNING)])
        while not (it := consumer.poll(PATIENCE)).error():
            found[it.offset()] = (it.key(), it.value(), it.headers(), it.timestamp())
        assert it.error().code() == ck.KafkaError._PARTITION_EOF
    return found


def java_group_reads(cluster, topic, count):
    options = f"--topic {topic} --group {topic} --from-beginning --max-messages {count} --isolation-level read_committed"
    options += f" --formatter-property print.offset=true --bootstrap-server {cluster.kafka}"
    printed = java(CURRENT, f"{PACKAGE}.consumer.ConsoleConsumer", options).split()
    return [int(it.removeprefix("Offset:")) for it in printed if it.startswith("Offset:")]


def test_import_keeps_every_offset_and_a_java_group_continues(original, cluster, name):
    settings = {"cleanup.policy": "compact,delete", "segment.ms": "10", "min.cleanable.dirty.ratio": "0"}
    administer(original, "create_topics", ck_admin.NewTopic(name, 1, config=settings))
    producer = ck.Producer({"bootstrap.servers": original.kafka, "transactional.id": name, "compression.type": "lz4", "linger.ms": 100})
    producer.init_transactions(PATIENCE)

    def transact(records, is_aborted=False):
        producer.begin_transaction()
        for key, value in records:
            producer.produce(name, value, key, headers={"h": key})
        assert producer.flush(PATIENCE) == 0
        (producer.abort_transaction if is_aborted else producer.commit_transaction)(PATIENCE)

    def is_compacted():
        # This starts a new segment.
        transact([("aborted", "")], is_aborted=True)
        return sum(key == b"shared" for key, *_ in read(original, name).values()) == 1

    for turn in range(30):
        transact([(f"{turn}.{it}" if it % 3 else "shared", None if it == 7 else "v" * 100) for it in range(10)], is_aborted=turn % 4 == 3)
    wait_for(is_compacted)
    administer(original, "delete_records", ck.TopicPartition(name, 0, 15))
    expected, first = read(original, name), java_group_reads(original, name, 40)
    assert import_topic(original, cluster, name)["total"] == len(expected) == 131
    assert read(cluster, name) == expected
    assert first + java_group_reads(cluster, name, len(expected) - 40) == list(expected)


def test_mirror_maker_copies_records_offsets_and_settings_in_both_directions(original, cluster, name, tmp_path, request):
    sides = {"a": original, "b": cluster}
    lines = ["clusters=a,b", "a->b.enabled=true", "b->a.enabled=true", f"topics={name}", f"groups={name}", "sync.group.offsets.enabled=true"]
    lines += ["offset.lag.max=0", "sync.topic.acls.enabled=false", "replication.factor=1", "offset.storage.partitions=1"]
    internal = ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage", "config.storage")
    lines += [f"{it}.replication.factor=1" for it in internal]
    lines += [f"{it}.interval.seconds=2" for it in ("sync.group.offsets", "emit.checkpoints", "sync.topic.configs", "refresh.groups")]
    # MirrorMaker lists the topics without waiting for those that it creates, and syncs only the listed ones.
    lines.append("refresh.topics.interval.seconds=2")
    for alias, side in sides.items():
        lines.append(f"{alias}.bootstrap.servers={side.kafka}")
        administer(side, "create_topics", ck_admin.NewTopic(name, 2, config={"segment.bytes": "1048576"}))
        producer = ck.Producer({"bootstrap.servers": side.kafka})
        for number in range(5):
            producer.produce(name, f"{alias}{number}", partition=0)
        assert producer.flush(PATIENCE) == 0
        assert java_group_reads(side, name, 5) == list(range(5))
    (tmp_path / "mirror").write_text("\n".join(lines))
    request.addfinalizer(subprocess.Popen(java_command(CURRENT, "org.apache.kafka.connect.mirror.MirrorMaker", str(tmp_path / "mirror"))).kill)

    def check(source, target, copy):
        wait_for(lambda: committed(target, copy, name)[0] == 5, copy, patience=300)
        assert read(target, copy) == read(source, name)
        set_setting(source, name, "retention.ms", "-1")
        wait_for(lambda: administer(target, "describe_configs", ck_admin.ConfigResource("topic", copy))["retention.ms"].value == "-1", copy)

    check(original, cluster, f"a.{name}")
    check(cluster, original, f"b.{name}")
