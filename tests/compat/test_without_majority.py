"""Without a majority, a node knows no recent routes, and after a restart no time. It serves what needs neither."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pika
import pytest
from amqp1 import DISPOSITION, Peer, message
from azure.servicebus import ServiceBusMessage
from botocore.exceptions import ClientError
from conftest import Cluster
from http_api import Api
from old_data.nodes import Nodes
from protocols import azure
from secured import PROGRAM, freeze, wait_for
from servicebus_helpers import bus_client, send, without_client_pauses  # noqa: F401
from signing import run
from test_sns import Topic, connect_sns

QUEUE = ["topic create jobs --partitions 1 --replicas 1", "queue create jobs --topic jobs"]


def send_with_service_bus(address, body):
    with bus_client(f"Endpoint=sb://{address};SharedAccessKeyName=dev;SharedAccessKey=dev;UseDevelopmentEmulator=true") as bus:
        send(bus, "jobs", body)


def test_service_bus_sends_while_sns_lacks_a_majority_of_the_metadata():
    # With fewer nodes, those that remain would be cut off, and refuse all connections.
    cluster = Cluster(7)

    def voters():
        found = [it["node"] for it in json.loads(run(cluster, "cluster describe --json"))["nodes"] if it["metadata_voter"]]
        return len(found) == 5 and found

    def is_refused():
        try:
            topic.publish("maybe")
        except ClientError as refusal:
            return "has not caught up" in str(refusal)

    with ExitStack() as undo:
        undo.callback(cluster.stop)
        for line in QUEUE:
            run(cluster, line)
        node = wait_for(lambda: json.loads(run(cluster, "topic describe jobs --json"))["partitions"][0]["leader"])
        address = cluster.nodes[node]["amqp"]
        topic = Topic(connect_sns(cluster.nodes[node], attempts=1))
        # A node's first send takes a block of producer ids from the metadata.
        send_with_service_bus(address, "with all nodes")
        for voter in [it for it in wait_for(voters) if it != node][:3]:
            undo.callback(os.kill, cluster.nodes[voter]["pid"], signal.SIGCONT)
            freeze(cluster.nodes[voter]["pid"])
        wait_for(is_refused)
        send_with_service_bus(address, "without the metadata")


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    """Restarts only one of three nodes, and returns its addresses. It has the only replica of the queue."""
    with Nodes(PROGRAM, tmp_path_factory.mktemp("alone")) as nodes, ThreadPoolExecutor() as pool:
        nodes.start(security="off")
        for line in QUEUE:
            nodes.run(line)
        node = nodes.leader("jobs")
        nodes.produce("jobs", ["first"])
        nodes.stop()
        starting = pool.submit(nodes.start, [node], security="off")
        wait_for(lambda: node in nodes.processes and "first" in nodes.attempt("queue peek jobs").stdout)
        yield {it: nodes.address(it, node) for it in ["http", "amqp", "azure"]}
        nodes.start([it for it in (1, 2, 3) if it != node], security="off")
        starting.result()


def test_messages_for_an_exchange_are_refused_after_one_wait_for_all(alone):
    with closing(Peer(SimpleNamespace(nodes={1: alone}, ready={}))) as peer:
        link = peer.attach("/exchanges/amq.fanout")
        for _ in range(100):
            peer.transfer(link, message())
        # A wait for each message would exceed the socket's timeout.
        for _ in range(100):
            assert b"has not caught up" in peer.expect(DISPOSITION)


def test_calls_that_depend_on_the_time_are_refused_and_name_the_clocks(alone):
    def schedule():
        send_with_service_bus(alone["amqp"], ServiceBusMessage("later", scheduled_enqueue_time_utc=datetime.now(UTC) + timedelta(hours=1)))

    def read_stream():
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{alone['amqp']}")) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1)
            next(channel.consume("jobs", arguments={"x-stream-offset": "1h"}))

    def update():
        queue = azure.connect(alone["azure"], attempts=1).get_queue_client("jobs")
        queue.update_message(wait_for(queue.receive_message), content="changed")

    api = Api(alone["http"])
    with ThreadPoolExecutor() as pool:
        calls = [pool.submit(it) for it in (schedule, read_stream, update)]
        assert api.send("GET", "/v1/topics/jobs/records", since="2020-01-01T00:00:00Z")[0] == 200
        status, answer = api.send("GET", "/v1/topics/jobs/records", since="1h")
        assert (status, "clocks" in str(answer)) == (503, True), answer
        for call in calls:
            assert "clocks" in str(call.exception())
