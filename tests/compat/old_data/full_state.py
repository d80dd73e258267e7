"""Fills a cluster with the state that the feature levels 1 to 6 add."""

import json
from typing import Any

import pika
from confluent_kafka import Consumer, Producer, TopicPartition
from protocols import azure, sqs
from secured import PATIENCE, wait_for

from .basic_state import CENTURY_MS, SMALL_SEGMENTS, append, batch, coordinator, create, join, padded, partition
from .contents import PROJECT, Json, explicit, pubsub, registry
from .nodes import ADMIN, Nodes

COMPACT = f"cleanup.policy=compact {SMALL_SEGMENTS} min.cleanable.dirty.ratio=0.01 delete.retention.ms={CENTURY_MS}"
TRANSACTIONS = 800
OPEN_TRANSACTION_MS = 20_000
LEASE_MS = 12 * 3_600_000
YEAR_2200_MS = 7_258_118_400_000


def kafka(nodes: Nodes, **settings: Any) -> Json:
    common = {"bootstrap.servers": nodes.address("kafka"), "log_level": 0}
    return common | {name.replace("_", "."): value for name, value in settings.items()}


def keyed(count: int, prefix: str = "k") -> list[bytes]:
    """Returns batches of one record, with ten different keys."""
    return [
        batch([{"key": f"{prefix}{it % 10}".encode(), "value": str(it).encode().ljust(1000, b".")}])
        for it in range(count)
    ]


def keys(nodes: Nodes, topic: str) -> list[str]:
    return [record["key"] for record in nodes.json_lines(f"consume {topic}")]


def write_topics(nodes: Nodes) -> None:
    create(nodes, "cut", SMALL_SEGMENTS)
    append(nodes, "cut", padded(20))
    nodes.run("topic delete-records cut --partition 0 --before 42")
    create(nodes, "grown", "label.team=payments", replicas=2)
    nodes.produce("grown", ["first"])
    nodes.run("topic alter grown --partitions 3 --yes")
    nodes.produce("grown", ["added"], "--partition 2")
    nodes.run("topic alter grown --replicas 3")
    wait_for(lambda: all(len(it["in_sync"]) == 3 for it in nodes.json("topic describe grown")["partitions"]))

    for topic, settings in [("compacted", ""), ("tombstones-expired", "delete.retention.ms=0")]:
        create(nodes, topic, f"{COMPACT} {settings}")
        append(nodes, topic, [*keyed(100, "old"), batch([{"key": b"old3", "value": None}]), *keyed(150)])
        wait_for(lambda: keys(nodes, topic).count("old3") == (0 if settings else 1))
    nodes.run(f"topic alter tombstones-expired --config delete.retention.ms={CENTURY_MS}")


def begin(nodes: Nodes, name: str, timeout_ms: int = 60_000) -> Producer:
    producer = Producer(
        kafka(nodes, transactional_id=name, transaction_timeout_ms=timeout_ms, linger_ms=0, retry_backoff_ms=5)
    )
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    return producer


