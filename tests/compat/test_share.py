"""Checks that the ShareConsumer of confluent-kafka works with queues."""

import json
import os
import subprocess
import time

import confluent_kafka as ck
import pytest
from confluent_kafka import admin as ck_admin
from test_clients import RECORDS, create


def configure(admin, group, settings):
    operation = ck_admin.AlterConfigOpType.SET
    entries = [
        ck_admin.ConfigEntry(key, value, incremental_operation=operation)
        for key, value in settings.items()
    ]
    resource = ck_admin.ConfigResource("group", group, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(timeout=20)


def prepare(cluster, name, records, partitions=1):
    """Creates a topic with records, and a group that starts at the first record."""
    admin = create(cluster, name, partitions)
    producer = ck.Producer(
        {"bootstrap.servers": cluster.kafka, "enable.idempotence": True, "compression.type": "lz4"}
    )
    for number, (key, value, headers) in enumerate(records):
        producer.produce(name, key=key, value=value, headers=headers, timestamp=1_000 + number)
    assert producer.flush(30) == 0
    configure(admin, name, {"share.auto.offset.reset": "earliest"})
    return admin


def member(cluster, name, mode, records_max=500):
    consumer = ck.ShareConsumer(
        {
            "bootstrap.servers": cluster.kafka,
            "group.id": name,
            "share.acknowledgement.mode": mode,
            "max.poll.records": records_max,
        }
    )
    consumer.subscribe([name])
    return consumer


def until(attempt):
    deadline = time.monotonic() + 20
    while not (result := attempt()):
        assert time.monotonic() < deadline
    return result


def receive(consumer):
    messages = until(lambda: list(consumer.poll(0.5)))
    assert [message.error() for message in messages if message.error()] == []
    return messages


def commit(consumer):
    assert list(consumer.commit_sync(20).values()) == [None]


def duramen(cluster, *arguments):
    command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc, "--json"]
    return subprocess.check_output(command, text=True, timeout=60)


def test_records_of_all_partitions_arrive_unchanged_and_are_accepted(cluster, name):
    prepare(cluster, name, RECORDS, partitions=4)
    messages = []
    with member(cluster, name, "implicit", records_max=50) as consumer:
        while len(messages) < len(RECORDS):
            messages += receive(consumer)
        commit(consumer)
    messages.sort(key=lambda message: message.timestamp())
    assert [(it.key(), it.value(), it.headers() or []) for it in messages] == RECORDS
    partitions = json.loads(duramen(cluster, "queue", "describe", name))["partitions"]
    assert [(it["backlog"], it["ready"], it["leased"]) for it in partitions] == [(0, 0, 0)] * 4


def test_two_consumers_share_one_partition(cluster, name):
    prepare(cluster, name, RECORDS[-20:])
    with member(cluster, name, "implicit", 10) as one, member(cluster, name, "implicit", 10) as other:
        offsets = [message.offset() for message in receive(one) + receive(other)]
        assert offsets == list(range(20))
        commit(other)
        commit(one)


def test_rejected_and_repeatedly_released_records_become_dead_letters(cluster, name):
    admin = prepare(cluster, name, RECORDS[-3:])
    configure(admin, name, {"share.delivery.count.limit": "3"})
    answers = [ck.AcknowledgeType.ACCEPT, ck.AcknowledgeType.REJECT, ck.AcknowledgeType.RELEASE]
    deliveries = []
    with member(cluster, name, "explicit") as consumer:
        while len(deliveries) < 5:
            for message in receive(consumer):
                deliveries.append((message.offset(), message.delivery_count()))
                consumer.acknowledge(message, answers[message.offset()])
            commit(consumer)
    assert deliveries == [(0, 1), (1, 1), (2, 1), (2, 2), (2, 3)]
    dead = map(json.loads, duramen(cluster, "dlq", "list", name).splitlines())
    assert [(it["offset"], it["cause"]) for it in dead] == [(1, "rejected"), (2, "failed")]


def test_settings_of_a_group_are_those_of_its_queue(cluster, name):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    configure(admin, name, {"lease": "2min", "share.delivery.count.limit": "7"})
    expected = {"share.record.lock.duration.ms": "120000", "max.deliveries": "7", "retry": "none"}

    def is_described():
        resource = ck_admin.ConfigResource("group", name)
        found = admin.describe_configs([resource])[resource].result(timeout=20)
        return {key: found[key].value for key in expected} == expected

    until(is_described)
    for key in ["share.record.lock.duration.ms", "share.session.timeout.ms", "unknown"]:
        with pytest.raises(ck.KafkaException, match="INVALID_CONFIG"):
            configure(admin, name, {key: "5"})


def test_deleting_a_group_keeps_a_queue_that_was_not_made_for_kafka(cluster, name):
    admin = create(cluster, name, 1)
    duramen(cluster, "queue", "create", name)
    error = admin.delete_consumer_groups([name])[name].exception(timeout=20)
    assert error.args[0].code() == ck.KafkaError.GROUP_ID_NOT_FOUND
    assert name in duramen(cluster, "queue", "list")
