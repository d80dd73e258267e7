"""Tests the SQS listener with boto3."""

import hashlib
import json
import socket
import ssl
import struct
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pika
import pytest
from botocore.exceptions import ClientError

from conftest import Cluster
from http_api import Api
from protocols.sqs import Client, connect
from secured import wait_for
from signing import collect, create_key, kill_leader, produce, run

FIFO = {"FifoQueue": "true"}


class Queue:
    """Calls the actions of one queue."""

    def __init__(self, sqs, suffix="", **attributes):
        self.sqs, self.name = sqs, f"q-{uuid.uuid4().hex[:8]}{suffix}"
        self.url = sqs.create_queue(QueueName=self.name, Attributes=attributes)["QueueUrl"]
        self.arn = self.attributes("QueueArn")["QueueArn"]

    def __getattr__(self, action):
        return lambda **parameters: getattr(self.sqs, action)(QueueUrl=self.url, **parameters)

    def attributes(self, *names):
        return self.get_queue_attributes(AttributeNames=names or ["All"])["Attributes"]

    def counts(self):
        attributes = self.attributes()
        return [int(attributes[f"ApproximateNumberOfMessages{it}"]) for it in ["", "NotVisible", "Delayed"]]

    def send(self, body, **parameters):
        return self.send_message(MessageBody=body, **parameters)

    def poll(self, **parameters):
        defaults = dict(MaxNumberOfMessages=10, AttributeNames=["All"], MessageAttributeNames=["All"])
        return self.receive_message(**defaults | parameters).get("Messages", [])

    def take(self, count=1, **parameters):
        return collect(lambda: self.poll(WaitTimeSeconds=1, **parameters), count)

    def delete(self, message):
        self.delete_message(ReceiptHandle=message["ReceiptHandle"])

    def hide(self, message, seconds):
        self.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)


@pytest.fixture(scope="module")
def sqs(cluster):
    return connect(cluster.nodes[1]["sqs"])


@contextmanager
def fails(code):
    with pytest.raises(ClientError) as raised:
        yield
    assert raised.value.response["Error"]["Code"].removeprefix("AWS.SimpleQueueService.") == code, raised.value


def bodies(messages):
    return [message["Body"] for message in messages]


def md5_of(attributes):
    """Computes the checksum of attributes as Amazon's documentation describes it."""
    sized = lambda data: struct.pack(">I", len(data)) + data
    data = b""
    for name, it in sorted(attributes.items()):
        value = b"\2" + sized(it["BinaryValue"]) if "BinaryValue" in it else b"\1" + sized(it["StringValue"].encode())
        data += sized(name.encode()) + sized(it["DataType"].encode()) + value
    return hashlib.md5(data).hexdigest()


def redrive_to(dead, count):
    return json.dumps({"deadLetterTargetArn": dead.arn, "maxReceiveCount": str(count)})


def last_task(dead):
    return dead.sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"][0]


def ended_task(dead):
    return wait_for(lambda: (it := last_task(dead))["Status"] not in ["RUNNING", "CANCELLING"] and it)


def test_quick_start(sqs, cluster):
    created = sqs.create_queue(QueueName="books", Attributes={"DelaySeconds": "60", "MessageRetentionPeriod": "86400"})
    url = sqs.get_queue_url(QueueName="books")["QueueUrl"]
    assert url == created["QueueUrl"] and url in sqs.list_queues()["QueueUrls"]
    attributes = {
        "Title": {"DataType": "String", "StringValue": "Middlemarch"},
        "Weeks": {"DataType": "Number", "StringValue": "6"},
    }
    sent = sqs.send_message(QueueUrl=url, DelaySeconds=0, MessageAttributes=attributes, MessageBody="a bestseller")
    options = dict(AttributeNames=["SentTimestamp"], MessageAttributeNames=["All"], MaxNumberOfMessages=1)
    (message,) = sqs.receive_message(QueueUrl=url, VisibilityTimeout=0, WaitTimeSeconds=0, **options)["Messages"]
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], "a bestseller")
    assert message["MessageAttributes"] == attributes and list(message["Attributes"]) == ["SentTimestamp"]
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    sqs.delete_queue(QueueUrl=url)
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.send_message(QueueUrl=url, MessageBody="late")
    assert "books" not in run(cluster, "topic list")


