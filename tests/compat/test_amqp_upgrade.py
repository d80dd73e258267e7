"""Tests the AMQP listener below feature level 9, where labels store the topology, and across the step to it."""

from contextlib import contextmanager

import pytest
import test_amqp
from old_data.contents import explicit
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


def test_streams_and_hashes_need_the_level_and_no_queue_gets_a_delivery_limit(nodes, name):
    sender, _ = channels(nodes)
    for call in [
        lambda it: it.queue_declare(name, durable=True, arguments={"x-queue-type": "stream"}),
        lambda it: it.exchange_declare(name, "x-consistent-hash"),
    ]:
        with refused(540, "level 14"):
            call(fresh(sender))
    sender.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    assert "limit" not in str([it["name"] for it in nodes.json(f"queue describe {name}")["settings"]])


def test_later_settings_are_neither_shown_nor_reset(nodes, name):
    channels(nodes)[0].queue_declare(name, auto_delete=True, arguments={"x-expires": 3_600_000})
    shown = {it["name"] for it in nodes.json(f"queue describe {name}")["settings"]}
    assert "lease" in shown
    for key in "idle.timeout", "auto.delete", "dead.exchange", "forward":
        assert key not in shown
        assert "level 14" in nodes.attempt(f"queue alter {name} --reset {key}").stderr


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


POLLED = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "expired", "x-message-ttl": 3_600_000}


def declare_labelled_queues(channel):
    channel.queue_declare("expired")
    channel.queue_declare("polled", arguments=POLLED)
    channel.queue_declare("unused", auto_delete=True)
    channel.queue_declare("lasting", arguments={"x-expires": 3_600_000})
    # The short times end after `finalize`.
    channel.queue_declare("brief", arguments={"x-expires": 6000})
    for body, expiration in ("short", "6000"), ("long", "600000"), ("plain", None):
        channel.basic_publish("", "polled", body, Properties(content_type="text/plain", headers={"a": 1}, expiration=expiration))


def check_converted_queues(nodes, channel):
    def settings():
        return {it["name"]: explicit(it["settings"]) for it in nodes.json("queue list")}

    letters = Consumer(channel, "expired", auto_ack=True)
    assert letters.until(1) == ["short"] and letters[0][1].headers["x-death"][0]["original-expiration"] == "6000"
    wait_for(lambda: "brief" not in settings())
    found = settings()
    assert found["polled"].items() >= {"dead.exchange": "", "dead.routing.key": "expired", "expired": "bury"}.items() and "ttl" in found["polled"]
    assert (found["unused"]["auto.delete"], found["lasting"]["idle.sends"]) == ("on", "ignore")
    assert {"idle.timeout", "used.at"} <= set(found["lasting"])
    assert channel.queue_declare("polled", arguments=POLLED).method.message_count == 2
    channel.basic_reject(channel.basic_get("polled")[0].delivery_tag, requeue=False)
    assert (letters.until(2), drain(channel, "polled")) == (["short", "long"], ["plain"])
    channel.basic_cancel(Consumer(channel, "unused").tag)
    assert not exists(channel, "unused")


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
        declare_labelled_queues(sender)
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
        check_converted_queues(nodes, channels(nodes)[0])
