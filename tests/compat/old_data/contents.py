"""Reads everything that a cluster stores, as its clients see it, and compares it."""

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

import grpc
from google.pubsub_v1 import PublisherClient, SubscriberClient
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport
from protocols import azure, sqs
from secured import wait_for

from .nodes import ADMIN, Nodes

Json = dict[str, Any]
PROJECT = "projects/old"


def pick(source: Json, fields: str) -> Json:
    return {field: source.get(field) for field in fields.split()}


def explicit(settings: list[Json]) -> Json:
    return {it["name"]: it["value"] for it in settings if it["explicit"]}


def for_each(read: Callable[[str], Any], names: list[str]) -> Json:
    with ThreadPoolExecutor(4) as pool:
        return dict(zip(names, pool.map(read, names), strict=True))


def place(record: Json) -> tuple[str, int, int]:
    return record["topic"], record["partition"], record["offset"]


def topic_names(nodes: Nodes) -> list[str]:
    """Waits until all nodes list the same topics. Returns those that clients can read."""

    def agreed() -> set[str] | None:
        first, *others = [
            {it.name for it in nodes.call("Admin", "ListTopics", node).topics} for node in nodes.processes
        ]
        return first if all(other == first for other in others) else None

    return sorted(name for name in wait_for(agreed) if not name.startswith("__duramen"))


def topics(nodes: Nodes) -> Json:
    def with_offsets(name: str) -> Json | None:
        topic = nodes.json(f"topic describe {name}")
        return topic if all(it["in_sync"] for it in topic["partitions"]) else None

    def read(name: str) -> Json:
        topic = wait_for(lambda: with_offsets(name), name)
        partitions = [
            pick(it, "log_start_offset high_watermark") | {"replicas": sorted(it["replicas"])}
            for it in topic["partitions"]
        ]
        return pick(topic, "id replication_factor") | {"config": explicit(topic["config"]), "partitions": partitions}

    return for_each(read, topic_names(nodes))


def records(nodes: Nodes) -> Json:
    def read(topic: str) -> list[Json]:
        fields = "topic partition offset timestamp key key_encoding headers value value_encoding"
        return sorted((pick(it, fields) for it in nodes.json_lines(f"consume {topic}")), key=place)

    return for_each(read, topic_names(nodes))


def groups(nodes: Nodes) -> Json:
    def read(group: str) -> list[Json]:
        offsets = nodes.json(f"group export {group}")["offsets"]
        return sorted((pick(it, "topic partition offset metadata") for it in offsets), key=place)

    listed = nodes.json("group list")
    assert listed["shards_missing"] == []
    return for_each(read, [group["group"] for group in listed["groups"]])


def queues(nodes: Nodes) -> Json:
    # Only the list has the labels.
    settings = {queue["name"]: explicit(queue["settings"]) for queue in nodes.json("queue list")}

    def read(queue: str) -> Json:
        described = nodes.json(f"queue describe {queue}")
        counts = "topic partition error backlog ready leased waiting dead parked ended outbox_bytes"
        fields = "topic partition offset key headers value state deliveries failures redrives cause error"
        # The end of a lease depends on the start of the leader.
        messages = [
            pick(it, fields if it["state"] == "leased" else f"{fields} time")
            for it in nodes.json_lines(f"queue peek {queue}")
        ]
        return {
            "topics": described["topics"],
            "settings": settings[queue],
            "partitions": [pick(it, counts) for it in described["partitions"]],
            "messages": sorted(messages, key=place),
        }

    return for_each(read, list(settings))


def registry(nodes: Nodes, path: str, method: str = "GET", body: Json | None = None) -> Any:
    data = json.dumps(body).encode() if body else None
    request = Request(
        f"http://{nodes.address('http')}{path}", data, {"Content-Type": "application/json"}, method=method
    )
    with build_opener(ProxyHandler({})).open(request) as response:
        return json.load(response)


def schemas(nodes: Nodes) -> Json:
    return {
        path: registry(nodes, path) for path in ["/schemas", "/schemas?deleted=true", "/config", "/config/order-value"]
    }


