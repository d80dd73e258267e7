"""Amazon SNS with SQS subscriptions, through boto3."""

import json
import os
import re
import signal
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError
from conftest import Cluster
from old_data.nodes import ADMIN, Nodes
from old_data.tiered_state import TIER
from protocols.sqs import connect
from secured import PATIENCE, PROGRAM, freeze, wait_for
from signing import create_key, kill_leader, run
from test_existing_topics import metadata_index
from test_old_data import unpack
from test_sqs import FIFO, Queue, bodies, fails

RAW = {"RawMessageDelivery": "true"}


class Topic:
    """Calls the actions of one topic."""

    def __init__(self, sns, suffix="", **attributes):
        self.sns, self.name = sns, f"t-{uuid.uuid4().hex[:8]}{suffix}"
        self.arn = sns.create_topic(Name=self.name, Attributes=attributes)["TopicArn"]

    def subscribe(self, queue, **attributes):
        return self.sns.subscribe(TopicArn=self.arn, Protocol="sqs", Endpoint=queue.arn, Attributes=attributes)["SubscriptionArn"]

    def publish(self, message, **parameters):
        return self.sns.publish(TopicArn=self.arn, Message=message, **parameters)


def connect_sns(node, *login, **options):
    return connect(node["sqs"], *login, service="sns", **options)


@pytest.fixture(scope="module")
def sqs(cluster):
    return connect(cluster.nodes[1]["sqs"])


@pytest.fixture(scope="module")
def sns(cluster):
    return connect_sns(cluster.nodes[1], attempts=1)


def text(value):
    return {"DataType": "String", "StringValue": value}


def test_each_matching_queue_gets_its_form_of_a_message(sns, sqs):
    topic = Topic(sns)
    wrapped, raw, by_attribute, by_body = (Queue(sqs) for _ in range(4))
    delayed = Queue(sqs, DelaySeconds="900")
    topic.subscribe(wrapped)
    topic.subscribe(delayed)
    topic.subscribe(raw, **RAW)
    topic.subscribe(by_attribute, **RAW, FilterPolicy='{"ttl": [{"prefix": "a"}]}')
    topic.subscribe(by_body, **RAW, FilterPolicy='{"order": {"sum": [{"numeric": [">", 5]}]}}', FilterPolicyScope="MessageBody")
    attributes = {"ttl": text("a+b"), "bytes": {"DataType": "Binary", "BinaryValue": b"\xff"}}
    first, second = "é <&> 100%\r\n", '{"order": {"sum": 6}}'
    published = topic.publish(first, Subject="s", MessageAttributes=attributes)
    topic.publish(second)

    envelope = json.loads(wrapped.take(2)[0]["Body"])
    shown = {"ttl": {"Type": "String", "Value": "a+b"}, "bytes": {"Type": "Binary", "Value": "/w=="}}
    expected = dict(Type="Notification", MessageId=published["MessageId"], TopicArn=topic.arn, Subject="s", Message=first, MessageAttributes=shown)
    assert {name: envelope[name] for name in expected} == expected
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", envelope["Timestamp"])
    assert [(it["Body"], it.get("MessageAttributes")) for it in raw.take(2)] == [(first, attributes), (second, None)]
    assert (bodies(by_attribute.take()), bodies(by_body.take())) == ([first], [second])
    assert delayed.counts() == [0, 0, 2]


def test_change_of_a_subscription_applies_at_once_at_every_node(sns, sqs, cluster):
    topic, queue = Topic(sns), Queue(sqs)
    others = [connect_sns(node, attempts=1) for node in cluster.nodes.values()]

    def publish(message):
        for other in others:
            other.publish(TopicArn=topic.arn, Message=message)

    publish("before")
    arn = topic.subscribe(queue, **RAW)
    publish("subscribed")
    sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="FilterPolicy", AttributeValue='{"a": [1]}')
    publish("filtered")
    sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="FilterPolicy", AttributeValue="")
    publish("unfiltered")
    sns.unsubscribe(SubscriptionArn=arn)
    publish("after")
    assert bodies(queue.take(2 * len(others))) + queue.poll() == ["subscribed"] * len(others) + ["unfiltered"] * len(others)


