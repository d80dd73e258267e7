"""`duramen trace`, and the headers of a conversation in each protocol."""

import importlib
import json
import os
import signal
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from conftest import Cluster
from http_api import Api
from python_sdk import load
from secured import wait_for
from test_grpc import stubs  # noqa: F401

duramen = load()
sagas = pytest.importorskip("duramen.sagas")
pytestmark = pytest.mark.timeout(120)
TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE_ID}-b7ad6b7169203331-01"


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


def command(cluster, *arguments):
    return subprocess.run([os.environ["DURAMEN"], "trace", *arguments, "--servers", cluster.grpc], capture_output=True, text=True)


def api(cluster, node=1):
    return Api(cluster.nodes[node]["http"].removeprefix("http://"))


def trace(cluster, id, **query):
    return api(cluster).get("/v1/trace", id=id, **query)[-1]["trace"]


def tree(found):
    return [(it["depth"], it["topic"].rpartition(".")[2], it["type"], *(fate["reason"] for fate in it["queues"])) for it in found["messages"]]


def test_stuck_order_is_a_tree_that_ends_in_its_dead_letter(cluster, client, name):
    checkout, billing, dead = (f"{name}.{it}" for it in ["checkout", "billing", "dead"])
    for topic in checkout, billing, dead:
        client.admin.create_topic(topic, partitions=2)
    client.admin.create_queue(checkout, checkout, config={"sessions": "on"})
    client.admin.create_queue(billing, billing, config={"dead.letters": dead})
    saga = sagas.Saga()
    saga.on("late")(sagas.Step.complete)

    @saga.on("placed")
    def placed(step):
        step.send(billing, "charge")
        step.set_timeout("late", 3600)

    def work(queue, count, handler):
        with client.worker(queue, with_state=handler is saga, max_messages=count) as worker:
            worker.run(handler)

    with client.producer(checkout, compression="gzip") as producer:
        producer.send(name, key=f"{name}0", headers={"type": "placed"})
        producer.send(None, key=name, headers={"type": "placed", "traceparent": PARENT})
    work(checkout, 2, saga)
    work(billing, 2, lambda message: duramen.Outcome.reject("card \x1b[31mdeclined"))
    wait_for(lambda: len(trace(cluster, name)["messages"]) == 4)

    found = trace(cluster, name)
    expected = [(0, "checkout", "placed", "done"), (1, "billing", "charge", "dead"), (2, "dead", "charge"), (1, "checkout", "late", "scheduled")]
    assert tree(found) == expected
    assert (found["summary"], found["is_complete"]) == ("4 messages, 1 dead letter, 1 still open", True)
    assert trace(cluster, TRACE_ID, topics=f"{checkout},{billing},{dead}")["messages"] == found["messages"]
    assert json.loads(command(cluster, name, "--json").stdout)["messages"] == found["messages"]
    shown = command(cluster, name).stdout
    assert "mdeclined" in shown and "\x1b" not in shown and found["summary"] in shown

    with client.producer(checkout) as producer:
        producer.send(None, key=name, headers={"type": "late"})
    work(checkout, 1, saga)
    assert tree(trace(cluster, name))[3] == (1, "checkout", "late", "obsolete")


def test_search_takes_the_newest_records_first_and_names_its_limit(cluster, client, name):
    client.admin.create_topic(name)
    ages = [timedelta(days=30), timedelta(days=2), timedelta(hours=2), timedelta(0)]
    with client.producer(name, compression="none") as producer:
        for age in ages:
            for key in name, "other", "other":
                producer.send_now(os.urandom(400_000), key=key, timestamp=datetime.now(UTC) - age)

    def offsets(**query):
        found = trace(cluster, name, topics=name, **query)
        return [it["offset"] for it in found["messages"]], found["gaps"]

    assert trace(cluster, name, topics=name)["searched"]["records"] == 12
    assert offsets() == ([0, 3, 6, 9], [])
    assert offsets(since="3d") == ([3, 6, 9], [])
    assert offsets(since="3d", until="1h") == ([3, 6], [])
    assert offsets(until="40d") == ([], [])
    found, [gap] = offsets(max_bytes=1_200_000)
    assert found == [9] and "limit of 1200000 bytes, and has gone back only to" in gap
    assert "incomplete: the search stopped" in command(cluster, name, "--topic", name, "--max-bytes", "1MB").stdout
    client.admin.delete_records(name, 0, 4)
    assert offsets() == ([6, 9], [])
    with client.producer(name) as producer:
        producer.send_now(None, key=name, timestamp=datetime.now(UTC) - timedelta(days=2))
    assert offsets(until="1d") == ([12], []), "timestamps can be out of order"


def test_saga_is_found_by_its_key_and_names_its_conversation(cluster, client, name):
    client.admin.create_topic(name)
    with client.producer(name) as producer:
        producer.send(None, key=name, headers={"duramen-conversation": "request-7"})
    assert "(conversation request-7)" in command(cluster, name, "--topic", name).stdout


def test_dead_letter_that_has_outlived_its_record_is_found(cluster, client, name):
    client.admin.create_topic(name, config={"retention.ms": 1000, "segment.bytes": "64KiB", "retention.hold.bytes": 0})
    client.admin.create_queue(name, name)
    with client.producer(name) as producer:
        for key in [name] + ["other"] * 12:
            producer.send_now(os.urandom(40_000), key=key)
            with client.worker(name, max_messages=1) as worker:
                worker.run(lambda message: duramen.Outcome.reject("no\ntraceback") if message.offset == 0 else None)
    wait_for(lambda: api(cluster).read(name, limit=1)[1]["position"] != "0:1")
    [message] = trace(cluster, name, topics=name)["messages"]
    assert [(it["state"], it["text"][-14:]) for it in message["queues"]] == [("dead", "last error: no")]


