"""Checks that reading a topic through queues neither deletes its records nor fills the disks."""

import json
import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import Producer
from conftest import Cluster
from secured import PROGRAM
from servicebus_helpers import bus_client
from test_grpc import call, stubs  # noqa: F401
from test_tier import COLD, RECORDS, TIERED, consume, fill_cold, run, wait_for, write_cold

SMALL_SEGMENTS = "--config=segment.bytes=65536"
SWITCH_OFF = "--yes", "--config=remote.storage.enable=false", "--config=remote.log.delete.on.disable=true"


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("tier")


@pytest.fixture(scope="module")
def cluster(bucket, request):
    started = Cluster(1, f"--tier={bucket}", "--tier-object-bytes=100000")
    request.addfinalizer(started.stop)
    return started


def produce(cluster, topic, values):
    producer = Producer({"bootstrap.servers": cluster.kafka, "batch.num.messages": 5})
    for value in values:
        producer.produce(topic, value)
    assert producer.flush(30) == 0


def work(cluster, queue, count, **outcome):
    taken = []
    while len(taken) < count:
        messages = call(cluster.grpc, "Queue", "Receive", queue=queue, max_messages=count - len(taken), max_wait_ms=10_000).messages
        assert messages, f"the queue has delivered only {len(taken)} messages"
        call(cluster.grpc, "Queue", "Settle", queue=queue, settlements=[{"receipt": it.receipt, **outcome} for it in messages])
        taken += [(it.record.offset, it.record.value.decode()) for it in messages]
    return taken


def diagnose(cluster):
    return subprocess.run([PROGRAM, "doctor", "--all", "--servers", cluster.grpc], capture_output=True, text=True, check=False).stdout


def log_start(cluster, topic):
    return json.loads(run(cluster, "topic", "describe", topic, "--json"))["partitions"][0]["log_start_offset"]


def empty_the_cache(cluster):
    pid = cluster.nodes[1]["pid"]
    os.kill(pid, signal.SIGKILL)
    wait_for("a restart", lambda: cluster.nodes[1]["pid"] != pid and "checked 1 node" in diagnose(cluster))


def await_retention(cluster, name):
    """Waits until retention has trimmed another topic twice, so that it has finished a pass over all."""
    probe = f"{name}-probe"
    run(cluster, "topic", "create", probe, SMALL_SEGMENTS, "--config=retention.bytes=0")
    for start in (0, 40):
        produce(cluster, probe, [value for _, value in RECORDS[:40]])
        wait_for("a trim", lambda: log_start(cluster, probe) > start)


def test_queues_delete_nothing_of_a_tiered_topic(cluster, name):
    write_cold(cluster, name)
    run(cluster, "topic", "alter", name, "--config=retention.bytes=1200000", "--config=local.retention.bytes=-2", "--config=remote.log.copy.disable=true")
    produce(cluster, name, ["new"])
    expected = [*RECORDS, (len(RECORDS), "new")]
    for queue in (f"{name}-{it}" for it in range(4)):
        run(cluster, "queue", "create", queue, "--topic", name, "--set=start=earliest")
        assert work(cluster, queue, len(expected)) == expected
    await_retention(cluster, name)
    assert consume(cluster, name) == expected


def test_entries_of_a_queue_delete_no_record(cluster, name):
    run(cluster, "topic", "create", name, SMALL_SEGMENTS, "--config=retention.bytes=100000")
    run(cluster, "queue", "create", name, "--topic", name, "--set=max.deliveries=10", "--set=retry=none")
    produce(cluster, name, ["small"] * 50)
    for _ in range(6):
        work(cluster, name, 50, outcome="OUTCOME_RETRY", error="e" * 1000)
    expected = work(cluster, name, 50)
    await_retention(cluster, name)
    assert consume(cluster, name) == expected
    assert f"{name}/0: retention.bytes" in diagnose(cluster)


def test_doctor_names_the_message_that_keeps_expired_objects(cluster, name):
    write_cold(cluster, name)
    run(cluster, "queue", "create", name, "--topic", name, "--set=start=earliest")
    work(cluster, name, 1)
    assert f"{name}/0: retention" not in diagnose(cluster)
    run(cluster, "topic", "alter", name, "--yes", "--config=retention.bytes=0", "--config=local.retention.bytes=-2")
    assert f"{name}/0: retention, because a queue has not finished the message at offset 1;" in diagnose(cluster)


