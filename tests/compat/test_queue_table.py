"""Each behaviour is declared through one protocol, changed natively, and holds for the producers and receivers of all."""

import json
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta

import pytest
from google.pubsub_v1.types import DeadLetterPolicy
from queue_helpers import RECEIVERS, change, listed, message, settings, settle_next
from secured import wait_for
from servicebus_helpers import admin_client, subscribe, without_client_pauses  # noqa: F401
from signing import collect
from test_amqp import addresses, drain, duramen, fresh, ready, refused
from test_amqp import connect as connect_amqp
from test_forwarding import connect, name  # noqa: F401
from test_grpc import stubs  # noqa: F401
from test_matrix import PROTOCOLS

pytestmark = [pytest.mark.timeout(180), pytest.mark.usefixtures("stubs")]
HOUR = timedelta(hours=1)


def body(producer, batch):
    return f"{producer}-{batch}"


class Scene:
    """A queue that a test declares, and a producer of each protocol."""

    def __init__(self, cluster, queue, stack):
        self.cluster, self.queue = cluster, queue
        self.channel = stack.enter_context(connect_amqp(addresses(cluster)[0])).channel()
        self.admin = stack.enter_context(admin_client(cluster.nodes[1]["servicebus"]))
        self.producers = {it: stack.enter_context(connect(cluster, it, queue)) for it in PROTOCOLS}
        self.first, self.second = f"{queue}-first", f"{queue}-second"
        self.declaration = None
        # The queue that has the behaviour.
        self.subject = queue

    def amqp(self, arguments=None, **flags):
        self.declaration = {"arguments": arguments, **flags}
        self.channel.queue_declare(self.queue, **self.declaration)

    def sqs(self, **attributes):
        client = self.producers["sqs"].sqs
        url = client.create_queue(QueueName=self.queue, Attributes=attributes)["QueueUrl"]
        return client.get_queue_attributes(QueueUrl=url, AttributeNames=[*attributes])["Attributes"]

    def pubsub(self, **fields):
        client = self.producers["pubsub"]
        client.publisher.create_topic(name=client.topic)
        client.subscriber.create_subscription({"name": client.subscription, "topic": client.topic, **fields})
        stored = client.subscriber.get_subscription(subscription=client.subscription)
        assert {it: getattr(stored, it) for it in fields} == fields

    def servicebus(self, **properties):
        self.admin.create_queue(self.queue, **properties)
        return self.admin.get_queue(self.queue)

    def create_destinations(self):
        for it in self.first, self.second:
            self.channel.queue_declare(it)

    def send(self, batch, producers=PROTOCOLS):
        def send_with(protocol):
            self.producers[protocol].send([message(body(protocol, batch)) | {"headers": {"batch": str(batch)}}])

        with ThreadPoolExecutor(len(PROTOCOLS)) as pool:
            list(pool.map(send_with, producers))

    def expect(self, queue, batch):
        """Checks that a queue has exactly one batch, and gives each kind of receiver a part of it."""
        received = []
        for protocol in RECEIVERS:
            with connect(self.cluster, protocol, queue) as client:
                received += collect(lambda: client.receive(1), len(PROTOCOLS) - len(received) if protocol == RECEIVERS[-1] else 1)
        assert sorted(it["body"].decode() for it in received) == sorted(body(it, batch) for it in PROTOCOLS)
        assert drain(self.channel, queue) == []


@pytest.fixture
def scene(cluster, name):  # noqa: F811
    with ExitStack() as stack:
        yield Scene(cluster, name, stack)


def declare_sqs_expiry(s):
    assert s.sqs(MessageRetentionPeriod="3600") == {"MessageRetentionPeriod": "3600"}


def declare_servicebus_expiry(s):
    assert s.servicebus(default_message_time_to_live=HOUR).default_message_time_to_live == HOUR


