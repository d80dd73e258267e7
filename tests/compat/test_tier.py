"""Checks that records leave the disks for an S3 server, and that every kind of reader gets them back."""

import json
import os
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from urllib.request import urlopen

import boto3
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from conftest import Cluster
from http_api import Api
from moto.server import create_backend_app
from test_amqp import connect
from test_grpc import call, stubs  # noqa: F401
from werkzeug import Request, Response
from werkzeug.serving import make_server

TOPIC = "history"
RECORDS = [(offset, f"{offset:04}" * 1000) for offset in range(200)]
# The records before this offset have left all disks.
COLD = 100
FIRST_SECOND = int(time.time()) - 3600
TIER = ["--tier=s3://tier/some/prefix", "--tier-interval=1s", "--tier-object-bytes=100000"]
TIERED = ["--config=remote.storage.enable=true", "--config=local.retention.bytes=65536"]


def iso(second):
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Cloud:
    """moto's S3, which here accepts only the short-lived tokens of a container's role."""

    def __init__(self):
        self.s3 = create_backend_app("s3")
        self.expiries = {}
        self.uploaders = set()
        self.before_upload = lambda _: None

    @Request.application
    def __call__(self, request):
        if request.path == "/credentials":
            token, expiry = os.urandom(8).hex(), int(time.time()) + 4
            self.expiries[token] = expiry
            return Response(json.dumps({"AccessKeyId": "dummy", "SecretAccessKey": "dummy", "Token": token, "Expiration": iso(expiry)}))
        token = request.headers.get("x-amz-security-token")
        if token != "setup" and self.expiries.get(token, 0) < time.time():
            return Response("<Error><Code>ExpiredToken</Code></Error>", 400)
        if request.method == "PUT":
            self.uploaders.add(token)
            self.before_upload(request.path)
        return self.s3


@pytest.fixture(scope="module")
def cloud(tmp_path_factory):
    cloud = Cloud()
    server = make_server("127.0.0.1", 0, cloud, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.port}"
    identity = tmp_path_factory.mktemp("role") / "token"
    identity.write_text("dummy")
    with pytest.MonkeyPatch.context() as patch:
        for name in [it for it in os.environ if it.startswith("AWS_")]:
            patch.delenv(name)
        patch.setenv("AWS_ENDPOINT_URL", url)
        patch.setenv("AWS_ALLOW_HTTP", "true")
        patch.setenv("AWS_METADATA_ENDPOINT", url)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{url}/credentials")
        patch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(identity))
        boto3.Session("dummy", "dummy", "setup", "us-east-1").client("s3", endpoint_url=url).create_bucket(Bucket="tier")
        yield cloud
    server.shutdown()


def run(cluster, *arguments):
    command = [os.environ.get("DURAMEN", "duramen"), *arguments]
    done = subprocess.run(command, input="", env={**os.environ, "DURAMEN_SERVERS": cluster.grpc}, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def pairs(text):
    return [(int(offset), value) for offset, value in map(str.split, text.splitlines())]


def consume(cluster, topic, *options):
    return pairs(run(cluster, "consume", topic, "--print-offset", *options))


def wait_for(what, condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"waited too long for {what}"
        time.sleep(0.1)


def write_cold(cluster, topic):
    run(cluster, "topic", "create", topic, "--config=segment.bytes=65536", *TIERED)
    fill_cold(cluster, topic)


def fill_cold(cluster, topic):
    producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True, "batch.num.messages": 5})
    for offset, value in RECORDS:
        producer.produce(topic, value, timestamp=(FIRST_SECOND + offset) * 1000)
    assert producer.flush(30) == 0
    topic_id = json.loads(run(cluster, "topic", "describe", topic, "--json"))["id"]

    def is_trimmed(node):
        try:
            data = b"".join(it.read_bytes() for it in Path(node["dir"]).glob(f"partitions/{topic_id}-*/*.log"))
        except FileNotFoundError:
            return False
        return min((offset for offset, value in RECORDS if value.encode() in data), default=0) >= COLD

    wait_for("records to leave the disks", lambda: all(map(is_trimmed, cluster.nodes.values())))


