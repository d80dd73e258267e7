"""Replays the calls that the SQS transports of NServiceBus and MassTransit make, as read from their sources.

Neither framework runs here. boto3 sends the same actions with the same parameters, except for shorter waits.
"""

import json
import time
import uuid

import pytest
from protocols.sqs import connect
from signing import collect

FOUR_DAYS = "345600"


@pytest.fixture
def clients(cluster):
    return connect(cluster.nodes[1]["sqs"], attempts=1), connect(cluster.nodes[1]["sqs"], attempts=1, service="sns")


def texts(values):
    return {name: {"DataType": "String", "StringValue": value} for name, value in values.items()}


def values(message):
    return {name: it["StringValue"] for name, it in message["MessageAttributes"].items()}


def in_batch(call, field, entry, **parameters):
    result = call(**{field: [{"Id": str(uuid.uuid4()), **entry}]}, **parameters)
    assert (len(result["Successful"]), result.get("Failed", [])) == (1, [])


def list_topics(sns):
    """Returns the ARNs by name. Both transports look for a topic in this list."""
    arns = [it["TopicArn"] for page in sns.get_paginator("list_topics").paginate() for it in page["Topics"]]
    return {arn.rpartition(":")[2]: arn for arn in arns}


def allowing(topic, queue):
    condition = {"ArnLike": {"aws:SourceArn": topic}}
    statement = {"Effect": "Allow", "Principal": {"Service": "sns.amazonaws.com"}, "Action": "sqs:SendMessage", "Resource": queue, "Condition": condition}
    return {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement]})}


class NServiceBus:
    """One endpoint."""

    HEADERS, DELAY, ID = "NServiceBus.AmazonSQS.Headers", "NServiceBus.AmazonSQS.DelaySeconds", "NServiceBus.MessageId"
    # The transport's own tests also shorten these 15 minutes.
    QUEUE_DELAY = 1

    def __init__(self, clients, name):
        (self.sqs, self.sns), self.name = clients, name
        self.url = self.create(name)
        self.delay_url = self.create(f"{name}-delay.fifo", Attributes={"FifoQueue": "true", "DelaySeconds": str(self.QUEUE_DELAY)})
        self.error_url = self.create("error")
        assert self.attributes(self.url, "VisibilityTimeout") == {"VisibilityTimeout": "30"}
        checked = self.attributes(self.delay_url, "DelaySeconds", "MessageRetentionPeriod", "RedrivePolicy")
        assert checked == {"DelaySeconds": str(self.QUEUE_DELAY), "MessageRetentionPeriod": FOUR_DAYS}

    def create(self, name, **parameters):
        url = self.sqs.create_queue(QueueName=name, **parameters)["QueueUrl"]
        self.sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": FOUR_DAYS})
        return url

    def attributes(self, url, *names):
        return self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"]

    def subscribe(self, event):
        topic = self.sns.create_topic(Name=event)["TopicArn"]
        queue = self.attributes(self.url, "QueueArn")["QueueArn"]
        if "Policy" not in self.attributes(self.url, "All"):
            self.sqs.set_queue_attributes(QueueUrl=self.url, Attributes=allowing(topic, queue))
        assert self.attributes(self.url, "All")["Policy"] == allowing(topic, queue)["Policy"]
        self.sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue, ReturnSubscriptionArn=True, Attributes={"RawMessageDelivery": "true"})

    def unsubscribe(self, event):
        listed = self.sns.list_subscriptions_by_topic(TopicArn=list_topics(self.sns)[event])["Subscriptions"]
        (arn,) = [it["SubscriptionArn"] for it in listed if it["Endpoint"].endswith(f":{self.name}")]
        self.sns.unsubscribe(SubscriptionArn=arn)

    def outgoing(self, id, **headers):
        return texts({self.ID: id, self.HEADERS: json.dumps({self.ID: id, **headers})})

    def send(self, queue, id, body, delay=0, **headers):
        entry = {"MessageBody": body, "MessageAttributes": self.outgoing(id, **headers), "DelaySeconds": delay}
        if delay > self.QUEUE_DELAY:
            queue += "-delay.fifo"
            entry |= {"MessageGroupId": id, "MessageDeduplicationId": id, "DelaySeconds": 0}
            entry["MessageAttributes"] |= texts({self.DELAY: str(delay)})
        self.sqs.send_message(QueueUrl=self.sqs.get_queue_url(QueueName=queue)["QueueUrl"], **entry)

    def publish(self, event, id, body, in_handler):
        topic, entry = list_topics(self.sns)[event], {"Message": body, "MessageAttributes": self.outgoing(id)}
        if in_handler:
            in_batch(self.sns.publish_batch, "PublishBatchRequestEntries", entry, TopicArn=topic)
        else:
            self.sns.publish(TopicArn=topic, **entry)

    def poll(self, url, *names, wait=1):
        names = ["ApproximateReceiveCount", "SentTimestamp", *names]
        request = dict(MaxNumberOfMessages=10, WaitTimeSeconds=wait, MessageSystemAttributeNames=names, MessageAttributeNames=["All"])
        return self.sqs.receive_message(QueueUrl=url, **request).get("Messages", [])

    def handle(self, count=1, url=None):
        """Receives and deletes messages. Returns their bodies and headers."""
        url = url or self.url
        messages = collect(lambda: self.poll(url), count)
        for it in messages:
            self.sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=it["ReceiptHandle"], VisibilityTimeout=30)
            self.sqs.delete_message(QueueUrl=url, ReceiptHandle=it["ReceiptHandle"])
        return [(it["Body"], json.loads(values(it)[self.HEADERS])) for it in messages]

    def pump_delayed(self):
        """Passes a message of the delay queue on. Returns whether it has left that queue."""
        (message,) = collect(lambda: self.poll(self.delay_url, "MessageDeduplicationId", "ApproximateFirstReceiveTimestamp"), 1)
        times, attributes = message["Attributes"], values(message)
        elapsed = (int(times["ApproximateFirstReceiveTimestamp"]) - int(times["SentTimestamp"])) // 1000
        assert elapsed >= self.QUEUE_DELAY and times["MessageDeduplicationId"]
        remaining = int(attributes.pop(self.DELAY)) - elapsed
        url, entry = self.url, {"DelaySeconds": max(remaining, 0)}
        if remaining > self.QUEUE_DELAY:
            # With the short delay, the old id would still be in the window for duplicates.
            id = str(uuid.uuid4())
            url, entry = self.delay_url, {"MessageGroupId": id, "MessageDeduplicationId": id}
            attributes[self.DELAY] = str(remaining)
        in_batch(self.sqs.send_message_batch, "Entries", entry | {"MessageBody": message["Body"], "MessageAttributes": texts(attributes)}, QueueUrl=url)
        in_batch(self.sqs.delete_message_batch, "Entries", {"ReceiptHandle": message["ReceiptHandle"]}, QueueUrl=self.delay_url)
        return url == self.url