def test_attributes_and_checksums_survive(sqs):
    queue, body = Queue(sqs), 'é\r\n"<🦀>"'
    attributes = {
        "a.text": {"DataType": "String.custom", "StringValue": "ü"},
        "a.bytes": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
        # As a header, this would delay the message for a day.
        "delay": {"DataType": "Number", "StringValue": "86400000"},
    }
    trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}}
    sent = queue.send(body, MessageAttributes=attributes, MessageSystemAttributes=trace)
    (message,) = queue.take(VisibilityTimeout=0)
    assert (message["Body"], message["MessageAttributes"]) == (body, attributes)
    assert sent["MD5OfMessageBody"] == message["MD5OfBody"] == hashlib.md5(body.encode()).hexdigest()
    assert sent["MD5OfMessageAttributes"] == message["MD5OfMessageAttributes"] == md5_of(attributes)
    assert (sent["MD5OfMessageSystemAttributes"], message["Attributes"]["AWSTraceHeader"]) == (md5_of(trace), "Root=1")
    del attributes["delay"]
    assert queue.take(MessageAttributeNames=["a.*"])[0]["MD5OfMessageAttributes"] == md5_of(attributes)


def test_visibility_hides_a_message_until_it_ends(sqs):
    queue = Queue(sqs, VisibilityTimeout="600")
    queue.send("a")
    (first,) = queue.take()
    assert (queue.poll(), queue.counts()) == ([], [0, 1, 0])
    queue.hide(first, 0)
    (second,) = queue.poll(VisibilityTimeout=1)
    (third,) = queue.take()
    assert [it["Attributes"]["ApproximateReceiveCount"] for it in [first, second, third]] == ["1", "2", "3"]
    with fails("MessageNotInflight"):
        queue.hide(second, 5)
    with fails("ReceiptHandleIsInvalid"):
        Queue(sqs).delete(third)
    queue.delete(third)
    queue.delete(third)
    assert queue.counts() == [0, 0, 0]


def test_long_poll_waits_for_a_delayed_message_from_another_node(sqs, cluster):
    queue = Queue(sqs, ReceiveMessageWaitTimeSeconds="20", DelaySeconds="1")
    with ThreadPoolExecutor() as pool:
        polled, started = pool.submit(queue.poll), time.monotonic()
        connect(cluster.nodes[len(cluster.nodes)]["sqs"]).send_message(QueueUrl=queue.url, MessageBody="a")
        assert bodies(polled.result()) == ["a"] and time.monotonic() - started >= 1
    queue.send("b", DelaySeconds=900)
    assert (queue.poll(WaitTimeSeconds=0), queue.counts()) == ([], [0, 1, 1])
    queue.purge_queue()
    assert queue.counts() == [0, 0, 0]


def test_batch_reports_each_entry(sqs):
    queue = Queue(sqs)
    texts = ["0", "\0", "2", "3"]
    sent = queue.send_message_batch(Entries=[{"Id": str(at), "MessageBody": it} for at, it in enumerate(texts)])
    assert [(it["Id"], it["Code"], it["SenderFault"]) for it in sent["Failed"]] == [("1", "InvalidMessageContents", True)]
    messages = queue.take(3)
    assert {it["Id"]: it["MessageId"] for it in sent["Successful"]} == {it["Body"]: it["MessageId"] for it in messages}
    entries = [{"Id": it["Body"], "ReceiptHandle": it["ReceiptHandle"]} for it in messages]
    deleted = queue.delete_message_batch(Entries=[{"Id": "x", "ReceiptHandle": "x"}, entries[0]])
    assert [it["Id"] for it in deleted["Failed"] + deleted["Successful"]] == ["x", "0"]
    changed = queue.change_message_visibility_batch(Entries=[it | {"VisibilityTimeout": 0} for it in entries])
    assert ([it["Id"] for it in changed["Failed"]], bodies(queue.take(2))) == (["0"], ["2", "3"])


