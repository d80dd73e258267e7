"""Tests `basic.get` together with the acknowledgement before it."""

import json
import os
import signal
import socket
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import amqp
import pytest
from conftest import Cluster
from secured import PROGRAM, freeze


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


def run(node, *arguments):
    command = [PROGRAM, *arguments, "--servers", node["grpc"], "--json"]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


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
    assert run(node, "queue", "alter", "narrow", "--set", "max.in.flight=1")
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


def until(seconds, attempt):
    deadline = time.monotonic() + seconds
    while not (found := attempt()):
        assert time.monotonic() < deadline
    return found


def test_get_gives_its_message_back_while_the_acknowledgement_stalls():
    cluster = Cluster(3)
    try:
        run(cluster.nodes[1], "topic", "create", "slow", "--replicas", "1")
        run(cluster.nodes[1], "queue", "create", "slow", "--topic", "slow")
        holder = run(cluster.nodes[1], "topic", "describe", "slow")["partitions"][0]["leader"]
        frozen, address = cluster.nodes[holder]["pid"], cluster.nodes[holder % 3 + 1]["amqp"]
        with amqp.Connection(address, confirm_publish=True) as one, amqp.Connection(address) as two:
            channel, other = one.channel(), two.channel()
            channel.queue_declare("quick", durable=True, auto_delete=False)
            for queue in ["slow", "quick"]:
                channel.basic_publish(amqp.Message(queue), routing_key=queue)
            tag = channel.basic_get("slow").delivery_tag
            freeze(frozen)
            with ThreadPoolExecutor(1) as pool:
                try:
                    # An answer shows that this queue has a leader without the frozen node.
                    until(30, lambda: other.queue_declare("quick", passive=True).message_count == 1)
                    got = pool.submit(ack_and_get, channel, tag, "quick")
                    until(30, lambda: other.queue_declare("quick", passive=True).message_count == 0)
                    # The lease would end after 20 s.
                    assert until(15, lambda: other.basic_get("quick")).body == "quick"
                finally:
                    os.kill(frozen, signal.SIGCONT)
                assert got.result(60) is None
    finally:
        cluster.stop()