@pytest.fixture(scope="module")
def cluster(cloud, request):
    started = Cluster(3, *TIER)
    request.addfinalizer(started.stop)
    write_cold(started, TOPIC)
    return started


def test_command_reads_by_offset_and_time(cluster):
    assert consume(cluster, TOPIC, "--since", iso(FIRST_SECOND + 62)) == RECORDS[62:]
    assert consume(cluster, TOPIC, "--offset=37") == RECORDS[37:]
    assert consume(cluster, TOPIC) == RECORDS


def test_kafka_client_reads_by_offset_and_time(cluster, name):
    with closing(Consumer({"bootstrap.servers": cluster.kafka, "group.id": name, "auto.offset.reset": "error", "check.crcs": True})) as consumer:
        assert consumer.get_watermark_offsets(TopicPartition(TOPIC, 0), 30) == (0, len(RECORDS))
        assert consumer.offsets_for_times([TopicPartition(TOPIC, 0, (FIRST_SECOND + 62) * 1000)], 30)[0].offset == 62
        for first in (62, 0):
            consumer.assign([TopicPartition(TOPIC, 0, first)])
            assert [(it.offset(), it.value().decode()) for it in consumer.consume(len(RECORDS) - first, 30)] == RECORDS[first:]


def test_json_api_reads_by_offset_and_time(cluster):
    for first, query in [(0, {}), (37, {"partition": 0, "offset": 37}), (62, {"since": iso(FIRST_SECOND + 62)})]:
        records, _ = Api(cluster.nodes[1]["http"]).read(TOPIC, limit=len(RECORDS), **query)
        assert [(it["offset"], it["value"]) for it in records] == RECORDS[first:]


def test_queue_delivers_a_cold_backlog(cluster, name, tmp_path):
    run(cluster, "queue", "create", name, "--topic", TOPIC, "--set=start=earliest")
    run(cluster, "queue", "work", name, f"--count={len(RECORDS)}", "--concurrency=8", "--", "sh", "-c", 'cat >> "$0/$DURAMEN_OFFSET"', tmp_path)
    assert sorted((int(it.name), it.read_text()) for it in tmp_path.iterdir()) == RECORDS


@pytest.fixture
def backlog(cluster, name):
    """A queue whose first messages are neither on a disk nor in a cache."""
    write_cold(cluster, name)
    run(cluster, "queue", "create", name, "--topic", name, "--set=start=earliest")
    return name


def call_once(cluster, method, **fields):
    """Uses a generated client, because the SDK's retries would hide a failure."""
    return call(cluster.nodes[1]["grpc"], "Queue", method, **fields)


def test_first_peek_at_a_cold_backlog_succeeds(cluster, backlog):
    page = call_once(cluster, "Peek", queue=backlog, max_messages=3)
    assert [(it.record.offset, it.record.value.decode()) for it in page.messages] == RECORDS[:3]


def test_first_reset_by_time_into_a_cold_backlog_succeeds(cluster, backlog):
    assert [it.offset for it in call_once(cluster, "ResetQueue", queue=backlog, time=FIRST_SECOND * 1000).starts] == [0]


def test_first_purge_of_a_cold_backlog_succeeds(cluster, backlog):
    with connect(cluster.nodes[1]["amqp"]) as connection:
        assert connection.channel().queue_purge(backlog).method.message_count == len(RECORDS)


def test_amqp_client_receives_a_cold_backlog(cluster, backlog):
    with connect(cluster.nodes[1]["amqp"]) as connection:
        messages = connection.channel().consume(backlog, auto_ack=True, inactivity_timeout=30)
        for _, value in RECORDS:
            assert next(messages)[2] == value.encode()


@pytest.mark.parametrize("has_tier", [True, False])
def test_backup_contains_cold_records(cluster, request, tmp_path, has_tier):
    run(cluster, "backup", "s3://tier/backup")
    # This cluster's own store is empty or absent, so the records must come from the backup.
    new = Cluster(1, f"--tier={tmp_path}") if has_tier else Cluster(1)
    request.addfinalizer(new.stop)
    run(new, "restore", "s3://tier/backup")
    assert consume(new, TOPIC) == RECORDS
    assert consume(new, TOPIC, "--since", iso(FIRST_SECOND + 62)) == RECORDS[62:]


