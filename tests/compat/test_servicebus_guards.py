"""Tests that a client of Service Bus gets neither another user's permissions nor the node's memory and time."""

import json
import ssl
import subprocess
import uuid
from contextlib import ExitStack, closing
from http.client import HTTPSConnection

import amqp1
import pytest
from amqp1 import ACCEPTED, BATCH, NULL, TRUE, Peer, batch, described, listed, mapped, message, request, text, uint
from azure.core.exceptions import HttpResponseError
from azure.servicebus import ServiceBusMessage
from azure.servicebus.management import SqlRuleAction
from capped import capped
from conftest import Cluster
from protocols import sqs
from secured import PATIENCE, PROGRAM, Servers, wait_for
from servicebus_helpers import peek, receive, send, texts, without_client_pauses  # noqa: F401
from signing import create_key, run
from test_servicebus_security import Login, is_denied
from test_sqs import Queue, bodies, ended_task, redrive_to

pytestmark = pytest.mark.timeout(180)

FORWARD = "label.servicebus.forward"
RULE = "label.servicebus.rule."
WRITES = "label.servicebus.writes"
ACTION = "SET sys.SessionId = 'ann'; SET approved = 'yes'"
FORGING = json.dumps({"if": "true", "do": [ACTION, {}]})
NULLS = listed(*[NULL] * 49_000)


class User(Login):
    def __init__(self, cluster, name, directory):
        super().__init__(cluster, *create_key(cluster, name, directory / "signing"))
        self.cluster = cluster
        self.name = name
        self.token_file = directory / "token"
        self.token = create_key(cluster, name, self.token_file, "")[1]

    def allow(self, operations, resource):
        run(self.cluster, f"acl add --for {self.name} --allow {operations} {resource}")

    def command(self, line, settings=None):
        """Returns the error of a command, or None."""
        words = f"{line} --servers {self.cluster.grpc} --tls-ca {self.ca} --token-file {self.token_file}".split()
        words += [f"--set={key}={value}" for key, value in (settings or {}).items()]
        done = subprocess.run([PROGRAM, *words], capture_output=True, text=True, timeout=PATIENCE)
        return done.stderr if done.returncode else None

    def messages(self, queue, at_least=0):
        with self.connect() as client:
            return peek(client.get_queue_receiver(queue), at_least)

    def send(self, entity, *bodies, **properties):
        with self.connect() as client:
            send(client, entity, *bodies, **properties)


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(1, "--secure")
    yield started
    started.stop()


@pytest.fixture
def finalized():
    """Whether queues apply rules and forwarding. test_servicebus_before_finalize.py runs some of these tests without that."""
    return True


@pytest.fixture(scope="module")
def root(cluster, tmp_path_factory):
    return User(cluster, "admin", tmp_path_factory.mktemp("root"))


@pytest.fixture
def topic(root):
    return root.admin.create_topic(f"events-{uuid.uuid4().hex[:8]}").name


@pytest.fixture
def shop(cluster, topic, tmp_path):
    """A user who may read the topic, and owns all other names that start with its name."""
    run(cluster, f"user create shop-{topic} --no-password")
    user = User(cluster, f"shop-{topic}", tmp_path)
    user.allow("read", f"--topic {topic}")
    user.allow("all", f"--topic {topic}_ --prefixed")
    user.allow("all", f"--queue {topic} --prefixed")
    return user


@pytest.fixture
def subscription(shop, topic):
    shop.admin.create_subscription(topic, "shop")
    return f"{topic}/subscriptions/shop"


@pytest.fixture
def payments(root, topic):
    return root.admin.create_queue(f"payments-{topic}").name


@pytest.fixture
def connect(cluster):
    with ExitStack() as peers:
        yield lambda *login, **options: peers.enter_context(closing(Peer(cluster, *login, **options)))


@pytest.fixture
def local_queue(payments):
    """A queue that needs only the capped node."""
    return payments