def test_largest_message_is_delivered_and_larger_ones_are_rejected(sqs):
    queue, body = Queue(sqs), "é" * (1 << 19)
    queue.send(body)
    assert bodies(queue.take()) == [body]
    with fails("InvalidParameterValue"):
        queue.send(body + "a")
    with fails("BatchRequestTooLong"):
        queue.send_message_batch(Entries=[{"Id": "a", "MessageBody": body}, {"Id": "b", "MessageBody": "b"}])
    for parameters in [{"MaxNumberOfMessages": 11}, {"WaitTimeSeconds": 21}, {"VisibilityTimeout": 43_201}]:
        with fails("InvalidParameterValue"):
            queue.poll(**parameters)


def test_duplicates_do_not_restart_their_window(cluster, sqs):
    queue = Queue(sqs, ".fifo", **FIFO, ContentBasedDeduplication="true")
    run(cluster, f"queue alter {queue.name} --set dedup.window=2s")

    def send_and_count():
        queue.send("tick", MessageGroupId="clock")
        return queue.counts()[0]

    wait_for(lambda: send_and_count() > 1, "only the first message was kept", patience=30)
    assert bodies(queue.take(2))[:2] == ["tick", "tick"]


def test_fifo_queue_orders_groups_and_skips_duplicates(sqs):
    queue = Queue(sqs, ".fifo", **FIFO, ContentBasedDeduplication="true")
    sent = [queue.send(body, MessageGroupId=body[0]) for body in ["a1", "a2", "a1", "b1"]]
    queue.send("a1", MessageGroupId="a", MessageDeduplicationId="again")
    assert sent[0]["MessageId"] == sent[2]["MessageId"] and sent[0]["SequenceNumber"] < sent[1]["SequenceNumber"]
    assert queue.counts() == [4, 0, 0]
    held = queue.poll(MaxNumberOfMessages=2) + queue.poll()
    assert (bodies(held), queue.poll()) == (["a1", "a2", "b1"], [])
    queue.hide(held[1], 0)
    assert queue.poll() == []
    queue.hide(held[0], 0)
    messages = queue.poll()
    assert bodies(messages) == ["a1", "a2", "a1"]
    for message in [*messages, held[2]]:
        queue.delete(message)
    assert (messages[2]["Attributes"]["MessageDeduplicationId"], queue.counts()) == ("again", [0, 0, 0])
    with fails("MissingParameter"):
        queue.send("no group")


@pytest.mark.parametrize("seconds", [0, 1])
def test_first_message_of_a_group_returns_while_the_second_is_in_flight(sqs, seconds):
    queue = Queue(sqs, ".fifo", **FIFO, ContentBasedDeduplication="true", VisibilityTimeout="600")
    for body in ["a1", "a2", "a3"]:
        queue.send(body, MessageGroupId="a")
    first, second = queue.poll(MaxNumberOfMessages=2)
    queue.hide(first, seconds)
    (again,) = queue.poll(WaitTimeSeconds=10)
    queue.delete(again)
    assert (again["Body"], queue.poll()) == ("a1", [])
    queue.delete(second)
    assert bodies(queue.poll()) == ["a3"]


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_failed_message_reaches_the_dead_letter_queue_and_moves_back(sqs, suffix):
    kind, ids = (FIFO, dict(MessageGroupId="g", MessageDeduplicationId="d")) if suffix else ({}, {})
    dead = Queue(sqs, suffix, **kind)
    queue = Queue(sqs, suffix, **kind, RedrivePolicy=redrive_to(dead, 2))
    assert dead.list_dead_letter_source_queues()["queueUrls"] == [queue.url]
    attributes = {"a": {"DataType": "Number", "StringValue": "1"}}
    sent = queue.send("poison", MessageAttributes=attributes, **ids)
    for is_original in [True, False]:
        queue.take(2, VisibilityTimeout=0)
        (letter,) = dead.take(VisibilityTimeout=0)
        assert (queue.poll(), letter["Attributes"]["DeadLetterQueueSourceArn"]) == ([], queue.arn)
        assert letter["MessageAttributes"] == attributes
        assert (letter["MessageId"] == sent["MessageId"]) == is_original
        sqs.start_message_move_task(SourceArn=dead.arn)
        task = ended_task(dead)
        assert (task["Status"], task["ApproximateNumberOfMessagesMoved"], dead.counts()) == ("COMPLETED", 1, [0, 0, 0])
    assert bodies(queue.take()) == ["poison"]


