"""Tests the logins and permissions of Service Bus clients on a secured cluster."""

import functools
import time
import uuid
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from azure.core.credentials import AccessToken, AzureNamedKeyCredential
from azure.core.exceptions import HttpResponseError
from azure.servicebus import ServiceBusClient, ServiceBusMessage, TransportType, parse_connection_string
from azure.servicebus._pyamqp import Connection
from azure.servicebus._pyamqp.error import AMQPConnectionError, TokenAuthFailure
from azure.servicebus._pyamqp.sasl import SASLAnonymousCredential
from azure.servicebus._pyamqp.utils import generate_sas_token
from azure.servicebus.exceptions import ServiceBusAuthorizationError, ServiceBusError
from conftest import Cluster
from secured import wait_for
from servicebus_helpers import admin_client, peek, receive, send, texts, without_client_pauses  # noqa: F401
from signing import create_key, run

pytestmark = pytest.mark.timeout(120)


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(1, "--secure")
    yield started
    started.stop()


class Login:
    def __init__(self, cluster, id, key):
        self.id, self.key, self.ca = id, key, cluster.ready["ca"]
        self.endpoint = parse_connection_string(cluster.nodes[1]["servicebus"]).endpoint.rstrip("/")
        self.admin = admin_client(f"Endpoint={self.endpoint};SharedAccessKeyName={id};SharedAccessKey={key}", connection_verify=self.ca, retry_total=0)

    def connect(self, credential=None, transport_type=TransportType.Amqp):
        # With TLS, the client takes a port only from a custom endpoint.
        route = {"custom_endpoint_address": self.endpoint, "transport_type": transport_type, "connection_verify": self.ca}
        return ServiceBusClient(self.endpoint, credential or AzureNamedKeyCredential(self.id, self.key), retry_total=0, try_timeout=30, **route)

    def connect_with_token(self, entity, seconds=3600):
        """The client takes the token to be valid for an hour, so only the server can end it."""
        now = int(time.time())
        token = AccessToken(generate_sas_token(f"{self.endpoint}/{entity}", self.id, self.key, now + seconds), now + 3600)
        return self.connect(SimpleNamespace(token_type=b"servicebus.windows.net:sastoken", get_token=lambda *_, **__: token))


@pytest.fixture(scope="module")
def root(cluster, tmp_path_factory):
    return Login(cluster, *create_key(cluster, "admin", tmp_path_factory.mktemp("key") / "key"))


@pytest.fixture(scope="module")
def login_with(cluster, tmp_path_factory):
    @functools.cache
    def create(permissions):
        user = f"user-{uuid.uuid4().hex[:8]}"
        run(cluster, f"user create {user} --no-password")
        for kind, operation in (it.split(":") for it in permissions):
            run(cluster, f"acl add --for {user} --allow {operation} --{kind} *")
        return Login(cluster, *create_key(cluster, user, tmp_path_factory.mktemp("key") / "key"))

    return create


@pytest.fixture
def queue(root, name):
    root.admin.create_queue(name)
    return name


def is_denied(call, *arguments):
    try:
        call(*arguments)
    except ServiceBusError as error:
        if not (isinstance(error, ServiceBusAuthorizationError) or isinstance(error.inner_exception, TokenAuthFailure) or "all tokens" in str(error)):
            raise
        return True
    except HttpResponseError as error:
        assert error.status_code == 401, error
        return True
    return False


def test_signing_key_logs_in_and_creates_nothing_at_first_use(root, queue):
    with root.connect() as client:
        send(client, queue, "a")
        assert texts(receive(client.get_queue_receiver(queue))) == ["a"]
        with pytest.raises(ServiceBusError, match="could not be found"):
            send(client, "missing", "a")


def test_wrong_key_is_denied(cluster, root, queue, tmp_path):
    for id, key in [(root.id, "wrong"), ("unknown", root.key), create_key(cluster, "admin", tmp_path / "not-signing", "")]:
        login = Login(cluster, id, key)
        assert is_denied(send, login.connect(), queue, "a")
        assert is_denied(login.admin.get_queue, queue)


def test_token_covers_only_its_entity(root, queue):
    expected = {queue: False, "": False, "other": True, queue[:-1]: True}
    assert {it: is_denied(send, root.connect_with_token(it), queue, "a") for it in expected} == expected


def test_open_link_ends_with_its_token(root, queue):
    with root.connect_with_token(queue, seconds=4) as client, client.get_queue_sender(queue) as sender:
        sender.send_messages(ServiceBusMessage("a"))
        wait_for(lambda: is_denied(sender.send_messages, ServiceBusMessage("b")))
        assert is_denied(send, client, queue, "c")


def test_no_link_opens_before_a_token(root, queue, monkeypatch):
    monkeypatch.setattr("azure.servicebus._pyamqp.cbs.CBSAuthenticator.handle_token", lambda _: True)
    with root.connect() as client:
        for address in [queue, f"{queue}/$management"]:
            assert is_denied(client.get_queue_sender(address).__enter__)
            assert is_denied(client.get_queue_receiver(address).__enter__)


