"""Moves the coordinator of a group just before librdkafka asks it for the committed offsets."""

import contextlib

import confluent_kafka as ck
import pytest
from confluent_kafka.admin import AdminClient
from secured import PATIENCE, Servers, wait_for

SHARDS = 16


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("moves"), 3) as servers:
        servers.start(servers.ids, "off")
        servers.run("cluster balance --pause", "")
        servers.run("topic create orders --partitions 2 --replicas 3", "")
        producer = ck.Producer(servers.kafka())
        for number in range(6):
            producer.produce("orders", str(number), partition=number % 2)
        assert producer.flush(PATIENCE) == 0
        yield servers


def move_coordinator(servers, group):
    admin = AdminClient(servers.kafka())
    old = admin.describe_consumer_groups([group])[group].result().coordinator.id
    for shard in range(SHARDS):
        servers.run(f"topic lead __duramen_groups --partition {shard} --to {old % 3 + 1}", "")


@pytest.mark.parametrize("way", ["subscribe", "assign", "incremental_assign"])
def test_consumer_starts_at_its_offsets_after_the_coordinator_has_moved(servers, way):
    # A heartbeat would find the new coordinator too early.
    settings = {"group.id": way, "heartbeat.interval.ms": 30_000, "auto.offset.reset": "earliest"}
    with contextlib.closing(ck.Consumer({**servers.kafka(), **settings})) as consumer:
        consumer.commit(offsets=[ck.TopicPartition("orders", it, 2) for it in range(2)], asynchronous=False)
        partitions = [ck.TopicPartition("orders", it) for it in range(2)]
        if way == "subscribe":
            consumer.subscribe(["orders"], on_assign=lambda *_: move_coordinator(servers, way))
        elif way == "assign":
            move_coordinator(servers, way)
            consumer.assign(partitions)
        else:
            move_coordinator(servers, way)
            for partition in partitions:
                consumer.incremental_assign([partition])
        values, errors = [], []

        def has_read_both():
            for message in consumer.consume(timeout=0.1):
                (errors if message.error() else values).append(message.error() or message.value())
            return len(values) == 2

        wait_for(has_read_both, errors)
        assert sorted(values) == [b"4", b"5"]