@pytest.mark.parametrize("base", [2**31 - 52, 2**32 - 52])
def test_cold_offsets_cross_the_limits_of_32_bits(cloud, request, base):
    single = Cluster(1, *TIER)
    request.addfinalizer(single.stop)
    settings = {"segment.bytes": "65536", **dict(it.split("=")[1:] for it in TIERED)}
    topic = {"name": TOPIC, "partitions": 1, "replication_factor": 1, "settings": settings, "backup": "1" * 32}
    index = call(single.grpc, "Backup", "RestoreTopic", topic=topic).metadata_index
    for step in [{"skip_to": base}, {"complete": {"end_offset": base}}]:
        call(single.grpc, "Backup", "RestorePartition", partition={"topic": TOPIC, "metadata_index": index}, **step)
    call(single.grpc, "Backup", "RestoreTopic", topic=topic, finish=True)
    fill_cold(single, TOPIC)
    expected = [(base + offset, value) for offset, value in RECORDS]
    assert consume(single, TOPIC, f"--offset={base + 62}") == expected[62:]
    assert consume(single, TOPIC, "--since", iso(FIRST_SECOND + 62)) == expected[62:]
    assert consume(single, TOPIC) == expected


def test_expired_credentials_are_renewed(cluster, cloud, name):
    old = dict(cloud.expiries)
    wait_for("the tokens to expire", lambda: time.time() > max(old.values()))
    write_cold(cluster, name)
    assert consume(cluster, name) == RECORDS
    assert cloud.uploaders - {"setup", *old}


def test_catalog_stops_copying_records_that_were_uploaded_meanwhile(cloud, request, monkeypatch):
    single, chunks = Cluster(1, "--tier=s3://tier/late", "--tier-interval=1s"), []
    request.addfinalizer(single.stop)
    uploaded, cataloged = threading.Event(), threading.Event()

    def hold_chunks(path):
        if path.startswith("/tier/late/") and "/catalog/batches/" in path:
            chunks.append(path)
            uploaded.wait(60)
        if path.startswith("/tier/late/") and "/catalog/manifests/" in path:
            cataloged.set()

    monkeypatch.setattr(cloud, "before_upload", hold_chunks)
    run(single, "topic", "create", TOPIC)
    producer = Producer({"bootstrap.servers": single.kafka})
    for _ in range(40):
        producer.produce(TOPIC, bytes(500_000))
    assert producer.flush(30) == 0
    run(single, "topic", "alter", TOPIC, TIERED[0], "--config=remote.log.copy.disable=true")
    wait_for("the first chunk", lambda: chunks)
    run(single, "topic", "alter", TOPIC, "--config=remote.log.copy.disable=false")
    wait_for("the upload", lambda: json.loads(run(single, "topic", "describe", TOPIC, "--json"))["tier"]["partitions"][0]["tier_end_offset"] == 40)
    uploaded.set()
    assert cataloged.wait(60)
    assert len(set(chunks)) == 1


def test_readers_cross_to_a_log_that_is_being_trimmed(cluster, name):
    run(cluster, "topic", "create", name, "--config=segment.bytes=65536", *TIERED)
    with ThreadPoolExecutor(1) as pool:
        trimming = pool.submit(fill_cold, cluster, name)
        while not trimming.done():
            read = consume(cluster, name)
            assert read == RECORDS[: len(read)]
        trimming.result()
    assert consume(cluster, name) == RECORDS


def test_tiered_partition_falls_asleep(cloud, request):
    single = Cluster(1, *(it for it in TIER if "interval" not in it))
    request.addfinalizer(single.stop)
    write_cold(single, TOPIC)

    def awake():
        with urlopen(f"http://{single.nodes[1]['http']}/metrics", timeout=30) as page:
            groups = dict(re.findall(r"(?m)^duramen_groups(\w*) (\d+)", page.read().decode()))
        return int(groups[""]) - int(groups["_hibernating"])

    wait_for("all but the metadata to sleep", lambda: awake() == 1)
