"""Moves the coordinator of a group after librdkafka has found it."""

import contextlib
import functools
import json
import os
import signal
import time
import zlib
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as ck
import pytest
import signing
from confluent_kafka.admin import AdminClient
from conftest import Cluster
from differential import newer_messages
from differential.wire import Node, decode, encode
from old_data.full_state import kafka
from old_data.nodes import Nodes
from old_data.tiered_state import TIER
from secured import HOST, KAFKA, PATIENCE, PROGRAM, Servers, frozen, wait_for
from test_old_data import unpack

SHARDS = 16
ELECTION_WAIT = 3


def create_topic(run, settings):
    run("cluster balance --pause")
    run("topic create polled --partitions 2 --replicas 3")
    producer = ck.Producer(settings)
    for number in range(6):
        producer.produce("polled", str(number), partition=number % 2)
    assert producer.flush(PATIENCE) == 0


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("moves"), 3) as servers:
        servers.start_secured()
        create_topic(servers.run, servers.kafka("admin"))
        yield servers


@pytest.fixture(scope="module")
def newest(servers):
    """Returns a function that runs a command, and the settings of a client."""
    return servers.run, servers.kafka("admin")


@pytest.fixture(scope="module")
def unsecured(cluster):
    create_topic(functools.partial(signing.run, cluster), {"bootstrap.servers": cluster.kafka})
    return cluster


@pytest.fixture(scope="module")
def old_nodes(tmp_path_factory):
    home = tmp_path_factory.mktemp("old-moves")
    unpack("9ec187b5", home)
    with Nodes(PROGRAM, home) as nodes:
        nodes.start(options=TIER)
        create_topic(nodes.run, kafka(nodes))
        yield nodes


@pytest.fixture(scope="module")
def level_13(old_nodes):
    return old_nodes.run, kafka(old_nodes)


def coordinator(settings, group):
    admin = AdminClient(settings)
    return admin.describe_consumer_groups([group])[group].result().coordinator.id


def move_coordinator(run, settings, group):
    old = coordinator(settings, group)
    for shard in range(SHARDS):
        run(f"topic lead __duramen_groups --partition {shard} --to {old % 3 + 1}")


@pytest.mark.parametrize("cluster", ["newest", "level_13"])
@pytest.mark.parametrize("way", ["subscribe", "assign", "incremental_assign"])
def test_consumer_starts_at_its_offsets_after_the_coordinator_has_moved(request, cluster, way):
    run, client = request.getfixturevalue(cluster)
    move = functools.partial(move_coordinator, run, client, way)
    # A heartbeat would find the new coordinator too early.
    settings = {"group.id": way, "heartbeat.interval.ms": 30_000, "auto.offset.reset": "earliest"}
    with contextlib.closing(ck.Consumer({**client, **settings})) as consumer:
        consumer.commit(offsets=[ck.TopicPartition("polled", it, 2) for it in range(2)], asynchronous=False)
        partitions = [ck.TopicPartition("polled", it) for it in range(2)]
        if way == "subscribe":
            consumer.subscribe(["polled"], on_assign=lambda *_: move())
        elif way == "assign":
            move()
            consumer.assign(partitions)
        else:
            move()
            for partition in partitions:
                consumer.incremental_assign([partition])
        values, errors = [], []

        def has_read_both():
            for message in consumer.consume(timeout=0.1):
                (errors if message.error() else values).append(message.error() or message.value())
            return len(values) == 2

        wait_for(has_read_both, errors)
        assert sorted(values) == [b"4", b"5"]


def set_offset(admin, group, offset):
    """Returns the code of the partition's error, if it has one."""
    offsets = ck.ConsumerGroupTopicPartitions(group, [ck.TopicPartition("polled", 0, offset)])
    [partition] = admin.alter_consumer_group_offsets([offsets])[group].result().topic_partitions
    return partition.error and partition.error.code()


def offsets(admin, group):
    listed = admin.list_consumer_group_offsets([ck.ConsumerGroupTopicPartitions(group)])[group].result()
    return [it.offset for it in listed.topic_partitions]


def test_admin_client_keeps_working_after_the_coordinator_has_moved(servers):
    admin = AdminClient(servers.kafka("admin"))
    assert set_offset(admin, "watched", 1) is None
    move_coordinator(servers.run, servers.kafka("admin"), "watched")
    assert offsets(admin, "watched") == [1]
    assert set_offset(admin, "watched", 2) is None
    assert offsets(AdminClient(servers.kafka("admin")), "watched") == [2]
    assert admin.describe_consumer_groups(["watched"])["watched"].result().state == ck.ConsumerGroupState.EMPTY
    admin.delete_consumer_groups(["watched"])["watched"].result()
    assert offsets(admin, "watched") == []


