"""A node that has just started may have old metadata. It must not answer from it until it has caught up."""

import contextlib
import zlib

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from differential.wire import Node
from secured import HOST, KAFKA, Servers, wait_for

SHARD = zlib.crc32(b"readers") % 16


def commit(servers, topic, offset):
    offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition(topic, 0, offset)])
    admin = AdminClient(servers.kafka())
    [partition] = admin.alter_consumer_group_offsets([offsets])["readers"].result().topic_partitions
    assert partition.error is None


def call(servers, node, api, version, **fields):
    with contextlib.closing(Node(f"{HOST}:{servers.port(node, KAFKA)}")) as connection:
        return connection.call(api, version, **fields)


def fetch_offset(servers, node, topic):
    """Returns the code of the error, and the offset."""
    answer = call(servers, node, "OffsetFetch", 2, group_id="readers", topics=[{"name": topic, "partition_indexes": [0]}])
    return answer["error_code"], answer.get("topics") and answer["topics"][0]["partitions"][0]["committed_offset"]


def shard(servers):
    return servers.json("topic describe __duramen_groups", "")["partitions"][SHARD]


def elected_leader(servers, earlier_epoch):
    found = shard(servers)
    return (found["leader_epoch"] or 0) > earlier_epoch and found["leader"]


def cut_power_after_changes(servers):
    """Returns the last epoch of the shard."""
    # These files say which changes are confirmed. That is not synced, so a power cut loses it.
    servers.stop(servers.ids)
    servers.start(servers.ids, "off")
    files = [servers.home / f"data-{node}/metadata/meta" for node in servers.ids]
    earlier = {file: file.read_bytes() for file in files}
    servers.run("topic delete again --yes", "")
    for topic in ["recent", "again"]:
        servers.run(f"topic create {topic} --partitions 1", "")
        commit(servers, topic, 7)
    epoch = shard(servers)["leader_epoch"]
    for process in servers.processes.values():
        process.kill()
        process.wait()
    for file, contents in earlier.items():
        file.write_bytes(contents)
    return epoch


def test_node_answers_for_new_topics_only_after_it_has_caught_up(tmp_path, subtests):
    with Servers(tmp_path, 5) as servers:
        servers.start(servers.ids, "off")
        servers.run("cluster balance --pause", "")
        servers.run("topic create again --partitions 1", "")
        commit(servers, "again", 900)
        # They are a majority of the shard, but not of the metadata.
        first = shard(servers)["replicas"][:2]
        epoch = cut_power_after_changes(servers)
        for node in first:
            servers.launch(node, "off")
        leader = wait_for(lambda: elected_leader(servers, epoch))
        # A new leader refuses the first calls anyway, until it has loaded the shard.
        rounds = [[fetch_offset(servers, leader, it) for it in ["recent", "again"]] for _ in range(300)]
        for topic, answers in zip(["recent", "again"], zip(*rounds, strict=True), strict=True):
            with subtests.test(topic):
                assert set(answers) == {(KafkaError.NOT_COORDINATOR, -1)}
        with subtests.test("Kafka"):
            [topic] = call(servers, leader, "Metadata", 4, topics=[{"name": "recent"}], allow_auto_topic_creation=False)["topics"]
            assert topic["error_code"] == KafkaError.LEADER_NOT_AVAILABLE
            assert call(servers, leader, "ListGroups", 0)["error_code"] == KafkaError.COORDINATOR_LOAD_IN_PROGRESS
        for path in ["", "/records", "/groups", "/queues"]:
            assert servers.page(leader, f"/v1/topics/recent{path}", tls=False)[0] == 503, path
        servers.start([it for it in servers.ids if it not in first], "off")
        for topic in ["recent", "again"]:
            wait_for(lambda topic=topic: (0, 7) in [fetch_offset(servers, it, topic) for it in servers.ids])


def test_node_that_has_missed_the_first_group_does_not_deny_it(tmp_path, subtests):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        servers.run("topic create early --partitions 1", "")
        wait_for(lambda: servers.page(3, "/v1/topics/early", tls=False)[0] == 200)
        servers.stop([3])
        servers.run("topic create recent --partitions 1 --replicas 2", "")
        commit(servers, "early", 7)
        servers.stop([1, 2])
        servers.launch(3, "off")
        wait_for(lambda: servers.page(3, "/v1/topics/early", tls=False)[0] == 200)
        for path in ["groups", "groups/readers", "transactions", "explain?topic=early&group=readers", "explain?topic=recent&group=readers"]:
            with subtests.test(path):
                status, text = servers.page(3, f"/v1/{path}", tls=False)
                assert (status, "has not caught up" in text) == (503, True), text
        for api in ["ListGroups", "ListTransactions"]:
            with subtests.test(api):
                assert call(servers, 3, api, 0)["error_code"] == KafkaError.COORDINATOR_LOAD_IN_PROGRESS
        assert servers.page(3, "/v1/problems", tls=False)[0] == 200
        servers.start([1, 2], "off")
        wait_for(lambda: servers.page(3, "/v1/groups/readers", tls=False)[0] == 200)
