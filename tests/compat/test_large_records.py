"""Records of almost 64 MiB pass through clients and backups."""

import hashlib
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import confluent_kafka as ck
import pytest
from secured import PATIENCE, Servers, wait_for

SIZE = (64 << 20) - 100
LARGE = {"message.max.bytes": 70_000_000}


@pytest.fixture
def servers(tmp_path):
    with Servers(tmp_path, 1, "--client-memory-bytes 67108864") as servers:
        servers.start(servers.ids, "off")
        servers.run("topic create scans --partitions 1 --config max.message.bytes=2147483647", login="")
        yield servers


def send(servers, seed):
    value, errors = random.Random(seed).randbytes(SIZE), []
    producer = ck.Producer({**servers.kafka(), **LARGE, "retries": 0})
    producer.produce("scans", value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(PATIENCE)
    assert errors == [None]
    return hashlib.sha1(value).hexdigest()


def read(servers, count):
    with closing(ck.Consumer({**servers.kafka(), **LARGE, "group.id": "readers", "check.crcs": True})) as consumer:
        consumer.assign([ck.TopicPartition("scans", 0, 0)])
        return {hashlib.sha1(consumer.poll(PATIENCE).value()).hexdigest() for _ in range(count)}


def test_producers_take_turns_in_the_smallest_memory(servers):
    with ThreadPoolExecutor(5) as pool:
        sent = set(pool.map(lambda seed: send(servers, seed), range(5)))
    assert read(servers, 5) == sent


def test_backup_restores_them(servers):
    sent = {send(servers, 0)}
    for line in ("backup saved", "topic delete scans --yes", "restore saved"):
        servers.run(line, login="")
    assert read(servers, 1) == sent


def test_command_writes_and_restores_several_partitions_at_once(servers):
    (servers.home / "lines").write_text(("x" * 20_000_000 + "\n" + ("y" * 100_000 + "\n") * 10) * 4)
    servers.run("topic create mixed --partitions 4 --config max.message.bytes=64MiB", login="")
    with open(servers.home / "lines") as lines:
        assert servers.spawn("produce mixed --compression none", stdin=lines).wait(PATIENCE) == 0
    for line in ("backup saved", "topic delete mixed --yes", "restore saved --topic mixed"):
        servers.run(line, login="")
    assert sorted(map(len, servers.run("consume mixed", login="").split())) == [100_000] * 40 + [20_000_000] * 4


def test_rejection_is_logged(servers):
    servers.run("topic create notes --config max.message.bytes=2000", login="")
    producer, errors = ck.Producer(servers.kafka()), []
    producer.produce("notes", bytes(3000), on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(PATIENCE)
    assert errors == [ck.KafkaError.MSG_SIZE_TOO_LARGE]
    wait_for(lambda: "exceeds max.message.bytes = 2000" in servers.read("1.log"))