def test_batch_reports_each_entry_and_the_largest_message_fits_into_its_envelope(sns, sqs):
    topic, queue = Topic(sns), Queue(sqs)
    topic.subscribe(queue)
    entries = [{"Id": str(at), "Message": message} for at, message in enumerate(["a", "", "c"])]
    result = sns.publish_batch(TopicArn=topic.arn, PublishBatchRequestEntries=entries)
    assert [it["Id"] for it in result["Successful"]] == ["0", "2"]
    assert [(it["Id"], it["Code"], it["SenderFault"]) for it in result["Failed"]] == [("1", "InvalidParameter", True)]
    largest = "\x01" * (256 << 10)
    topic.publish(largest)
    with fails("BatchRequestTooLong"):
        sns.publish_batch(TopicArn=topic.arn, PublishBatchRequestEntries=[{"Id": "0", "Message": largest}, entries[2]])
    assert [json.loads(it)["Message"] for it in bodies(queue.take(3))] == ["a", "c", largest]


def test_missing_queue_is_skipped_or_replaced_by_its_dead_letter_queue(sns, sqs):
    topic, skipped, replaced, dead = Topic(sns), Queue(sqs), Queue(sqs), Queue(sqs)
    topic.subscribe(skipped, **RAW)
    topic.subscribe(replaced, **RAW, RedrivePolicy=json.dumps({"deadLetterTargetArn": dead.arn}))
    topic.publish("delivered")
    skipped.delete_queue()
    replaced.delete_queue()
    topic.publish("missed")
    sqs.create_queue(QueueName=skipped.name)
    topic.publish("resumed")
    assert (bodies(dead.take(2)), bodies(skipped.take())) == (["missed", "resumed"], ["resumed"])


def test_publish_fails_if_a_queue_rejects_its_copy(sns, sqs, cluster):
    topic, full = Topic(sns), Queue(sqs)
    topic.subscribe(full)
    run(cluster, f"topic alter {full.name} --config max.message.bytes=1KiB")
    with pytest.raises(ClientError, match=f'could not store in the queue "{full.name}"'):
        topic.publish("a" * 2000)


def test_topic_and_queue_can_share_a_name_and_other_topics_are_left_alone(sns, sqs, cluster):
    queue = Queue(sqs)
    arn = sns.create_topic(Name=queue.name, Attributes={"Policy": "{}"})["TopicArn"]
    assert f"topic sns.{queue.name}: Policy" in run(cluster, "doctor --json", check=False)
    sns.delete_topic(TopicArn=arn)
    queue.send("kept")
    assert bodies(queue.take()) == ["kept"]
    run(cluster, f"topic create sns.{queue.name}")
    with pytest.raises(ClientError, match="not a topic of SNS"):
        sns.create_topic(Name=queue.name)
    sns.delete_topic(TopicArn=arn)
    run(cluster, f"topic describe sns.{queue.name}")


def test_subscriptions_have_pages_and_a_limit(sns):
    topic, endpoints = Topic(sns), []
    with pytest.raises(ClientError, match="labels"):
        for number in range(1000):
            endpoint = f"arn:aws:sqs:us-east-1:000000000000:{number:030}"
            sns.subscribe(TopicArn=topic.arn, Protocol="sqs", Endpoint=endpoint, Attributes=RAW)
            endpoints.append(endpoint)
    pages = [it["Subscriptions"] for it in sns.get_paginator("list_subscriptions_by_topic").paginate(TopicArn=topic.arn)]
    assert [len(it) for it in pages] == [100, 57]
    assert [it["Endpoint"] for page in pages for it in page] == endpoints


def test_unsupported_requests_name_their_cause(sns, sqs):
    topic, queue = Topic(sns), Queue(sqs)
    topic.subscribe(queue)
    cases = {
        "Protocol sqs": lambda: sns.subscribe(TopicArn=topic.arn, Protocol="email", Endpoint="ann@example.com"),
        "PhoneNumber": lambda: sns.publish(PhoneNumber="+15550100", Message="a"),
        "ListPlatformApplications": sns.list_platform_applications,
        "ArchivePolicy": lambda: Topic(sns, ".fifo", FifoTopic="true", ArchivePolicy='{"MessageRetentionPeriod": 1}'),
        "exists with different attributes": lambda: topic.subscribe(queue, **RAW),
        "FIFO topic": lambda: topic.subscribe(Queue(sqs, ".fifo", **FIFO)),
        "invalid condition": lambda: topic.subscribe(Queue(sqs), FilterPolicy='{"a": [{"regex": "b"}]}'),
        "MessageBody": lambda: topic.subscribe(Queue(sqs), FilterPolicy='{"a": {"b": [1]}}'),
    }
    for cause, call in cases.items():
        with pytest.raises(ClientError, match=cause):
            call()