@pytest.fixture
def cap(cluster, root, local_queue, connect):
    """Caps the node while the administrator sends messages."""
    other = connect(root.token)
    link = other.attach(local_queue)

    def call():
        assert ACCEPTED in other.send(link, message())

    return lambda **limits: capped(cluster.nodes[1]["pid"], call, **limits)


@pytest.fixture
def check_held(cluster, root, topic, subscription, payments, finalized):
    """Checks that the subscription refuses to forward the topic's first message."""

    def check():
        assert len(root.messages(subscription)) == 1
        if finalized:
            wait_for(lambda: "cannot forward" in run(cluster, f"queue explain {subscription} {topic}/0/0"), "forwarding is not held")
        assert root.messages(payments) == []

    return check


def keys_in(root, topic):
    assert root.command(f"queue create all-{topic} --topic {topic}", {"start": "earliest"}) is None
    return [it.session_id for it in root.messages(f"all-{topic}")]


def doctor(cluster):
    """Leaves out the note on queues without workers, which these tests have."""
    findings = json.loads(run(cluster, "doctor --json", check=False))["findings"]
    return json.dumps([finding for finding in findings if finding["check"] != "queue-idle"])


def test_action_needs_write_on_its_topic(root, shop, topic, subscription, finalized):
    assert is_denied(lambda: shop.admin.create_rule(topic, "shop", "r", action=SqlRuleAction(ACTION)))
    for rule in [FORGING, FORGING.replace('"do"', '"d\\u006f"'), json.dumps(["true", [ACTION, {}]])]:
        assert "write" in shop.command(f"queue alter {subscription}", {RULE + "r": rule}).lower()
    assert "write" in shop.command(f"queue create {subscription}2 --topic {topic}", {RULE + "r": FORGING, WRITES: topic}).lower()
    shop.admin.create_rule(topic, "shop", "filter")
    shop.allow("write", f"--topic {topic}")
    shop.admin.create_rule(topic, "shop", "r", action=SqlRuleAction(ACTION))
    root.send(topic, "a", session_id="bob")
    assert [it.session_id for it in shop.messages(subscription, 2)] == (["bob", "ann"] if finalized else ["ann", "bob"])


def test_forwarding_and_its_rules_need_write_on_the_destination(root, shop, topic, subscription, payments):
    for path in [payments, payments.upper(), f"{payments}/subscriptions/x"]:
        assert payments in str(shop.command(f"queue alter {subscription}", {FORWARD: path}))
    assert root.command(f"queue alter {subscription}", {FORWARD: payments}) is None
    assert is_denied(shop.admin.create_rule, topic, "shop", "wider")
    assert payments in shop.command(f"queue alter {subscription} --reset {WRITES}")
    root.send(topic, "a")
    assert texts(root.messages(payments, 1)) == ["a"]


def test_action_needs_write_on_its_topic_only_without_the_setting_forward(cluster, shop, topic, subscription):
    own = shop.admin.create_queue(f"{topic}_own").name
    assert shop.command(f"queue alter {subscription}", {"forward": own}) is None
    assert shop.command(f"queue alter {subscription}", {RULE + "$Default": FORGING}) is None
    assert subscription not in doctor(cluster)
    assert "write" in shop.command(f"queue alter {subscription} --reset forward").lower()
    shop.allow("write", f"--topic {topic}")
    assert shop.command(f"queue alter {subscription} --reset forward") is None
    shop.send(topic, "a", session_id="bob")
    assert [it.session_id for it in shop.messages(subscription, 1)] == ["ann"]


def test_sender_needs_no_write_on_the_destination(root, shop, topic, payments):
    root.admin.create_subscription(topic, "s", forward_to=payments)
    shop.allow("write", f"--topic {topic}")
    assert is_denied(shop.send, payments, "direct")
    shop.send(topic, "a")
    assert texts(root.messages(payments, 1)) == ["a"]