def test_nservicebus_installs_twice_and_sends_and_publishes(clients):
    event = "Shop-Messages-OrderPlaced"
    for _ in range(2):
        billing, shipping = NServiceBus(clients, "billing"), NServiceBus(clients, "shipping")
        billing.subscribe(event)
        shipping.subscribe(event)
    shipping.send("billing", "1", "command")
    shipping.publish(event, "2", "event", in_handler=False)
    shipping.unsubscribe(event)
    shipping.publish(event, "3", "later event", in_handler=True)
    expected = [(body, {NServiceBus.ID: id}) for id, body in [("1", "command"), ("2", "event"), ("3", "later event")]]
    assert (billing.handle(3), shipping.handle(), shipping.poll(shipping.url, wait=0)) == (expected, expected[1:2], [])


def test_nservicebus_retries_at_once_then_later_and_then_uses_the_error_queue(clients):
    sales = NServiceBus(clients, "sales")
    sales.send("sales", "1", "order")
    for count in "12":
        (message,) = collect(lambda: sales.poll(sales.url), 1)
        assert message["Attributes"]["ApproximateReceiveCount"] == count
        sales.sqs.change_message_visibility(QueueUrl=sales.url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    sales.handle()
    for retries, delay in enumerate([1, 3], 1):
        started, headers = time.monotonic(), {"NServiceBus.Retries": str(retries)}
        sales.send("sales", "1", "order", delay, **headers)
        while delay > sales.QUEUE_DELAY and not sales.pump_delayed():
            pass
        assert sales.handle() == [("order", {sales.ID: "1", **headers})]
        assert time.monotonic() - started > delay - 0.1
    headers = {"NServiceBus.FailedQ": "sales", "NServiceBus.ExceptionInfo.StackTrace": "   at Handle()\r\n" * 500}
    sales.send("error", "1", "order", **headers)
    assert sales.handle(url=sales.error_url) == [("order", {sales.ID: "1", **headers})]


class MassTransit:
    """One bus. It sends, publishes and deletes only in batches."""

    CONTENT = {"Content-Type": "application/vnd.masstransit+json"}

    def __init__(self, clients):
        self.sqs, self.sns = clients
        self.topics = list_topics(self.sns)

    def topic(self, name):
        if name not in self.topics:
            attributes = {"FifoTopic": "true"} if name.endswith(".fifo") else {}
            self.topics[name] = self.sns.create_topic(Name=name, Attributes=attributes, Tags=[])["TopicArn"]
            assert self.sns.get_topic_attributes(TopicArn=self.topics[name])["Attributes"]["TopicArn"] == self.topics[name]
        return self.topics[name]

    def queue(self, name):
        """Returns the URL and the attributes."""
        try:
            url = self.sqs.get_queue_url(QueueName=name)["QueueUrl"]
        except self.sqs.exceptions.QueueDoesNotExist:
            url = self.sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if name.endswith(".fifo") else {}, tags={})["QueueUrl"]
        return url, self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]

    def subscribe(self, topic, queue, raw="true"):
        """Returns the subscription's ARN, or None if it exists with other attributes."""
        topic, (url, attributes) = self.topic(topic), self.queue(queue)
        try:
            result = self.sns.subscribe(TopicArn=topic, Endpoint=attributes["QueueArn"], Protocol="sqs", Attributes={"RawMessageDelivery": raw})
        except self.sns.exceptions.InvalidParameterException as error:
            assert "exists" in error.response["Error"]["Message"]
            return None
        if "Policy" not in attributes:
            self.sqs.set_queue_attributes(QueueUrl=url, Attributes=allowing(topic.rpartition(":")[0] + ":*", attributes["QueueArn"]))
        return result["SubscriptionArn"]

    def send(self, queue, body, headers=None, **fields):
        entry = {"MessageBody": body, "MessageAttributes": texts(self.CONTENT | (headers or {})), **fields}
        in_batch(self.sqs.send_message_batch, "Entries", entry, QueueUrl=self.queue(queue)[0])

    def publish(self, topic, body, **fields):
        entry = {"Message": body, "MessageAttributes": texts(self.CONTENT), **fields}
        in_batch(self.sns.publish_batch, "PublishBatchRequestEntries", entry, TopicArn=self.topic(topic))

    def consume(self, queue, count=1):
        url = self.queue(queue)[0]
        request = dict(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1, AttributeNames=["All"], MessageAttributeNames=["All"])
        messages = collect(lambda: self.sqs.receive_message(**request).get("Messages", []), count)
        for it in messages:
            self.sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=it["ReceiptHandle"], VisibilityTimeout=30)
            in_batch(self.sqs.delete_message_batch, "Entries", {"ReceiptHandle": it["ReceiptHandle"]}, QueueUrl=url)
        return messages


