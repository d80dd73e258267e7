"""Dead letters and delayed messages pass their exchange once, with the permissions of their owner."""

import json
import os
import signal
import subprocess
import time

import pytest
from pika import BasicProperties as Properties
from queue_helpers import change, describe, listed, settings, settle_next
from secured import wait_for
from signing import collect, run
from test_amqp import Consumer, addresses, connect, drain, duramen, ready, receiver, refused, sender, temporary  # noqa: F401
from test_grpc import stubs  # noqa: F401
from test_guards import dead_letters_to, node  # noqa: F401

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811
pytestmark = pytest.mark.timeout(180)
KILLS = 3


@pytest.fixture
def dead(sender, name):
    return sender.queue_declare(f"dead.{name}").method.queue


def reject_next(channel, queue):
    channel.basic_reject(wait_for(lambda: channel.basic_get(queue)[0]).delivery_tag, requeue=False)


def arrived(channel, queue, count=1):
    return collect(lambda: drain(channel, queue), count)


def declare_delaying(channel, exchange):
    channel.exchange_declare(exchange, "x-delayed-message", arguments={"x-delayed-type": "direct"})


def delay(millis):
    return Properties(headers={"x-delay": millis})


@pytest.mark.usefixtures("stubs")
def test_native_worker_causes_dead_letters(cluster, sender, receiver, name, dead):
    sender.queue_declare(name, durable=True, arguments=dead_letters_to(dead, **{"x-queue-type": "quorum", "x-delivery-limit": 1}))
    assert settings(cluster, name).items() >= {"dead.exchange": "", "dead.routing.key": dead, "max.deliveries": "2"}.items()
    for body, outcomes in ("rejected", ["REJECT"]), ("delivery_limit", ["RETRY", "RETRY"]):
        sender.basic_publish("", name, body)
        for outcome in outcomes:
            settle_next(cluster, name, outcome)
    letters = Consumer(receiver, dead, auto_ack=True)
    assert letters.until(2) == [it.headers["x-first-death-reason"] for _, it, _ in letters] == ["rejected", "delivery_limit"]
    assert describe(cluster, name)["partitions"][0]["dead"] == 0


def test_native_queue_gets_an_exchange(cluster, sender, name, dead):
    duramen(cluster, f"queue create {name}", node=1)
    sender.queue_bind(dead, "amq.direct", name)
    change(cluster, name, {"dead.exchange": "amq.direct", "ttl": "1s"})
    duramen(cluster, f"produce {name}", "expired\n")
    assert arrived(sender, dead) == ["expired"]


@pytest.mark.parametrize("end", ["close", "cancel", "delete"])
def test_queue_that_ends_passes_on_its_dead_letters(cluster, sender, name, dead, end):
    bodies = [str(it) for it in range(20)]
    with connect(addresses(cluster)[-1]) as connection:
        channel = connection.channel()
        channel.queue_declare(name, exclusive=end == "close", auto_delete=end == "cancel", arguments=dead_letters_to(dead))
        consumer = Consumer(channel, name)
        for body in bodies:
            channel.basic_publish("", name, body)
        consumer.until(len(bodies))
        channel.basic_nack(len(bodies), multiple=True, requeue=False)
        if end == "cancel":
            channel.basic_cancel(consumer.tag)
        elif end == "delete":
            channel.queue_delete(name)
    wait_for(lambda: not listed(cluster, name))
    assert arrived(sender, dead, len(bodies)) == bodies


def test_delayed_message_reaches_a_subscriber_that_has_restarted(cluster, sender, receiver, name, dead):
    declare_delaying(sender, name)
    sender.queue_bind(dead, name, "k")
    successor = temporary(receiver)
    with connect(addresses(cluster)[-1]) as connection:
        channel = connection.channel()
        channel.queue_bind(temporary(channel), name, "k")
        sender.basic_publish(name, "k", "due", delay(4000))
    receiver.queue_bind(successor, name, "k")
    sender.queue_unbind(dead, name, "k")
    consumer = Consumer(receiver, successor)
    assert consumer.until(1) == ["due"]
    method, properties, _ = consumer[0]
    assert (method.exchange, method.routing_key, properties.headers) == (name, "k", {"x-delay": -4000})
    assert drain(sender, dead) == []


