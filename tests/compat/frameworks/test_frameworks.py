"""Checks Kafka Streams and Kafka Connect while their processes are killed.

KILLS is the number of times that the word count is killed. Its log is in pytest's temporary directory.
"""

import collections
import functools
import json
import os
import random
import socket
import subprocess
import time
import urllib.request
from pathlib import Path

import confluent_kafka as ck
import pytest
from confluent_kafka import admin as ck_admin
from conftest import Cluster

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[2] / "target/compat/frameworks"
KILLS = int(os.environ.get("KILLS", "3"))

PLAN = """
[[fault]]
kind = "kill"
target = "leader of counts/0"
start = "20s"
every = "15s"
"""


@functools.cache
def class_path():
    """Installs the libraries, and compiles the word count."""
    command = ["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", f"-DoutputDirectory={TARGET}"]
    subprocess.run(command, cwd=HERE, check=True)
    subprocess.run(["javac", "-cp", f"{TARGET}/*", "-d", TARGET / "classes", "WordCount.java"], cwd=HERE, check=True)
    return f"{TARGET}/*:{TARGET}/classes"


class Java:
    """A program that is killed at the end of a `with` block."""

    def __init__(self, log, *arguments):
        command = ["java", "-XX:TieredStopAtLevel=1", "-Xmx512m", "-cp", class_path(), *arguments]
        with open(log, "a") as file:
            self.process = subprocess.Popen(command, stdout=file, stderr=file)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def wait_until(self, is_done):
        deadline = time.monotonic() + 300
        while not is_done():
            assert time.monotonic() < deadline and self.process.poll() is None
            time.sleep(0.05)


@pytest.fixture
def start(request):
    def start(*options):
        class_path()
        cluster = Cluster(3, *options)
        request.addfinalizer(cluster.stop)
        return cluster

    return start


def test_streams_counts_each_word_exactly_once(start, tmp_path):
    (tmp_path / "plan.toml").write_text(PLAN)
    cluster = start("--faults", str(tmp_path / "plan.toml"), "--seed", "7")
    servers = {"bootstrap.servers": cluster.kafka}
    admin = ck_admin.AdminClient(servers)
    for created in admin.create_topics([ck_admin.NewTopic(it, 2) for it in ["lines", "counts"]]).values():
        created.result(timeout=30)
    producer = ck.Producer({**servers, "enable.idempotence": True})
    consumer = ck.Consumer({**servers, "group.id": "check", "isolation.level": "read_committed"})
    consumer.assign([ck.TopicPartition("counts", it, 0) for it in range(2)])
    expected, counted, draw = collections.Counter(), collections.Counter(), random.Random(7)

    def read():
        for message in consumer.consume(1000, 0):
            if not message.error():
                word, count = message.key().decode(), int(message.value())
                assert counted[word] < count <= expected[word], word
                counted[word] = count
        return counted.total()

    def feed():
        words = [f"word{draw.randrange(50)}" for _ in range(10)]
        producer.produce("lines", " ".join(words))
        expected.update(words)
        return read()

    def word_count(run):
        # Every third process has no local state, and restores all of it from the changelog.
        return Java(tmp_path / "log", "WordCount", cluster.kafka, str(tmp_path / f"state-{run // 3}"))

    for run in range(KILLS):
        with word_count(run) as program:
            goal = expected.total() + 2_000
            program.wait_until(lambda: feed() >= goal)
    assert producer.flush(120) == 0
    with word_count(KILLS) as program:
        program.wait_until(lambda: read() == expected.total())
    consumer.close()
    assert counted == expected
    leaders = sum((it["kind"], it["what"]) == ("kill", "hit") for it in cluster.faults)
    print(f"{expected.total()} words, {KILLS} killed processes, {leaders} killed leaders")


def test_connect_copies_a_file_and_resumes_after_a_restart(start, tmp_path):
    cluster, source, sink = start(), tmp_path / "source", tmp_path / "sink"
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = "http://127.0.0.1:%d" % free.getsockname()[1]
    settings = {
        "bootstrap.servers": cluster.kafka,
        "group.id": "connect",
        "listeners": address,
        "plugin.discovery": "service_load",
        "exactly.once.source.support": "enabled",
        "session.timeout.ms": 6_000,
        "consumer.session.timeout.ms": 6_000,
        "consumer.isolation.level": "read_committed",
        "scheduled.rebalance.max.delay.ms": 0,
        "offset.flush.interval.ms": 500,
        "offset.storage.partitions": 2,
        "status.storage.partitions": 2,
        **{f"{it}.storage.topic": f"connect-{it}" for it in ["config", "offset", "status"]},
        **{f"{it}.converter": "org.apache.kafka.connect.storage.StringConverter" for it in ["key", "value"]},
    }
    (tmp_path / "worker").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))

    def create(kind, **config):
        config["connector.class"] = f"org.apache.kafka.connect.file.FileStream{kind}Connector"
        url, headers = f"{address}/connectors/{kind}/config", {"Content-Type": "application/json"}
        try:
            return urllib.request.urlopen(urllib.request.Request(url, json.dumps(config).encode(), headers, method="PUT"))
        except OSError:
            time.sleep(0.5)

    admin = ck_admin.AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([ck_admin.NewTopic("lines", 1)])["lines"].result(timeout=30)
    sink.touch()
    lines = []
    for run in range(2):
        lines += [f"line {len(lines) + it}" for it in range(1_000)]
        source.write_text("".join(f"{it}\n" for it in lines))
        with Java(tmp_path / "log", "org.apache.kafka.connect.cli.ConnectDistributed", tmp_path / "worker") as worker:
            # The second worker finds the connectors and their offsets in the cluster.
            if run == 0:
                worker.wait_until(lambda: create("Source", file=str(source), topic="lines"))
                worker.wait_until(lambda: create("Sink", file=str(sink), topics="lines"))
            worker.wait_until(lambda: lines[-1] in sink.read_text().splitlines())
    # The sink may repeat lines after a kill. The source must not.
    assert list(dict.fromkeys(sink.read_text().splitlines())) == lines
    command = [os.environ.get("DURAMEN", "duramen"), "consume", "lines", "--offset", "first", "--servers", cluster.grpc]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines() == lines