@pytest.mark.parametrize("key", ["forward", FORWARD])
def test_forwarding_waits_while_its_owner_lacks_write(cluster, root, shop, topic, subscription, payments, check_held, key):
    shop.allow("write", f"--topic {payments}")
    assert shop.command(f"queue alter {subscription}", {key: payments}) is None
    run(cluster, f"acl remove --for {shop.name} --allow write --topic {payments}")
    root.send(topic, "a")
    check_held()
    report = doctor(cluster)
    assert "forwarding-held" in report and f"forward={payments}" in report
    shop.allow("write", f"--topic {payments}")
    assert texts(root.messages(payments, 1)) == ["a"]
    assert f"forward={payments}" not in doctor(cluster)


def test_changing_what_is_forwarded_needs_write_on_the_destination(root, shop, topic, payments):
    queue, own = f"{topic}_jobs", shop.admin.create_topic(f"{topic}_own").name
    assert shop.command(f"queue create {queue} --topic {topic}", {"filter": "key == a"}) is None
    assert root.command(f"queue alter {queue}", {"forward": payments}) is None
    assert shop.command(f"queue alter {queue}", {"lease": "10s"}) is None
    assert shop.command(f"queue reset {queue} --to latest") is None
    changes = [f"alter {queue} --set filter=key==b", f"alter {queue} --reset filter", f"alter {queue} --topic {own}", f"reset {queue} --to earliest"]
    changes.append(f"create {queue}2 --topic {topic} --set forward={payments}")
    for it in changes:
        assert payments in str(shop.command(f"queue {it}")), it
    shop.allow("write", f"--topic {payments}")
    for it in changes:
        assert shop.command(f"queue {it}") is None


def test_sqs_move_needs_describe_on_the_queue_that_it_returns_to(cluster, root, shop):
    operator, mover = (sqs.connect(cluster.nodes[1]["sqs"], (it.id, it.key), it.ca) for it in [root, shop])
    dead = Queue(operator)
    source = Queue(operator, RedrivePolicy=redrive_to(dead, 1))
    source.send("a")
    source.take(VisibilityTimeout=0)
    wait_for(lambda: dead.counts() == [1, 0, 0])
    for resource in [f"--queue {dead.name}", f"--topic {dead.name}", f"--topic {source.name}"]:
        shop.allow("all", resource)
    mover.start_message_move_task(SourceArn=dead.arn)
    assert (ended_task(dead)["Status"], dead.counts(), source.counts()) == ("FAILED", [1, 0, 0], [0, 0, 0])
    shop.allow("describe", f"--queue {source.name}")
    mover.start_message_move_task(SourceArn=dead.arn)
    assert (ended_task(dead)["Status"], bodies(source.take())) == ("COMPLETED", ["a"])


def test_action_of_a_reader_applies_only_in_its_own_queue(root, shop, topic, subscription, finalized):
    own = shop.admin.create_queue(f"{topic}_own").name
    assert shop.command(f"queue alter {subscription}", {FORWARD: own, RULE + "$Default": FORGING}) is None
    root.send(topic, "a", session_id="bob")
    assert [it.session_id for it in shop.messages(own, 1)] == ["ann"]
    shop.admin.delete_queue(own)
    root.send(topic, "b", session_id="bob")
    assert texts(shop.messages(subscription)) == ["b"]
    assert keys_in(root, topic) == (["bob", "bob"] if finalized else ["bob"])


def test_unchecked_labels_need_the_permissions_of_the_creator(cluster, root, shop, topic, subscription, payments, check_held, finalized):
    # An operator can store labels as an earlier version did.
    assert root.command(f"queue alter {subscription} --reset {WRITES}", {FORWARD: payments, RULE + "$Default": FORGING}) is None
    root.send(topic, "a", session_id="bob")
    check_held()
    assert [it.session_id for it in shop.messages(subscription)] == ["bob"]
    assert "servicebus-suspended" in doctor(cluster)
    shop.allow("write", f"--topic {payments}")
    root.send(topic, "b")
    expected = ["a", "b"] if finalized else ["b"]
    assert texts(root.messages(payments, len(expected))) == expected
    report = doctor(cluster)
    assert "servicebus-unchecked" in report and subscription in report
    assert shop.command(f"queue alter {subscription}", {FORWARD: payments}) is None
    assert subscription not in doctor(cluster)


