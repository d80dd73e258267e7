"""Protobuf's spellings and the offsets of transactions keep their old rules until feature level 14."""

from urllib.error import HTTPError

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from old_data import contents
from old_data.full_state import kafka
from old_data.nodes import Nodes
from old_data.tiered_state import TIER
from secured import PATIENCE, PROGRAM, wait_for
from test_old_data import unpack

# The old directories have this schema as the only version of the subject.
SUBJECT = "proto-value"
TEXT = 'syntax = "proto3"; message A { int32 a = 1; }'


@pytest.fixture
def nodes(tmp_path):
    unpack("9ec187b5", tmp_path)
    with Nodes(PROGRAM, tmp_path) as nodes:
        nodes.start(options=TIER)
        yield nodes


@pytest.mark.timeout(180)
def test_new_rules_start_with_finalize(nodes):
    def registry():
        return SchemaRegistryClient({"url": f"http://{nodes.address('http')}"})

    def register(text):
        return registry().register_schema(SUBJECT, Schema(text, "PROTOBUF"), normalize_schemas=True)

    def served(number, **options):
        return registry().get_schema(number, **options).schema_str

    consumer = Consumer(kafka(nodes, group_id="upgraded"))
    producer = Producer(kafka(nodes, transactional_id="upgraded"))
    producer.init_transactions(PATIENCE)

    def stage():
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition("segments", 0, 10)], consumer.consumer_group_metadata(), PATIENCE)

    def commit_both():
        consumer.commit(offsets=[TopicPartition("segments", 0, 20)], asynchronous=False)
        producer.commit_transaction(PATIENCE)
        return consumer.committed([TopicPartition("segments", 0)], PATIENCE)[0].offset

    old = registry().get_latest_version(SUBJECT).schema_id
    descriptor = served(old, fmt="serialized")
    second = register(descriptor)
    assert second != old and served(second) == descriptor
    with pytest.raises(HTTPError) as refused:
        contents.registry(nodes, "/config", "PUT", {"normalize": True})
    assert b"level 14" in refused.value.read()
    stage()

    nodes.run("cluster finalize")
    wait_for(lambda: "int32 a = 1;" in served(second))
    assert [register(it) for it in (TEXT, descriptor, served(second))] == [old, second, second]
    assert commit_both() == 10, "it was staged under the old rule"

    def keeps_later_commit():
        stage()
        return commit_both() == 20

    wait_for(keeps_later_commit)
    consumer.close()
