"""Tests the AMQP listener below feature level 9, where labels store the topology, and across the step to it."""

from contextlib import contextmanager

import pytest
import test_amqp
from old_data.nodes import Nodes
from pika import BasicProperties as Properties
from secured import PROGRAM, wait_for
from test_amqp import Consumer, connect, drain, exists, fresh, refused
from test_amqp_sizes import check_delay_queue
from test_old_data import check_routing, unpack


@contextmanager
def old_cluster(home):
    unpack("c73e512", home)
    with Nodes(PROGRAM, home) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with old_cluster(tmp_path_factory.mktemp("old")) as started:
        yield started


def channels(nodes):
    sender, receiver = (connect(nodes.address("amqp", node)).channel() for node in (1, 3))
    sender.confirm_delivery()
    return sender, receiver


@pytest.mark.parametrize(
    "test",
    [
        test_amqp.test_workers_share_tasks_and_a_closed_channel_requeues,
        test_amqp.test_headers_exchanges_alternates_and_unbinding,
        test_amqp.test_expiration_and_delivery_limit,
        test_amqp.test_deleting_a_queue_cancels_its_consumers,
    ],
)
def test_earlier_features_work(nodes, name, test):
    test(*channels(nodes), name)


def test_stored_topology_routes_and_purges_work(nodes):
    check_routing(nodes)
    test_amqp.test_acknowledgements_and_purge(*channels(nodes))


def test_delay_queue_keeps_the_order(nodes, name):
    check_delay_queue(*channels(nodes), name)


def test_new_features_need_the_level(nodes, name):
    sender, _ = channels(nodes)
    sender.queue_declare(name)
    for call in [
        lambda it: it.queue_declare("", arguments={"x-max-length": 5}),
        lambda it: it.exchange_declare(name, "x-delayed-message", arguments={"x-delayed-type": "direct"}),
        lambda it: Consumer(it, name, arguments={"x-priority": 5}),
    ]:
        with refused(540, "level 9"):
            call(fresh(sender))


def test_priority_queue_keeps_its_messages_after_losing_one_topic(nodes, name):
    (sender, _), arguments = channels(nodes), {"x-max-priority": 1}
    sender.queue_declare(name, arguments=arguments)
    sender.basic_publish("", name, "urgent", Properties(priority=1))
    nodes.run(f"topic delete {name} --yes")
    # Looking for an unknown queue brings the node's metadata up to date.
    assert not exists(sender, f"{name}.unknown")
    sender.queue_declare(name, arguments=arguments)
    assert drain(sender, name) == ["urgent"]
    with refused(406, "does not read the topic"):
        sender.basic_publish("", name, "lost")


def test_clients_continue_across_finalize(tmp_path):
    with old_cluster(tmp_path) as nodes:
        sender, receiver = channels(nodes)
        sender.exchange_declare("news", "fanout", auto_delete=True)
        receiver.queue_declare("feed", auto_delete=True)
        receiver.queue_bind("feed", "news")
        consumer = Consumer(receiver, "feed", auto_ack=True)
        sender.queue_declare("ranked", arguments={"x-max-priority": 9})

        def send(priorities):
            for it in priorities:
                sender.basic_publish("", "ranked", it, Properties(priority=int(it)))

        send("019")
        nodes.run("cluster finalize")
        wait_for(lambda: "amqp.exchange." not in nodes.run("queue list --json"))
        assert "label.amqp.consumers" not in nodes.run("queue list --json")
        assert sender.queue_declare("feed", passive=True).method.consumer_count == 1
        sender.basic_publish("news", "", "m" * (16 << 20))
        assert len(consumer.until(1)[0]) == 16 << 20
        assert sorted(drain(sender, "ranked")) == [*"019"]
        send("2837")
        assert drain(sender, "ranked") == [*"8732"]
        receiver.basic_cancel(consumer.tag)
        with refused(404):
            sender.exchange_declare("news", passive=True)