def test_fifo_topic_keeps_its_order_and_skips_duplicates_after_a_killed_leader():
    cluster = Cluster(3)
    try:
        topic = Topic(connect_sns(cluster.nodes[1]), ".fifo", FifoTopic="true", ContentBasedDeduplication="true")
        queues = [Queue(connect(cluster.nodes[1]["sqs"]), ".fifo", **FIFO) for _ in range(2)]
        for queue in queues:
            topic.subscribe(queue, **RAW)
        results = [topic.publish(str(it), MessageGroupId="g") for it in range(6)]
        node = kill_leader(cluster, queues[0].name)
        topic.sns = connect_sns(node)
        results += [topic.publish(str(it), MessageGroupId="g") for it in range(3, 9)]
        numbers = [int(it["SequenceNumber"]) for it in results]
        assert numbers == sorted(set(numbers)) and len({it["MessageId"] for it in results}) == 9
        for queue in queues:
            queue.sqs = connect(node["sqs"])
            assert bodies(queue.take(9)) == [str(it) for it in range(9)]
    finally:
        cluster.stop()


def test_subscriptions_survive_a_backup(tmp_path):
    old, new = Cluster(1), Cluster(1)
    try:
        topic, queue = Topic(connect_sns(old.nodes[1])), Queue(connect(old.nodes[1]["sqs"]))
        arn = topic.subscribe(queue, **RAW, FilterPolicy='{"a": [{"exists": false}]}')
        topic.publish("before")
        run(old, f"backup {tmp_path}/backup")
        run(new, f"restore {tmp_path}/backup")
        topic.sns, queue.sqs = connect_sns(new.nodes[1]), connect(new.nodes[1]["sqs"])
        topic.publish("filtered", MessageAttributes={"a": text("b")})
        topic.publish("after")
        assert bodies(queue.take(2)) == ["before", "after"]
        assert [it["SubscriptionArn"] for it in topic.sns.list_subscriptions()["Subscriptions"]] == [arn]
    finally:
        old.stop()
        new.stop()


def test_upgraded_cluster_must_be_finalized_first(tmp_path):
    unpack("9ec187b5", tmp_path)
    with Nodes(PROGRAM, tmp_path) as nodes:
        nodes.start(options=TIER)
        sns = connect(nodes.address("sqs"), service="sns")
        with pytest.raises(ClientError, match="level 14"):
            Topic(sns)
        nodes.run(f"cluster finalize {ADMIN}")
        assert Topic(sns).publish("a")["MessageId"]


@pytest.fixture(scope="module")
def secured():
    cluster = Cluster(1, "--secure")
    yield cluster
    cluster.stop()


class User:
    def __init__(self, cluster, home, options="--no-password"):
        self.cluster, self.name = cluster, f"u-{uuid.uuid4().hex[:8]}"
        run(cluster, f"user create {self.name} {options}")
        self.key = create_key(cluster, self.name, home / self.name)
        self.sns = connect_sns(cluster.nodes[1], self.key, cluster.ready["ca"], attempts=1)
        self.sqs = connect(cluster.nodes[1]["sqs"], self.key, cluster.ready["ca"], attempts=1)

    def allow(self, operation, topic):
        run(self.cluster, f"acl add --for {self.name} --allow {operation} --topic {topic}")


