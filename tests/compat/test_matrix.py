"""Every protocol reads what every other one has written, while a node is killed."""

import importlib
import json
import os
import signal
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Cluster
from test_grpc import stubs  # noqa: F401

# The module of each client, and the field with its node's address.
PROTOCOLS = {"native": "grpc", "kafka": "kafka", "amqp": "amqp", "sqs": "sqs", "pubsub": "pubsub", "azure": "azure", "servicebus": "servicebus"}
ROUNDS = int(os.environ.get("ROUNDS", "6"))
KEYS = 4
DEADLINE_SECONDS = 180 + ROUNDS


def duramen(cluster, *arguments):
    command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--servers", cluster.grpc, "--json"]
    return json.loads(subprocess.check_output(command))


def connect(node, protocol, reader):
    client = importlib.import_module(f"protocols.{protocol}").Client
    return client(node[PROTOCOLS[protocol]], f"for-{reader}")


def message(writer, key, number):
    body = json.dumps({"writer": writer, "key": key, "number": number, "text": "größer <&> 世界"}, ensure_ascii=False)
    if writer == "azure":
        return {"body": body.encode(), "key": None, "headers": {}}
    return {"body": body.encode(), "key": f"{writer}-{key}", "headers": {"colour": "grün", "number": str(number)}}


def write(node, writer, halfway):
    """Sends messages to the topic of each reader. Returns them by reader and body."""
    clients = {reader: connect(node, writer, reader) for reader in PROTOCOLS}
    sent = {}
    for number in range(ROUNDS):
        if number == ROUNDS // 2:
            halfway.wait()
        for reader, client in clients.items():
            messages = [message(writer, key, number) for key in range(KEYS)]
            for it, id in zip(messages, client.send(messages), strict=True):
                sent[reader, it["body"]] = {**it, "id": id}
    for client in clients.values():
        client.close()
    return sent


def read(node, reader):
    """Returns the first delivery of each message, in the order of their arrival."""
    client, received = connect(node, reader, reader), {}
    deadline = time.monotonic() + DEADLINE_SECONDS
    while len(received) < len(PROTOCOLS) * ROUNDS * KEYS and time.monotonic() < deadline:
        for it in client.receive(10):
            received.setdefault(it["body"], it)
    client.close()
    return list(received.values())


@pytest.fixture(scope="module")
def exchanged(stubs):  # noqa: F811
    """Runs all writers and readers at once, and kills the node with the most leaders halfway."""
    cluster = Cluster(3)
    try:
        leaders = Counter()
        for reader in PROTOCOLS:
            name = f"for-{reader}"
            duramen(cluster, "topic", "create", name, "--partitions", "2")
            settings = ["--set", "order=key", "--set", "lease=5s", "--set", "retry=none", "--set", "max.deliveries=100"]
            duramen(cluster, "queue", "create", name, *settings)
            leaders.update(it["leader"] for it in duramen(cluster, "topic", "describe", name)["partitions"])
        victim = cluster.nodes[max(cluster.nodes, key=leaders.__getitem__)]
        node = next(it for it in cluster.nodes.values() if it is not victim)
        for protocol in PROTOCOLS:
            importlib.import_module(f"protocols.{protocol}")
        halfway = threading.Barrier(len(PROTOCOLS), lambda: os.kill(victim["pid"], signal.SIGKILL), DEADLINE_SECONDS)
        with ThreadPoolExecutor(2 * len(PROTOCOLS)) as pool:
            readers = {it: pool.submit(read, node, it) for it in PROTOCOLS}
            writers = {it: pool.submit(write, node, it, halfway) for it in PROTOCOLS}
        return writers, readers
    finally:
        cluster.stop()


@pytest.mark.parametrize("reader", PROTOCOLS)
@pytest.mark.parametrize("writer", PROTOCOLS)
def test_messages_arrive_unchanged_and_in_the_order_of_their_keys(exchanged, writer, reader):
    sent, received = exchanged[0][writer].result(), exchanged[1][reader].result()
    received = [it for it in received if json.loads(it["body"])["writer"] == writer]
    assert len(received) == ROUNDS * KEYS
    for it in received:
        original = sent[reader, it["body"]]
        assert it["id"] == original["id"]
        # Azure's messages have neither keys nor headers.
        if reader != "azure":
            assert it["key"] == original["key"]
            assert original["headers"].items() <= it["headers"].items()
    if writer != "azure":
        contents = [json.loads(it["body"]) for it in received]
        for key in range(KEYS):
            assert [it["number"] for it in contents if it["key"] == key] == list(range(ROUNDS))
