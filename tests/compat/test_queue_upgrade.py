"""The queues that a release has stored keep their behaviour and their backlog in each step of a rolling upgrade."""

import os
from contextlib import closing

import grpc
import pytest
from google.pubsub_v1.services.publisher import PublisherClient
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber import SubscriberClient
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport
from old_data.contents import PROJECT
from old_data.full_state import write_entities
from old_data.nodes import Nodes
from pika import BasicProperties as Properties
from protocols import azure, sqs
from secured import PROGRAM, wait_for
from signing import collect
from test_amqp import Consumer, connect, drain, exists

pytestmark = pytest.mark.timeout(600)
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "expired"}


def declare_lifetimes(channel):
    channel.queue_declare("expired", durable=True)
    channel.queue_declare("expiring", durable=True, arguments=DEAD_LETTERS | {"x-message-ttl": 1000})
    channel.queue_declare("lasting", durable=True, arguments={"x-expires": 3_600_000})
    for step in range(4):
        channel.queue_declare(f"temporary-{step}", durable=True, auto_delete=True)
        channel.queue_bind(f"temporary-{step}", "shop", "none")


class Clients:
    """A client of each protocol at one node. `take` removes what `write_entities` or `send` has left."""

    def __init__(self, nodes, node):
        self.connection = connect(nodes.address("amqp", node))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.sqs = sqs.connect(nodes.address("sqs", node))
        self.azure = azure.connect(nodes.address("azure", node)).get_queue_client("azure-jobs")
        self.grpc = grpc.insecure_channel(nodes.address("pubsub", node), [("grpc.enable_http_proxy", 0)])
        self.publisher = PublisherClient(transport=PublisherGrpcTransport(channel=self.grpc))
        self.subscriber = SubscriberClient(transport=SubscriberGrpcTransport(channel=self.grpc))

    def close(self):
        self.connection.close()
        self.grpc.close()

    def url(self, queue):
        return self.sqs.get_queue_url(QueueName=queue)["QueueUrl"]

    def send(self, text):
        self.channel.basic_publish("shop", "order.new", f"{text}, later", Properties(priority=0), mandatory=True)
        self.channel.basic_publish("shop-headers", "order.new", text, Properties(priority=2), mandatory=True)
        self.channel.basic_publish("", "expiring", text)
        self.channel.basic_publish("", "lasting", text)
        self.sqs.send_message(QueueUrl=self.url("sqs-jobs"), MessageBody=text)
        for body in text, "duplicate":
            self.sqs.send_message(QueueUrl=self.url("sqs-ordered.fifo"), MessageBody=body, MessageGroupId="a", MessageDeduplicationId=text)
        self.azure.send_message(text)
        events = [{"data": body.encode(), "attributes": {"kind": kind}} for body, kind in [("filtered", "other"), (text, "order")]]
        self.publisher.publish(topic=f"{PROJECT}/topics/ps-events", messages=events)

    def reject_orders(self):
        """Returns the dead letters of the rejected orders."""
        letters = []
        while (got := self.channel.basic_get("amqp@orders"))[0]:
            self.channel.basic_reject(got[0].delivery_tag, requeue=False)
            letters += collect(lambda: drain(self.channel, "amqp-dead"), 1)
        return letters

    def receive_sqs(self, queue):
        return self.sqs.receive_message(QueueUrl=self.url(queue), MaxNumberOfMessages=10, WaitTimeSeconds=1).get("Messages", [])

    def take_sqs(self, queue):
        messages = wait_for(lambda: self.receive_sqs(queue), queue)
        for it in messages:
            self.sqs.delete_message(QueueUrl=self.url(queue), ReceiptHandle=it["ReceiptHandle"])
        return [it["Body"] for it in messages]

    def fail_job(self):
        for _ in range(3):
            (job,) = wait_for(lambda: self.receive_sqs("sqs-jobs"))
            self.sqs.change_message_visibility(QueueUrl=self.url("sqs-jobs"), ReceiptHandle=job["ReceiptHandle"], VisibilityTimeout=0)
        assert self.receive_sqs("sqs-jobs") == []

    def take_azure(self):
        messages = wait_for(lambda: list(self.azure.receive_messages()))
        for it in messages:
            self.azure.delete_message(it)
        return [it.content for it in messages]

    def take_pubsub(self):
        name = f"{PROJECT}/subscriptions/ps-worker"
        pulled = wait_for(lambda: self.subscriber.pull(subscription=name, max_messages=10).received_messages)
        self.subscriber.acknowledge(subscription=name, ack_ids=[it.ack_id for it in pulled])
        return [it.message.data.decode() for it in pulled]

    def take(self):
        self.fail_job()
        return {
            "orders": self.reject_orders(),
            "jobs": self.take_sqs("sqs-dead"),
            "fifo": self.take_sqs("sqs-ordered.fifo"),
            "azure": self.take_azure(),
            "pubsub": self.take_pubsub(),
        }

    def check_sent(self, text, is_strict):
        taken = self.take()
        if not is_strict:
            taken["orders"].sort()
        assert taken == dict.fromkeys(["jobs", "fifo", "azure", "pubsub"], [text]) | {"orders": [text, f"{text}, later"]}
        assert collect(lambda: drain(self.channel, "expired"), 1) == drain(self.channel, "lasting") == [text]

    def check_auto_delete(self, queue):
        assert exists(self.channel, queue)
        self.channel.basic_cancel(Consumer(self.channel, queue).tag)
        wait_for(lambda: not exists(self.channel, queue), queue)


def test_queues_of_each_protocol_work_while_versions_are_mixed(tmp_path):
    older = os.environ.get("DURAMEN_OLDER") or pytest.skip("DURAMEN_OLDER is not set")
    with Nodes(older, tmp_path) as nodes:
        nodes.start()
        write_entities(nodes)
        with closing(Clients(nodes, 1)) as clients:
            declare_lifetimes(clients.channel)
        left = {"orders": ["old order"], "jobs": ["old job"], "fifo": ["first"], "azure": ["old job"], "pubsub": ["old event"]}
        # Until `finalize`, a priority queue of Release 2 has several topics, and draws one by weight.
        is_strict = len(nodes.json("queue describe amqp@orders")["topics"]) == 1
        # Node 1 is the first with the new program, and node 3 the last.
        for step, upgraded in enumerate([1, 2, 3, None]):
            if upgraded:
                nodes.stop([upgraded])
                nodes.program = PROGRAM
                nodes.start([upgraded])
            else:
                nodes.run("cluster finalize")
            with closing(Clients(nodes, 1)) as first, closing(Clients(nodes, 3)) as last:
                if step == 0:
                    assert first.take() == left
                else:
                    first.check_sent(f"backlog-{step - 1}", is_strict)
                first.send(f"new-{step}")
                last.check_sent(f"new-{step}", is_strict or not upgraded)
                (first, last)[step % 2].check_auto_delete(f"temporary-{step}")
                last.send(f"backlog-{step}")
        with closing(Clients(nodes, 2)) as clients:
            clients.check_sent("backlog-3", is_strict=True)
