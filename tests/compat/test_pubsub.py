"""Checks the Pub/Sub listener with Google's client for Python."""

import json
import os
import queue
import re
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from datetime import timedelta
from pathlib import Path
from unittest.mock import ANY

import grpc
import pytest
from conftest import Cluster
from google.api_core import exceptions
from google.cloud import pubsub_v1
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport
from protocols.pubsub import Client
from secured import PATIENCE, PROGRAM, wait_for

PAGE = Path(__file__).resolve().parents[2] / "docs/use/pubsub.md"
PROJECT = "projects/test"

pytestmark = pytest.mark.filterwarnings("ignore:The return_immediately flag")


class Api:
    """Both clients at one node, for a topic and a subscription with one name."""

    def __init__(self, address, name, project=PROJECT):
        self.channel = grpc.insecure_channel(address, [("grpc.max_receive_message_length", -1)])
        self.publisher = pubsub_v1.PublisherClient(
            publisher_options=pubsub_v1.types.PublisherOptions(enable_message_ordering=True),
            transport=PublisherGrpcTransport(channel=self.channel),
        )
        self.subscriber = pubsub_v1.SubscriberClient(transport=SubscriberGrpcTransport(channel=self.channel))
        self.topic, self.subscription = f"{project}/topics/{name}", f"{project}/subscriptions/{name}"
        self.snapshot = f"{project}/snapshots/{name}"

    def create(self, **fields):
        self.publisher.create_topic(name=self.topic)
        return self.subscribe(**fields)

    def subscribe(self, **fields):
        fields = {"name": self.subscription, "topic": self.topic, "ack_deadline_seconds": 600, **fields}
        return self.subscriber.create_subscription(fields)

    def publish(self, *bodies, ordering_key="k", **attributes):
        futures = [self.publisher.publish(self.topic, body, ordering_key, **attributes) for body in bodies]
        return [future.result(PATIENCE) for future in futures]

    def poll(self, count=1000):
        request = {"subscription": self.subscription, "max_messages": count}
        return list(self.subscriber.pull(request, timeout=PATIENCE).received_messages)

    def pull(self, count):
        """Waits for this many messages."""
        received = []
        wait_for(lambda: received.extend(self.poll(count - len(received))) or len(received) == count, received)
        return received

    def ready(self):
        """Returns the messages that can be delivered at once."""
        request = {"subscription": self.subscription, "max_messages": 1000, "return_immediately": True}
        return list(self.subscriber.pull(request).received_messages)

    def ack(self, received):
        self.subscriber.acknowledge(subscription=self.subscription, ack_ids=[it.ack_id for it in received])

    def deadline(self, received, seconds):
        ids = [it.ack_id for it in received]
        self.subscriber.modify_ack_deadline(subscription=self.subscription, ack_ids=ids, ack_deadline_seconds=seconds)

    def stream(self, **first):
        """Opens a streaming pull without the client's flow control. Returns its requests and responses."""
        requests = queue.Queue()
        requests.put({"subscription": self.subscription, "stream_ack_deadline_seconds": 600, **first})
        sent = map(pubsub_v1.types.StreamingPullRequest, iter(requests.get, None))
        return requests, self.subscriber.transport.streaming_pull(sent, timeout=PATIENCE)


def bodies(received):
    return [it.message.data for it in received]


def numbers(count):
    return [b"%d" % number for number in range(count)]


def read(responses, count):
    received = []
    while len(received) < count:
        received += next(responses).received_messages
    return received


def duramen(cluster, *arguments, **options):
    return subprocess.run([PROGRAM, *arguments, "--servers", cluster.grpc], check=True, capture_output=True, **options)


