"""What the tests of Azure Service Bus share."""

import time
from types import SimpleNamespace

import pytest
from azure.core.pipeline.transport import RequestsTransport
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.management import ServiceBusAdministrationClient, SqlRuleAction, SqlRuleFilter
from secured import wait_for


class PlainTransport(RequestsTransport):
    """Uses HTTP. The administration client asks for HTTPS even with the emulator's flag."""

    def send(self, request, **options):
        request.url = request.url.replace("https://", "http://", 1)
        return super().send(request, **options)


def admin_client(connection_string, **options):
    transport = PlainTransport if "usedevelopmentemulator=true" in connection_string.lower() else RequestsTransport
    options.setdefault("transport", transport(use_env_settings=False, **options))
    return ServiceBusAdministrationClient.from_connection_string(connection_string, **options)


def bus_client(connection_string, **options):
    """Returns a client without retries, which would hide errors."""
    return ServiceBusClient.from_connection_string(connection_string, **{"retry_total": 0, "try_timeout": 30} | options)


@pytest.fixture(autouse=True)
def without_client_pauses(monkeypatch):
    """Saves a second for each link. The client sleeps after each frame of a handshake, and joins a sleeping thread when it closes."""
    monkeypatch.setattr("azure.servicebus._pyamqp.client.AMQPClient._keep_alive", lambda _: None)
    for module in ["sender", "receiver"]:
        monkeypatch.setattr(f"azure.servicebus._servicebus_{module}.time", SimpleNamespace(**vars(time) | {"sleep": lambda _: None}))


def subscribe(admin, topic, name, condition, action=None, **properties):
    """Creates a subscription whose only rule is named `r`. Returns the name of its queue."""
    admin.create_subscription(topic, name, **properties)
    admin.create_rule(topic, name, "r", filter=SqlRuleFilter(condition), action=action and SqlRuleAction(action))
    admin.delete_rule(topic, name, "$Default")
    return f"{topic}/subscriptions/{name}"


def send(client, entity, *bodies, **properties):
    with client.get_queue_sender(entity) as sender:
        for body in bodies:
            sender.send_messages(ServiceBusMessage(body, **properties) if isinstance(body, str | bytes) else body)


def receive(receiver, count=1):
    """Waits for exactly this many messages, and leaves the link without credit."""
    messages = []
    wait_for(lambda: messages.extend(receiver.receive_messages(count - len(messages), max_wait_time=10)) or len(messages) == count, messages, 30)
    return messages


def peek(receiver, at_least=0):
    """Forwarded messages and further copies arrive after their send, so this can wait for them."""
    return wait_for(lambda: len(it := receiver.peek_messages(250, sequence_number=1)) >= at_least and [it], f"fewer than {at_least} messages")[0]


def texts(messages):
    return [str(it) for it in messages]