def test_only_a_redrive_policy_limits_the_receives(sqs, cluster):
    def limit():
        shown = Api(cluster.nodes[1]["http"]).get(f"/v1/queues/{queue.name}")["settings"]
        return next(it["value"] for it in shown if it["name"] == "max.deliveries")

    queue = Queue(sqs)
    limits = [limit()]
    for attributes in {"RedrivePolicy": redrive_to(Queue(sqs), 3)}, {"DelaySeconds": "1"}, {"RedrivePolicy": ""}:
        queue.set_queue_attributes(Attributes=attributes)
        limits.append(limit())
    assert limits == ["unlimited", "3", "3", "unlimited"]


def test_canceled_or_failed_move_loses_no_message(sqs, cluster):
    dead, target = Queue(sqs), Queue(sqs)
    for first in range(0, 100, 10):
        dead.send_message_batch(Entries=[{"Id": str(it), "MessageBody": str(it)} for it in range(first, first + 10)])
    sqs.start_message_move_task(SourceArn=dead.arn)
    assert "DestinationArn" in ended_task(dead)["FailureReason"]
    move = dict(SourceArn=dead.arn, DestinationArn=target.arn)
    handle = sqs.start_message_move_task(**move, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
    with fails("InvalidParameterValue"):
        sqs.start_message_move_task(**move)
    moved = target.take()
    connect(cluster.nodes[len(cluster.nodes)]["sqs"]).cancel_message_move_task(TaskHandle=handle)
    assert ended_task(dead)["Status"] == "CANCELLED" and dead.counts()[0] > 0
    sqs.start_message_move_task(**move)
    assert (ended_task(dead)["Status"], dead.counts()) == ("COMPLETED", [0, 0, 0])
    assert sorted(map(int, bodies(moved + target.take(100 - len(moved))))) == list(range(100))


def test_queues_have_attributes_tags_and_pages(sqs):
    queue = Queue(sqs, DelaySeconds="5")
    assert sqs.create_queue(QueueName=queue.name, Attributes={"VisibilityTimeout": "30", "KmsDataKeyReusePeriodSeconds": "300"})["QueueUrl"] == queue.url
    with pytest.raises(sqs.exceptions.QueueNameExists):
        sqs.create_queue(QueueName=queue.name, Attributes={"DelaySeconds": "6"})
    changed = {"MaximumMessageSize": "1024", "VisibilityTimeout": "0"}
    queue.set_queue_attributes(Attributes=changed)
    assert queue.attributes(*changed, "DelaySeconds", "RedrivePolicy") == changed | {"DelaySeconds": "5"}
    with fails("InvalidParameterValue"):
        queue.send("a" * 1025)
    other = sqs.create_queue(QueueName=f"{queue.name}-2", tags={"a": "1", "b c": ""})["QueueUrl"]
    sqs.tag_queue(QueueUrl=other, Tags={"d": "2"})
    sqs.untag_queue(QueueUrl=other, TagKeys=["a"])
    assert sqs.list_queue_tags(QueueUrl=other)["Tags"] == {"b c": "", "d": "2"}
    with fails("InvalidParameterValue"):
        sqs.tag_queue(QueueUrl=other, Tags={str(it): "v" for it in range(450)})
    pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=queue.name, PaginationConfig={"PageSize": 1})
    assert [page["QueueUrls"] for page in pages] == [[queue.url], [other]]


