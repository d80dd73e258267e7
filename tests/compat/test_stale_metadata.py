"""After a power cut, a node lacks the last changes of the metadata until a leader confirms them. It must not deny them."""

import contextlib
import zlib

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from differential.wire import Node
from secured import HOST, KAFKA, Servers, wait_for

SHARDS = 16


def commit(servers, topic):
    offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition(topic, 0, 7)])
    admin = AdminClient(servers.kafka())
    [partition] = admin.alter_consumer_group_offsets([offsets])["readers"].result().topic_partitions
    assert partition.error is None


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """Kills five nodes, and starts a majority of a group's shard, which is no majority of the metadata."""
    with Servers(tmp_path_factory.mktemp("stale"), 5) as servers:
        servers.start(servers.ids, "off")
        servers.run("topic create known --partitions 1", "")
        commit(servers, "known")
        servers.run("cluster balance --pause", "")
        # These files say which changes are confirmed. That is not synced, so a power cut loses it.
        servers.stop(servers.ids)
        servers.start(servers.ids, "off")
        files = [servers.home / f"data-{node}/metadata/meta" for node in servers.ids]
        earlier = {file: file.read_bytes() for file in files}
        servers.run("topic create recent --partitions 1", "")
        commit(servers, "recent")
        shards = servers.json("topic describe __duramen_groups", "")["partitions"]
        servers.started = shards[zlib.crc32(b"readers") % SHARDS]["replicas"][:2]
        for process in servers.processes.values():
            process.kill()
            process.wait()
        for file, contents in earlier.items():
            file.write_bytes(contents)
        for node in servers.started:
            servers.launch(node, "off")
        yield servers


def call(servers, node, api, version, **fields):
    with contextlib.closing(Node(f"{HOST}:{servers.port(node, KAFKA)}")) as connection:
        return connection.call(api, version, **fields)


def fetch_offset(servers, node, topic):
    """Returns the code of the error, and the offset."""
    answer = call(servers, node, "OffsetFetch", 2, group_id="readers", topics=[{"name": topic, "partition_indexes": [0]}])
    return answer["error_code"], answer.get("topics") and answer["topics"][0]["partitions"][0]["committed_offset"]


@pytest.fixture(scope="module")
def coordinator(servers):
    return wait_for(lambda: next((it for it in servers.started if fetch_offset(servers, it, "known") == (0, 7)), None))


def test_coordinator_does_not_deny_a_committed_offset(servers, coordinator):
    assert fetch_offset(servers, coordinator, "recent") == (KafkaError.NOT_COORDINATOR, -1)


def test_kafka_does_not_deny_a_topic(servers, coordinator):
    [topic] = call(servers, coordinator, "Metadata", 4, topics=[{"name": "recent"}], allow_auto_topic_creation=False)["topics"]
    assert topic["error_code"] == KafkaError.LEADER_NOT_AVAILABLE


def test_api_does_not_deny_a_topic(servers, coordinator):
    assert servers.page(coordinator, "/v1/topics/recent", tls=False)[0] == 503
