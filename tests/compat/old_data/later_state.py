"""Fills a cluster with the state that the feature levels 7 to 12 add, and reads it."""

import json
from datetime import UTC, datetime
from typing import Any

from azure.servicebus import ServiceBusMessage
from azure.servicebus.management import CorrelationRuleFilter, SqlRuleAction, SqlRuleFilter
from azure.storage.queue import CorsRule
from google.pubsub_v1 import SchemaServiceClient
from google.pubsub_v1.services.schema_service.transports import SchemaServiceGrpcTransport
from protocols import azure, sqs
from servicebus_helpers import admin_client, bus_client, receive, send

from . import full_state
from .basic_state import create
from .contents import PROJECT, Json, pubsub, registry
from .nodes import ADMIN, Nodes

# The topic of the subscription has no messages, so nothing is sent there.
PUSH_HOST = "127.77.0.1:6649"
LOCK = {"queue": "accounts", "key": b"ann", "token": 77}
SUBSCRIPTIONS = [f"{PROJECT}/subscriptions/ps-exact", f"{PROJECT}/subscriptions/ps-detached", "projects/other/subscriptions/ps-push"]
JOURNALED_PARTITIONS = 6


def bus_address(nodes: Nodes, node: int = 1) -> str:
    return f"Endpoint=sb://{nodes.address('amqp', node)};SharedAccessKeyName=dev;SharedAccessKey=dev;UseDevelopmentEmulator=true"


def pubsub_schemas(nodes: Nodes) -> Any:
    return SchemaServiceClient(transport=SchemaServiceGrpcTransport(channel=pubsub(nodes)[0].transport.grpc_channel))


def write_topics(nodes: Nodes) -> None:
    create(nodes, "stamped", "message.timestamp.type=LogAppendTime max.message.bytes=32MiB cleanup.policy=")
    nodes.produce("stamped", ["has the time of its append"])
    create(nodes, "journaled", partitions=JOURNALED_PARTITIONS)
    with Nodes(nodes.program, nodes.home.with_name("source")) as source:
        source.start([1])
        create(source, "imported", replicas=1)
        source.produce("imported", [f"imported {number}" for number in range(10)])
        source.run("topic delete-records imported --partition 0 --before 4")
        nodes.run(f"import kafka --from {source.address('kafka')} --topics imported")
    registry(nodes, "/mode/imported-value", "PUT", {"mode": "IMPORT"})
    registry(nodes, "/subjects/imported-value/versions", "POST", {"schema": '"long"', "id": 700, "version": 7})
    registry(nodes, "/mode/imported-value", "PUT", {"mode": "READONLY"})


def write_queues(nodes: Nodes) -> None:
    create(nodes, "bounded")
    settings = "max.priority=3 max.length=2 overflow=bury active.workers=one max.deliveries=unlimited worker.timeout=12h dead.letters=failures"
    nodes.run(f"queue create bounded {ADMIN} " + " ".join(f"--set {it}" for it in settings.split()))
    for priority in range(3):
        nodes.produce("bounded", [f"priority {priority}"], f"--header duramen-priority={priority}")
    full_state.receive(nodes, "bounded")

    create(nodes, "accounts")
    nodes.run("queue create accounts --set sessions=on")
    nodes.produce("accounts", ["ann:1", "bob:1", "ann:2"], "--key-separator :")
    nodes.call("Session", "AcceptSession", **LOCK, lease_ms=full_state.LEASE_MS)
    nodes.call("Session", "SetSessionState", lock=LOCK, state=b"balance 5", sequence=1)
    assert nodes.call("Session", "ReceiveFromSession", lock=LOCK, max_messages=1, max_wait_ms=5000).received.messages


def write_service_bus(nodes: Nodes) -> Json:
    """Returns the sequence number of a deferred message."""
    admin = admin_client(bus_address(nodes))
    admin.create_queue("bus-jobs", requires_duplicate_detection=True, user_metadata="payments")
    admin.create_queue("bus-sessions", requires_session=True)
    admin.create_queue("bus-inbox")
    admin.create_topic("bus-events")
    admin.create_subscription("bus-events", "large", forward_to="bus-inbox")
    admin.create_rule("bus-events", "large", "amount", filter=SqlRuleFilter("amount > 100"), action=SqlRuleAction("SET checked = 1"))
    admin.create_subscription("bus-events", "refunds", forward_dead_lettered_messages_to="bus-inbox")
    admin.create_rule("bus-events", "refunds", "label", filter=CorrelationRuleFilter(label="refund"))
    for subscription in ["large", "refunds"]:
        admin.delete_rule("bus-events", subscription, "$Default")
    with bus_client(bus_address(nodes)) as client:
        send(client, "bus-events", "old refund", subject="refund", application_properties={"amount": 500})
        later = ServiceBusMessage("scheduled", scheduled_enqueue_time_utc=datetime(2200, 1, 1, tzinfo=UTC))
        send(client, "bus-jobs", later, "deferred", "dead")
        send(client, "bus-jobs", "once", "twice", message_id="same")
        with client.get_queue_receiver("bus-jobs") as receiver:
            deferred, dead = receive(receiver, 2)
            receiver.defer_message(deferred)
            receiver.dead_letter_message(dead, reason="invalid")
        send(client, "bus-sessions", "step 2", session_id="order-1")
        with client.get_queue_receiver("bus-sessions", session_id="order-1") as receiver:
            receiver.session.set_state("after step 1")
    return {"deferred": deferred.sequence_number}


