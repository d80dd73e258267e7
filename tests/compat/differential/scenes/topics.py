"""Creating, describing, growing and deleting topics."""

import uuid

from differential.stage import ROLES, TIMEOUT_MS, new_topic, only, placed


def create_topics(s):
    s.create()

    def create(*topics, version=7):
        answer = s.call("CreateTopics", version, topics=list(topics), validate_only=True, timeout_ms=TIMEOUT_MS)
        return [{"error_code": it["error_code"], "partitions": it.get("num_partitions")} for it in answer["topics"]]

    for version in range(2, 8):
        yield f"version {version}", create(new_topic("new", num_partitions=2, replication_factor=2), version=version)
    for name in ("", ".", "..", "...", "a b", "ä", "_a", "__a", s.name):
        yield f"name {name!a}", create(new_topic(name))
    for length in (249, 250):
        yield f"name of {length} bytes", create(new_topic("n" * length))
    for count in (-2, -1, 0, 4):
        yield f"{count} partitions", create(new_topic("new", num_partitions=count))
        yield f"{count} replicas", create(new_topic("new", replication_factor=count))
    for replicas in ([[1], [2]], [[]], [[1, 1]], [[9]], [[-1]], [[1], [1, 2]], [[1, 2, 3, 4]]):
        yield f"on {replicas}", create(new_topic("new", assignments=placed(*replicas)))
    yield "no partition 0", create(new_topic("new", assignments=placed([1], [1])[1:]))
    yield "nodes and a count", create(new_topic("new", assignments=placed([1]), num_partitions=1))
    yield "no topics", create()


def metadata(s):
    s.create(partitions=2)

    def ask(topics, version=12, **fields):
        return s.call("Metadata", version, topics=topics, allow_auto_topic_creation=False, **fields)

    for version in range(14):
        yield f"version {version}", ask([{"name": s.name}], version)
    for role, at in ROLES.items():
        yield f"at the {role}", s.metadata(at)
    for name in ("missing", "", "a b", "__missing"):
        yield f"topic {name!r}", only(ask([{"name": name}]), "topics")
    s.coordinator(s.name)
    yield "topic of offsets", {"error_code": only(ask([{"name": "__consumer_offsets"}]), "topics")["error_code"]}
    yield "by id", only(ask([{"name": None, "topic_id": s.id}]), "topics")
    yield "unknown id", only(ask([{"name": None, "topic_id": uuid.UUID(int=77)}]), "topics")
    yield "twice", len(ask([{"name": s.name}] * 2)["topics"])
    yield "no topics", ask([])
    yield "operations", only(ask([{"name": s.name}], include_topic_authorized_operations=True), "topics")
    for limit, first in [(0, None), (1, None), (2, None), (9, 1), (9, 2)]:
        cursor = first and {"topic_name": s.name, "partition_index": first}
        yield f"page of {limit} from {first}", s.call("DescribeTopicPartitions", 0, topics=[{"name": s.name}], response_partition_limit=limit, cursor=cursor)


def create_partitions(s):
    s.create(partitions=2)

    def grow(count, replicas=None, name=s.name):
        topic = {"name": name, "count": count, "assignments": replicas and [{"broker_ids": it} for it in replicas]}
        return only(s.call("CreatePartitions", 3, topics=[topic], validate_only=True, timeout_ms=TIMEOUT_MS), "results")

    for count in (-1, 0, 1, 2, 3):
        yield f"to {count}", grow(count)
    for replicas in ([[1, 3]], [[1]], [[1, 1]], [[1, 9]], [[1, 2], [1, 2]]):
        yield f"on {replicas}", grow(3, replicas)
    yield "unknown topic", grow(3, name="missing")


def delete_topics(s):
    s.create()
    by_id = {"name": None, "topic_id": s.id}
    cases = {"unknown": {"name": "missing"}, "empty": {"name": ""}, "neither name nor id": {"name": None}, "by id": by_id, "again": by_id}
    for label, topic in cases.items():
        yield label, only(s.call("DeleteTopics", 6, topics=[topic], timeout_ms=TIMEOUT_MS), "responses")
