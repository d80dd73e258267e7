"""Checks that clients of Kafka work unchanged."""

import asyncio
import json
import os
import subprocess
import threading
import time

import aiokafka
import confluent_kafka as ck
import kafka
import pytest
from confluent_kafka import admin as ck_admin

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]

# Keys and values that are null, empty, not UTF-8, and longer than a batch; headers with equal names.
RECORDS = [
    (b"key", b"value", [("a", b"1"), ("a", b"2"), ("b", None)]),
    (None, b"\x00\xff\xfe", []),
    (b"", b"", [("", b"")]),
    (b"null", None, []),
    (b"long", bytes(range(256)) * 1_000, []),
] + [(b"k%d" % number, b"v%d" % number * 20, []) for number in range(500)]


def create(cluster, topic, partitions=1, **config):
    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    new = ck_admin.NewTopic(topic, num_partitions=partitions, config=config)
    admin.create_topics([new])[topic].result(timeout=20)
    return admin


def consumed(cluster, topic, count, **config):
    """Reads a number of records with librdkafka."""
    settings = {
        "bootstrap.servers": cluster.kafka,
        "group.id": topic,
        "auto.offset.reset": "earliest",
        **config,
    }
    consumer = ck.Consumer(settings)
    consumer.subscribe([topic])
    records = []
    deadline = time.monotonic() + 30
    while len(records) < count and time.monotonic() < deadline:
        message = consumer.poll(0.5)
        if message is not None:
            assert message.error() is None, message.error()
            records.append(message)
    consumer.close()
    assert len(records) == count
    return records


@pytest.mark.parametrize("codec", CODECS)
def test_librdkafka_gets_back_what_it_produced(cluster, name, codec):
    create(cluster, name)
    producer = ck.Producer(
        {
            "bootstrap.servers": cluster.kafka,
            "compression.type": codec,
            "enable.idempotence": True,
            "linger.ms": 5,
        }
    )
    failures = []
    for offset, (key, value, headers) in enumerate(RECORDS):
        producer.produce(
            name,
            key=key,
            value=value,
            headers=headers,
            timestamp=1_700_000_000_000 + offset,
            on_delivery=lambda error, _: failures.append(error) if error else None,
        )
    assert producer.flush(30) == 0
    assert not failures
    for offset, message in enumerate(consumed(cluster, name, len(RECORDS))):
        key, value, headers = RECORDS[offset]
        assert (message.offset(), message.key(), message.value()) == (offset, key, value)
        assert (message.headers() or []) == headers
        kind, timestamp = message.timestamp()
        assert (kind, timestamp) == (ck.TIMESTAMP_CREATE_TIME, 1_700_000_000_000 + offset)


@pytest.mark.parametrize("codec", CODECS)
def test_kafka_python_gets_back_what_it_produced(cluster, name, codec):
    create(cluster, name)
    # This client sends no null in headers.
    records = [(key, value, [it for it in headers if it[1]]) for key, value, headers in RECORDS]
    producer = kafka.KafkaProducer(
        bootstrap_servers=cluster.kafka.split(","),
        compression_type=None if codec == "none" else codec,
    )
    sent = [
        producer.send(name, key=key, value=value, headers=headers)
        for key, value, headers in records
    ]
    assert [future.get(timeout=30).offset for future in sent] == list(range(len(records)))
    producer.close()
    consumer = kafka.KafkaConsumer(
        name,
        bootstrap_servers=cluster.kafka.split(","),
        auto_offset_reset="earliest",
        group_id=name,
        consumer_timeout_ms=20_000,
    )
    for offset, (key, value, headers) in enumerate(records):
        message = next(consumer)
        assert (message.offset, message.key, message.value) == (offset, key, value)
        assert list(message.headers) == headers
    consumer.close()