def test_further_copy_of_a_rule_is_found(cluster, client, name):
    client.admin.create_topic(name)
    rules = {f"rule.{it}": f"1=1; SET copy = '{it}'" for it in "ab"}
    client.admin.create_queue(f"{name}/subscriptions/s", name, config=rules)
    with client.producer(name) as producer:
        producer.send(None, headers={"duramen-conversation": name})
    with client.worker(f"{name}/subscriptions/s", max_messages=2) as worker:
        worker.run(lambda message: duramen.Outcome.reject("no") if message.offset else None)
    assert trace(cluster, name, topics=name)["summary"] == "2 messages, 1 dead letter"


def test_forward_that_waits_for_room_is_a_gap(cluster, client, name):
    full = f"{name}.full"
    for topic, config in (full, {"max.length": 1}), (name, {"forward": full}):
        client.admin.create_topic(topic)
        client.admin.create_queue(topic, topic, config=config)
    with client.producer(full) as producer:
        producer.send("fills the queue")
    wait_for(lambda: api(cluster).send("POST", f"/v1/topics/{full}/records", b"more")[0] != 200)
    with client.producer(name) as producer:
        producer.send(None, headers={"traceparent": PARENT})
    topics = f"{name},{full}"
    wait_for(lambda: "wait to be stored" in str(trace(cluster, TRACE_ID, topics=topics)["gaps"]))
    client.admin.delete_queue(full)
    wait_for(lambda: [it["depth"] for it in trace(cluster, TRACE_ID, topics=topics)["messages"]] == [0, 1])


@pytest.mark.parametrize(("count", "is_complete"), [(1000, True), (1001, False), (5000, False)])
def test_messages_are_limited(cluster, client, name, count, is_complete):
    client.admin.create_topic(name)
    with client.producer(name) as producer:
        for _ in range(count):
            producer.send(None, headers={"duramen-conversation": name})
    found = trace(cluster, name, topics=name)
    assert (len(found["messages"]), found["is_complete"]) == (1000, is_complete)


def test_aborted_records_are_no_messages_and_an_open_transaction_is_a_gap(cluster, client, name):
    client.admin.create_topic(name, config={"max.message.bytes": 20_000})
    with client.transactional_producer(name) as producer, producer.begin() as transaction:
        for _ in range(3):
            transaction.send(name, os.urandom(15_000), key=name)
        for query in {}, {"until": "1s"}:
            found = trace(cluster, name, topics=name, **query)
            assert (found["messages"], found["gaps"]) == ([], [f"an open transaction hides the end of {name}/0"])
        transaction.abort()
    wait_for(lambda: trace(cluster, name, topics=name)["is_complete"])
    missing = command(cluster, name, "--topic", name)
    assert missing.returncode == 1 and "no message was found" in missing.stderr


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ({"id": ""}, "length of id"),
        ({"id": "x" * 513}, "length of id"),
        ({"id": "x", "seconds": 61}, "seconds"),
        ({"id": "x", "max_bytes": 0}, "max_bytes"),
        ({"id": "x", "since": "1h", "until": "2h"}, "before the start"),
        ({"id": "x", "topics": "unknown"}, "unknown"),
    ],
)
def test_bad_question_names_its_cause(cluster, query, text):
    status, answer = api(cluster).send("GET", "/v1/trace", **query)
    assert status in (400, 404) and text in answer["text"]


def test_frozen_partition_is_reported_with_progress_and_hides_no_other():
    cluster = Cluster(3)
    frozen = None
    try:
        with duramen.connect(cluster.grpc) as client:
            topic = client.admin.create_topic("single", partitions=90, replication_factor=1)
            with client.producer("single") as producer:
                for partition in range(3):
                    producer.send(None, key="7", partition=partition, timestamp=datetime.now(UTC) - timedelta(hours=2))
            leaders = [it.replicas[0] for it in client.admin.describe_topic(topic.name).partitions]
        frozen = cluster.nodes[leaders[0]]["pid"]
        os.kill(frozen, signal.SIGSTOP)
        *progress, last = api(cluster, leaders[1]).get("/v1/trace", id="7", seconds=6)
        assert [it["partition"] for it in last["trace"]["messages"]] == [1, 2]
        assert progress and "could not read single/" in last["trace"]["gaps"][0]
    finally:
        if frozen:
            os.kill(frozen, signal.SIGCONT)
        cluster.stop()


@pytest.mark.parametrize("protocol", ["native", "kafka", "amqp", "sqs", "pubsub", "servicebus"])
def test_forward_has_the_headers_of_its_conversation(cluster, client, stubs, name, protocol):  # noqa: F811
    target = f"{name}-target"
    for topic, config in (target, {}), (name, {"forward": target}):
        client.admin.create_topic(topic)
        client.admin.create_queue(topic, topic, config=config)
    address = cluster.nodes[1]["grpc" if protocol == "native" else protocol]
    sender, receiver = (importlib.import_module(f"protocols.{protocol}").Client(address, it) for it in [name, target])
    headers = {"duramen-conversation": name, "traceparent": PARENT, "tracestate": "a=b"}
    sender.send([{"body": b"book", "key": "k", "headers": headers}])
    received = []
    wait_for(lambda: received.extend(receiver.receive(1)) or received)
    sender.close()
    receiver.close()
    assert received[0]["headers"].items() >= {**headers, "duramen-cause": f"{name}/0/0"}.items()
    assert [(it["depth"], it["topic"]) for it in trace(cluster, name)["messages"]] == [(0, name), (1, target)]