def pubsub(nodes: Nodes) -> tuple[PublisherClient, SubscriberClient]:
    channel = grpc.insecure_channel(nodes.address("pubsub"), [("grpc.enable_http_proxy", 0)])
    return (
        PublisherClient(transport=PublisherGrpcTransport(channel=channel)),
        SubscriberClient(transport=SubscriberGrpcTransport(channel=channel)),
    )


def entities(nodes: Nodes) -> Json:
    """Returns what the listeners of other queue systems make of their labels."""
    amazon, microsoft, (publisher, subscriber) = (
        sqs.connect(nodes.address("sqs")),
        azure.connect(nodes.address("azure")),
        pubsub(nodes),
    )
    url = amazon.get_queue_url(QueueName="sqs-jobs")["QueueUrl"]
    subscription = subscriber.get_subscription(subscription=f"{PROJECT}/subscriptions/ps-worker")
    return {
        "sqs": amazon.get_queue_attributes(QueueUrl=url, AttributeNames=["VisibilityTimeout", "RedrivePolicy"])[
            "Attributes"
        ],
        "sqs tags": amazon.list_queue_tags(QueueUrl=url)["Tags"],
        "azure": microsoft.get_queue_client("azure-jobs").get_queue_properties().metadata,
        "pubsub topic": dict(publisher.get_topic(topic=f"{PROJECT}/topics/ps-events").labels),
        "pubsub subscription": [
            subscription.filter,
            dict(subscription.labels),
            subscription.dead_letter_policy.dead_letter_topic,
        ],
    }


def access(nodes: Nodes) -> Json:
    return {kind: nodes.json(f"{kind} list {ADMIN}") for kind in ["user", "acl", "quota"]}


def members(nodes: Nodes) -> Json:
    listed = nodes.json("node list")["nodes"]
    return {"nodes": [pick(it, "node leaving") for it in listed], "paused": nodes.json("cluster moves")["paused"]}


BASIC = [records, topics, groups]
BACKED_UP = [*BASIC, queues, schemas, entities]
EVERYTHING = [*BACKED_UP, access, members]


def read(nodes: Nodes, sections: list[Callable[[Nodes], Json]]) -> Json:
    return {section.__name__: section(nodes) for section in sections}


def has_settled(nodes: Nodes) -> bool:
    """Whether the open transaction has timed out, and the unsent output was sent."""
    is_sent = nodes.json("queue describe unsent")["partitions"][0].get("outbox_bytes") == 0
    return is_sent and "behind" in nodes.run("consume pending")


def read_restored(nodes: Nodes, *further: Callable[[Nodes], Json]) -> Json:
    """Reads a restored cluster, whose topics have new ids."""
    contents = read(nodes, [*BACKED_UP, *further])
    for topic in contents["topics"].values():
        del topic["id"]
    return contents


def last_values(stored: list[Json]) -> Json:
    return {f"{record['partition']}/{record['key']}": record for record in stored}


def check_contains(actual: Any, expected: Any, path: str) -> None:
    """Checks equality, but lets a newer version add labels, and fields to the objects in a list."""
    if isinstance(expected, list):
        assert len(actual) == len(expected), f"{path}: {actual} != {expected}"[:2000]
        for index, (one, other) in enumerate(zip(actual, expected, strict=False)):
            check_contains(pick(one, " ".join(other)) if isinstance(other, dict) else one, other, f"{path}[{index}]")
    elif isinstance(expected, dict):
        keys = {key for key in actual if key in expected or not key.startswith("label.")}
        assert keys == set(expected), f"{path}: {sorted(actual)} != {sorted(expected)}"
        for key, value in expected.items():
            check_contains(actual[key], value, f"{path}/{key}")
    else:
        assert actual == expected, f"{path}: {actual!r} != {expected!r}"


def check(actual: Json, expected: Json) -> None:
    """Checks that the contents are equal, except for replaced values that compaction has removed."""
    uncompacted = dict(actual["records"])
    for name, topic in expected["topics"].items():
        if "compact" in topic["config"].get("cleanup.policy", ""):
            now, before = actual["records"][name], expected["records"][name]
            by_place = {place(record): record for record in before}
            assert all(by_place.get(place(record)) == record for record in now), f"{name} has changed records"
            assert last_values(now) == last_values(before), f"{name} has lost last values"
            uncompacted[name] = before
    check_contains(actual | {"records": uncompacted}, expected, "")