def test_aiokafka_produces_and_consumes(cluster, name):
    async def run():
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=cluster.kafka, enable_idempotence=True
        )
        await producer.start()
        for number in range(100):
            await producer.send_and_wait(name, b"%d" % number)
        await producer.stop()
        consumer = aiokafka.AIOKafkaConsumer(
            name,
            bootstrap_servers=cluster.kafka,
            group_id=name,
            auto_offset_reset="earliest",
        )
        await consumer.start()
        values = [(await asyncio.wait_for(consumer.getone(), 30)).value for _ in range(100)]
        await consumer.stop()
        return values

    create(cluster, name)
    assert asyncio.run(run()) == [b"%d" % number for number in range(100)]


@pytest.mark.parametrize("codec", CODECS)
def test_kcat_gets_back_what_it_produced(cluster, name, codec):
    lines = "".join(f"line {number}\n" for number in range(1_000))
    kcat = ["kcat", "-q", "-b", cluster.kafka, "-t", name]
    create(cluster, name)
    subprocess.run([*kcat, "-P", "-z", codec], input=lines, text=True, check=True, timeout=60)
    read = subprocess.run(
        [*kcat, "-C", "-e", "-o", "beginning"],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    assert read.stdout == lines


def test_records_are_the_same_for_the_duramen_command(cluster, name):
    create(cluster, name)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "compression.type": "zstd"})
    producer.produce(name, key=b"k", value=b"from Kafka", headers=[("h", b"1"), ("h", b"2")])
    assert producer.flush(30) == 0

    def duramen(*arguments, text=None):
        command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc]
        done = subprocess.run(
            command, input=text, text=True, stdout=subprocess.PIPE, check=True, timeout=60
        )
        return done.stdout

    duramen("produce", name, text="from Duramen\n")
    values = [json.loads(line)["value"] for line in duramen("consume", name, "--json").splitlines()]
    assert values == ["from Kafka", "from Duramen"]
    values = [message.value() for message in consumed(cluster, name, 2)]
    assert values == [b"from Kafka", b"from Duramen"]


