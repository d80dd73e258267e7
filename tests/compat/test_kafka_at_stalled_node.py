"""The other nodes cannot reach node 3, so its metadata stands still. Kafka's clients must not get stuck there."""

import asyncio
import contextlib

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from differential.wire import CLOSED, Node
from secured import GRPC, HOST, KAFKA, PATIENCE, PEER, Servers, wait_for
from sick.network import Proxy

REFUSALS = 8
EARLY = [{"name": "early"}]
RECENT = [{"name": "recent"}]
NO_RECORDS = {"transactional_id": None, "acks": 1, "timeout_ms": 1000, "topic_data": []}


@pytest.fixture
def servers(tmp_path):
    with Servers(tmp_path, 3) as servers:
        proxy = Proxy((HOST, servers.port(4, PEER)), (HOST, servers.port(3, PEER)))
        servers.start(servers.ids, "off", options=lambda node: f"--advertise-peer {HOST}:{servers.port(4, PEER)}" * (node == 3))
        servers.run("topic create early --partitions 1", "")
        servers.run("topic create single --partitions 3 --replicas 1", "")
        wait_for(lambda: '"leader":3' in servers.page(3, "/v1/topics/single", tls=False)[1])
        with proxy.refusing():
            wait_for(lambda: "stepped aside" in servers.page(3, "/v1/topics", tls=False)[1])
            servers.run(f"topic create recent --partitions 1 --replicas 2 --servers {HOST}:{servers.port(1, GRPC)}", "")
            yield servers


def connect(servers, software="unknown"):
    connection = Node(f"{HOST}:{servers.port(3, KAFKA)}")
    connection.call("ApiVersions", 3, client_software_name=software, client_software_version="1")
    return contextlib.closing(connection)


def stored(servers, topic):
    return servers.page(1, f"/v1/topics/{topic}/records", tls=False)[1].count('"value":"a"')


def test_connection_is_closed_after_some_refusals_unless_it_is_in_use(servers, subtests):
    calls = [
        ("Metadata", 1, {"topics": RECENT}),
        ("DescribeTopicPartitions", 0, {"topics": RECENT, "response_partition_limit": 10, "cursor": None}),
        ("FindCoordinator", 0, {"key": "readers"}),
        ("FindCoordinator", 4, {"key_type": 1, "coordinator_keys": list("abcdefghij")}),
        ("InitProducerId", 0, {"transactional_id": None}),
    ]
    for api, version, fields in calls:
        with subtests.test(f"{api} {version}"), connect(servers) as connection:
            answers = [connection.call(api, version, **fields) for _ in range(REFUSALS + 1)]
            assert answers.index(CLOSED) == REFUSALS
    uses = [("Fetch", 4, {"topics": []}), ("Produce", 3, NO_RECORDS)]
    for api, version, fields in uses:
        with subtests.test(api), connect(servers, "librdkafka") as connection:
            assert connection.call(api, version, **fields) != CLOSED
            for _ in range(2 * REFUSALS):
                assert connection.call("FindCoordinator", 0, key="readers")["error_code"] == KafkaError.COORDINATOR_NOT_AVAILABLE
                assert connection.call("Metadata", 1, topics=RECENT)["topics"][0]["error_code"] == KafkaError.LEADER_NOT_AVAILABLE
    for case, topics in ("known topic", EARLY), ("only replica", [{"name": "single"}, *RECENT]):
        with subtests.test(case), connect(servers) as connection:
            for _ in range(2 * REFUSALS):
                assert connection.call("Metadata", 1, topics=topics)["topics"][0]["error_code"] == 0


def test_connection_stays_open_if_no_node_knows_better(servers):
    for node in [1, 2]:
        servers.processes[node].kill()
    wait_for(lambda: servers.page(3, "/v1/topics", tls=False)[0] == 200)
    with connect(servers) as connection:
        for _ in range(2 * REFUSALS):
            assert connection.call("InitProducerId", 0, transactional_id=None)["error_code"] == KafkaError.COORDINATOR_LOAD_IN_PROGRESS


def test_cut_off_node_answers_only_what_a_client_needs_to_move(servers, subtests):
    for node in [1, 2]:
        servers.processes[node].kill()

    def is_cut_off():
        with connect(servers) as connection:
            return connection.call("Metadata", 1, topics=EARLY) == CLOSED

    wait_for(is_cut_off)
    for software, key_type, refusals in ("aiokafka", 1, REFUSALS), ("librdkafka", 1, 0), ("kafka-python", 0, 0):
        with subtests.test(software), connect(servers, software) as connection:
            for _ in range(refusals):
                answer = connection.call("FindCoordinator", 1, key="a", key_type=key_type)
                assert answer["error_code"] == KafkaError.COORDINATOR_NOT_AVAILABLE
            assert connection.call("FindCoordinator", 1, key="a", key_type=key_type) == CLOSED
    with subtests.test("new client of Java"), connect(servers, "apache-kafka-java") as connection:
        assert connection.call("Metadata", 1, topics=EARLY) == CLOSED
    with subtests.test("other producer"), connect(servers) as connection:
        connection.call("Produce", 3, **NO_RECORDS)
        assert connection.call("Metadata", 1, topics=EARLY) == CLOSED
    with subtests.test("producer of Java forgets its leader"), connect(servers, "apache-kafka-java") as connection:
        connection.call("Produce", 3, **NO_RECORDS)
        answer = connection.call("Metadata", 1, topics=EARLY)
        assert answer != CLOSED
        assert answer["topics"][0]["partitions"][0]["leader_id"] != 3
        assert connection.call("Metadata", 1, topics=EARLY) == CLOSED


def test_librdkafka_moves_to_another_node(servers):
    settings = {"bootstrap.servers": f"{HOST}:{servers.port(3, KAFKA)}", "log_level": 0}
    # Each client picks any node after the first answer.
    producers = [Producer({**settings, "enable.idempotence": True}) for _ in range(12)]
    admins = [AdminClient(settings) for _ in producers]
    for producer in producers:
        producer.produce("recent", b"a")
    offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition("recent", 0, 1)])
    commits = [admin.alter_consumer_group_offsets([offsets])["readers"] for admin in admins]
    for producer, commit in zip(producers, commits, strict=True):
        assert producer.flush(PATIENCE) == 0
        assert commit.result().topic_partitions[0].error is None
    assert stored(servers, "recent") == len(producers)


def test_aiokafka_finds_its_coordinator_without_a_closed_connection(servers):
    async def write(number):
        producer = AIOKafkaProducer(bootstrap_servers=servers.addresses(KAFKA), transactional_id=f"writer-{number}")
        async with producer, producer.transaction():
            await producer.send_and_wait("early", b"a")

    # A third of them ask the stalled node first.
    for number in range(18):
        asyncio.run(asyncio.wait_for(write(number), PATIENCE))
    assert stored(servers, "early") == 18
