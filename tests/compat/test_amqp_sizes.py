"""Tests AMQP with many messages and bindings, and what the comparison with RabbitMQ cannot cover."""

import json
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pika
import pytest
from pika import BasicProperties as Properties
from pika.exceptions import ConnectionClosedByBroker
from protocols import sqs
from secured import HOST, Servers, free_ports, wait_for
from test_amqp import Consumer, addresses, connect, drain, duramen, exists, fresh, ready, refused, temporary
from test_tokens import publish, token


@pytest.fixture
def channels(cluster):
    """A channel with confirms, and one at another node."""
    with connect(addresses(cluster)[0]) as first, connect(addresses(cluster)[-1]) as last:
        sender = first.channel()
        sender.confirm_delivery()
        yield sender, last.channel()


@contextmanager
def single_node(home, options=""):
    address = f"{HOST}:{wait_for(lambda: free_ports(1))}"
    home.mkdir(exist_ok=True)
    with Servers(home, 1, f"--amqp-listen {address} {options}") as servers:
        yield servers, address


def check_delay_queue(sender, receiver, name):
    sender.queue_declare(name)
    sender.queue_declare(f"{name}.wait", arguments={"x-message-ttl": 1000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name})
    consumer, bodies, unconfirmed = Consumer(receiver, name, auto_ack=True), [str(it) for it in range(2000)], fresh(sender)
    for body in bodies:
        unconfirmed.basic_publish("", f"{name}.wait", body)
    assert consumer.until(2000) == bodies


def test_delay_queue_keeps_the_order(channels, name):
    check_delay_queue(*channels, name)


def test_300_exclusive_queues_share_a_fanout_and_have_no_topics(cluster, channels, name):
    sender, receiver = channels
    receiver.exchange_declare(name, "fanout")
    queues = [temporary(receiver) for _ in range(300)]
    for queue in queues:
        receiver.queue_bind(queue, name)
    sender.basic_publish(name, "", "all")
    assert [drain(receiver, queue) for queue in queues] == [["all"]] * 300
    assert "amq.gen" not in duramen(cluster, "topic list --json")


def test_delaying_exchange_holds_each_message_for_its_own_time(channels, name):
    sender, receiver = channels
    sender.exchange_declare(name, "x-delayed-message", arguments={"x-delayed-type": "direct"})
    sender.queue_declare(name)
    sender.queue_bind(name, name, "k")
    started = time.time()
    for delay in 3_600_000, 500:
        sender.basic_publish(name, "k", str(delay), Properties(headers={"x-delay": delay}))
    consumer = Consumer(receiver, name)
    assert consumer.until(1) == ["500"] and time.time() - started >= 0.499
    assert (consumer[0][1].headers, ready(sender, name)) == ({"x-delay": -500}, 0)


def test_largest_message_is_copied_to_a_topic_for_dead_letters(cluster, channels, name):
    sender, _ = channels
    for queue in name, f"{name}.dead":
        sender.queue_declare(queue)
    duramen(cluster, f"queue alter {name} --set dead.letters={name}.dead")
    sender.basic_publish("", name, bytes(16 << 20))
    sender.basic_reject(sender.basic_get(name)[0].delivery_tag, requeue=False)
    assert len(Consumer(sender, f"{name}.dead").until(1)[0]) == 16 << 20


def test_consumer_timeout_closes_the_channel(channels, name):
    sender, receiver = channels
    sender.queue_declare(name)
    sender.basic_publish("", name, "slow")
    Consumer(receiver, name, arguments={"x-consumer-timeout": 1})
    with refused(406, "timed out"):
        receiver.start_consuming()
    assert drain(sender, name) == ["slow"]


def test_connection_ends_if_someone_else_deletes_its_exclusive_queue(cluster):
    channel = connect(addresses(cluster)[0]).channel()
    own, other = temporary(channel), temporary(channel)
    channel.queue_delete(own)
    duramen(cluster, f"queue delete {other} --yes")
    with pytest.raises(ConnectionClosedByBroker, match=f"320.*{other}"):
        wait_for(channel.connection.process_data_events)


def test_open_transactions_are_limited(channels):
    _, receiver = channels
    queue = temporary(receiver)
    receiver.tx_select()
    with refused(406, "open transactions"):
        for _ in range(33):
            receiver.basic_publish("", queue, bytes(1 << 20))
        receiver.tx_commit()
    assert ready(fresh(receiver), queue) == 0


