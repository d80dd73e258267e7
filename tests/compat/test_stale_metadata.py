"""A node that has just started, or is cut off, may have old metadata. It must not call anything unknown because of it."""

import contextlib
import re
import signal
import zlib

import pytest
import requests
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from differential.wire import Node
from secured import GRPC, HOST, HTTP, KAFKA, PEER, Servers, freeze, wait_for
from sick.network import Proxy

SHARD = zlib.crc32(b"readers") % 16


def commit(servers, topic, offset):
    offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition(topic, 0, offset)])
    admin = AdminClient({**servers.kafka(), "bootstrap.servers": f"{HOST}:{servers.port(1, KAFKA)}"})
    [partition] = admin.alter_consumer_group_offsets([offsets])["readers"].result().topic_partitions
    assert partition.error is None


def call(servers, node, api, version, **fields):
    with contextlib.closing(Node(f"{HOST}:{servers.port(node, KAFKA)}")) as connection:
        return connection.call(api, version, **fields)


def fetch_offset(servers, node, topic):
    """Returns the code of the error, and the offset."""
    answer = call(servers, node, "OffsetFetch", 2, group_id="readers", topics=[{"name": topic, "partition_indexes": [0]}])
    return answer["error_code"], answer.get("topics") and answer["topics"][0]["partitions"][0]["committed_offset"]


def try_commit(servers, node, topic):
    offsets = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": 7}]}]
    answer = call(servers, node, "OffsetCommit", 2, group_id="readers", generation_id_or_member_epoch=-1, member_id="", topics=offsets)
    return answer["topics"][0]["partitions"][0]["error_code"] == 0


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


@pytest.mark.parametrize("absence", ["stopped", "cut off"])
def test_node_without_a_majority_denies_nothing_that_it_may_have_missed(tmp_path, subtests, absence):
    with Servers(tmp_path, 3) as servers:
        proxy = Proxy((HOST, servers.port(4, PEER)), (HOST, servers.port(3, PEER)))
        options = f"--advertise-peer {HOST}:{servers.port(4, PEER)} --amqp-listen {HOST}:{servers.port(4, GRPC)}"
        servers.start(servers.ids, "off", options=lambda node: options * (node == 3))
        servers.run("topic create early --partitions 1", "")
        wait_for(lambda: servers.page(3, "/v1/topics/early", tls=False)[0] == 200)
        assert servers.page(3, "/v1/topics/recent", tls=False)[0] == 404
        with proxy.refusing():
            if absence == "stopped":
                servers.stop([3])
            servers.run(f"topic create recent --partitions 1 --replicas 2 --servers {HOST}:{servers.port(1, GRPC)}", "")
            # A client library could ask node 3.
            wait_for(lambda: call(servers, 1, "FindCoordinator", 0, key="readers")["error_code"] == 0)
            wait_for(lambda: try_commit(servers, 1, "early") or try_commit(servers, 2, "early"))
            for node in [1, 2]:
                servers.processes[node].kill()
                servers.processes[node].wait()
        if absence == "stopped":
            servers.launch(3, "off", options=options)
        wait_for(lambda: servers.page(3, "/v1/topics/early", tls=False)[0] == 200)
        with subtests.test("in time"):
            wait_for(lambda: "has not caught up" in servers.page(3, "/v1/topics/recent", tls=False)[1])
        check_pages_deny_nothing(servers, subtests)
        check_clients_deny_nothing(servers, subtests)
        # A node that has just started would wait half a minute for a majority.
        if absence == "cut off":
            binding = f"http://{HOST}:{servers.port(3, HTTP)}/api/bindings/%2F/e/amq.fanout/q/recent/~"
            assert requests.delete(binding, auth=("guest", "guest"), timeout=60).status_code == 503
        servers.start([1, 2], "off")
        wait_for(lambda: servers.page(3, "/v1/groups/readers", tls=False)[0] == 200)
        wait_for(lambda: servers.page(3, "/v1/topics/never", tls=False)[0] == 404)


def test_node_that_reaches_too_few_voters_denies_nothing(tmp_path):
    # With fewer nodes, those that remain would be cut off.
    with Servers(tmp_path, 7) as servers:
        servers.start(servers.ids, "off")

        def voters():
            found = [it["node"] for it in servers.json("cluster describe", "")["nodes"] if it["metadata_voter"]]
            return len(found) == 5 and found

        *lost, asked, _ = wait_for(voters)
        wait_for(lambda: servers.page(asked, "/v1/topics/never", tls=False)[0] == 404)
        for node in lost:
            freeze(servers.processes[node].pid)
        wait_for(lambda: "has not caught up" in servers.page(asked, "/v1/topics/never", tls=False)[1])
        for node in lost:
            servers.processes[node].send_signal(signal.SIGCONT)
        wait_for(lambda: servers.page(asked, "/v1/topics/never", tls=False)[0] == 404)


