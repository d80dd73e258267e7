"""A node that the others cannot call still reaches them. It must not take messages by the metadata that it had."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import grpc
import pika
import pytest
from azure.core.exceptions import ResourceExistsError
from azure.servicebus import ServiceBusMessage
from azure.servicebus.exceptions import ServiceBusError
from botocore.exceptions import ClientError
from old_data.later_state import bus_address
from old_data.nodes import Nodes
from protocols import azure
from protocols.sqs import connect
from secured import PROGRAM, wait_for
from servicebus_helpers import admin_client, bus_client, peek, without_client_pauses  # noqa: F401
from sick.network import Proxy
from test_sns import RAW, Topic
from test_sqs import Queue, bodies


@pytest.fixture
def nodes(tmp_path):
    """Three nodes. The others call the third one through `nodes.proxy`."""
    with Nodes(PROGRAM, tmp_path) as nodes:
        host, port = nodes.address("peer", 3).split(":")
        nodes.proxy = Proxy((host, 0), (host, int(port)))
        nodes.start([1, 2], security="off")
        nodes.start([3], options=f"--advertise-peer {host}:{nodes.proxy.listener.getsockname()[1]}", security="off")
        yield nodes


def test_sns_confirms_no_message_without_a_new_subscription(nodes):
    topic, queue = Topic(connect(nodes.address("sqs"), service="sns")), Queue(connect(nodes.address("sqs")))
    sns = connect(nodes.address("sqs", 3), service="sns", attempts=1)
    sns.publish(TopicArn=topic.arn, Message="before")
    with nodes.proxy.refusing():
        assert queue.poll(WaitTimeSeconds=1) == []
        topic.subscribe(queue, **RAW)
        try:
            sns.publish(TopicArn=topic.arn, Message="kept")
        except ClientError as refusal:
            assert "metadata" in str(refusal) or "stepped aside" in str(refusal)
        else:
            # The leader of the metadata needs no calls from the others.
            assert bodies(queue.poll(WaitTimeSeconds=10)) == ["kept"]


def test_service_bus_confirms_no_message_with_an_earlier_time_to_live(nodes, caplog):
    longer = timedelta(days=14)
    with admin_client(bus_address(nodes, 1)) as admin, bus_client(bus_address(nodes, 3)) as bus:
        topic = admin.create_topic("events", default_message_time_to_live=timedelta(hours=1))
        admin.create_subscription("events", "all")
        nodes.run("topic lead events --partition 0 --to 1")
        sender = bus.get_topic_sender("events")
        sender.send_messages(ServiceBusMessage("before"))
        with nodes.proxy.refusing():
            admin.update_topic(topic, default_message_time_to_live=longer)
            try:
                sender.send_messages(ServiceBusMessage("kept"))
            except ServiceBusError as refusal:
                # The client only logs why its connection was closed.
                assert "metadata" in f"{refusal} {caplog.text}"
            else:
                with bus_client(bus_address(nodes, 1)) as other, other.get_subscription_receiver("events", "all") as receiver:
                    assert peek(receiver, 2)[1].time_to_live == longer


def channel_at(nodes, node):
    return pika.BlockingConnection(pika.URLParameters(f"amqp://{nodes.address('amqp', node)}")).channel()


def assert_routed(publisher, reader, **options):
    """Publishes to the queue `jobs`. The node may refuse, but must not act as if there were no queue."""
    try:
        publisher.basic_publish("", "jobs", "kept", **options)
    except pika.exceptions.ConnectionClosedByBroker as refusal:
        assert "metadata" in str(refusal) or "stepped aside" in str(refusal)
    else:
        assert next(reader)[2] == b"kept"


@pytest.mark.parametrize("answer", ["created", "exists", "exists in Azure", "exists in Service Bus", "has a URL", "declared", "declared passively"])
def test_amqp_confirms_no_message_without_a_queue_that_another_node_has_confirmed(nodes, answer):
    def create():
        nodes.call("Queue", "CreateQueue", queue="jobs", topics=[{"topic": "jobs", "weight": 1}])

    declarer, publisher, sqs = channel_at(nodes, 1), channel_at(nodes, 3), connect(nodes.address("sqs"))
    nodes.run("topic create jobs --partitions 1")
    nodes.run("topic lead jobs --partition 0 --to 1")
    publisher.confirm_delivery()
    # After this, the node takes its metadata to be fresh for a while.
    publisher.basic_publish("", "jobs", "without a queue")
    assert not nodes.call("Queue", "ListQueues").queues
    with nodes.proxy.refusing(), ThreadPoolExecutor() as pool:
        creating = pool.submit(create)
        wait_for(lambda: nodes.call("Queue", "ListQueues").queues)
        if answer == "created":
            creating.result()
        elif answer == "exists":
            assert pool.submit(create).exception().code() == grpc.StatusCode.ALREADY_EXISTS
        elif answer == "exists in Azure":
            with pytest.raises(ResourceExistsError):
                azure.connect(nodes.address("azure")).create_queue("jobs")
        elif answer == "exists in Service Bus":
            with admin_client(bus_address(nodes)) as admin, pytest.raises(ResourceExistsError):
                admin.create_queue("jobs")
        elif answer == "has a URL":
            sqs.get_queue_url(QueueName="jobs")
        else:
            declarer.queue_declare("jobs", passive=answer != "declared", durable=True)
        assert_routed(publisher, declarer.consume("jobs", inactivity_timeout=10))


def test_amqp_confirms_no_message_without_a_stream_that_another_node_has_confirmed(nodes):
    declarer, publisher = channel_at(nodes, 1), channel_at(nodes, 3)
    nodes.run("topic create jobs --partitions 1")
    nodes.run("topic lead jobs --partition 0 --to 1")
    declarer.basic_qos(prefetch_count=1)
    publisher.confirm_delivery()
    publisher.basic_publish("", "jobs", "without a queue")
    with nodes.proxy.refusing():
        declarer.queue_declare("jobs", durable=True, arguments={"x-queue-type": "stream"})
        assert_routed(publisher, declarer.consume("jobs", inactivity_timeout=10, arguments={"x-stream-offset": "first"}))


def test_amqp_returns_no_message_for_a_queue_that_another_node_has_revived(nodes):
    def declare(channel):
        channel.queue_declare("jobs", auto_delete=True)

    def is_visible():
        try:
            return first.connection.channel().queue_declare("jobs", passive=True)
        except pika.exceptions.ChannelClosedByBroker:
            return False

    first, second, publisher = channel_at(nodes, 1), channel_at(nodes, 1), channel_at(nodes, 3)
    publisher.confirm_delivery()
    declare(first)
    nodes.run("topic lead jobs --partition 0 --to 1")
    first.basic_cancel(first.basic_consume("jobs", print))
    wait_for(lambda: not is_visible())
    with pytest.raises(pika.exceptions.UnroutableError):
        publisher.basic_publish("", "jobs", "without a queue", mandatory=True)
    with nodes.proxy.refusing(), ThreadPoolExecutor() as pool:
        declaring = pool.submit(declare, second)
        wait_for(is_visible)
        assert_routed(publisher, first.consume("jobs", inactivity_timeout=10), mandatory=True)
        declaring.result()
