"""Replays the calls that the Service Bus transports of NServiceBus and MassTransit make, as read from their sources.

The frameworks themselves do not run here. Python's client makes the ordinary calls, and a minimal client those in transactions.
"""

# pytest finds the imported fixtures by their names.
# ruff: noqa: F401, F811

import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from amqp1 import ACCEPTED, BATCH, NULL, batch, binary, described, mapped, section, symbol, text, timestamp
from azure.core.exceptions import ResourceExistsError, ResourceNotFoundError
from azure.servicebus import ServiceBusMessage
from azure.servicebus.exceptions import MessageNotFoundError
from azure.servicebus.management import FalseRuleFilter
from servicebus_helpers import peek, receive, texts, without_client_pauses
from test_servicebus_guards import cluster, connect, root
from test_servicebus_transactions import attach_coordinator, complete, declare, end, lock, manage

pytestmark = pytest.mark.timeout(90)
FIVE_MINUTES = timedelta(minutes=5)
TYPES = "NServiceBus.EnclosedMessageTypes"
RETRIES = "NServiceBus.Retries"


@pytest.fixture
def prefix():
    """Keeps the entities of the tests apart. A subscription's name has only 50 characters."""
    return f"Shop{uuid.uuid4().hex[:6]}"


class NServiceBusEndpoint:
    """An endpoint with installers, whose sends are atomic with its receive."""

    def __init__(self, user, name):
        self.admin = user.admin
        self.name = name
        self.error = f"{name}.error"
        with pytest.raises(ResourceNotFoundError):
            self.admin.get_queue("$nservicebus-verification-queue")
        for queue in [self.name, self.error]:
            with suppress(ResourceExistsError):
                self.admin.create_queue(
                    queue, lock_duration=FIVE_MINUTES, max_delivery_count=2**31 - 1, max_size_in_megabytes=5120, enable_batched_operations=True
                )

    def subscribe(self, topic):
        with suppress(ResourceExistsError):
            self.admin.create_topic(topic, max_size_in_megabytes=5120, enable_batched_operations=True, enable_partitioning=False)
        with suppress(ResourceExistsError):
            self.admin.create_subscription(
                topic,
                self.name,
                forward_to=self.name,
                user_metadata=self.name,
                lock_duration=FIVE_MINUTES,
                max_delivery_count=2**31 - 1,
                dead_lettering_on_filter_evaluation_exceptions=False,
            )

    def subscribe_by_rule(self, peer, topic, event):
        """All events share one topic. The default rule matches nothing, and the rules for events are added over AMQP."""
        self.subscribe(topic)
        self.admin.delete_rule(topic, self.name, "$Default")
        self.admin.create_rule(topic, self.name, "$default", filter=FalseRuleFilter())
        description = mapped({"sql-filter": mapped({"expression": text(f"[{TYPES}] LIKE '%{event}%'")}), "sql-rule-action": NULL})
        rule = {"rule-name": text(event), "rule-description": description}
        assert b"OK" in manage(peer, f"{topic}/Subscriptions/{self.name}", None, "add-rule", rule)


def nservicebus_message(body, headers, due=None):
    annotations = {"x-opt-via-partition-key": text("incoming")}
    if due:
        annotations["x-opt-scheduled-enqueue-time"] = timestamp(due)
    properties = described(0x73, text(str(uuid.uuid4())), NULL, NULL, NULL, text("replies"), text("correlation"), symbol("application/json"))
    application = mapped({name: text(value) for name, value in headers.items()})
    return section(0x72, mapped(annotations, symbol)) + properties + section(0x74, application) + section(0x75, binary(body.encode()))


def handle(peer, sends, delivery=0, fail=False):
    """Sends a batch to each destination, completes the incoming message, and ends the transaction."""
    coordinator = attach_coordinator(peer)
    transaction = declare(peer, coordinator)
    for destination, messages in sends.items():
        peer.send(peer.attach(destination), batch(messages), BATCH, transaction)
    complete(peer, transaction, delivery)
    assert ACCEPTED in end(peer, coordinator, transaction, fail)