def write_changelog(nodes: Nodes) -> None:
    """Writes as Kafka Streams does: each transaction has a value and an offset. A fifth is aborted."""
    create(nodes, "changelog", COMPACT)
    consumer = Consumer(kafka(nodes, group_id="streams"))
    producer = begin(nodes, "streams-0_0")
    for number in range(TRANSACTIONS):
        is_tombstone = number == 506
        producer.produce(
            "changelog", None if is_tombstone else f"count {number}", "k0" if is_tombstone else f"k{1 + number % 19}"
        )
        if number % 51 == 0:
            position = [TopicPartition("segments", 0, number // 51)]
            producer.send_offsets_to_transaction(position, consumer.consumer_group_metadata(), PATIENCE)
        producer.flush(PATIENCE)
        (producer.abort_transaction if number % 5 == 0 else producer.commit_transaction)(PATIENCE)
        producer.begin_transaction()
    consumer.close()
    wait_for(lambda: len(keys(nodes, "changelog")) < 200)


def open_transaction(nodes: Nodes) -> Producer:
    """Leaves a transaction open, with a record behind it. It times out before the data is opened."""
    producer = begin(nodes, "left-open", OPEN_TRANSACTION_MS)
    producer.produce("pending", "committed")
    producer.commit_transaction(PATIENCE)
    producer.begin_transaction()
    producer.produce("pending", "never committed")
    producer.flush(PATIENCE)
    nodes.produce("pending", ["behind the open transaction"])
    assert nodes.run("consume pending") == "committed\n"
    return producer


def write_groups(nodes: Nodes) -> None:
    for protocol in ["classic", "consumer"]:
        settings = {"group_protocol": protocol, "auto_offset_reset": "earliest", "enable_auto_commit": False}
        consumer = Consumer(kafka(nodes, group_id=f"kafka-{protocol}", group_instance_id="static-1", **settings))
        consumer.subscribe(["segments"])
        wait_for(lambda: consumer.poll(0.1) is not None)
        consumer.commit(offsets=[TopicPartition("segments", 0, 11, protocol)], asynchronous=False)
        consumer.close()

    create(nodes, "invoices")
    nodes.run("group reset pipeline --topic segments --to-earliest")
    _stream, grant = join(nodes, "pipeline", "segments")
    offsets = [{"partition": grant.partition, "since": grant.since, "from_offset": 0, "to_offset": 5}]
    outputs = [{"topic": "invoices", "record": {"value": b"invoice"}}]
    node = coordinator(nodes, "pipeline")
    nodes.call(
        "Group", "CommitWithOutputs", node, group="pipeline", member_id="member-1", offsets=offsets, outputs=outputs
    )


def receive(nodes: Nodes, queue: str, count: int = 1) -> list[bytes]:
    """Leases messages, and returns their receipts."""
    receipts: list[bytes] = []

    def poll() -> bool:
        fields = {
            "max_messages": count - len(receipts),
            "max_wait_ms": 1000,
            "lease_ms": LEASE_MS,
            "worker": "old-worker",
        }
        receipts.extend(it.receipt for it in nodes.call("Queue", "Receive", queue=queue, **fields).messages)
        return len(receipts) == count

    wait_for(poll, queue)
    return receipts


def settle(nodes: Nodes, queue: str, receipt: bytes, output: str = "", **fields: Any) -> None:
    """Settles a message. `output` is the topic of an output."""
    outputs = [{"topic": output, "record": {"key": b"result", "value": f"from {queue}".encode()}}] if output else []
    settled = nodes.call(
        "Queue", "Settle", queue=queue, settlements=[{"receipt": receipt, "outputs": outputs, **fields}]
    )
    assert list(settled.results) == [1], "the settlement was not accepted"


def write_queues(nodes: Nodes) -> Json:
    """Returns the receipt of a leased message."""
    for topic in ["jobs", "results", "failures", "ordered"]:
        create(nodes, topic)
    nodes.run("queue create jobs --set dead.letters=failures --set dedup.window=1h")
    nodes.produce("jobs", ["delayed"], f"--deliver-at {YEAR_2200_MS}")
    nodes.produce("jobs", ["once", "twice"], "--header message-id=same")
    nodes.produce("jobs", [f"job {number}" for number in range(12)])
    done, with_output, rejected, redriven, retried, released, leased = receive(nodes, "jobs", 7)
    settle(nodes, "jobs", done)
    settle(nodes, "jobs", with_output, "results")
    settle(nodes, "jobs", redriven, outcome="OUTCOME_REJECT")
    nodes.run("dlq redrive jobs")
    settle(nodes, "jobs", rejected, outcome="OUTCOME_REJECT", error="no such account")
    settle(nodes, "jobs", retried, outcome="OUTCOME_RETRY", error="try later", duration_ms=0)
    settle(nodes, "jobs", released, outcome="OUTCOME_RELEASE")

    nodes.run("queue create ordered --topic ordered=3 --topic empty --set order=key --set", "filter=key != 'skipped'")
    nodes.produce("ordered", ["skipped:0", "a:1", "a:2"], "--key-separator :")
    settle(nodes, "ordered", *receive(nodes, "ordered"), outcome="OUTCOME_REJECT", error="poison")
    nodes.run("queue create deleted-queue --topic plain")
    nodes.run("queue delete deleted-queue")

    # Compaction has passed the entries with outputs, and waits for a dead letter.
    create(nodes, "profiles", COMPACT)
    nodes.run("queue create profiles")
    append(nodes, "profiles", keyed(150))
    for number, receipt in enumerate(receive(nodes, "profiles", 150)):
        fields = {"outcome": "OUTCOME_REJECT", "error": "invalid"} if number == 140 else {"output": "results"}
        settle(nodes, "profiles", receipt, **fields)
    append(nodes, "profiles", keyed(70))
    wait_for(lambda: len(keys(nodes, "profiles")) < 150)

    # Retention has copied a dead letter forward.
    create(nodes, "carried", f"{SMALL_SEGMENTS} retention.hold.bytes=0")
    nodes.run("queue create carried")
    nodes.produce("carried", ["older than the log"])
    settle(nodes, "carried", *receive(nodes, "carried"), outcome="OUTCOME_REJECT", error="kept")
    append(nodes, "carried", padded(30))
    nodes.run("topic alter carried --config retention.bytes=100KiB")
    wait_for(lambda: partition(nodes, "carried")["log_start_offset"] > 0)
    nodes.run("topic alter carried --config retention.bytes=-1")

    # The destination of an output is only on the node that is killed first.
    create(nodes, "on-node-3", replicas=1)
    if (node := nodes.leader("on-node-3")) != 3:
        nodes.run(f"topic move on-node-3 --partition 0 --from {node} --to 3")
    create(nodes, "unsent")
    nodes.run("queue create unsent")
    nodes.produce("unsent", ["has an output"])
    return {"receipt": leased.hex()}


def leave_output_unsent(nodes: Nodes) -> None:
    settle(nodes, "unsent", *receive(nodes, "unsent"), "on-node-3")
    assert nodes.json("queue describe unsent")["partitions"][0]["outbox_bytes"] > 0


def amqp(nodes: Nodes, virtual_host: str = "/") -> pika.BlockingConnection:
    host, port = nodes.address("amqp").split(":")
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), virtual_host))