def test_each_action_needs_its_permission(secured, tmp_path):
    admin = User(secured, tmp_path, "--no-password --admin")
    topic = Topic(admin.sns)
    of_topic, of_resource = {"TopicArn": topic.arn}, {"ResourceArn": topic.arn}
    of_subscription = {"SubscriptionArn": topic.subscribe(Queue(admin.sqs))}
    table = {
        "create": {"create_topic": {"Name": topic.name}},
        "describe-configs": {
            "get_topic_attributes": of_topic,
            "list_subscriptions_by_topic": of_topic,
            "list_tags_for_resource": of_resource,
            "get_subscription_attributes": of_subscription,
        },
        "alter-configs": {
            "set_topic_attributes": of_topic | {"AttributeName": "DisplayName", "AttributeValue": "a"},
            "tag_resource": of_resource | {"Tags": [{"Key": "a", "Value": "b"}]},
            "untag_resource": of_resource | {"TagKeys": ["a"]},
            "add_permission": of_topic | {"Label": "a", "AWSAccountId": ["1"], "ActionName": ["Publish"]},
            "remove_permission": of_topic | {"Label": "a"},
            "unsubscribe": of_subscription,
        },
        "write": {
            "publish": of_topic | {"Message": "a"},
            "publish_batch": of_topic | {"PublishBatchRequestEntries": [{"Id": "a", "Message": "a"}]},
        },
        "delete": {"delete_topic": of_topic},
    }
    user = User(secured, tmp_path)
    assert user.sns.list_topics()["Topics"] == []
    user.allow("describe", f"sns.{topic.name}")
    assert (user.sns.list_topics()["Topics"], user.sns.list_subscriptions()["Subscriptions"]) == ([of_topic], [])
    for operation, calls in table.items():
        for action, parameters in calls.items():
            with fails("AuthorizationError"):
                getattr(user.sns, action)(**parameters)
        user.allow(operation, f"sns.{topic.name}")
        for action, parameters in calls.items():
            getattr(user.sns, action)(**parameters)
    with fails("InvalidSecurity"):
        connect_sns(secured.nodes[1], (user.key[0], "wrong"), secured.ready["ca"], attempts=1).list_topics()


def test_subscription_lets_no_user_read_or_write_more(secured, tmp_path):
    admin = User(secured, tmp_path, "--no-password --admin")
    topic, queue, other = Topic(admin.sns), Queue(admin.sqs), Queue(admin.sqs)
    stored = f"sns.{topic.name}"
    needed = [("alter-configs", stored), ("read", stored), ("write", queue.name)]
    for lacking in needed:
        user = User(secured, tmp_path)
        topic.sns = user.sns
        for permission in set(needed) - {lacking}:
            user.allow(*permission)
        with fails("AuthorizationError"):
            topic.subscribe(queue)
    user.allow(*lacking)
    arn = topic.subscribe(queue, **RAW)
    with fails("AuthorizationError"):
        user.sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="RedrivePolicy", AttributeValue=json.dumps({"deadLetterTargetArn": other.arn}))

    topic.sns = admin.sns
    topic.subscribe(other, **RAW)
    topic.sns = user.sns
    user.allow("write", stored)
    with fails("AuthorizationError"):
        topic.publish("denied")
    user.allow("write", other.name)
    topic.publish("allowed")
    assert [(it["Body"], it["Attributes"]["SenderId"]) for it in queue.take() + other.take()] == [("allowed", user.name)] * 2

    run(secured, f"quota set --for {user.name} --produce-bytes 100")
    topic.publish("a" * 100_000)
    with fails("Throttling"):
        topic.publish("a")
    assert [len(it) for it in bodies(queue.take() + other.take())] == [100_000] * 2


def test_label_of_a_subscription_needs_the_same_permissions_in_other_protocols(secured, tmp_path):
    user = User(secured, tmp_path)
    create_key(secured, user.name, tmp_path / "token", "")
    user.allow("create,alter-configs", "sns.own")
    user.allow("write", "mine")

    def attempt(line):
        login = f"--servers {secured.grpc} --tls-ca {secured.ready['ca']} --token-file {tmp_path}/token"
        done = subprocess.run([PROGRAM, *f"{line} {login}".split()], capture_output=True, text=True, timeout=PATIENCE)
        return done.stderr if done.returncode else ""

    assert "no permission for read" in attempt("topic create sns.own --config label.sns.subscription.mine={}")
    assert attempt("topic create sns.own") == ""
    assert "no permission for read" in attempt("topic alter sns.own --config label.sns.subscription.mine={}")
    user.allow("read", "sns.own")
    assert attempt("topic alter sns.own --config label.sns.subscription.mine={}") == ""
    for label in ["subscription.foreign={}", "redrive.mine=foreign"]:
        assert "no permission for write" in attempt(f"topic alter sns.own --config label.sns.{label}")


def test_body_filter_neither_drops_valid_json_nor_parses_its_strings(sns, sqs):
    topic, queue = Topic(sns), Queue(sqs)
    topic.subscribe(queue, FilterPolicy='{"k": ["pay"]}', FilterPolicyScope="MessageBody", **RAW)
    for odd in '"\\ud83d"', "1e999":
        with pytest.raises(ClientError, match="cannot read"):
            topic.publish('{"k": "pay", "n": ' + odd + "}")
    for message in "no JSON", json.dumps({"$serde_json::private::RawValue": '{"k": "pay"}'}), '{"k": "pay"}':
        topic.publish(message)
    assert bodies(queue.take()) == ['{"k": "pay"}']