def test_other_protocols_get_priorities_and_the_maximum_length(cluster, name):
    duramen(cluster, f"queue create {name} --set max.priority=9 --set max.length=2")
    for priority in "17":
        duramen(cluster, f"produce {name} --header duramen-priority={priority}", f"{priority}\n")
    assert json.loads(duramen(cluster, f"queue describe {name} --json"))["partitions"][0]["ready"] == 2
    client = sqs.connect(cluster.nodes[1]["sqs"], attempts=1)
    with pytest.raises(client.exceptions.ClientError, match="queue is full"):
        client.send_message(QueueUrl=client.get_queue_url(QueueName=name)["QueueUrl"], MessageBody="third")
    received = client.receive_message(QueueUrl=client.get_queue_url(QueueName=name)["QueueUrl"], MaxNumberOfMessages=9)
    assert [it["Body"] for it in received["Messages"]] == ["7", "1"]


def test_full_exclusive_queue_blocks_its_publisher_until_it_has_room(tmp_path):
    with single_node(tmp_path, "--exclusive-queue-bytes 200000") as (servers, address), ThreadPoolExecutor(1) as pool:
        servers.start([1], "off")
        sender, receiver, notices = connect(address).channel(), connect(address).channel(), []
        sender.confirm_delivery()
        for add in sender.connection._impl.add_on_connection_blocked_callback, sender.connection._impl.add_on_connection_unblocked_callback:
            add(lambda _, frame: notices.append(frame.method.NAME))
        queue = temporary(receiver)
        sender.basic_publish("", queue, bytes(100_000))
        for free in receiver.queue_purge, lambda it: receiver.basic_get(it, auto_ack=True):
            notices.clear()
            sent = pool.submit(sender.basic_publish, "", queue, bytes(100_000))
            wait_for(lambda: notices)
            free(queue)
            sent.result()
            assert (notices, ready(receiver, queue)) == (["Connection.Blocked", "Connection.Unblocked"], 1)


def test_exclusive_queues_can_be_replicated(tmp_path):
    with single_node(tmp_path, "--exclusive-queue-bytes 0") as (servers, address):
        servers.start([1], "off")
        with connect(address) as connection:
            queue = temporary(connection.channel())
            assert queue in servers.run("topic list", login="")
        assert queue not in servers.run("topic list", login="") and not exists(connect(address).channel(), queue)


def test_new_token_outlasts_the_old_one(tmp_path):
    publish(tmp_path, "first")
    with single_node(tmp_path, "--jwks keys.json --jwt-issuer provider --jwt-audience duramen") as (servers, address):
        servers.start_secured()
        servers.run("acl add --for shop --allow describe --queue amqp.exchange.amq.topic")
        tls = pika.SSLOptions(ssl.create_default_context(cafile=tmp_path / "ca.pem"), HOST)
        short = pika.PlainCredentials("", token("shop", seconds=5))
        renewed, expiring = (connect(address, credentials=short, ssl_options=tls) for _ in range(2))
        renewed.update_secret(token("shop"), "renewed")
        with pytest.raises(ConnectionClosedByBroker, match="403"):
            wait_for(expiring.process_data_events)
        renewed.channel().exchange_declare("amq.topic", passive=True)
        with pytest.raises(ConnectionClosedByBroker, match="another user"):
            renewed.update_secret(token("bank"), "changed")


def test_overdue_auto_delete_queue_keeps_the_messages_after_a_new_declaration(tmp_path):
    address = f"{HOST}:{wait_for(lambda: free_ports(1))}"
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off", options=lambda node: f"--amqp-listen {address}" * (node == 1))
        channel = connect(address).channel()
        tags = [Consumer(channel, channel.queue_declare(it, auto_delete=True).method.queue).tag for it in ("again", "gone")]
        # The others do not know whether this node has consumers.
        servers.stop([3])
        for tag in tags:
            channel.basic_cancel(tag)
        channel.queue_declare("again", auto_delete=True)
        channel.basic_publish("", "again", "kept")
        wait_for(lambda: not exists(channel, "gone"))
        assert drain(channel, "again") == ["kept"]