def test_queue_created_by_the_cli_is_shared_with_kafka_and_keeps_its_topic(cluster, name):
    run(cluster, f"topic create {name} --partitions 3")
    run(cluster, f"queue create {name}")
    client = Client(cluster.nodes[1]["sqs"], name)
    produce(cluster, name, b"\xff\0", key="k", headers={"color": "red"})
    (message,) = collect(lambda: client.receive(10), 1)
    assert message == dict(body=b"\xff\0", key="k", headers={"color": "red"}, id=str(uuid.UUID(message["id"])))
    run(cluster, f"queue create {name}-other --topic {name}")
    with fails("UnsupportedOperation"):
        client.sqs.send_message(QueueUrl=f"{name}-other", MessageBody="nobody would receive this")
    for queue in [f"{name}-other", name]:
        client.sqs.delete_queue(QueueUrl=queue)
    assert name in run(cluster, "topic list")


def test_queue_on_an_existing_topic_starts_before_other_clients_can_find_it(sqs, cluster, name):
    run(cluster, f"topic create {name}")
    produce(cluster, name, b"earlier")
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    settings = json.loads(run(cluster, f"queue describe {name} --json"))["settings"]
    [start] = [it["value"] for it in settings if it["name"] == "start"]
    assert start.endswith("Z")
    sqs.send_message(QueueUrl=url, MessageBody="later")
    assert [it["Body"] for it in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]] == ["later"]


def test_queue_that_is_deleted_through_amqp_loses_its_topic(sqs, cluster):
    queue = Queue(sqs)
    host, port = cluster.nodes[1]["amqp"].rsplit(":", 1)
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port))) as connection:
        connection.channel().queue_delete(queue.name)
    assert queue.name not in run(cluster, "topic list")


def test_half_deleted_queue_must_be_deleted_before_it_is_created(sqs, cluster):
    queue = Queue(sqs)
    run(cluster, f"topic delete {queue.name} --yes")
    with fails("QueueDeletedRecently"):
        sqs.create_queue(QueueName=queue.name)
    queue.delete_queue()
    sqs.create_queue(QueueName=queue.name)
    queue.send("a")


def announce_forged_request(address, ca, key_id):
    """Returns a socket on which the node answers `100 Continue` when it starts to read a body of 6 MiB."""
    (host, port), now = address.rsplit(":", 1), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    connection = socket.create_connection((host, int(port)), timeout=30)
    connection = ssl.create_default_context(cafile=ca).wrap_socket(connection, server_hostname=host)
    credential = f"{key_id}/{now[:8]}/us-east-1/sqs/aws4_request"
    connection.sendall(
        f"POST / HTTP/1.1\r\nHost: {address}\r\nX-Amz-Date: {now}\r\nContent-Length: {6 << 20}\r\nExpect: 100-continue\r\n"
        f"Authorization: AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host;x-amz-target, Signature=00\r\n\r\n".encode()
    )
    return connection


def test_unverified_bodies_wait_for_each_other(tmp_path):
    cluster = Cluster(1, "--secure")
    try:
        address, ca = cluster.nodes[1]["sqs"], cluster.ready["ca"]
        run(cluster, "user create shop --no-password")
        key = create_key(cluster, "shop", tmp_path / "signing")
        client = connect(address, key, ca, attempts=1)
        first = announce_forged_request(address, ca, key[0])
        assert b"100 Continue" in first.recv(100)
        with first, announce_forged_request(address, ca, key[0]) as second:
            second.settimeout(0.5)
            with pytest.raises(TimeoutError):
                second.recv(100)
            # A small request logs the connection in, and then a larger one does not wait.
            client.list_queues()
            client.list_queues(QueueNamePrefix="a" * 10_000)
            with pytest.raises(TimeoutError):
                second.recv(100)
            first.close()
            second.settimeout(30)
            assert b"100 Continue" in second.recv(100)
    finally:
        cluster.stop()