def declare_amqp_route(s):
    s.create_destinations()
    s.amqp({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": s.first})


def declare_sqs_route(s):
    s.create_destinations()
    client = s.producers["sqs"].sqs
    url = client.get_queue_url(QueueName=s.first)["QueueUrl"]
    arn = client.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    policy = {"deadLetterTargetArn": arn, "maxReceiveCount": 3}
    assert json.loads(s.sqs(RedrivePolicy=json.dumps(policy))["RedrivePolicy"]) == policy


def declare_servicebus_route(s):
    for it in s.first, s.second:
        s.admin.create_queue(it)
    assert s.servicebus(forward_dead_lettered_messages_to=s.first).forward_dead_lettered_messages_to.endswith(s.first)


def declare_pubsub_route(s):
    s.create_destinations()
    topic = s.producers["pubsub"].topic.replace(s.queue, s.first)
    s.pubsub(dead_letter_policy=DeadLetterPolicy(dead_letter_topic=topic, max_delivery_attempts=5))


def declare_forwarding(s):
    s.create_destinations()
    assert s.servicebus(forward_to=s.first).forward_to.endswith(s.first)


def declare_rule(s):
    s.admin.create_topic(s.queue)
    # Some protocols can send only to a queue.
    duramen(s.cluster, f"queue create {s.queue} --topic {s.queue}", node=1)
    s.create_destinations()
    s.subject = subscribe(s.admin, s.queue, "s", "batch = '1'", forward_to=s.second)


def check_rule(s):
    assert s.admin.get_rule(s.queue, "s", "r").filter.sql_expression == "NOT(EXISTS(batch))OR(batch<>'1')"
    s.send(1, PROTOCOLS.keys() - {"azure"})
    s.send(2)
    s.expect(s.second, 2)


def declare_idle_timeout(s):
    assert s.servicebus(auto_delete_on_idle=HOUR).auto_delete_on_idle == HOUR


def check_idle_timeout(s):
    """Shortens the time at the end. test_lifetimes.py keeps a queue alive with each kind of client."""
    assert s.admin.get_queue(s.queue).auto_delete_on_idle == 2 * HOUR
    s.send(1)
    s.expect(s.queue, 1)
    change(s.cluster, s.queue, {"idle.timeout": "2s"})
    wait_for(lambda: not listed(s.cluster, s.queue), "the queue outlasts its timeout")


def check_expiry(s):
    s.send(1)
    wait_for(lambda: ready(s.channel, s.queue) == 0, "some messages did not expire")
    change(s.cluster, s.queue, {"ttl": "none"})
    s.send(2)
    s.expect(s.queue, 2)


def check_filter(s):
    # Azure Storage Queue has no headers. The declared filter would drop its message, and the changed one does not.
    s.send(1, PROTOCOLS.keys() - {"azure"})
    s.send(2)
    s.expect(s.queue, 2)


def check_route(s):
    s.send(1)
    for _ in PROTOCOLS:
        settle_next(s.cluster, s.queue, "REJECT")
    s.expect(s.second, 1)
    assert drain(s.channel, s.first) == []


def check_forwarding(s):
    s.send(1)
    s.expect(s.second, 1)
    assert drain(s.channel, s.first) == []


def check_length(s):
    s.send(1)
    s.send(2)
    wait_for(lambda: ready(s.channel, s.queue) == len(PROTOCOLS), "the oldest messages were not dropped")
    s.expect(s.queue, 2)


def check_auto_delete(s):
    """Switches the setting on again at the end. test_lifetimes.py does that for each kind of receiver."""
    with connect(s.cluster, "amqp", s.queue) as worker:
        worker.send([message("first")])
        collect(lambda: worker.receive(1), 1)
    s.send(1)
    s.expect(s.queue, 1)
    change(s.cluster, s.queue, {"auto.delete": "on"})
    s.channel.basic_cancel(s.channel.basic_consume(s.queue, print))
    wait_for(lambda: not listed(s.cluster, s.queue), "the queue outlasts its workers")


Row = namedtuple("Row", "declare setting default changed check")
TABLE = {
    "expiry-amqp": Row(lambda s: s.amqp({"x-message-ttl": 3_600_000}), "ttl", "none", "1s", check_expiry),
    "expiry-sqs": Row(declare_sqs_expiry, "ttl", "none", "1s", check_expiry),
    "expiry-servicebus": Row(declare_servicebus_expiry, "ttl", "none", "1s", check_expiry),
    "filter-pubsub": Row(lambda s: s.pubsub(filter='attributes.color = "red"'), "filter", "none", "header.batch!='1'", check_filter),
    "filter-servicebus": Row(declare_rule, "rule.r", None, "NOT(EXISTS(batch))OR(batch<>'1')", check_rule),
    "route-amqp": Row(declare_amqp_route, "dead.routing.key", "none", "{second}", check_route),
    "route-sqs": Row(declare_sqs_route, "dead.letters", "keep", "{second}", check_route),
    "route-pubsub": Row(declare_pubsub_route, "dead.letters", "keep", "{second}", check_route),
    "route-servicebus": Row(declare_servicebus_route, "dead.letters", "keep", "{second}", check_route),
    "forwarding-servicebus": Row(declare_forwarding, "forward", "none", "{second}", check_forwarding),
    "length-amqp": Row(lambda s: s.amqp({"x-max-length": 1}), "max.length", "unlimited", str(len(PROTOCOLS)), check_length),
    "auto-delete-amqp": Row(lambda s: s.amqp(auto_delete=True), "auto.delete", "off", "off", check_auto_delete),
    "auto-delete-servicebus": Row(declare_idle_timeout, "idle.timeout", "none", "2h", check_idle_timeout),
}


@pytest.mark.parametrize("row", TABLE.values(), ids=list(TABLE))
def test_behaviour_holds_for_every_protocol(cluster, scene, row):
    changed = row.changed.format(second=scene.second)
    row.declare(scene)
    assert settings(cluster, scene.subject)[row.setting] not in (row.default, changed)
    change(cluster, scene.subject, {row.setting: changed})
    if scene.declaration:
        # AMQP reads a declaration back by comparing it. That must not undo the change.
        scene.channel.queue_declare(scene.queue, **scene.declaration)
        with refused(406):
            fresh(scene.channel).queue_declare(scene.queue)
        assert settings(cluster, scene.queue)[row.setting] == changed
    row.check(scene)