def example(heading):
    return re.search(rf"# {heading}\n.*?```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]


@pytest.fixture
def connect(cluster):
    """Returns clients at the first node, or counts the nodes from there."""
    opened, nodes = [], list(cluster.nodes.values())
    yield lambda name, node=0: opened.append(Api(nodes[node % len(nodes)]["pubsub"], name)) or opened[-1]
    for api in opened:
        api.channel.close()


@pytest.fixture
def api(connect, name):
    return connect(name)


@pytest.fixture
def other(connect, name):
    """Clients for the same names at another node."""
    return connect(name, 1)


def test_subscription_cannot_have_the_name_of_an_exchange(api, name):
    with pytest.raises(exceptions.InvalidArgument, match="AMQP exchanges"):
        api.create(name=f"{PROJECT}/subscriptions/amqp.exchange.{name}")


def test_quick_start_works(cluster):
    env = {**os.environ, "PUBSUB_EMULATOR_HOST": cluster.nodes[1]["pubsub"]}
    printed = subprocess.check_output([sys.executable, "-c", example("Google Cloud Pub/Sub")], env=env, timeout=PATIENCE)
    assert printed == b"b'hello' {'origin': 'python'}\n"


def test_topics_and_subscriptions_are_managed_at_any_node(api, other, name):
    day = timedelta(days=1)
    topic = api.publisher.create_topic({"name": api.topic, "labels": {"team": "a"}, "message_retention_duration": day})
    assert other.publisher.get_topic(topic=api.topic) == topic and topic.message_retention_duration == day
    topic.labels = {"owner": "b"}
    other.publisher.update_topic(topic=topic, update_mask={"paths": ["labels"]})
    assert topic in api.publisher.list_topics({"project": PROJECT, "page_size": 5})

    fields = {"labels": {"x": "y"}, "filter": "attributes:a", "enable_message_ordering": True}
    fields |= {"retain_acked_messages": True, "message_retention_duration": timedelta(hours=1)}
    created = api.subscribe(**fields)
    assert {key: getattr(created, key) for key in fields} == fields and "retry_policy" not in created
    changes = {"name": api.subscription, "ack_deadline_seconds": 20, "labels": {"not": "masked"}}
    other.subscriber.update_subscription(subscription=changes, update_mask={"paths": ["ack_deadline_seconds"]})
    created.ack_deadline_seconds = 20
    assert api.subscriber.get_subscription(subscription=api.subscription) == created
    api.subscribe(name=api.subscription + "-2")
    listed = other.publisher.list_topic_subscriptions({"topic": api.topic, "page_size": 1})
    assert [page.subscriptions for page in listed.pages] == [[api.subscription], [api.subscription + "-2"]]
    assert created in other.subscriber.list_subscriptions(project=PROJECT)

    pytest.raises(exceptions.AlreadyExists, other.create)
    pytest.raises(exceptions.AlreadyExists, other.subscribe)
    api.publisher.delete_topic(topic=api.topic)
    assert other.subscriber.get_subscription(subscription=api.subscription).topic == "_deleted-topic_"
    other.subscriber.delete_subscription(subscription=api.subscription)
    pytest.raises(exceptions.NotFound, api.subscriber.get_subscription, subscription=api.subscription)
    pytest.raises(exceptions.NotFound, api.publisher.get_topic, topic=api.topic)
    for call in [api.subscribe, api.poll, lambda: api.publish(b"x")]:
        pytest.raises(exceptions.NotFound, call)


def test_unsupported_and_invalid_requests_are_rejected(api):
    pytest.raises(exceptions.MethodNotImplemented, api.publisher.create_topic, {"name": api.topic, "kms_key_name": "k"})
    api.publisher.create_topic(name=api.topic)
    for error, field, value in [
        (exceptions.FailedPrecondition, "push_config", {"push_endpoint": "http://127.0.0.2"}),
        (exceptions.MethodNotImplemented, "bigquery_config", {"table": "t"}),
        (exceptions.InvalidArgument, "filter", "attributes.a > 1"),
        (exceptions.InvalidArgument, "ack_deadline_seconds", 601),
        (exceptions.FailedPrecondition, "message_retention_duration", timedelta(days=8)),
    ]:
        pytest.raises(error, api.subscribe, **{field: value}).match(field)
    created = api.subscribe()
    update = api.subscriber.update_subscription
    pytest.raises(exceptions.InvalidArgument, update, subscription=created, update_mask={"paths": ["filter"]})
    pytest.raises(exceptions.InvalidArgument, api.subscriber.acknowledge, subscription=created.name, ack_ids=["x"])
    publish = api.publisher.transport.publish
    for messages in [[], [{"data": b"valid"}, {}], [{"data": b"x"}] * 1001, [{"data": bytes(10 << 20)}]]:
        error = pytest.raises(grpc.RpcError, publish, pubsub_v1.types.PublishRequest(topic=api.topic, messages=messages))
        assert error.value.code().name in ("INVALID_ARGUMENT", "OUT_OF_RANGE")
    assert api.ready() == []


def test_every_subscription_gets_the_later_messages_unchanged(api, other):
    api.create()
    attributes = {"é": "ü", "empty": "", "ttl": "1", "delay": "99999999", "message-id": "mine"}
    [first] = api.publish(b"\xff\x00", ordering_key="k", **attributes)
    other.subscription += "-later"
    other.subscribe()
    largest = os.urandom(9_990_000)
    api.publish(largest)
    small, large = api.pull(2)
    assert (small.message.data, small.message.attributes, small.message.ordering_key) == (b"\xff\x00", attributes, "k")
    assert (small.message.message_id, small.delivery_attempt) == (first, 0)
    assert abs(small.message.publish_time.timestamp() - time.time()) < PATIENCE
    assert large.message.data == largest and bodies(other.pull(1)) == [largest]


def test_native_queue_is_a_subscription(cluster, name):
    duramen(cluster, "queue", "create", name)
    duramen(cluster, "produce", name, input=b"native\n")
    client = Client(cluster.nodes[1]["pubsub"], name)
    assert wait_for(lambda: client.receive(5)) == [{"body": b"native", "key": None, "headers": {}, "id": ANY}]
    message = {"body": b"x", "key": "k", "headers": {"a": "b"}}
    [id] = client.send([message])
    assert wait_for(lambda: client.receive(5)) == [{**message, "id": id}]
    assert client.receive(5) == []
    client.close()


def test_message_returns_after_its_deadline_unless_it_is_acknowledged_or_extended(api, other):
    api.create()
    api.publish(*numbers(4))
    acknowledged, extended, expired, nacked = received = api.pull(4)
    other.ack([acknowledged])
    other.deadline([nacked], 0)
    assert bodies(api.pull(1)) == bodies([nacked])
    other.deadline([acknowledged, expired], 1)
    other.deadline([extended], 600)
    assert bodies(api.pull(1)) == bodies([expired]) and api.ready() == []
    api.ack(received)


def test_key_is_delivered_in_order_and_filter_selects(api):
    api.create(enable_message_ordering=True, filter='hasPrefix(attributes.type, "order") AND NOT attributes:test')
    api.publish(b"other type", type="refund")
    api.publish(b"test", type="order", test="")
    api.publish(b"a1", b"a2", ordering_key="a", type="order")
    api.publish(b"b1", ordering_key="b", type="orders")
    first = api.pull(1) + api.pull(1)
    assert bodies(first) == [b"a1", b"b1"] and api.ready() == []
    api.deadline(first[:1], 0)
    again = api.pull(1)
    api.ack(again)
    assert bodies(again + api.pull(1)) == [b"a1", b"a2"]


def test_failing_message_is_delayed_and_then_forwarded(api, connect, name):
    dead = connect(name + "-dead")
    dead.create()
    delays = {"minimum_backoff": timedelta(milliseconds=100), "maximum_backoff": timedelta(milliseconds=200)}
    created = api.create(dead_letter_policy={"dead_letter_topic": dead.topic}, retry_policy=delays)
    assert created.dead_letter_policy.max_delivery_attempts == 5 and created.retry_policy == type(created.retry_policy)(delays)
    [id] = api.publish(b"poison", a="b")
    started = time.monotonic()
    for attempt in range(1, 6):
        [received] = api.pull(1)
        assert received.delivery_attempt == attempt
        api.deadline([received], 0)
    assert time.monotonic() - started >= 0.7
    [copy] = dead.pull(1)
    assert (copy.message.data, copy.message.message_id, copy.message.attributes["a"]) == (b"poison", id, "b")
    source = [copy.message.attributes[f"CloudPubSubDeadLetterSource{it}"] for it in ["DeliveryCount", "Subscription", "SubscriptionProject", "TopicPublishTime"]]
    assert source == ["5", name, "test", received.message.publish_time.isoformat(timespec="milliseconds")]
    assert api.ready() == []


def test_seek_replays_and_purges(api, other):
    api.create(retain_acked_messages=True)
    api.publish(b"old")
    [old] = api.pull(1)
    api.ack([old])
    # A seek compares the time at which a message was stored, in milliseconds.
    between = time.time() + 0.01
    wait_for(lambda: time.time() > between + 0.01)
    api.publish(b"new")
    for seconds, expected in [(between, [b"new"]), (0, [b"old", b"new"]), (between + 3600, [])]:
        target = {"seconds": int(seconds), "nanos": int(seconds % 1 * 1e9)}
        other.subscriber.seek({"subscription": api.subscription, "time": target})
        assert bodies(api.ready()) == expected


def test_snapshot_outlives_its_subscription(cluster, api, other, connect, name):
    api.create()
    api.publish(b"done", b"open")
    api.ack(api.pull(2)[:1])
    request = {"name": api.snapshot, "subscription": api.subscription, "labels": {"a": "b"}}
    snapshot = api.subscriber.create_snapshot(request)
    assert (snapshot.topic, snapshot.labels) == (api.topic, {"a": "b"})
    assert 6 * 86400 < snapshot.expire_time.timestamp() - time.time() <= 7 * 86400
    pytest.raises(exceptions.AlreadyExists, other.subscriber.create_snapshot, request)
    snapshot.labels = {"c": "d"}
    other.subscriber.update_snapshot(snapshot=snapshot, update_mask={"paths": ["labels"]})
    assert api.subscriber.get_snapshot(snapshot=api.snapshot) == snapshot
    assert snapshot in api.subscriber.list_snapshots(project=PROJECT)
    assert list(api.publisher.list_topic_snapshots(topic=api.topic)) == [api.snapshot]

    api.subscriber.delete_subscription(subscription=api.subscription)
    api.publish(b"later")
    other.subscribe()
    other.subscriber.seek({"subscription": api.subscription, "snapshot": api.snapshot})
    assert bodies(other.pull(2)) == [b"open", b"later"]
    foreign = connect(name + "-foreign")
    foreign.create()
    seek = {"subscription": foreign.subscription, "snapshot": api.snapshot}
    pytest.raises(exceptions.FailedPrecondition, api.subscriber.seek, seek)
    api.subscriber.delete_snapshot(snapshot=api.snapshot)
    pytest.raises(exceptions.NotFound, other.subscriber.get_snapshot, snapshot=api.snapshot)


@pytest.mark.parametrize("limit", [{"max_outstanding_messages": 2}, {"max_outstanding_bytes": 2600}])
def test_stream_continues_after_acknowledgements_on_the_stream_or_at_any_node(api, other, limit):
    api.create()
    sent = [body.ljust(1000) for body in numbers(30)]
    api.publish(*sent)
    requests, responses = api.stream(**limit)
    received = read(responses, 2)
    # The limit in bytes is exceeded by one message.
    size = 2 if "max_outstanding_messages" in limit else 3
    received += read(responses, size - len(received))
    assert len(received) == size and bodies(other.pull(1)) == [sent[size]]
    for ack in [api.ack, other.ack, lambda all: requests.put({"ack_ids": [it.ack_id for it in all]})]:
        ack(received)
        received = read(responses, size)
        assert len(received) == size
    requests.put({"modify_deadline_ack_ids": [received[0].ack_id], "modify_deadline_seconds": [0]})
    assert len(read(responses, 1)) == 1
    requests.put(None)
    assert list(responses) == []


def test_stream_answers_pings_redelivers_and_ends_with_its_subscription(api):
    api.create()
    requests, responses = api.stream(protocol_version=1, stream_ack_deadline_seconds=1, max_outstanding_messages=1)
    assert not next(responses).received_messages
    requests.put({})
    assert not next(responses).received_messages
    api.publish(b"slow")
    assert bodies(read(responses, 2)) == [b"slow", b"slow"]
    api.subscriber.delete_subscription(subscription=api.subscription)
    assert pytest.raises(grpc.RpcError, list, responses).value.code().name == "NOT_FOUND"
    requests.put(None)


def test_nothing_is_lost_or_reordered_while_the_leader_is_killed():
    cluster, keys, count = Cluster(3), "abcdefghij", 20
    try:
        Api(cluster.nodes[1]["pubsub"], "orders").create(enable_message_ordering=True)
        describe = lambda: json.loads(duramen(cluster, "topic", "describe", "orders", "--json").stdout)
        leader = wait_for(lambda: describe()["partitions"][0]["leader"])
        # The subscriber also loses its stream, until the node has restarted.
        subscribing, publishing = (Api(cluster.nodes[node]["pubsub"], "orders") for node in (leader, leader % 3 + 1))
        seen, lock = defaultdict(list), threading.Lock()

        def handle(message):
            with lock:
                seen[message.ordering_key].append(message.data)
            message.ack()

        flow = pubsub_v1.types.FlowControl(min_duration_per_lease_extension=10, max_duration_per_lease_extension=10)
        future = subscribing.subscriber.subscribe(subscribing.subscription, handle, flow)
        for body in numbers(count):
            if body == b"10":
                wait_for(lambda: seen)
                os.kill(cluster.nodes[leader]["pid"], signal.SIGKILL)
            for sent in [publishing.publisher.publish(publishing.topic, body, ordering_key=key) for key in keys]:
                sent.result(PATIENCE)
        wait_for(lambda: all(len(set(seen[key])) == count for key in keys), seen, 2 * PATIENCE)
        # A key can return to an earlier message, but never skips one.
        assert all(int(later) <= int(earlier) + 1 for key in keys for earlier, later in zip([-1, *seen[key]], seen[key]))
        future.cancel()
        requests, responses = publishing.stream(protocol_version=1)
        next(responses)
    finally:
        cluster.stop()
    assert pytest.raises(grpc.RpcError, list, responses).value.code().name == "UNAVAILABLE"
    requests.put(None)


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """Returns a secured node, a function that runs commands, and one that opens a new user's channel."""
    cluster, home = Cluster(1, "--secure"), tmp_path_factory.mktemp("keys")
    ready = cluster.ready
    trust = grpc.ssl_channel_credentials(Path(ready["ca"]).read_bytes())

    def run(line):
        duramen(cluster, *line.split(), "--tls-ca", ready["ca"], "--token-file", ready["token_file"], cwd=home)

    def login(user):
        if not user:
            return grpc.secure_channel(cluster.nodes[1]["pubsub"], trust), None
        run(f"user create {user} --out {user}.password")
        run(f"user key create {user} --out {user}.key")
        key = (home / f"{user}.key").read_text().strip()
        credentials = grpc.composite_channel_credentials(trust, grpc.access_token_call_credentials(key))
        return grpc.secure_channel(cluster.nodes[1]["pubsub"], credentials), key

    run("queue create orders")
    yield cluster, run, login
    cluster.stop()


def calls(channel):
    """Returns every call with a request for the existing topic and subscription."""
    publisher, subscriber = PublisherGrpcTransport(channel=channel), SubscriberGrpcTransport(channel=channel)
    topic, subscription, snapshot = (f"{PROJECT}/{kind}/orders" for kind in ["topics", "subscriptions", "snapshots"])
    mask, ack = {"update_mask": {"paths": ["labels"]}}, {"subscription": subscription, "ack_ids": ["A" * 70]}
    requests = {
        "create_topic": ("Topic", {"name": topic}),
        "get_topic": {"topic": topic},
        "update_topic": {"topic": {"name": topic}, **mask},
        "delete_topic": {"topic": topic},
        "list_topics": {"project": PROJECT},
        "list_topic_subscriptions": {"topic": topic},
        "list_topic_snapshots": {"topic": topic},
        "publish": {"topic": topic, "messages": [{"data": b"x"}]},
        "create_subscription": ("Subscription", {"name": subscription, "topic": topic}),
        "get_subscription": {"subscription": subscription},
        "update_subscription": {"subscription": {"name": subscription}, **mask},
        "delete_subscription": {"subscription": subscription},
        "list_subscriptions": {"project": PROJECT},
        "pull": {"subscription": subscription, "max_messages": 1},
        "streaming_pull": {"subscription": subscription},
        "modify_push_config": {"subscription": subscription},
        "detach_subscription": {"subscription": subscription},
        "acknowledge": ack,
        "modify_ack_deadline": ack,
        "seek": {"subscription": subscription, "time": {"seconds": 1}},
        "create_snapshot": {"name": snapshot, "subscription": subscription},
        "get_snapshot": {"snapshot": snapshot},
        "update_snapshot": {"snapshot": {"name": snapshot}, **mask},
        "list_snapshots": {"project": PROJECT},
        "delete_snapshot": {"snapshot": snapshot},
    }

    def call(method):
        request = requests[method]
        kind, fields = request if isinstance(request, tuple) else (method.title().replace("_", "") + "Request", request)
        request, stub = getattr(pubsub_v1.types, kind)(fields), getattr(publisher, method, None) or getattr(subscriber, method)
        try:
            return list(stub(iter([request]))) if method == "streaming_pull" else stub(request)
        except grpc.RpcError as error:
            return error.code().name

    return requests, call


def test_every_call_needs_a_login_and_its_permission(secured):
    _, run, login = secured
    methods, call = calls(login(None)[0])
    assert {call(method) for method in methods} == {"UNAUTHENTICATED"}

    _, owner = calls(login("owner")[0])
    run("acl add --for owner --allow describe,alter-configs --topic orders")
    run("acl add --for owner --allow describe --queue orders")
    assert owner("create_snapshot").name.endswith("/orders")
    _, call = calls(login("stranger")[0])
    for method in methods:
        if method in ("list_topics", "list_subscriptions", "list_snapshots"):
            assert list(getattr(call(method), method.removeprefix("list_"))) == []
        else:
            is_hidden = method in ("get_snapshot", "update_snapshot", "delete_snapshot")
            assert call(method) == ("NOT_FOUND" if is_hidden else "PERMISSION_DENIED"), method


def test_documented_login_works_until_the_permission_is_withdrawn_or_the_quota_is_used(secured):
    cluster, run, login = secured
    channel, key = login("shop")
    run("acl add --for shop --allow write --topic orders")
    run("acl add --for shop --allow read --queue orders")
    code = example("Security").replace("a.example.com:8085", cluster.nodes[1]["pubsub"])
    env = {**os.environ, "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": cluster.ready["ca"], "DURAMEN_KEY": key}
    subprocess.run([sys.executable, "-c", code], env=env, check=True, timeout=PATIENCE)

    requests = queue.Queue()
    requests.put(pubsub_v1.types.StreamingPullRequest(subscription=f"{PROJECT}/subscriptions/orders"))
    responses = SubscriberGrpcTransport(channel=channel).streaming_pull(iter(requests.get, None), timeout=PATIENCE)
    assert bodies(read(responses, 1)) == [b"hello"]
    run("acl remove --for shop --allow read --queue orders")
    assert pytest.raises(grpc.RpcError, list, responses).value.code().name == "PERMISSION_DENIED"
    requests.put(None)

    run("quota set --for shop --produce-bytes 1000")
    publish = PublisherGrpcTransport(channel=channel).publish
    request = pubsub_v1.types.PublishRequest(topic=f"{PROJECT}/topics/orders", messages=[{"data": bytes(100_000)}])
    publish(request)
    assert pytest.raises(grpc.RpcError, publish, request).value.code().name == "RESOURCE_EXHAUSTED"