def write_entities(nodes: Nodes) -> None:
    with amqp(nodes) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("shop", "topic", durable=True)
        channel.exchange_declare("shop-dead", "fanout", durable=True)
        channel.exchange_declare("shop-headers", "headers", durable=True, arguments={"alternate-exchange": "shop"})
        channel.queue_declare("amqp-dead", durable=True)
        channel.queue_declare(
            "amqp@orders", durable=True, arguments={"x-dead-letter-exchange": "shop-dead", "x-max-priority": 2}
        )
        channel.queue_bind("amqp-dead", "shop-dead")
        channel.queue_bind("amqp@orders", "shop", "order.#")
        channel.queue_bind("amqp-dead", "shop-headers", arguments={"x-match": "all", "kind": "audit"})
        channel.basic_publish("shop", "order.new", b"old order", pika.BasicProperties(headers={"count": 3}, priority=1))

    amazon = sqs.connect(nodes.address("sqs"))
    dead = amazon.create_queue(QueueName="sqs-dead")["QueueUrl"]
    arn = amazon.get_queue_attributes(QueueUrl=dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    attributes = {
        "VisibilityTimeout": "77",
        "RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 3}),
    }
    url = amazon.create_queue(QueueName="sqs-jobs", Attributes=attributes, tags={"team": "payments"})["QueueUrl"]
    amazon.send_message(
        QueueUrl=url, MessageBody="old job", MessageAttributes={"n": {"DataType": "Number", "StringValue": "1"}}
    )
    url = amazon.create_queue(QueueName="sqs-ordered.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    amazon.send_message(QueueUrl=url, MessageBody="first", MessageGroupId="a", MessageDeduplicationId="1")

    microsoft = azure.connect(nodes.address("azure"))
    microsoft.create_queue("azure-jobs", metadata={"team": "payments"}).send_message("old job", time_to_live=-1)

    publisher, subscriber = pubsub(nodes)
    topic, dead = (f"{PROJECT}/topics/{name}" for name in ["ps-events", "ps-dead"])
    publisher.create_topic({"name": topic, "labels": {"team": "payments"}})
    publisher.create_topic(name=dead)
    name, policy = f"{PROJECT}/subscriptions/ps-worker", {"dead_letter_topic": dead, "max_delivery_attempts": 5}
    fields = {"filter": 'attributes.kind = "order"', "labels": {"tier": "gold"}, "dead_letter_policy": policy}
    subscriber.create_subscription({"name": name, "topic": topic, **fields})
    publisher.publish(topic=topic, messages=[{"data": b"old event", "attributes": {"kind": "order"}}])
    subscriber.create_snapshot(name=f"{PROJECT}/snapshots/ps-snapshot", subscription=name)


def write_schemas(nodes: Nodes) -> None:
    def register(subject: str, **schema: Any) -> None:
        registry(nodes, f"/subjects/{subject}/versions", "POST", schema)

    fields = [{"name": "id", "type": "long"}, {"name": "note", "type": "string", "default": ""}]
    for count in [1, 2]:
        register("order-value", schema=json.dumps({"type": "record", "name": "Order", "fields": fields[:count]}))
    references = [{"name": "Order", "subject": "order-value", "version": 2}]
    register("orders-value", schema='{"type": "array", "items": "Order"}', references=references)
    register("json-value", schemaType="JSON", schema='{"type": "object"}')
    register("proto-value", schemaType="PROTOBUF", schema='syntax = "proto3"; message A { int32 a = 1; }')
    register("deleted-value", schema='"string"')
    registry(nodes, "/subjects/deleted-value", "DELETE")
    registry(nodes, "/config/order-value", "PUT", {"compatibility": "FULL"})


def write_access(nodes: Nodes) -> Json:
    """Returns the credentials of the user `shop`, and the id of its signing key."""
    for line in [
        "user create admin --admin",
        "user create shop --out shop.password",
        "user create former",
        "user delete former",
        "user key create shop --out shop.key",
        "acl add --for shop --allow read --topic pl --prefixed",
        "acl add --for shop --deny write --topic plain --host 192.0.2.1",
        "acl add --for shop --allow read --queue sqs-jobs",
        "acl add --for shop --allow write --transactional-id shop",
        "acl add --for * --allow describe --group finished",
        "quota set --for shop --produce-bytes 1000000 --requests 500",
        "quota set --client-id batch --fetch-bytes 2000000",
    ]:
        nodes.run(f"{line} {ADMIN}")
    signing = nodes.json(f"user key create shop --signing --out shop.signing {ADMIN}")["id"]
    secrets = {kind: (nodes.home / f"shop.{kind}").read_text().strip() for kind in ["password", "key", "signing"]}
    return secrets | {"signing_id": signing}


def remove_limits_by_time(nodes: Nodes) -> None:
    for topic in nodes.json("topic list"):
        if not topic["name"].startswith("_"):
            nodes.run(f"topic alter {topic['name']} --config retention.ms=-1 --config segment.ms={CENTURY_MS}")
    for queue in nodes.json("queue list"):
        if queue["topics"]:
            is_moved = explicit(queue["settings"]).get("dead.retention") == "until-copied"
            nodes.run(f"queue alter {queue['name']} --set ttl=none" + ("" if is_moved else " --set dead.retention=unlimited"))


def write(nodes: Nodes) -> Json:
    write_topics(nodes)
    write_changelog(nodes)
    create(nodes, "pending")
    write_groups(nodes)
    write_entities(nodes)
    write_schemas(nodes)
    return write_queues(nodes) | write_access(nodes)
