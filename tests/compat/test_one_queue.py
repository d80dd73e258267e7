"""A queue behaves as its settings say, whichever protocol has declared it or sends to it."""

import importlib
import subprocess

import pika
import pytest
from secured import wait_for
from test_amqp import Consumer, addresses, connect, drain, duramen, exists, ready, refused


@pytest.fixture
def channel(cluster):
    """A channel with confirms at the first node."""
    with connect(addresses(cluster)[0]) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


def alter(cluster, name, options):
    duramen(cluster, f"queue alter {name} {options}", node=next(iter(cluster.nodes)))


def outlive(channel, name, millis):
    """Returns when a message with this time to live has expired."""
    channel.queue_declare(f"{name}.clock")
    channel.basic_publish("", f"{name}.clock", "", pika.BasicProperties(expiration=str(millis)))
    wait_for(lambda: ready(channel, f"{name}.clock") == 0)


@pytest.mark.parametrize("protocol", ["amqp", "sqs", "pubsub", "servicebus"])
def test_attribute_controls_no_delivery(cluster, name, protocol):
    duramen(cluster, f"topic create {name} --partitions 1")
    duramen(cluster, f"queue create {name} --set max.priority=5 --set dedup.window=1h")
    never = "9" * 14
    attributes = [("ttl", "1"), ("delay", never), ("deliver-at", never), ("duramen-postpone", never), ("duramen-immediate", "1")]
    attributes += [("message-id", "same"), ("message-id", "same"), ("duramen-priority", "5")]
    client = importlib.import_module(f"protocols.{protocol}").Client(next(iter(cluster.nodes.values()))[protocol], name)
    client.send([{"body": key.encode(), "key": "k", "headers": {key: value}} for key, value in attributes])
    received = []
    wait_for(lambda: received.extend(client.receive(10)) or len(received) >= len(attributes), received)
    client.close()
    assert [(it["body"].decode(), it["headers"][it["body"].decode()]) for it in received] == attributes


@pytest.mark.parametrize("declared", [0, 200, 1000])
@pytest.mark.parametrize("change", ["--set ttl=1h", "--reset ttl"])
def test_native_ttl_replaces_the_declared_one(cluster, channel, name, declared, change):
    channel.queue_declare(name, arguments={"x-message-ttl": declared})
    alter(cluster, name, change)
    # The application still starts with its own declaration.
    channel.queue_declare(name, arguments={"x-message-ttl": declared})
    channel.basic_publish("", name, "kept")
    outlive(channel, name, declared + 100)
    assert drain(channel, name) == ["kept"]


def test_label_of_an_argument_changes_its_setting(cluster, channel, name):
    channel.queue_declare(name, arguments={"x-message-ttl": 1000, "x-max-length": 1})
    alter(cluster, name, "--reset label.amqp.x-message-ttl --set label.amqp.x-max-length=2")
    duramen(cluster, f"produce {name}", "a\nb\n")
    channel.basic_publish("", name, "c")
    outlive(channel, name, 1100)
    assert drain(channel, name) == ["b", "c"]


def test_native_timeout_replaces_the_declared_one(cluster, channel, name):
    channel.queue_declare(name, arguments={"x-consumer-timeout": 3_600_000})
    alter(cluster, name, "--set worker.timeout=1s")
    channel.basic_publish("", name, "slow")
    Consumer(channel, name)
    channel.connection.call_later(30, channel.stop_consuming)
    with refused(406, "timed out"):
        channel.start_consuming()


def test_priorities_can_be_switched_off(cluster, channel, name):
    channel.queue_declare(name, arguments={"x-max-priority": 5})
    alter(cluster, name, "--reset max.priority")
    for priority in 0, 5:
        channel.basic_publish("", name, str(priority), pika.BasicProperties(priority=priority))
    assert drain(channel, name) == ["0", "5"]


@pytest.mark.parametrize("declared", [False, True])
def test_queue_outlasts_its_consumer_if_auto_delete_is_false(cluster, channel, name, declared):
    channel.queue_declare(name, auto_delete=declared)
    channel.queue_declare(f"{name}.control", auto_delete=True)
    first = Consumer(channel, name)
    alter(cluster, name, "--set label.amqp.auto-delete=false")
    # A consumer at a node that lags would write this.
    alter(cluster, name, "--set label.amqp.consumed=true")
    channel.queue_declare(name)
    for consumer in first, Consumer(channel, name), Consumer(channel, f"{name}.control"):
        channel.basic_cancel(consumer.tag)
    channel.basic_publish("", name, "kept")
    # The reaper removes the control.
    wait_for(lambda: f"{name}.control" not in duramen(cluster, "queue list"))
    assert exists(channel, name)
    assert drain(channel, name) == ["kept"]


@pytest.mark.parametrize("label", ["x-message-ttl=banana", "x-expires=0", "x-max-priority=256", "x-overflow=spill", "auto-delete=no"])
def test_invalid_label_is_rejected(cluster, channel, name, label):
    channel.queue_declare(name)
    for line in f"queue alter {name}", f"queue create {name}.new --topic {name}":
        with pytest.raises(subprocess.CalledProcessError) as caught:
            duramen(cluster, f"{line} --set label.amqp.{label}")
        assert label.split("=")[0] in caught.value.stderr
        assert "expected" in caught.value.stderr
