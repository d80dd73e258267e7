"""Tests `basic.get` together with the acknowledgement before it."""

import json
import socket
import subprocess
import urllib.request

import amqp
import pytest
from conftest import Cluster
from secured import PROGRAM


@pytest.fixture(scope="module")
def node():
    cluster = Cluster(1)
    yield cluster.nodes[1]
    cluster.stop()


@pytest.fixture
def channel(node):
    with amqp.Connection(node["amqp"], confirm_publish=True) as connection:
        yield connection.channel()


def ack_and_get(channel, tag, queue):
    """Sends both in one packet."""
    cork = lambda value: channel.connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, value)  # noqa: E731
    cork(1)
    channel.basic_ack(tag)
    try:
        return channel.basic_get(queue)
    finally:
        cork(0)


def commits(node):
    page = urllib.request.urlopen(f"http://{node['http']}/metrics").read().decode()
    return sum(int(line.split()[1]) for line in page.splitlines() if line.startswith("duramen_commit_seconds_count"))


def filled(channel, queue, count):
    channel.queue_declare(queue, durable=True, auto_delete=False)
    for number in range(count):
        channel.basic_publish(amqp.Message(str(number)), routing_key=queue)
    return channel.basic_get(queue)


def test_acknowledgement_and_get_share_a_commit(node, channel):
    message, before = filled(channel, "shared", 9), commits(node)
    for number in range(1, 9):
        message = ack_and_get(channel, message.delivery_tag, "shared")
        assert (message.body, message.delivery_info["message_count"]) == (str(number), 8 - number)
    assert 8 <= commits(node) - before < 12
    assert ack_and_get(channel, message.delivery_tag, "shared") is None
    channel.basic_recover(requeue=True)
    assert channel.basic_get("shared") is None


def test_get_sees_the_message_that_the_acknowledgement_has_released(node, channel):
    channel.queue_declare("narrow", durable=True, auto_delete=False)
    command = [PROGRAM, "queue", "alter", "narrow", "--set", "max.in.flight=1", "--servers", node["grpc"], "--json"]
    assert json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    message = filled(channel, "narrow", 2)
    assert channel.basic_get("narrow") is None
    assert ack_and_get(channel, message.delivery_tag, "narrow").body == "1"


def test_acknowledgement_counts_although_the_get_fails(channel):
    message = filled(channel, "kept", 1)
    with pytest.raises(amqp.NotFound):
        ack_and_get(channel, message.delivery_tag, "missing")
    assert channel.connection.channel().basic_get("kept") is None


def test_get_after_an_unknown_tag_takes_no_message(channel):
    filled(channel, "untouched", 2)
    with pytest.raises(amqp.PreconditionFailed):
        ack_and_get(channel, 99, "untouched")
    other = channel.connection.channel()
    assert [other.basic_get("untouched").delivery_info["redelivered"] for _ in range(2)] == [True, False]
