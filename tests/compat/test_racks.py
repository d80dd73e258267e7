"""Consumers read from the replica in their rack."""

import re
import signal
import subprocess
from contextlib import closing

import confluent_kafka as ck
import pytest
from differential.stage import FOLLOWER, LEADER, STRANGER, Stage, until
from differential.wire import batch, batches
from secured import HOST, KAFKA, PATIENCE, Servers, freeze


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("racks"), 4) as servers:
        servers.start(servers.ids, "off", options=lambda node: f"--rack r{node}")
        servers.run("cluster balance --pause", login="")
        yield servers


@pytest.fixture
def stage(servers, name):
    with closing(Stage({node: f"{HOST}:{servers.port(node, KAFKA)}" for node in servers.ids}, name)) as stage:
        stage.create(replicas=list(servers.ids))
        stage.store(batch(value=b"first"))
        until(lambda: stage.fetch(rack_id="r2")["preferred_read_replica"] == FOLLOWER)
        until(lambda: stage.fetch(0, FOLLOWER, rack_id="r2")["high_watermark"] == 1)
        yield stage


def served(servers, node):
    return sum(map(float, re.findall(r"^duramen_fetch_bytes_total\S* (\S+)", servers.page(node, "/metrics", tls=False)[1], re.M)))


def test_only_the_follower_in_the_rack_serves(stage):
    referral = stage.fetch(rack_id="r2")
    assert (referral["error_code"], referral["high_watermark"], batches(referral["records"])) == (0, 1, [])
    for rack in ("", "r1", "unknown"):
        assert stage.fetch(rack_id=rack)["records"] == stage.fetch(0, FOLLOWER, rack_id="r2")["records"]
        assert stage.fetch(0, FOLLOWER, rack_id=rack)["error_code"] == 6
    assert [stage.fetch(5, at, rack_id="r2")["error_code"] for at in (FOLLOWER, LEADER)] == [6, 1]


def test_librdkafka_reads_from_its_rack(servers, stage):
    before = served(servers, LEADER), served(servers, FOLLOWER)
    with closing(ck.Consumer({**servers.kafka(), "group.id": stage.name, "client.rack": "r2"})) as consumer:
        consumer.assign([ck.TopicPartition(stage.name, 0, 0)])
        assert consumer.poll(PATIENCE).value() == b"first"
        stage.store(batch(value=b"second"))
        assert consumer.poll(PATIENCE).value() == b"second"
    assert served(servers, LEADER) == before[0] and served(servers, FOLLOWER) > before[1]


def test_sdk_reads_from_its_rack_until_that_node_dies(servers, stage, request):
    before = served(servers, FOLLOWER)
    consumer = servers.spawn(f"consume {stage.name} --follow --rack r2", stdout=subprocess.PIPE)
    request.addfinalizer(consumer.kill)
    assert consumer.stdout.readline() == "first\n" and served(servers, FOLLOWER) > before
    servers.processes[FOLLOWER].kill()
    stage.store(batch(value=b"second"))
    assert consumer.stdout.readline() == "second\n"
    until(lambda: stage.fetch(rack_id="r2")["preferred_read_replica"] == -1)
    servers.start([FOLLOWER], "off", options=lambda _: "--rack r2")


def test_follower_does_not_serve_a_record_that_only_half_of_the_replicas_have(servers, stage):
    stage.store(batch())
    for node in (STRANGER, 4):
        freeze(servers.processes[node].pid)
    try:
        assert stage.produce(batch(), timeout_ms=300)["error_code"] != 0
        fetched = stage.fetch(2, FOLLOWER, rack_id="r2", min_bytes=1, max_wait_ms=300)
        assert batches(fetched["records"]) == [] and fetched["high_watermark"] <= 2
    finally:
        for node in (STRANGER, 4):
            servers.processes[node].send_signal(signal.SIGCONT)