def error_of(cluster, line):
    with pytest.raises(subprocess.CalledProcessError) as caught:
        duramen(cluster, line, node=1)
    return caught.value.stderr


def test_mistyped_exchange_changes_nothing(cluster, name, dead):
    for line in f"queue alter {dead}", f"queue create {name}":
        assert 'no exchange "faild"' in error_of(cluster, f"{line} --set dead.exchange=faild")
    assert (listed(cluster, name), settings(cluster, dead)["dead.exchange"]) == (set(), "none")
    assert not listed(cluster, name, "topic")


@pytest.mark.parametrize("key", ["dead.letters", "forward"])
def test_mistyped_destination_leaves_no_topic(cluster, name, key):
    for options in "", "--dry-run":
        assert "faild" in error_of(cluster, f"queue create {name} --set {key}=faild {options}")
        assert "the queue reads this topic" in error_of(cluster, f"queue create {name} --set {key}={name} {options}")
    assert not listed(cluster, name, "topic")


def test_destination_that_is_too_small_holds_a_delayed_message(node):
    post = node.tenant("post")
    post.queue_declare("post.small")
    declare_delaying(post, "post.later")
    post.queue_bind("post.small", "post.later", "k")
    node.run("topic alter post.small --config max.message.bytes=10000")
    before = {it["name"] for it in node.json("queue list")}
    post.basic_publish("post.later", "k", "x" * 20_000, delay(1))
    (waiting,) = {it["name"] for it in node.json("queue list")} - before
    wait_for(lambda: any("could not dead-letter" in it and "post.small" in it for it in node.read("1.log").splitlines()), patience=20)
    assert "delayed messages" in node.run(f"dlq redrive {waiting}", code=1)
    node.run("topic alter post.small --config max.message.bytes=100000")
    assert arrived(post, "post.small") == ["x" * 20_000]


@pytest.mark.parametrize("entrance", ["ring.loop", "ring.door"])
def test_message_that_its_queue_rejects_does_not_circle(node, entrance):
    queue, latest = f"{entrance}.end", f"latest.{entrance}"
    node.run(f"topic create {latest} --partitions 1 --config cleanup.policy=compact")
    ring = node.channel("admin")
    ring.queue_declare(queue)
    first = queue
    if entrance == "ring.door":
        first = ring.queue_declare(entrance).method.queue
        node.run(f"queue alter {first} --set forward={queue}")
    node.run(f"queue alter {queue} --set forward={latest} --set dead.exchange= --set dead.routing.key={first}")
    ring.basic_publish("", first, "without a key")
    wait_for(lambda: any(queue in it and "its route is a cycle" in it for it in node.read("1.log").splitlines()), patience=20)
    (partition,) = node.json(f"queue describe {queue}")["partitions"]
    assert (partition["dead"], partition["backlog"] + partition["ready"]) == (1, 0)


def test_consumer_needs_no_permission_for_the_destination(node):
    admin, clerk = node.channel("admin"), node.tenant("clerk")
    admin.queue_declare("archive")
    admin.queue_declare("clerk.jobs", arguments=dead_letters_to("archive"))
    admin.basic_publish("", "clerk.jobs", "failed")
    reject_next(clerk, "clerk.jobs")
    assert (ready(clerk, "clerk.jobs"), arrived(admin, "archive")) == (0, ["failed"])


def test_publisher_needs_the_permission_for_what_a_full_queue_refuses(node):
    admin, stall = node.channel("admin"), node.tenant("stall")
    admin.queue_declare("spill")
    admin.queue_declare("stall.jobs", arguments=dead_letters_to("spill", **{"x-max-length": 0, "x-overflow": "reject-publish-dlx"}))
    with refused(403, "dead-letter exchange"):
        stall.basic_publish("", "stall.jobs", "excess")
    assert drain(admin, "spill") == []