def test_masstransit_installs_twice_and_sends_and_publishes(clients):
    event, arns = "Shop_Contracts-OrderSubmitted", set()
    for _ in range(2):
        bus = MassTransit(clients)
        bus.subscribe(event, "submit-order")
        arns.add(bus.subscribe(event, "temporary"))
    assert len(arns) == 1 and bus.subscribe(event, "temporary", raw="false") is None
    bus.send("submit-order", "command")
    bus.publish(event, "event")
    assert [(it["Body"], values(it)) for it in bus.consume("temporary")] == [("event", bus.CONTENT)]
    bus.sns.unsubscribe(SubscriptionArn=arns.pop())
    bus.sqs.delete_queue(QueueUrl=bus.queue("temporary")[0])
    bus.publish(event, "later event")
    assert [it["Body"] for it in bus.consume("submit-order", 3)] == ["command", "event", "later event"]


def test_masstransit_redelivers_later_and_then_uses_the_error_queue(clients):
    bus, fault = MassTransit(clients), "MassTransit-Fault--Shop_Contracts-Pay--"
    bus.subscribe(fault, "faults")
    started = time.monotonic()
    bus.send("pay", "payment", {"MT-Redelivery-Count": "1"}, DelaySeconds=1)
    (message,) = bus.consume("pay")
    assert time.monotonic() - started > 0.9 and values(message)["MT-Redelivery-Count"] == "1"
    bus.publish(fault, "fault")
    headers = {"MT-Reason": "fault", "MT-Fault-Message": "The card was declined"}
    bus.send("pay_error", message["Body"], headers)
    assert [(it["Body"], values(it)) for it in bus.consume("pay_error")] == [("payment", bus.CONTENT | headers)]
    assert [it["Body"] for it in bus.consume("faults")] == ["fault"]


def test_masstransit_keeps_the_ids_of_a_fifo_event_in_its_error_queue(clients):
    bus, ids = MassTransit(clients), {"MessageGroupId": "ann", "MessageDeduplicationId": "1"}
    bus.subscribe("Shop_Contracts-Booked.fifo", "book.fifo")
    for _ in range(2):
        bus.publish("Shop_Contracts-Booked.fifo", "booking", **ids)
    (message,) = bus.consume("book.fifo")
    bus.send("book_error.fifo", message["Body"], **{name: message["Attributes"][name] for name in ids})
    (failed,) = bus.consume("book_error.fifo")
    assert {name: failed["Attributes"][name] for name in ids} == ids