def test_nservicebus_installs_twice_and_sends_and_publishes_with_its_receive(root, connect, prefix):
    event = f"{prefix}.Messages.OrderPlaced"
    for _ in range(2):
        sales, billing, shipping = (NServiceBusEndpoint(root, f"{prefix}.{it}") for it in ["Sales", "Billing", "Shipping"])
        billing.subscribe(event)
        shipping.subscribe(event)
    root.send(sales.name, "place")
    peer = connect(root.token)
    lock(peer, sales.name)
    events = [nservicebus_message(f"placed {it}", {TYPES: event}) for it in range(2)]
    sends = {event: events, billing.name: [nservicebus_message("bill", {TYPES: "Bill"})]}
    handle(peer, sends, fail=True)
    handle(peer, sends)
    assert sorted(texts(root.messages(billing.name, 3))) == ["bill", "placed 0", "placed 1"]
    assert texts(root.messages(shipping.name, 2)) == ["placed 0", "placed 1"]
    assert root.messages(sales.name) == []

    root.admin.delete_subscription(event, shipping.name)
    root.send(event, "later")
    assert texts(root.messages(billing.name, 4))[-1] == "later"
    assert len(root.messages(shipping.name)) == 2


def test_nservicebus_selects_events_of_one_topic_by_rules(root, connect, prefix):
    billing, bundle = NServiceBusEndpoint(root, f"{prefix}.Billing"), f"{prefix}-bundle-1"
    billing.subscribe_by_rule(connect(root.token), bundle, "Shop.OrderPlaced")
    for event in ["Shop.OrderShipped", "Shop.OrderPlaced"]:
        root.send(bundle, event, application_properties={TYPES: f"{event}, Shop, Version=1.0.0.0;Shop.IEvent, Shop"})
    assert texts(root.messages(billing.name, 1)) == ["Shop.OrderPlaced"]


def test_nservicebus_retries_at_once_then_later_and_then_uses_its_error_queue(root, connect, prefix):
    sales = NServiceBusEndpoint(root, f"{prefix}.Sales")
    root.send(sales.name, "place")
    with root.connect() as client, client.get_queue_receiver(sales.name) as receiver:
        for count in range(3):
            (message,) = receive(receiver)
            assert message.delivery_count == count
            receiver.abandon_message(message)

    peer = connect(root.token)
    lock(peer, sales.name)
    due = time.time() + 1
    handle(peer, {sales.name: [nservicebus_message("place", {RETRIES: "1"}, due)]})
    peer = connect(root.token)
    (retried,) = lock(peer, sales.name)
    assert RETRIES.encode() in retried and time.time() >= due - 0.001

    handle(peer, {sales.error: [nservicebus_message("place", {"NServiceBus.FailedQ": sales.name})]})
    (failed,) = root.messages(sales.error, 1)
    assert (str(failed), failed.application_properties[b"NServiceBus.FailedQ"]) == ("place", sales.name.encode())
    assert root.messages(sales.name) == []


class MassTransitBus:
    """Gets each entity, and creates it if it is missing."""

    LIFETIMES = {"auto_delete_on_idle": timedelta(days=427), "default_message_time_to_live": timedelta(days=366), "enable_batched_operations": True}
    DELIVERY = LIFETIMES | {"dead_lettering_on_message_expiration": True, "lock_duration": FIVE_MINUTES, "max_delivery_count": 5}

    def __init__(self, user):
        self.admin = user.admin
        self.endpoint = user.endpoint

    def queue(self, name, **properties):
        try:
            return self.admin.get_queue(name)
        except ResourceNotFoundError:
            return self.admin.create_queue(name, **self.DELIVERY | properties)

    def topic(self, name):
        try:
            return self.admin.get_topic(name)
        except ResourceNotFoundError:
            return self.admin.create_topic(name, **self.LIFETIMES)

    def forward(self, topic, name, target):
        self.topic(topic)
        try:
            found = self.admin.get_subscription(topic, name)
        except ResourceNotFoundError:
            found = self.admin.create_subscription(topic, name, forward_to=target, **self.DELIVERY)
        # Otherwise each start would update the subscription.
        assert found.forward_to.removeprefix(self.endpoint).strip("/") == target