@pytest.mark.parametrize("number", [2**53, 2**63])
def test_filters_tell_large_neighbors_apart(sns, sqs, number):
    topic, queues = Topic(sns), [Queue(sqs), Queue(sqs)]
    for queue, test in zip(queues, [{"anything-but": number}, {"numeric": [">", number]}], strict=True):
        topic.subscribe(queue, **RAW, FilterPolicy=json.dumps({"n": [test]}))
    for it in number, number + 1:
        topic.publish(str(it), MessageAttributes={"n": {"DataType": "Number", "StringValue": str(it)}})
    assert [bodies(it.poll()) for it in queues] == [[str(number + 1)]] * 2


def test_subscription_of_a_deleted_queue_costs_few_changes_of_the_metadata(cluster, sns, sqs):
    topic, deleted, kept = Topic(sns), Queue(sqs), Queue(sqs)
    for queue in deleted, kept:
        topic.subscribe(queue)
    deleted.delete_queue()
    before, start = metadata_index(cluster), time.monotonic()
    for _ in range(40):
        topic.publish("tick")
    assert metadata_index(cluster) - before < 5 + 3 * (time.monotonic() - start)
    assert kept.counts() == [40, 0, 0]


def publish_after_missed_change(cluster, topic, queue, change):
    """Makes a change while the third node is frozen. A message for the topic awaits that node when it resumes."""
    lagging = cluster.nodes[3]
    with ThreadPoolExecutor() as pool:
        freeze(lagging["pid"])
        try:
            wait_for(lambda: not all(it["alive"] for it in json.loads(run(cluster, "cluster describe --json"))["nodes"]))
            change()
            publishing = pool.submit(topic.publish, "kept")
            assert queue.poll(WaitTimeSeconds=1) == []
        finally:
            os.kill(lagging["pid"], signal.SIGCONT)
        publishing.result()


def test_node_that_has_missed_the_creation_of_a_queue_drops_no_copy(request):
    cluster = Cluster(3)
    request.addfinalizer(cluster.stop)
    sqs, lagging = connect(cluster.nodes[1]["sqs"]), cluster.nodes[3]
    topic, queue = Topic(connect_sns(lagging)), Queue(sqs)
    topic.subscribe(queue, **RAW)
    queue.delete_queue()
    topic.publish("dropped")
    publish_after_missed_change(cluster, topic, queue, lambda: sqs.create_queue(QueueName=queue.name))
    assert bodies(queue.take()) == ["kept"]


def test_node_that_has_missed_a_subscription_while_it_was_down_confirms_no_message(tmp_path):
    with Nodes(PROGRAM, tmp_path) as nodes, ThreadPoolExecutor() as pool:
        # With security, a node serves nothing before it has caught up.
        nodes.start(security="off")
        topic = Topic(connect(nodes.address("sqs", 3), service="sns"))
        nodes.stop([3])
        queue = Queue(connect(nodes.address("sqs")))
        connect(nodes.address("sqs"), service="sns").subscribe(TopicArn=topic.arn, Protocol="sqs", Endpoint=queue.arn)
        nodes.stop([1, 2])
        starting = pool.submit(nodes.start, [3], security="off")
        sns = connect(nodes.address("sqs", 3), service="sns", attempts=1)

        def is_refused_for_its_metadata():
            with pytest.raises((BotoCoreError, ClientError)) as refusal:
                sns.publish(TopicArn=topic.arn, Message="lost")
            return "has not caught up" in str(refusal.value)

        wait_for(is_refused_for_its_metadata)
        starting.result()


def test_node_that_has_missed_a_subscription_while_it_was_frozen_routes_by_it(request):
    cluster = Cluster(3)
    request.addfinalizer(cluster.stop)
    lagging = cluster.nodes[3]
    topic, queue = Topic(connect_sns(lagging)), Queue(connect(cluster.nodes[1]["sqs"]))
    topic.publish("before")
    subscription = dict(TopicArn=topic.arn, Protocol="sqs", Endpoint=queue.arn, Attributes=RAW)
    publish_after_missed_change(cluster, topic, queue, lambda: connect_sns(cluster.nodes[1]).subscribe(**subscription))
    assert bodies(queue.take()) == ["kept"]
