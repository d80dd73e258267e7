"""What clients see of a node that has stepped aside. The campaign in sick/ measures the times."""

import contextlib
import os
import re
import socket
import struct
import subprocess
from pathlib import Path

import amqp1
import pika
import pytest
import requests
from confluent_kafka import KafkaError, KafkaException, Producer
from secured import GRPC, HOST, HTTP, KAFKA, PATIENCE, PEER, PROGRAM, Servers, freeze, wait_for
from sick.network import Proxy


def producer_at(servers, node):
    return Producer({"bootstrap.servers": f"{HOST}:{servers.port(node, KAFKA)}", "log_level": 0})


def call_sqs(port, action, **fields):
    headers = {"x-amz-target": f"AmazonSQS.{action}", "content-type": "application/x-amz-json-1.0"}
    return requests.post(f"http://{HOST}:{port}", json=fields, headers=headers, timeout=PATIENCE)


def open_service_bus(port):
    connection = socket.create_connection((HOST, port), PATIENCE)
    opening = amqp1.described(amqp1.OPEN, amqp1.text("test"))
    connection.sendall(b"AMQP\0\1\0\0" + struct.pack(">IBBH", 8 + len(opening), 2, 0, 0) + opening)
    return connection


def all_topics_at(servers, node, timeout=PATIENCE):
    """Returns the response to Kafka's oldest Metadata request, or nothing if the node closes the connection."""
    with socket.create_connection((HOST, servers.port(node, KAFKA)), timeout) as connection, connection.makefile("rb") as answer:
        connection.sendall(struct.pack(">ihhihi", 14, 3, 0, 1, 0, 0))
        return answer.read(int.from_bytes(answer.read(4), "big"))


def test_node_whose_disk_hangs_gets_no_replicas_and_gives_no_stale_answers(tmp_path):
    def run(node, line):
        return servers.json(line, login=f"--servers {HOST}:{servers.port(node, GRPC)}")

    subprocess.check_call(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", tmp_path / "syncs.so", Path(__file__).with_name("sick") / "syncs.c"])
    program = tmp_path / "preloaded"
    program.write_text(f"#!/bin/sh\nLD_PRELOAD=./syncs.so SYNC_DELAY_FILE=delay-$3 exec '{PROGRAM}' \"$@\"\n")
    program.chmod(0o700)
    delay = tmp_path / "delay-3"
    delay.touch()
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off", program)
        if "syncs.so" not in Path(f"/proc/{servers.processes[3].pid}/maps").read_text():
            pytest.skip("a static program cannot preload a library")
        run(1, "topic create earlier --partitions 1")
        run(1, "topic create single --partitions 3 --replicas 1")
        os.truncate(delay, 3_600_000)
        producer = producer_at(servers, 1)
        producer.produce("earlier", b"starts a sync")
        for node in 1, 2:
            wait_for(lambda node=node: run(node, "cluster describe")["nodes"][2]["sickness"] == "its disk hangs")
        assert re.search(r"(?m)^ *3 +sick ", servers.run("node list", login=f"--servers {HOST}:{servers.port(1, GRPC)}"))
        assert run(1, "node list")["nodes"][2]["sickness"] == "its disk hangs"
        assert run(1, "top --once")["nodes"][2]["state"] == "sick"

        run(1, "topic create later --partitions 6 --replicas 2")
        assert {node for it in run(1, "topic describe later")["partitions"] for node in it["replicas"]} == {1, 2}
        for page in "/v1/queues", "/v1/topics", "/v1/topics/unknown":
            wait_for(lambda page=page: "stepped aside: its disk hangs" in servers.page(3, page, tls=False)[1], page)
        error = producer_at(servers, 3).list_topics("later", PATIENCE).topics["later"].error
        assert error is None or error.code() == KafkaError.LEADER_NOT_AVAILABLE
        doctor = servers.spawn("doctor", stdout=subprocess.PIPE).communicate(timeout=PATIENCE)[0]
        assert "replicas on nodes 3; 0 in sync" in doctor
        assert b"later" in all_topics_at(servers, 1)
        assert all_topics_at(servers, 3) == b""

        os.truncate(delay, 0)
        wait_for(lambda: servers.page(3, "/v1/topics/later", tls=False)[0] == 200)
        assert producer.flush(PATIENCE) == 0


def test_node_without_a_majority_keeps_only_the_clients_that_it_can_serve(tmp_path):
    with Servers(tmp_path, 3) as servers:
        amqp = servers.port(4, GRPC)
        sqs = servers.port(4, HTTP)
        servers.start(servers.ids, "off", options=lambda node: f"--amqp-listen {HOST}:{amqp} --sqs-listen {HOST}:{sqs}" * (node == 1))
        servers.run("topic create replicated --partitions 3", login="")
        servers.run("topic create single --partitions 3 --replicas 1", login="")
        connection = pika.BlockingConnection(pika.ConnectionParameters(HOST, amqp))
        channel = connection.channel()
        channel.queue_declare("jobs", durable=True)
        channel.basic_publish("", "jobs", b"cannot be requeued")
        wait_for(lambda: channel.basic_get("jobs")[0])
        wait_for(lambda: '"leader":1' in servers.page(1, "/v1/topics/single", tls=False)[1])
        service_bus = open_service_bus(amqp)
        url = call_sqs(sqs, "CreateQueue", QueueName="tasks").json()["QueueUrl"]
        for node in 2, 3:
            servers.processes[node].kill()

        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="320.*cut off from a majority"):
            # Repeating the call that requeues the message would take 30 s.
            wait_for(connection.process_data_events, patience=30)
        with service_bus, service_bus.makefile("rb") as frames:
            assert b"cut off from a majority" in frames.read()
        assert call_sqs(sqs, "SendMessage", QueueUrl=url, MessageBody="a").status_code == 503

        def is_refused():
            try:
                producer_at(servers, 1).list_topics("replicated", 2)
            except KafkaException:
                return True

        wait_for(is_refused)
        routes = producer_at(servers, 1).list_topics("single", PATIENCE)
        assert set(routes.brokers) == {1, 2, 3}
        assert 1 in [it.leader for it in routes.topics["single"].partitions.values()]