def test_messages_and_receipts_survive_a_killed_leader():
    cluster = Cluster(3)
    try:
        queue = Queue(connect(cluster.nodes[1]["sqs"]), ".fifo", **FIFO, ContentBasedDeduplication="true")
        send = lambda numbers: [queue.send(str(it), MessageGroupId="g") for it in numbers]
        send(range(10))
        messages = queue.take(VisibilityTimeout=600)
        queue.sqs = connect(kill_leader(cluster, queue.name)["sqs"])
        send(range(5, 15))
        assert queue.poll() == []
        for message in messages:
            queue.delete(message)
        messages += queue.take(5)
        assert (bodies(messages), queue.poll()) == ([str(it) for it in range(15)], [])
    finally:
        cluster.stop()


def test_secured_cluster_verifies_signatures_permissions_and_quotas(tmp_path):
    cluster = Cluster(1, "--secure")
    try:
        run(cluster, "user create shop --no-password")
        run(cluster, "acl add --for shop --allow create,read --queue q- --prefixed")
        run(cluster, "acl add --for shop --allow create,read,write --topic q- --prefixed")
        key = create_key(cluster, "shop", tmp_path / "signing")
        login = lambda key: connect(cluster.nodes[1]["sqs"], key, cluster.ready["ca"], attempts=1)
        queue, body = Queue(login(key)), "a" * (1 << 20)
        # The first request of a connection is larger than what a stranger may send.
        login(key).send_message(QueueUrl=queue.url, MessageBody=body)
        assert queue.url.startswith("https://") and [(it["Body"], it["Attributes"]["SenderId"]) for it in queue.take()] == [(body, "shop")]
        for wrong in [(key[0], "wrong"), ("any", key[1]), create_key(cluster, "shop", tmp_path / "plain", "")]:
            with fails("InvalidSecurity"):
                login(wrong).list_queues()
        with fails("AccessDenied"):
            queue.delete_queue()
        run(cluster, "quota set --for shop --produce-bytes 100")
        queue.send(body)
        with fails("RequestThrottled"):
            queue.send("a")
        queue.take(VisibilityTimeout=600)
        with ThreadPoolExecutor() as pool, fails("InvalidSecurity"):
            polled = pool.submit(queue.poll, WaitTimeSeconds=20)
            run(cluster, f"user key delete {key[0]} --yes")
            polled.result()
    finally:
        cluster.stop()


def test_amqp_leaves_no_false_queues_and_no_invalid_attributes(sqs, cluster):
    queue, (host, port) = Queue(sqs), cluster.nodes[1]["amqp"].split(":")
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port))) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(queue.name, "fanout")
        channel.basic_publish("", queue.name, "hi", pika.BasicProperties(delivery_mode=2))
    assert not sqs.list_queues(QueueNamePrefix="amqp.exchange.").get("QueueUrls")
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.delete_queue(QueueUrl=queue.url.replace(queue.name, f"amqp.exchange.{queue.name}"))
    [message] = sqs.receive_message(QueueUrl=queue.url, MessageAttributeNames=["All"], WaitTimeSeconds=20)["Messages"]
    sqs.send_message(QueueUrl=queue.url, MessageBody="again", MessageAttributes=message["MessageAttributes"])


def test_late_heartbeat_keeps_a_message_and_its_system_attributes_stay(cluster):
    sqs = connect(cluster.nodes[1]["sqs"])
    sqs.meta.events.register("before-sign.sqs.SendMessage", lambda request, **_: request.headers.add_header("X-Amzn-Trace-Id", "Root=1"))
    queue = Queue(sqs)
    queue.send("a", MessageAttributes={"attr.1øßä": {"DataType": "String", "StringValue": "x"}})
    queue.send("b", DelaySeconds=900)
    assert queue.counts() == [1, 0, 1]
    (first,) = queue.poll(VisibilityTimeout=1)
    wait_for(lambda: queue.counts() == [1, 0, 1])
    queue.hide(first, 600)
    assert queue.poll() == []
    queue.hide(first, 0)
    (second,) = queue.poll()
    assert second["Attributes"] == first["Attributes"] | {"ApproximateReceiveCount": "2", "AWSTraceHeader": "Root=1", "SenderId": "0" * 12}