def test_unchecked_forwarding_outlives_the_creator_of_both_entities(cluster, root, shop, topic, subscription):
    own = shop.admin.create_queue(f"{topic}_own").name
    assert root.command(f"queue alter {subscription} --reset {WRITES}", {FORWARD: own}) is None
    run(cluster, f"acl add --for {shop.name} --deny write --topic {own}")
    root.send(topic, "a")
    assert texts(root.messages(own, 1)) == ["a"]


def test_unchecked_forwarding_resumes_for_an_operator_but_not_for_an_owner_of_dead_letters(root, shop, topic, subscription, payments, check_held, finalized):
    assert root.command(f"queue alter {subscription} --reset {WRITES}", {FORWARD: payments}) is None
    shop.allow("all", f"--queue {payments}")
    shop.allow("read", f"--topic {payments}")
    assert shop.command(f"queue alter {payments}", {"dead.letters": shop.admin.create_topic(f"{topic}_own").name}) is None
    root.send(topic, "a")
    check_held()
    shop.allow("alter", "--cluster")
    root.send(topic, "b")
    expected = ["a", "b"] if finalized else ["b"]
    assert texts(root.messages(payments, len(expected))) == expected


def test_new_owner_of_dead_letters_resumes_no_label(root, topic, subscription, payments, check_held):
    assert root.command(f"queue alter {subscription} --reset {WRITES}", {FORWARD: payments}) is None
    assert root.command(f"queue alter {subscription}", {"dead.letters": payments}) is None
    root.send(topic, "a")
    check_held()


def test_permissive_node_confirms_no_label(tmp_path):
    with Servers(tmp_path, 1) as servers:
        servers.create_certificates()
        servers.start([1], "permissive")
        servers.run("topic create jobs --replicas 1", login="")
        servers.run(f"queue create other --topic jobs --set {FORWARD}=payments --set {WRITES}=payments", login="")
        described = servers.run("queue list --json", login="")
        assert FORWARD in described
        assert WRITES not in described


def test_action_replaces_no_compacted_value(root, topic, payments):
    for name, options in [("kept", {}), ("forwarded", {"forward_to": payments})]:
        root.admin.create_subscription(topic, name, **options)
        assert root.command(f"queue alter {topic}/subscriptions/{name}", {RULE + "$Default": FORGING}) is None
    for it in [topic, payments]:
        assert root.command(f"topic alter {it} --config cleanup.policy=compact --yes") is None
    root.send(topic, "a", session_id="bob")
    root.messages(payments, 1)
    assert [keys_in(root, it) for it in [topic, payments]] == [["bob"], ["bob"]]
    assert texts(root.messages(f"{topic}/subscriptions/kept")) == ["a"]
    assert "compacted" in root.command(f"queue alter {topic}/subscriptions/kept", {RULE + "r": FORGING})


def test_reader_cannot_keep_sends_from_a_topic(root, shop, topic, subscription):
    own = shop.admin.create_queue(f"{topic}_own").name
    for label in [{FORWARD: own}, {"label.servicebus.status": "Disabled"}]:
        assert "configs" in str(shop.command(f"queue create {topic} --topic {topic}", label)).lower()
    assert root.command(f"topic alter {topic} --reset label.servicebus.name") is None
    assert shop.command(f"queue create {topic} --topic {topic}", {"sessions": "on"}) is None
    root.send(topic, "without a session")
    assert shop.command(f"queue delete {topic} --yes") is None
    assert shop.command(f"queue alter {subscription}", {FORWARD: own}) is None
    root.send(topic, "a", session_id="bob")
    assert keys_in(root, topic) == [None, "bob"]