class Group:
    """Consumers of one group that are polled in turns."""

    def __init__(self, cluster, name):
        self.settings = {
            "bootstrap.servers": cluster.kafka,
            "group.id": name,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        self.topic = name
        self.producer = ck.Producer({"bootstrap.servers": cluster.kafka})
        self.produced = 0
        self.members = []
        self.cooperative = []
        self.seen = set()

    def join(self, **settings):
        member = ck.Consumer({**self.settings, **settings})
        member.subscribe([self.topic])
        self.members.append(member)
        if settings.get("partition.assignment.strategy") == "cooperative-sticky":
            self.cooperative.append(member)

    def produce(self, count):
        for number in range(self.produced, self.produced + count):
            self.producer.produce(self.topic, b"%d" % number, partition=number % 6)
        assert self.producer.flush(30) == 0
        self.produced += count

    def poll_until(self, done):
        deadline = time.monotonic() + 60
        while not done():
            assert time.monotonic() < deadline, (self.shares(), len(self.seen))
            for member in self.members:
                message = member.poll(0.05)
                if message is not None:
                    assert message.error() is None, message.error()
                    self.seen.add(message.value())
                    self.commit(member, message)

    def commit(self, member, message):
        """A cooperative member reads during a rebalance, so its commit can have a stale generation."""
        try:
            member.commit(message, asynchronous=False)
        except ck.KafkaException as error:
            stale = (ck.KafkaError.ILLEGAL_GENERATION, ck.KafkaError.REBALANCE_IN_PROGRESS)
            if member not in self.cooperative or error.args[0].code() not in stale:
                raise

    def shares(self):
        return [len(member.assignment()) for member in self.members]

    def settle(self, *shares):
        """Waits until the members have these numbers of partitions and have read all records."""
        self.poll_until(lambda: self.shares() == list(shares) and len(self.seen) == self.produced)


@pytest.fixture
def group(cluster, name):
    """Closes its members even after a failure, because the destructor of an open consumer can hang."""
    create(cluster, name, partitions=6)
    created = Group(cluster, name)
    yield created
    for member in created.members:
        member.close()


def test_group_of_two_shares_its_partitions(group):
    group.produce(600)
    for _ in range(2):
        group.join(**{"session.timeout.ms": 6_000})
    group.settle(3, 3)
    group.members.pop().close()
    group.settle(6)
    group.produce(60)
    group.settle(6)
    group.members.pop().close()
    # Offsets are committed, so that nothing is read again.
    group.join()
    assert group.members[0].poll(5) is None
    group.members.pop().close()


@pytest.mark.parametrize("assignor", ["range", "cooperative-sticky"])
def test_group_is_upgraded_while_it_runs(group, assignor):
    group.produce(600)
    old = {"partition.assignment.strategy": assignor, "heartbeat.interval.ms": 500}
    for _ in range(2):
        group.join(**old)
    group.settle(3, 3)
    group.join(**{"group.protocol": "consumer"})
    group.settle(2, 2, 2)
    group.produce(60)
    group.settle(2, 2, 2)
    group.members.pop(0).close()
    group.settle(3, 3)
    # One that was not upgraded restarts.
    group.join(**old)
    group.settle(2, 2, 2)
    group.produce(60)
    group.settle(2, 2, 2)
    while group.members:
        group.members.pop().close()


class KcatMember:
    def __init__(self, cluster, name, seen):
        command = ["kcat", "-u", "-b", cluster.kafka, "-X", "heartbeat.interval.ms=200"]
        command += ["-X", "auto.offset.reset=earliest", "-G", name, name]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.share = 0
        threading.Thread(target=self.read, args=[seen], daemon=True).start()

    def read(self, seen):
        for line in self.process.stdout:
            if not line.startswith(b"%"):
                seen.add(line.removesuffix(b"\n"))
            elif b"rebalanced" in line:
                self.share = line.partition(b"assigned:")[2].count(b"[")

    def close(self):
        self.process.terminate()
        self.process.wait(timeout=30)


class KafkaPythonMember:
    def __init__(self, cluster, name, seen):
        self.share, self.closes = 0, False
        self.thread = threading.Thread(target=self.read, args=[cluster, name, seen], daemon=True)
        self.thread.start()

    def read(self, cluster, name, seen):
        settings = {"group_id": name, "auto_offset_reset": "earliest", "heartbeat_interval_ms": 200}
        consumer = kafka.KafkaConsumer(name, bootstrap_servers=cluster.kafka.split(","), **settings)
        while not self.closes:
            seen.update(it.value for part in consumer.poll(1_000).values() for it in part)
            self.share = len(consumer.assignment())
        consumer.close()

    def close(self):
        self.closes = True
        self.thread.join(timeout=30)


@pytest.mark.parametrize("member", [KcatMember, KafkaPythonMember])
def test_group_of_other_clients_grows_and_shrinks(cluster, name, member):
    create(cluster, name, partitions=6)
    group, members, seen = Group(cluster, name), [], set()
    try:
        for shares in ([6], [3, 3], [6]):
            if len(shares) > len(members):
                members.append(member(cluster, name, seen))
            else:
                members.pop(0).close()
            group.produce(60)
            values = {b"%d" % number for number in range(group.produced)}
            deadline = time.monotonic() + 60
            while (found := ([it.share for it in members], seen)) != (shares, values):
                assert time.monotonic() < deadline, found
                time.sleep(0.05)
    finally:
        for it in members:
            it.close()


def test_kafka_python_administrates_and_kcat_lists(cluster, name):
    def list_from(servers):
        return json.loads(subprocess.check_output(["kcat", "-LJ", "-b", servers], timeout=60))

    def partitions():
        # The controller has made the changes. The other nodes apply them a moment later.
        listed = list_from(cluster.kafka)
        listed = list_from(next(it["name"] for it in listed["brokers"] if it["id"] == listed["controllerid"]))
        assert len(listed["brokers"]) == len(cluster.nodes)
        return [len(it["partitions"]) for it in listed["topics"] if it["topic"] == name]

    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.kafka.split(","))
    admin.create_topics({name: {"num_partitions": 2}})
    assert partitions() == [2]
    admin.create_partitions({name: 3})
    assert partitions() == [3]
    admin.delete_topics([name])
    assert partitions() == []
    admin.close()


