"""What the tests of SQS and Azure Storage Queue share."""

import json
import os
import signal
import subprocess
from pathlib import Path

from confluent_kafka import Producer

from secured import PATIENCE, PROGRAM, wait_for


def run(cluster, line, check=True):
    """Runs a command, as the administrator if the cluster is secured. Returns its output."""
    line += f" --servers {cluster.grpc}"
    if "ca" in cluster.ready:
        line += f" --tls-ca {cluster.ready['ca']} --token-file {cluster.ready['token_file']}"
    done = subprocess.run([PROGRAM, *line.split()], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0 or not check, done.stderr
    return done.stdout


def create_key(cluster, user, file, options="--signing"):
    """Returns the id and the text of a new API key."""
    created = json.loads(run(cluster, f"user key create {user} {options} --out {file} --json"))
    return created["id"], Path(file).read_text().strip()


def produce(cluster, topic, value, **fields):
    producer, errors = Producer({"bootstrap.servers": cluster.kafka}), []
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error), **fields)
    producer.flush(PATIENCE)
    assert errors == [None]


def collect(receive, count):
    """Calls `receive` until it has returned this many messages."""
    messages = []
    wait_for(lambda: messages.extend(receive()) or len(messages) >= count, messages)
    return messages


def kill_leader(cluster, topic):
    """Kills the leader of a topic's only partition. Returns another node."""
    (partition,) = json.loads(run(cluster, f"topic describe {topic} --json"))["partitions"]
    os.kill(cluster.nodes[partition["leader"]]["pid"], signal.SIGKILL)
    return next(node for id, node in cluster.nodes.items() if id != partition["leader"])