def test_policies_and_encryption_are_read_back_and_doctor_lists_them(sqs, cluster):
    allowed = Queue(sqs)
    sources = json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [allowed.arn]})
    stored = dict(Policy='{"Id": "p"}', KmsMasterKeyId="k", KmsDataKeyReusePeriodSeconds="60", SqsManagedSseEnabled="true", RedriveAllowPolicy=sources)
    dead = Queue(sqs, **stored)
    assert dead.attributes(*stored) == stored
    assert f"queue {dead.name}: Policy, KmsMasterKeyId, SqsManagedSseEnabled" in run(cluster, "doctor --json", check=False)
    allowed.set_queue_attributes(Attributes={"RedrivePolicy": redrive_to(dead, 1)})
    with fails("InvalidParameterValue"):
        Queue(sqs, RedrivePolicy=redrive_to(dead, 1))
    dead.add_permission(Label="a", AWSAccountIds=["1"], Actions=["*"])
    statement = dict(Sid="a", Effect="Allow", Principal={"AWS": "arn:aws:iam::1:root"}, Action="SQS:*", Resource=dead.arn)
    assert json.loads(dead.attributes()["Policy"]) == {"Id": "p", "Statement": [statement]}
    dead.remove_permission(Label="a")
    assert "Policy" not in dead.attributes()


def test_move_task_survives_its_node():
    cluster = Cluster(3)
    try:
        sqs = connect(cluster.nodes[1]["sqs"])
        dead, target = Queue(sqs), Queue(sqs)
        for first in range(0, 100, 10):
            dead.send_message_batch(Entries=[{"Id": str(it), "MessageBody": str(it)} for it in range(first, first + 10)])
        (partition,) = json.loads(run(cluster, f"topic describe {dead.name} --json"))["partitions"]
        at_leader = connect(cluster.nodes[partition["leader"]]["sqs"])
        at_leader.start_message_move_task(SourceArn=dead.arn, DestinationArn=target.arn, MaxNumberOfMessagesPerSecond=10)
        dead.sqs = target.sqs = connect(kill_leader(cluster, dead.name)["sqs"])
        assert last_task(dead)["Status"] == "RUNNING"
        task = ended_task(dead)
        assert (task["Status"], task["ApproximateNumberOfMessagesMoved"], dead.counts()) == ("COMPLETED", 100, [0, 0, 0])
        assert (bodies(target.take(100)), target.poll()) == ([str(it) for it in range(100)], [])
    finally:
        cluster.stop()


def test_move_task_distrusts_a_source_that_a_producer_has_named(sqs, cluster):
    dead, other = Queue(sqs), Queue(sqs)
    produce(cluster, dead.name, b"forged", headers={"dead-source": f"{other.name} {other.name}/0/0"})
    sqs.start_message_move_task(SourceArn=dead.arn)
    assert (ended_task(dead)["Status"], dead.counts(), other.counts()) == ("FAILED", [1, 0, 0], [0, 0, 0])


def test_move_task_keeps_a_message_that_is_too_large_for_its_destination(sqs, cluster):
    dead, small = Queue(sqs), Queue(sqs)
    run(cluster, f"topic alter {small.name} --config max.message.bytes=16KiB")
    dead.send("x" * 20_000)
    sqs.start_message_move_task(SourceArn=dead.arn, DestinationArn=small.arn)
    assert (ended_task(dead)["Status"], dead.counts(), small.counts()) == ("FAILED", [1, 0, 0], [0, 0, 0])