def test_member_of_the_sdk_joins_a_group_of_kafka_clients(cluster, name):
    create(cluster, name, partitions=6)
    group = Group(cluster, name)
    for _ in range(2):
        group.join(**{"heartbeat.interval.ms": 500})
    group.settle(3, 3)
    command = [os.environ.get("DURAMEN", "duramen"), "consume", name, "--group", name, "--follow"]
    member = subprocess.Popen([*command, "--servers", cluster.grpc], stdout=subprocess.PIPE)
    group.poll_until(lambda: group.shares() == [2, 2])
    member.terminate()
    member.wait(timeout=30)
    group.poll_until(lambda: group.shares() == [3, 3])
    while group.members:
        group.members.pop().close()


def test_administration(cluster, name):
    admin = create(cluster, name, partitions=2, **{"retention.ms": "60000", "flush.ms": "5"})
    topic = admin.list_topics(name, timeout=10).topics[name]
    assert sorted(topic.partitions) == [0, 1]
    nodes = len(cluster.nodes)
    assert all(len(it.replicas) == min(nodes, 3) for it in topic.partitions.values())

    resource = ck_admin.ConfigResource(ck_admin.ResourceType.TOPIC, name)
    config = admin.describe_configs([resource])[resource].result(timeout=10)
    assert (config["retention.ms"].value, config["flush.ms"].value) == ("60000", "5")
    assert config["cleanup.policy"].is_default

    entry = ck_admin.ConfigEntry(
        "retention.ms", "120000", incremental_operation=ck_admin.AlterConfigOpType.SET
    )
    changed = ck_admin.ConfigResource(
        ck_admin.ResourceType.TOPIC, name, incremental_configs=[entry]
    )
    admin.incremental_alter_configs([changed])[changed].result(timeout=10)
    config = admin.describe_configs([resource])[resource].result(timeout=10)
    assert config["retention.ms"].value == "120000"

    more = ck_admin.NewPartitions(name, 4)
    admin.create_partitions([more])[name].result(timeout=20)
    assert len(admin.list_topics(name, timeout=10).topics[name].partitions) == 4

    with pytest.raises(ck.KafkaException) as unsupported:
        new = ck_admin.NewTopic(f"{name}-c", 1, config={"remote.storage.enable": "true"})
        admin.create_topics([new])[f"{name}-c"].result(timeout=10)
    assert unsupported.value.args[0].code() == ck.KafkaError.INVALID_CONFIG

    admin.delete_topics([name])[name].result(timeout=10)
    assert name not in admin.list_topics(timeout=10).topics


def test_groups_are_listed_described_and_deleted(cluster, name):
    admin = create(cluster, name)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka})
    producer.produce(name, b"1")
    assert producer.flush(30) == 0
    consumed(cluster, name, 1)
    listed = admin.list_consumer_groups(request_timeout=10).result()
    assert name in [group.group_id for group in listed.valid]
    described = admin.describe_consumer_groups([name], request_timeout=10)[name].result()
    assert described.state == ck.ConsumerGroupState.EMPTY
    offsets = admin.list_consumer_group_offsets([ck.ConsumerGroupTopicPartitions(name)])
    assert [it.offset for it in offsets[name].result().topic_partitions] == [1]
    admin.delete_consumer_groups([name], request_timeout=10)[name].result()
    listed = admin.list_consumer_groups(request_timeout=10).result()
    assert name not in [group.group_id for group in listed.valid]


def test_offsets_are_found_by_time(cluster, name):
    create(cluster, name)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "linger.ms": 50})
    for number in range(10):
        producer.produce(name, b"%d" % number, timestamp=1_000_000 + number * 100)
    assert producer.flush(30) == 0
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name})

    def at(time_ms):
        return consumer.offsets_for_times([ck.TopicPartition(name, 0, time_ms)], 10)[0].offset

    assert [at(0), at(1_000_301), at(1_000_400), at(2_000_000)] == [0, 4, 4, ck.OFFSET_END]
    assert consumer.get_watermark_offsets(ck.TopicPartition(name, 0), 10) == (0, 10)
    consumer.close()