def test_coordinator_without_the_metadata_keeps_clients_that_name_a_missing_topic(tmp_path, subtests):
    with Servers(tmp_path, 5) as servers:
        servers.start(servers.ids, "off")
        servers.run("cluster balance --pause", "")
        for topic in ["live", "gone"]:
            servers.run(f"topic create {topic} --partitions 1", "")
            commit(servers, topic, 7)
        wait_for(lambda: all(it["metadata_voter"] for it in servers.json("cluster describe", "")["nodes"]))
        found = shard(servers)
        leader = found["leader"]
        follower = next(it for it in found["replicas"] if it != leader)
        wait_for(lambda: fetch_offset(servers, leader, "gone") == (0, 7))
        [gone] = call(servers, leader, "Metadata", 12, topics=[{"name": "gone"}], allow_auto_topic_creation=False)["topics"]
        servers.run("topic delete gone --yes", "")
        wait_for(lambda: fetch_offset(servers, leader, "gone") == (0, -1))
        for node in set(servers.ids) - {leader, follower}:
            servers.processes[node].kill()
        # The topic may have been created again. Either node may lead the shard after it has stepped aside.
        refusals = {(KafkaError.COORDINATOR_LOAD_IN_PROGRESS, -1), (KafkaError.NOT_COORDINATOR, -1)}
        wait_for(lambda: {fetch_offset(servers, it, "gone") for it in (leader, follower)} == refusals)
        wait_for(lambda: (0, 7) in [fetch_offset(servers, it, "live") for it in (leader, follower)])
        for node in [leader, follower]:
            with subtests.test("librdkafka asks again"), contextlib.closing(Node(f"{HOST}:{servers.port(node, KAFKA)}")) as connection:
                connection.call("ApiVersions", 3, client_software_name="librdkafka", client_software_version="2.12.0")
                answer = connection.call("OffsetFetch", 2, group_id="readers", topics=[{"name": "gone", "partition_indexes": [0]}])
                assert answer["topics"][0]["partitions"][0]["error_code"] == KafkaError.UNSTABLE_OFFSET_COMMIT
        with subtests.test("an id is deleted for good"):
            asked = {"topic_id": gone["topic_id"], "partitions": [{"partition": 0}]}
            [topic] = call(servers, leader, "Fetch", 13, topics=[asked])["responses"]
            assert topic["partitions"][0]["error_code"] == KafkaError.UNKNOWN_TOPIC_ID


def check_pages_deny_nothing(servers, subtests):
    topics = ["topics/recent/records", "topics/recent/groups", "topics/early/records?partition=1", "exchanges/recent/bindings"]
    groups = ["groups", "groups/readers", "explain?topic=early&group=readers", "explain?topic=recent&group=readers"]
    for path in [*topics, *groups, "transactions"]:
        with subtests.test(path):
            status, text = servers.page(3, f"/v1/{path}", tls=False)
            assert (status, "has not caught up" in text) == (503, True), text
    with subtests.test("problems"):
        status, text = servers.page(3, "/v1/problems", tls=False)
        assert (status, "groups could not be described" in text) == (200, True), text


def check_clients_deny_nothing(servers, subtests):
    for api in ["ListGroups", "ListTransactions"]:
        with subtests.test(api):
            assert call(servers, 3, api, 0)["error_code"] == KafkaError.COORDINATOR_LOAD_IN_PROGRESS
    with subtests.test("settings of a share group"):
        group = {"resource_type": 32, "resource_name": "workers", "configuration_keys": None}
        [result] = call(servers, 3, "DescribeConfigs", 1, resources=[group])["results"]
        assert result["error_code"] == KafkaError.REQUEST_TIMED_OUT
    for line in ["group list", "txn list", "txn abort writer --yes", "topic describe recent"]:
        with subtests.test(line):
            error = servers.run(f"{line} --timeout 2s --servers {HOST}:{servers.port(3, GRPC)}", "", code=1)
            # The last attempt may have gone to a dead node.
            assert re.search("has not caught up|has no majority", error.partition("error: ")[2]), error