def test_open_link_ends_with_its_key(cluster, queue, tmp_path):
    login = Login(cluster, *create_key(cluster, "admin", tmp_path / "key"))
    with login.connect() as client, client.get_queue_sender(queue) as sender:
        sender.send_messages(ServiceBusMessage("a"))
        run(cluster, f"user key delete {login.id}")
        wait_for(lambda: is_denied(sender.send_messages, ServiceBusMessage("b")))
        assert is_denied(send, client, queue, "c")
    assert is_denied(login.admin.get_queue, queue)


def schedule_and_cancel(it):
    sender = it.client.get_queue_sender(it.name)
    sender.cancel_scheduled_messages(sender.schedule_messages(ServiceBusMessage("a"), datetime.now(UTC) + timedelta(hours=1)))


def receive_and_settle(it):
    receiver = it.client.get_queue_receiver(it.name)
    first, second, third = receive(receiver, 3)
    receiver.renew_message_lock(first)
    receiver.defer_message(first)
    receiver.complete_message(receiver.receive_deferred_messages(1)[0])
    receiver.abandon_message(second)
    receiver.dead_letter_message(third)


def use_session(it):
    with it.client.get_queue_receiver(it.name, session_id="s") as receiver:
        receiver.session.set_state(receiver.session.get_state())
        receiver.session.renew_lock()
        receiver.complete_message(receive(receiver)[0])


CREATE = "queue:create topic:create topic:read topic:write"
CHANGE = "queue:describe queue:alter-configs topic:read topic:write"
# The entity that must exist, the permissions, and the call.
OPERATIONS = {
    "send": ("queue", "topic:write", lambda it: send(it.client, it.name, "a")),
    "publish": ("subscription", "topic:write", lambda it: send(it.client, it.name, "a")),
    "schedule": ("queue", "topic:write", schedule_and_cancel),
    "receive": ("queue", "queue:read", receive_and_settle),
    "peek": ("queue", "queue:read", lambda it: peek(it.client.get_queue_receiver(it.name))),
    "session": ("sessions", "queue:read", use_session),
    "create-queue": (None, CREATE, lambda it: it.admin.create_queue(it.name)),
    "get-queue": ("queue", "queue:describe", lambda it: it.admin.get_queue(it.name)),
    "update-queue": ("queue", CHANGE, lambda it: it.admin.update_queue(it.entity, max_delivery_count=3)),
    "delete-queue": ("queue", "queue:delete topic:delete", lambda it: it.admin.delete_queue(it.name)),
    "create-topic": (None, "topic:create", lambda it: it.admin.create_topic(it.name)),
    "get-topic": ("topic", "topic:describe topic:describe-configs", lambda it: it.admin.get_topic(it.name)),
    "update-topic": ("topic", "topic:describe topic:alter-configs", lambda it: it.admin.update_topic(it.entity, status="SendDisabled")),
    "delete-topic": ("topic", "topic:delete", lambda it: it.admin.delete_topic(it.name)),
    "create-subscription": ("topic", CREATE, lambda it: it.admin.create_subscription(it.name, "s")),
    "get-subscription": ("subscription", "queue:describe", lambda it: it.admin.get_subscription(it.name, "s")),
    "delete-subscription": ("subscription", "queue:delete topic:delete", lambda it: it.admin.delete_subscription(it.name, "s")),
    "create-rule": ("subscription", CHANGE, lambda it: it.admin.create_rule(it.name, "s", "r")),
    "get-rule": ("subscription", "queue:describe", lambda it: it.admin.get_rule(it.name, "s", "$Default")),
    "delete-rule": ("subscription", CHANGE, lambda it: it.admin.delete_rule(it.name, "s", "$Default")),
}


@pytest.mark.parametrize("operation", OPERATIONS)
def test_operation_needs_exactly_its_permissions(root, login_with, name, operation):
    (kind, permissions, call), entity = OPERATIONS[operation], None
    if kind in ["queue", "sessions"]:
        entity = root.admin.create_queue(name, requires_session=kind == "sessions")
        send(root.connect(), name, *"abc", session_id="s")
    elif kind:
        entity = root.admin.create_topic(name)
        if kind == "subscription":
            root.admin.create_subscription(name, "s")
    for missing in [*permissions.split(), None]:
        login = login_with(frozenset(permissions.split()) - {missing})
        with login.connect() as client:
            assert is_denied(call, SimpleNamespace(client=client, admin=login.admin, name=name, entity=entity)) == bool(missing), f"without {missing}"


def test_topic_is_listed_only_with_describe_configs(root, login_with, name):
    root.admin.create_topic(name)
    for permissions, is_listed in [("topic:describe", False), ("topic:describe topic:describe-configs", True)]:
        topics = login_with(frozenset(permissions.split())).admin.list_topics()
        assert (name in [it.name for it in topics]) == is_listed


def test_few_links_are_allowed_before_a_login(root):
    with Connection(
        root.endpoint, custom_endpoint_address=root.endpoint, sasl_credential=SASLAnonymousCredential(), ssl_opts={"ca_certs": root.ca}
    ) as connection:
        session = connection.create_session()
        session.begin()

        def attach():
            link = session.create_sender_link("$cbs")
            link.attach()
            while link.state.name != "ATTACHED":
                connection.listen()

        for _ in range(16):
            attach()
        with pytest.raises(AMQPConnectionError, match="too many links"):
            attach()
