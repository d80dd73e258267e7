"""Replays the calls that the RabbitMQ transports of NServiceBus and MassTransit make, according to their sources."""

import time

import pytest
from pika import BasicProperties as Properties
from pika.exceptions import UnroutableError
from secured import wait_for
from test_amqp import addresses
from test_amqp_management import api, call, sender  # noqa: F401

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811
QUORUM = {"x-queue-type": "quorum"}
LEVELS = 28
DELIVERY = "nsb.v2.delay-delivery"


@pytest.fixture
def channel(cluster, api, name):
    """Each test has a virtual host with its name."""
    call(api, "PUT", f"vhosts/{name}")
    yield sender(addresses(cluster)[-1], name)
    assert call(api, "DELETE", f"vhosts/{name}") == 204


def endpoint(channel, queue, durable=True, auto_delete=False, **arguments):
    """In both frameworks, a queue has a fanout exchange with its name."""
    channel.exchange_declare(queue, "fanout", durable=durable, auto_delete=auto_delete, arguments={k: v for k, v in arguments.items() if k == "x-expires"})
    channel.queue_declare(queue, durable=durable, auto_delete=auto_delete, arguments=arguments)
    channel.queue_bind(queue, queue, "")


def subscribe(channel, queue, event, base):
    for exchange in event, base:
        channel.exchange_declare(exchange, "fanout", durable=True)
    channel.exchange_bind(base, event)
    channel.exchange_bind(queue, base)


def receive(channel, queue):
    return wait_for(lambda: (found := channel.basic_get(queue))[0] and found)


def move(channel, source, exchange, key="", **headers):
    """Publishes the next message again, and then acknowledges it."""
    method, properties, body = receive(channel, source)
    properties.headers = (properties.headers or {}) | headers
    channel.basic_publish(exchange, key, body, properties)
    channel.basic_ack(method.delivery_tag)


def level(number):
    return f"nsb.v2.delay-level-{number:02}" if number >= 0 else DELIVERY


def install_delays(channel):
    """A routing key has a word for each bit of a delay. A 1 leads through the queue of that level, and a 0 past it."""
    for number in range(-1, LEVELS):
        channel.exchange_declare(level(number), "topic", durable=True)
    for number in range(LEVELS):
        waiting = {"x-message-ttl": 1000 << number, "x-dead-letter-exchange": level(number - 1)}
        safe = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
        channel.queue_declare(level(number), durable=True, arguments=QUORUM | waiting | safe)
        higher = "*." * (LEVELS - 1 - number)
        channel.queue_bind(level(number), level(number), f"{higher}1.#")
        channel.exchange_bind(level(number - 1), level(number), f"{higher}0.#")


def test_nservicebus(api, channel, name):
    assert call(api, "GET", "overview")["product_version"].startswith("4.")
    assert {"name": "stream_queue", "state": "enabled"} in call(api, "GET", "feature-flags")
    # Versions without a management client probe in this way.
    channel.queue_declare("probe", durable=True, arguments={"x-queue-type": "stream"})
    install_delays(channel)
    for queue in "Sales", "error":
        endpoint(channel, queue, **QUORUM)
    channel.exchange_bind("Sales", DELIVERY, "#.Sales")
    subscribe(channel, "Sales", "Shop:OrderPlaced", "Shop:IOrderEvent")

    def limit():
        queue = call(api, "GET", f"queues/{name}/Sales")
        return queue["delivery_limit"], queue["policy"], queue["effective_policy_definition"], queue["arguments"]

    assert limit() == (20, None, {}, QUORUM)
    for asked, shown in (-1, "unlimited"), (100_000, 100_000):
        policy = {"pattern": "Sales", "apply-to": "quorum_queues", "priority": 100, "definition": {"delivery-limit": asked}}
        call(api, "PUT", f"policies/{name}/nsb.Sales.delivery-limit", policy)
        assert limit() == (shown, "nsb.Sales.delivery-limit", {"delivery-limit": asked}, QUORUM)

    channel.basic_publish("Sales", "", "command", Properties(message_id="1", delivery_mode=2), mandatory=True)
    with pytest.raises(UnroutableError):
        channel.basic_publish(DELIVERY, "Missing", "command", mandatory=True)
    for attempt in range(25):
        method, properties, _ = receive(channel, "Sales")
        assert (properties.headers or {}).get("x-delivery-count", 0) == attempt
        channel.basic_reject(method.delivery_tag, requeue=True)
    start = time.monotonic()
    move(channel, "Sales", level(1), ".".join([*f"{3:0{LEVELS}b}", "Sales"]))
    move(channel, "Sales", "error", **{"NServiceBus.FailedQ": "Sales"})
    assert time.monotonic() - start >= 3
    _, properties, body = receive(channel, "error")
    assert (body, properties.message_id, properties.headers["NServiceBus.FailedQ"]) == (b"command", "1", "Sales")
    channel.basic_publish("Shop:OrderPlaced", "", "event")
    assert receive(channel, "Sales")[2] == b"event"


def test_masstransit(channel):
    endpoint(channel, "host_bus_1", durable=False, auto_delete=True, **{"x-expires": 60_000})
    endpoint(channel, "orders", **QUORUM, **{"x-quorum-initial-group-size": 3})
    subscribe(channel, "orders", "Shop:OrderPlaced", "Shop:IOrderEvent")
    properties = Properties(message_id="1", delivery_mode=2, content_type="application/vnd.masstransit+json", headers={"publishId": "1"})
    channel.basic_publish("Shop:OrderPlaced", "", "event", properties)
    channel.basic_publish("host_bus_1", "", "response", properties)
    assert receive(channel, "host_bus_1")[2] == b"response"

    channel.exchange_declare("orders_delay", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    channel.exchange_bind("orders", "orders_delay")
    start = time.monotonic()
    move(channel, "orders", "orders_delay", **{"x-delay": 1000, "MT-Redelivery-Count": 1})
    endpoint(channel, "orders_error", **QUORUM, **{"x-quorum-initial-group-size": 3})
    move(channel, "orders", "orders_error", **{"MT-Reason": "fault"})
    assert time.monotonic() - start >= 1
    _, properties, body = receive(channel, "orders_error")
    assert (body, properties.headers["MT-Redelivery-Count"], properties.headers["MT-Reason"]) == (b"event", 1, "fault")