@pytest.mark.parametrize("protocol", ["amqp", "pubsub"])
def test_dead_letter_setting_of_another_user_cannot_be_borrowed(root, shop, topic, protocol):
    own = shop.admin.create_topic(f"{topic}_own").name
    setting, change = {
        "amqp": ({"label.amqp.x-dead-letter-exchange": "payments"}, f"--topic {own}"),
        "pubsub": ({"dead.letters": own}, "--set label.pubsub.dead.topic=projects/p/topics/payments"),
    }[protocol]
    assert root.command(f"queue create {topic}_jobs --topic {topic}", setting) is None
    assert "another user's permissions" in str(shop.command(f"queue alter {topic}_jobs {change}"))
    assert shop.command(f"queue alter {topic}_jobs {change}", setting) is None


def test_partitioned_entity_detects_duplicates_by_id_and_key(root):
    root.admin.create_queue("whole", requires_duplicate_detection=True)
    root.admin.create_queue("parts", requires_duplicate_detection=True, enable_partitioning=True)
    root.admin.create_topic("news", requires_duplicate_detection=True, enable_partitioning=True)
    root.admin.create_subscription("news", "s")
    # A queue with the name of the topic changes nothing.
    assert root.command("queue create news --topic news", {"sessions": "on"}) is None
    distinct = [("1", "a"), ("1", "b"), ("1", "a/b"), ("1/a", "b"), ("1", None)]
    for queue, expected in [("whole", [("1", "a"), ("1/a", "b")]), ("parts", distinct), ("news/subscriptions/s", distinct)]:
        root.send(queue.split("/")[0], *(ServiceBusMessage("m", message_id=id, partition_key=key) for id, key in distinct * 2))
        assert [(it.message_id, it.partition_key) for it in root.messages(queue)] == expected


def test_array_of_true_is_delivered(root, payments, connect):
    peer = connect(root.token)
    assert ACCEPTED in peer.send(peer.attach(payments), message(flags=b"\xe0\x02\x0a" + TRUE))
    assert root.messages(payments)[0].application_properties == {b"flags": [True] * 10}


def test_frame_above_the_limit_of_the_client_is_not_sent(connect):
    with pytest.raises(ConnectionError, match="frame-size-too-small"):
        connect(frame_bytes=512).attach("$cbs", name="n" * 600)


def test_modified_counts_only_with_delivery_failed(root, payments, connect):
    peer = connect(root.token)
    peer.send(peer.attach(payments), message())
    link = peer.attach(payments, receives=True)
    for count, has_failed in enumerate([NULL, TRUE]):
        peer.give_credit(link, count + 1)
        peer.expect(amqp1.TRANSFER)
        peer.put(described(amqp1.DISPOSITION, TRUE, uint(count), NULL, amqp1.FALSE, described(0x27, has_failed)))
        peer.expect(amqp1.DISPOSITION)
        assert root.messages(payments)[0].delivery_count == count


def test_requests_without_a_login_are_capped(cap, connect):
    # Two of them fill the bytes of a login.
    hostile = request(NULL, nulls=NULLS, rest=listed(*[NULL] * 900))
    with cap():
        for _ in range(20):
            peer = connect()
            peer.attach("$cbs", receives=True)
            link = peer.attach("$cbs")
            for _ in range(2):
                assert b"decode-error" in peer.send(link, hostile)


def test_frames_without_a_login_are_limited(connect):
    with pytest.raises(OSError):
        connect(properties=mapped({"nulls": NULLS}, amqp1.symbol))


def test_requests_that_wait_for_credit_keep_no_values(cap, connect, shop, subscription):
    peer = connect(shop.token)
    replies = peer.attach(f"{subscription}/$management", receives=True)
    link = peer.attach(f"{subscription}/$management")
    # The values of two such requests exceed the share of a connection.
    with cap():
        for _ in range(4):
            assert ACCEPTED in peer.send(link, request(NULL, nulls=NULLS))
    peer.give_credit(replies, 4)
    for _ in range(4):
        assert b"statusCode" in peer.expect(amqp1.TRANSFER)