def test_new_coordinator_applies_the_permissions_of_the_admin_client(servers):
    servers.create_user("monitor")
    servers.json("acl add --for monitor --allow describe --topic polled")
    assert set_offset(AdminClient(servers.kafka("admin")), "monitor", 1) is None
    monitor = AdminClient(servers.kafka("monitor"))
    assert offsets(monitor, "monitor") == [1]
    move_coordinator(servers.run, servers.kafka("admin"), "monitor")
    assert set_offset(monitor, "monitor", 2) == ck.KafkaError.TOPIC_AUTHORIZATION_FAILED
    with pytest.raises(ck.KafkaException, match="GROUP_AUTHORIZATION_FAILED"):
        monitor.delete_consumer_groups(["monitor"])["monitor"].result()
    assert offsets(monitor, "monitor") == [1]


def test_admin_client_does_not_notice_the_elections(servers):
    admin = AdminClient(servers.kafka("admin"))
    assert set_offset(admin, "busy", 1) is None
    with ThreadPoolExecutor(1) as thread:
        moves = [thread.submit(move_coordinator, servers.run, servers.kafka("admin"), "busy") for _ in range(3)]
        while not moves[-1].done():
            assert offsets(admin, "busy") == [1]
    assert [it.exception() for it in moves] == [None] * 3


def test_admin_client_survives_a_move_below_level_14(level_13):
    run, settings = level_13
    admin = AdminClient(settings)
    assert set_offset(admin, "watched", 1) is None
    move_coordinator(run, settings, "watched")
    with pytest.raises(ck.KafkaException, match="COORDINATOR_LOAD_IN_PROGRESS"):
        offsets(admin, "watched")


def test_admin_client_does_not_notice_a_frozen_coordinator(servers):
    # One of them has not used the next coordinator.
    admins = [AdminClient(servers.kafka("admin")) for _ in range(2)]
    for admin in admins:
        assert set_offset(admin, "frozen", 1) is None
        move_coordinator(servers.run, servers.kafka("admin"), "frozen")
    with frozen(servers.processes[coordinator(servers.kafka("admin"), "frozen")].pid), ThreadPoolExecutor(2) as threads:
        assert list(threads.map(offsets, admins, ["frozen"] * 2)) == [[1], [1]]


def connect_as(software, address):
    node = Node(address)
    node.call("ApiVersions", 3, client_software_name=software, client_software_version="1")
    return contextlib.closing(node)


def call_as(software, address, api, **fields):
    with connect_as(software, address) as node:
        return node.call(api, 0, **fields)


def test_reads_wait_while_the_coordinator_lacks_a_majority_below_level_14(old_nodes):
    """The connections ask without a pause, so that the lease ends in the middle of a request."""
    assert set_offset(AdminClient(kafka(old_nodes)), "lapsed", 1) is None
    leader = coordinator(kafka(old_nodes), "lapsed")
    first, second = (it.pid for node, it in old_nodes.processes.items() if node != leader)
    questions = 2 * [
        encode("OffsetFetch", 2, {"group_id": "lapsed", "topics": None}),
        # The node spends most of its time with this one after it has found itself to be the coordinator.
        encode("OffsetFetch", 2, {"group_id": "lapsed", "topics": [{"name": "polled", "partition_indexes": [0] * 2000}]}),
        encode("DescribeGroups", 0, {"groups": ["lapsed"]}),
        newer_messages.encode("ConsumerGroupDescribe", 0, {"group_ids": ["lapsed"], "include_authorized_operations": False}),
    ]
    deadline = time.monotonic() + PATIENCE

    def time_first_failure(node, question, usual):
        while (asked := time.monotonic()) < deadline:
            if (answer := node.exchange(question)) != usual:
                return time.monotonic() - asked, answer
        pytest.fail("the coordinator kept answering without a majority")

    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(connect_as("librdkafka", old_nodes.address("kafka", leader))) for _ in questions]
        answers = list(map(Node.exchange, nodes, questions, strict=True))
        assert decode("OffsetFetch", 2, answers[0])["error_code"] == 0
        with frozen(first), frozen(second), ThreadPoolExecutor(len(nodes)) as threads:
            waits, failures = zip(*threads.map(time_first_failure, nodes, questions, answers), strict=True)
    assert min(waits) > 0.5, waits
    for all_offsets, named_offsets, classic, consumer in failures[:4], failures[4:]:
        assert decode("OffsetFetch", 2, all_offsets)["error_code"] == ck.KafkaError.COORDINATOR_LOAD_IN_PROGRESS
        assert decode("OffsetFetch", 2, named_offsets)["error_code"] == ck.KafkaError.NOT_COORDINATOR
        assert decode("DescribeGroups", 0, classic)["groups"][0]["error_code"] == ck.KafkaError.NOT_COORDINATOR
        assert newer_messages.decode("ConsumerGroupDescribe", 0, consumer)["groups"][0]["error_code"] == ck.KafkaError.NOT_COORDINATOR