def masstransit_message(body, **properties):
    return ServiceBusMessage(body, content_type="application/vnd.masstransit+json", message_id=uuid.uuid4().hex, **properties)


def test_masstransit_installs_twice_and_publishes_through_the_topics_of_interfaces(root, prefix):
    bus, event, interface = MassTransitBus(root), f"{prefix}.Contracts/OrderPlaced", f"{prefix}.Contracts/IOrderEvent"
    billing, audit = f"{prefix}-billing", f"{prefix}-audit"
    for _ in range(2):
        for queue, topic in {billing: event, audit: interface}.items():
            bus.queue(queue)
            bus.forward(topic, queue, queue)
        bus.forward(event, f"IOrderEvent-{prefix}.Contracts", interface)
    root.send(event, masstransit_message("placed"))
    root.send(billing, masstransit_message("bill"))
    assert sorted(texts(root.messages(billing, 2))) == ["bill", "placed"]
    (audited,) = root.messages(audit, 1)
    assert (str(audited), audited.content_type) == ("placed", "application/vnd.masstransit+json")
    # The client for .NET computes a long time to live from these.
    times = audited.raw_amqp_message.properties
    assert timedelta(milliseconds=times.absolute_expiry_time - times.creation_time) == timedelta(days=366)


def test_masstransit_gets_a_response_in_its_temporary_queue(root, prefix):
    replies = MassTransitBus(root).queue(f"host_{prefix}_bus_{uuid.uuid4().hex[:26]}", auto_delete_on_idle=FIVE_MINUTES)
    assert replies.auto_delete_on_idle == FIVE_MINUTES
    root.send(replies.name, masstransit_message("accepted", time_to_live=timedelta(seconds=30)))
    assert texts(root.messages(replies.name)) == ["accepted"]


def test_masstransit_schedules_and_cancels_a_publish(root, prefix):
    bus, event, billing = MassTransitBus(root), f"{prefix}.Contracts/OrderExpired", f"{prefix}-billing"
    bus.queue(billing)
    bus.forward(event, billing, billing)
    with root.connect() as client, client.get_topic_sender(event) as sender:
        (number,) = sender.schedule_messages(masstransit_message("cancelled"), datetime.now(UTC) + timedelta(hours=1))
        sender.schedule_messages(masstransit_message("expired"), datetime.now(UTC) + timedelta(seconds=1))
        sender.cancel_scheduled_messages(number)
        # This is the only error that its cancellation catches.
        with pytest.raises(MessageNotFoundError):
            sender.cancel_scheduled_messages(number)
    assert texts(root.messages(billing, 1)) == ["expired"]
    assert root.admin.get_topic_runtime_properties(event).scheduled_message_count == 0


def test_masstransit_redelivers_later_and_then_uses_its_error_queue(root, prefix):
    bus, billing = MassTransitBus(root), f"{prefix}-billing"
    fault = f"MassTransit/Fault--{prefix}.Contracts/Bill--"
    bus.queue(billing)
    root.send(billing, masstransit_message("bill"))
    with root.connect() as client, client.get_queue_receiver(billing) as receiver, client.get_queue_sender(billing) as sender:
        (first,) = receive(receiver)
        due = datetime.now(UTC) + timedelta(seconds=1)
        sender.schedule_messages(masstransit_message("bill", application_properties={"MT-Redelivery-Count": 1}), due)
        receiver.complete_message(first)
        (second,) = receive(receiver)
        assert second.application_properties == {b"MT-Redelivery-Count": 1} and datetime.now(UTC) >= due - timedelta(milliseconds=1)

        # The fault is published although it has no subscriber.
        root.send(bus.topic(fault).name, masstransit_message("fault"))
        moved = ServiceBusMessage("bill", message_id=second.message_id, time_to_live=second.time_to_live, application_properties={"MT-Reason": "fault"})
        root.send(bus.queue(f"{billing}_error").name, moved)
        receiver.complete_message(second)
        assert peek(receiver) == []
    assert [it.message_id for it in root.messages(f"{billing}_error")] == [second.message_id]