def write_amqp(nodes: Nodes) -> None:
    registry(nodes, "/api/definitions", "POST", {"vhosts": [{"name": "eu"}]})
    with full_state.amqp(nodes, "eu") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
        channel.exchange_declare("front", "fanout", durable=True)
        channel.exchange_bind("later", "front")
        channel.queue_declare("mail", durable=True, arguments={"x-max-length": 9, "x-single-active-consumer": True})
        for key in range(200):
            channel.queue_bind("mail", "later", str(key))
        channel.basic_publish("front", "199", b"old mail", mandatory=True)


def write_clouds(nodes: Nodes) -> None:
    amazon = sqs.connect(nodes.address("sqs"))
    url = amazon.create_queue(QueueName="sqs-ticks.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"})["QueueUrl"]
    for body in ["first", "first", "second"]:
        amazon.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="series")
    assert len(amazon.receive_message(QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=43_200)["Messages"]) == 2

    azure.connect(nodes.address("azure")).set_service_properties(cors=[CorsRule(["*"], ["GET"])])

    publisher, subscriber = pubsub(nodes)
    definition = json.dumps({"type": "record", "name": "R", "fields": [{"name": "a", "type": "string"}]})
    schema = pubsub_schemas(nodes).create_schema(parent=PROJECT, schema_id="ps-schema", schema={"type_": "AVRO", "definition": definition})
    typed, other = f"{PROJECT}/topics/ps-typed", "projects/other/topics/ps-typed"
    publisher.create_topic({"name": typed, "schema_settings": {"schema": schema.name, "encoding": "JSON"}})
    publisher.create_topic(name=other)
    exact, detached, pushed = SUBSCRIPTIONS
    subscriber.create_subscription({"name": exact, "topic": typed, "enable_exactly_once_delivery": True, "enable_message_ordering": True})
    subscriber.create_subscription(name=detached, topic=typed)
    publisher.detach_subscription({"subscription": detached})
    subscriber.create_subscription(name=pushed, topic=other, push_config={"push_endpoint": f"http://{PUSH_HOST}/"})
    publisher.publish(topic=typed, messages=[{"data": b'{"a":"x"}', "ordering_key": "k"}])


def fill_journal(nodes: Nodes) -> None:
    """Writes to several partitions at once, so that they share a sync."""
    for number in range(5):
        lines = [json.dumps({"partition": it, "value": f"in the journal {number}"}) for it in range(JOURNALED_PARTITIONS)]
        nodes.produce("journaled", lines, "--format records")


def write(nodes: Nodes) -> Json:
    write_topics(nodes)
    write_queues(nodes)
    write_amqp(nodes)
    write_clouds(nodes)
    return write_service_bus(nodes)


def later_entities(nodes: Nodes) -> Json:
    """Returns the state that topics and queues do not show, and what listeners make of their labels."""
    admin = admin_client(bus_address(nodes))
    publisher, subscriber = pubsub(nodes)
    topology = registry(nodes, "/api/definitions")
    subscriptions = [it for project in [PROJECT, "projects/other"] for it in subscriber.list_subscriptions(project=project) if it.name in SUBSCRIPTIONS]
    (rule,) = admin.list_rules("bus-events", "large")
    jobs = admin.get_queue("bus-jobs")
    return {
        "amqp": {kind: topology[kind] for kind in ["vhosts", "exchanges", "bindings"]},
        "mode": registry(nodes, "/mode/imported-value"),
        "pubsub": [[it.topic, it.detached, it.enable_exactly_once_delivery, it.push_config.push_endpoint] for it in subscriptions],
        "pubsub schema": pubsub_schemas(nodes).get_schema(name=publisher.get_topic(topic=subscriptions[0].topic).schema_settings.schema).definition,
        "azure": [it.allowed_methods for it in azure.connect(nodes.address("azure")).get_service_properties()["cors"]],
        "service bus": [jobs.requires_duplicate_detection, jobs.user_metadata, rule.filter.sql_expression, rule.action.sql_expression],
    }