def test_reads_of_an_invalid_name_wait_only_once_for_a_shard_without_a_majority(tmp_path):
    invalid = "x" * 300
    # The node must reach a majority of the cluster, or it would not wait at all.
    with Servers(tmp_path, 5) as servers:
        servers.start(servers.ids, "off")
        create_topic(lambda line: servers.run(line, ""), servers.kafka())
        assert set_offset(AdminClient(servers.kafka()), "first", 1) is None
        shards = servers.json("topic describe __duramen_groups", "")["partitions"]
        asked, *others = shards[zlib.crc32(invalid.encode()) % SHARDS]["replicas"]
        for node in others:
            servers.processes[node].kill()
        with connect_as("librdkafka", f"{HOST}:{servers.port(asked, KAFKA)}") as node:

            def has_waited():
                start = time.monotonic()
                [group] = node.call("DescribeGroups", 0, groups=[invalid])["groups"]
                assert group["group_state"] == "Dead"
                return time.monotonic() - start >= ELECTION_WAIT

            wait_for(has_waited)
            assert not all(has_waited() for _ in range(3))


@pytest.mark.parametrize(("software", "served"), [("librdkafka", 3), ("apache-kafka-java", 1)])
def test_every_node_deletes_offsets_only_for_librdkafka(unsecured, software, served):
    """The client for Python lacks this call."""
    admin = AdminClient({"bootstrap.servers": unsecured.kafka})
    results = []
    for address in unsecured.kafka.split(","):
        assert set_offset(admin, software, 1) is None
        answer = call_as(software, address, "OffsetDelete", group_id=software, topics=[{"name": "polled", "partitions": [{}]}])
        results.append((answer["error_code"], offsets(admin, software)))
    assert sorted(results) == [(0, [])] * served + [(ck.KafkaError.NOT_COORDINATOR, [1])] * (3 - served)


def ask_past_frozen_coordinator(cluster, group, api, **fields):
    """Gives the group an offset, freezes its coordinator, and returns the answers of the other nodes."""
    settings = {"bootstrap.servers": cluster.kafka}
    assert set_offset(AdminClient(settings), group, 1) is None
    leader = cluster.nodes[coordinator(settings, group)]
    others = [it for it in cluster.kafka.split(",") if it != leader["kafka"]]
    with frozen(leader["pid"]), ThreadPoolExecutor(2) as threads:
        return list(threads.map(lambda address: call_as("librdkafka", address, api, **fields), others))


def test_description_reaches_the_successor_of_a_frozen_coordinator(unsecured):
    answers = ask_past_frozen_coordinator(unsecured, "replaced", "DescribeGroups", groups=["replaced"])
    assert [it["groups"][0]["error_code"] for it in answers] == [0, 0]


def test_deletion_is_not_repeated_after_a_frozen_coordinator_has_got_it(unsecured):
    def have_both_failed():
        answers = ask_past_frozen_coordinator(unsecured, "once", "DeleteGroups", groups_names=["once"])
        return [it["results"][0]["error_code"] for it in answers] == [ck.KafkaError.NOT_COORDINATOR] * 2

    # On a busy machine, a request may arrive after the election.
    wait_for(have_both_failed)
    assert offsets(AdminClient({"bootstrap.servers": unsecured.kafka}), "once") == [1]


def test_connection_waits_for_an_election_again_after_an_outage(request):
    # With three nodes, the last one would be cut off, and would not wait.
    cluster = Cluster(5)
    request.addfinalizer(cluster.stop)
    run = functools.partial(signing.run, cluster)
    settings = {"bootstrap.servers": cluster.kafka}
    create_topic(run, settings)
    assert set_offset(AdminClient(settings), "outage", 1) is None
    shard = zlib.crc32(b"outage") % SHARDS
    replicas = json.loads(run("topic describe __duramen_groups --json"))["partitions"][shard]["replicas"]
    leader = coordinator(settings, "outage")
    asked, other = (cluster.nodes[it] for it in replicas if it != leader)
    with connect_as("librdkafka", asked["kafka"]) as node:

        def describe():
            return node.call("DescribeGroups", 0, groups=["outage"])["groups"][0]["error_code"]

        with frozen(cluster.nodes[leader]["pid"]), frozen(other["pid"]):
            assert describe() == ck.KafkaError.NOT_COORDINATOR
        wait_for(lambda: describe() == 0)
        run(f"topic lead __duramen_groups --partition {shard} --to {leader}")
        os.kill(cluster.nodes[leader]["pid"], signal.SIGKILL)
        assert node.call("OffsetFetch", 2, group_id="outage", topics=None)["error_code"] == 0