def test_refused_messages_wait_for_the_permission_and_let_later_ones_pass(node):
    """A dead letter and a delayed message share the wait for the next attempt."""
    admin, shop = node.channel("admin"), node.tenant("shop")
    admin.queue_declare("bank")
    shop.queue_declare("shop.own")
    shop.queue_declare("shop.jobs", arguments={"x-dead-letter-exchange": "shop.dead"})
    shop.exchange_declare("shop.new", "fanout")
    shop.queue_bind("shop.jobs", "shop.new")
    shop.exchange_declare("shop.dead", "direct")
    declare_delaying(shop, "shop.later")
    for exchange in "shop.dead", "shop.later":
        shop.queue_bind("shop.own", exchange, "allowed")
    admin.queue_bind("bank", "shop.dead", "refused")
    for key in "refused", "allowed":
        shop.basic_publish("shop.new", key, f"dead {key}")
        reject_next(admin, "shop.jobs")
    for key in "refused", "allowed":
        shop.basic_publish("shop.later", key, f"delayed {key}", delay(3000))
    admin.queue_bind("bank", "shop.later", "refused")
    # With the binding in place, the publisher learns of the missing permission at once.
    with refused(403, "no permission"):
        node.channel("shop").basic_publish("shop.later", "refused", "never", delay(1))
    assert sorted(arrived(shop, "shop.own", 2)) == ["dead allowed", "delayed allowed"]
    assert (drain(admin, "bank"), node.json("queue describe shop.jobs")["partitions"][0]["dead"]) == ([], 1)
    node.json("acl add --for shop --allow write --topic bank")
    assert sorted(arrived(admin, "bank", 2)) == ["dead refused", "delayed refused"]
    assert drain(shop, "shop.own") == []


def test_each_dead_letter_arrives_once_across_kills(cluster, name):
    """This is the last test, because it disturbs the shared cluster."""
    ends, sent = [f"{name}.a", f"{name}.b"], []
    with connect(addresses(cluster)[0]) as connection:
        channel = connection.channel()
        channel.exchange_declare(name, "fanout")
        channel.queue_declare(name, arguments={"x-dead-letter-exchange": name})
        for end in ends:
            channel.queue_declare(end)
            channel.queue_bind(end, name)

    def values(topic):
        return run(cluster, f"consume {topic}").split()

    def has_drained():
        (partition,) = json.loads(run(cluster, f"queue describe {name} --json"))["partitions"]
        return all(partition.get(it) == 0 for it in ["backlog", "ready", "dead", "outbox_bytes"])

    for kill in range(KILLS):
        victim = ends[0] if kill == 1 else name
        leader = wait_for(lambda: json.loads(run(cluster, f"topic describe {victim} --json"))["partitions"][0]["leader"])
        bodies, now = [f"{kill}-{it}" for it in range(300)], int(time.time() * 1000)
        # They expire over three seconds, so some are on their way at the kill.
        records = [{"partition": 0, "timestamp": now, "key": None, "headers": [["ttl", str(1 + 10 * at)]], "value": it} for at, it in enumerate(bodies)]
        duramen(cluster, f"produce {name} --format records", "".join(f"{json.dumps(it)}\n" for it in records))
        sent += bodies
        wait_for(lambda: bodies[0] in values(ends[0]), "no dead letter arrives")
        pid = cluster.nodes[leader]["pid"]
        os.kill(pid, signal.SIGKILL)
        wait_for(lambda: cluster.nodes[leader]["pid"] != pid, f"node {leader} did not restart")
    wait_for(has_drained, "some dead letters remain")
    for end in ends:
        wait_for(lambda: set(values(end)) >= set(sent), f"{end} lacks dead letters")
        assert sorted(values(end)) == sorted(sent)