@pytest.mark.parametrize("protocol", ["amqp", "service bus"])
def test_node_without_metadata_routes_nothing_by_its_old_rules(tmp_path, protocol):
    with Servers(tmp_path, 3) as servers:
        amqp = servers.port(4, GRPC)
        proxy = Proxy((HOST, servers.port(4, PEER)), (HOST, servers.port(3, PEER)))
        options = f"--amqp-listen {HOST}:{amqp} --advertise-peer {HOST}:{servers.port(4, PEER)}"
        servers.start(servers.ids, "off", options=lambda node: options * (node == 3))
        channel = pika.BlockingConnection(pika.ConnectionParameters(HOST, amqp)).channel()
        channel.confirm_delivery()
        channel.queue_declare("jobs", durable=True)
        channel.queue_bind("jobs", "amq.fanout")
        with open_service_bus(amqp) as service_bus, service_bus.makefile("rb") as frames, proxy.refusing():
            wait_for(lambda: "stepped aside" in servers.page(3, "/v1/topics", tls=False)[1])
            if protocol == "amqp":
                with pytest.raises(pika.exceptions.AMQPConnectionError):
                    channel.basic_publish("amq.fanout", "", b"would miss a new binding")
            else:
                assert b"metadata is outdated" in frames.read()


@pytest.mark.parametrize(
    ("path", "body", "code"),
    [("/v1/topics", {"name": "new"}, "UNKNOWN_OUTCOME"), ("/v1/topics/new/records", {"records": [{"value": "a"}]}, "UNAVAILABLE")],
)
def test_only_a_change_has_an_unknown_outcome(tmp_path, path, body, code):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        leader = servers.json("cluster describe", login="")["controller"]
        asked, *paused = sorted(servers.ids, key=lambda node: node == leader)
        for node in paused:
            freeze(servers.processes[node].pid)
        answer = requests.post(f"http://{HOST}:{servers.port(asked, HTTP)}{path}", json=body, timeout=PATIENCE)
        assert answer.json()["error"] == code


def test_change_that_reaches_no_leader_has_a_known_outcome(tmp_path):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        leader = servers.json("cluster describe", login="")["controller"]
        asked, *killed = sorted(servers.ids, key=lambda node: node == leader)
        for node in killed:
            servers.processes[node].kill()
            servers.processes[node].wait()
        # The node must have seen its connections close.
        wait_for(lambda: servers.page(asked, "/v1/cluster", tls=False)[1].count('"alive":true') == 1)
        answer = requests.post(f"http://{HOST}:{servers.port(asked, HTTP)}/v1/topics", json={"name": "new"}, timeout=PATIENCE)
        assert answer.json()["error"] == "UNAVAILABLE"


def test_lists_name_the_leaders_of_partitions_on_other_nodes(tmp_path):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        servers.run("topic create single --partitions 3 --replicas 1", login="")
        wait_for(lambda: {it["leader"] for it in servers.json("topic list", login="")[0]["partitions"]} == {1, 2, 3})
        wait_for(lambda: servers.page(1, "/v1/cluster", tls=False)[1].count('"leaders":1') == 3)
        wait_for(lambda: [it["leaders"] for it in servers.json("cluster describe", login="")["nodes"]] == [1, 1, 1])


def test_frozen_node_does_not_delay_the_list_of_topics(tmp_path):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        servers.run("topic create single --partitions 3 --replicas 1", login="")
        freeze(servers.processes[3].pid)

        def is_answered():
            # Asking the frozen node would take 2 s each time.
            with contextlib.suppress(TimeoutError):
                return b"single" in all_topics_at(servers, 1, timeout=0.5)

        wait_for(lambda: all(is_answered() for _ in range(10)))
        # The SDK picks any node, and would wait 5 s for the frozen one.
        for _ in range(15):
            servers.run("topic list --timeout 4s", login=f"--servers {HOST}:{servers.port(1, GRPC)}")