@pytest.mark.parametrize("setting", ["order=none", "max.priority=5"])
def test_cold_backlog_is_not_written_to_the_disk(cluster, name, setting):
    write_cold(cluster, name)
    run(cluster, "topic", "alter", name, "--config=local.retention.bytes=-2")
    run(cluster, "queue", "create", name, "--topic", name, "--set=start=earliest", f"--set={setting}")
    assert work(cluster, name, len(RECORDS)) == RECORDS
    topic_id = json.loads(run(cluster, "topic", "describe", name, "--json"))["id"]
    stored = b""
    for segment in Path(cluster.nodes[1]["dir"]).glob(f"partitions/{topic_id}-*/*.log"):
        with suppress(FileNotFoundError):
            stored += segment.read_bytes()
    assert stored
    assert [offset for offset, value in RECORDS[:COLD] if value.encode() in stored] == []


def test_switching_off_copies_more_messages_than_a_tiered_topic_would(cluster, name):
    run(cluster, "topic", "create", name, SMALL_SEGMENTS, *TIERED)
    produce(cluster, name, ["x" * 900_000] * 100)
    fill_cold(cluster, name)
    run(cluster, "queue", "create", name, "--topic", name, "--set=start=earliest")
    for _ in range(100):
        work(cluster, name, 1, outcome="OUTCOME_REJECT")
    run(cluster, "topic", "alter", name, *SWITCH_OFF)
    wait_for("the end of the tier", lambda: log_start(cluster, name) >= 100)
    assert "x" * 20 in run(cluster, "dlq", "show", name, f"{name}/0/99")
    run(cluster, "queue", "delete", name, "--yes")
    run(cluster, "topic", "delete", name, "--yes")


@pytest.mark.parametrize("repair", ["return the objects", "delete the record", "switch on"])
def test_message_without_a_copy_keeps_a_tier_that_is_switched_off(cluster, bucket, tmp_path, name, repair):
    write_cold(cluster, name)
    run(cluster, "queue", "create", name, "--topic", name, "--set=start=earliest")
    work(cluster, name, 1, outcome="OUTCOME_REJECT")
    (objects,) = bucket.glob("*/" + json.loads(run(cluster, "topic", "describe", name, "--json"))["id"])
    oldest = min(objects.glob("0/0-*"))
    moved = oldest.rename(tmp_path / "oldest")
    empty_the_cache(cluster)
    run(cluster, "topic", "alter", name, *SWITCH_OFF, "--config=retention.bytes=0", "--config=retention.hold.bytes=0")
    produce(cluster, name, [value for _, value in RECORDS])
    await_retention(cluster, name)
    assert log_start(cluster, name) == 0
    assert f"{name}/0: remote.storage.enable=false and retention, because the message at offset 0" in diagnose(cluster)
    if repair == "switch on":
        run(cluster, "topic", "alter", name, "--yes", "--config=remote.storage.enable=true", "--config=retention.bytes=-1")
        moved.rename(oldest)
        assert [value for _, value in consume(cluster, name)] == [value for _, value in RECORDS] * 2
        return
    if repair == "return the objects":
        moved.rename(oldest)
    else:
        run(cluster, "topic", "delete-records", name, "--before", "1", "--partition", "0", "--yes")
    wait_for("a trim", lambda: log_start(cluster, name) > len(RECORDS))
    if repair == "return the objects":
        assert RECORDS[0][1][:20] in run(cluster, "dlq", "show", name, f"{name}/0/0")


def test_service_bus_lists_all_sessions_of_a_cold_backlog(cluster):
    run(cluster, "topic", "create", "visits", SMALL_SEGMENTS, *TIERED)
    producer = Producer({"bootstrap.servers": cluster.kafka, "batch.num.messages": 1})
    sessions = [f"guest-{it}" for it in range(10)]
    for session in sessions:
        producer.produce("visits", "x" * 900_000, session)
    assert producer.flush(30) == 0
    fill_cold(cluster, "visits")
    run(cluster, "queue", "create", "visits", "--topic", "visits", "--set=start=earliest", "--set=sessions=on")
    for _ in range(2):
        with bus_client(cluster.nodes[1]["servicebus"]) as client:
            assert sorted(client.list_queue_sessions("visits")) == sessions
        empty_the_cache(cluster)