def test_performative_has_a_limited_number_of_values(root, connect):
    peer = connect(root.token)
    peer.put(described(amqp1.FLOW, *[uint(0)] * 4, *[NULL] * 6, mapped({"nulls": NULLS})))
    with pytest.raises(ConnectionError, match="decode-error"):
        peer.begin(1)


def set_rules(shop, topic, count, expression, parameters):
    shop.allow("write", f"--topic {topic}")
    rules = {f"{RULE}{it}": json.dumps({"if": {"sql": [expression, parameters]}}, separators=",:") for it in range(count)}
    assert shop.command(f"queue create {topic}/subscriptions/s --topic {topic}", rules) is None


# Comparing its properties takes all the work that one rule may do.
SLOW = message(a=text("a" * 2_000), b=text("%" + "a" * 1_000 + "b"))


def test_slow_rules_make_dead_letters(cluster, cap, connect, shop, topic):
    set_rules(shop, topic, 270, "a LIKE b", {})
    peer = connect(shop.token)
    link = peer.attach(topic)
    with cap():
        assert ACCEPTED in peer.send(link, batch([SLOW] * 2 + [message(a=text("a"), b=text("a"))]), BATCH)
        # A peek also shows a record that will die when it is examined.
        with shop.connect() as client:
            (received,) = receive(client.get_subscription_receiver(topic, "s"))
    assert received.application_properties[b"b"] == b"a"
    assert run(cluster, f"dlq list {topic}/subscriptions/s --json").count("too much work") == 2


def test_short_transfers_are_stored_after_their_link_has_closed(connect, root, shop, topic):
    # Only together do they need long work.
    set_rules(shop, topic, 1, "a LIKE b", {})
    peer = connect(shop.token)
    link = peer.attach(topic)
    for it in [SLOW] * 24:
        peer.transfer(link, it)
    peer.put(described(amqp1.DETACH, uint(link), TRUE))
    peer.expect(amqp1.DETACH)
    assert len(keys_in(root, topic)) == 24


def test_slow_rules_count_as_requests_of_their_author(cluster, connect, root, shop, topic):
    set_rules(shop, topic, 5, "a LIKE b", {})
    peer = connect(root.token)
    run(cluster, f"quota set --for {shop.name} --requests 1")
    assert ACCEPTED in peer.send(peer.attach(topic), SLOW)
    # The queue applies its rules when it is read.
    root.messages(f"{topic}/subscriptions/s")
    with pytest.raises(HttpResponseError, match="quota"):
        shop.admin.get_namespace_properties()


def test_links_share_the_parsed_rules(cap, connect, shop, topic):
    set_rules(shop, topic, 1, f"a IN ({','.join(['@p'] * 339)})", {"@p": ["string", "p" * 31_000]})
    peer = connect(shop.token)
    # A copy of each parameter would take 10 MB for each link.
    with cap():
        for _ in range(60):
            assert ACCEPTED in peer.send(peer.attach(topic), message(a=text("a")))
        shop.messages(f"{topic}/subscriptions/s")


def test_batch_of_many_values_is_capped(cap, connect, root, topic):
    peer = connect(root.token)
    link = peer.attach(topic)
    with cap():
        outcome = peer.send(link, batch([message(nulls=NULLS)] * 21), BATCH)
    assert ACCEPTED in outcome or b"too much work" in outcome


def test_xml_has_a_limited_number_of_tags(cluster, root):
    body = f"<entry><content><QueueDescription>{'<a/>' * 16_000}</QueueDescription></content></entry>"
    with closing(HTTPSConnection(cluster.nodes[1]["amqp"], context=ssl.create_default_context(cafile=root.ca), timeout=PATIENCE)) as connection:
        connection.request("PUT", "/tags", body, {"Authorization": root.token})
        assert b"5000 tags" in connection.getresponse().read()
