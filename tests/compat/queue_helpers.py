"""What the tests of a queue's settings share. They use the first node, so each call sees the earlier changes."""

import json

from secured import wait_for
from test_amqp import duramen
from test_grpc import call

# Kafka's client reads the log. AMQP is last, because its consumer takes all remaining messages.
RECEIVERS = ["native", "sqs", "pubsub", "azure", "servicebus", "amqp"]


def describe(cluster, queue):
    return json.loads(duramen(cluster, f"queue describe {queue} --json", node=1))


def settings(cluster, queue):
    return {it["name"]: it["value"] for it in describe(cluster, queue)["settings"]}


def change(cluster, queue, values):
    """Changes settings, and checks that `queue describe` shows them."""
    duramen(cluster, f"queue alter {queue} " + " ".join(f"--set {key}={it}" for key, it in values.items()), node=1)
    assert settings(cluster, queue).items() >= values.items()


def listed(cluster, prefix, kind="queue"):
    """Returns the names of queues or topics. Unlike a passive declaration, this is not a use."""
    return {it["name"] for it in json.loads(duramen(cluster, f"{kind} list --json", node=1)) if it["name"].startswith(prefix)}


def message(body):
    return {"body": body.encode(), "key": None, "headers": {}}


def settle_next(cluster, queue, outcome):
    """Receives and settles one message natively. Needs the fixture `stubs`."""
    server = cluster.nodes[1]["grpc"]
    (received,) = wait_for(lambda: call(server, "Queue", "Receive", queue=queue, max_messages=1, max_wait_ms=1000).messages, queue)
    call(server, "Queue", "Settle", queue=queue, settlements=[{"receipt": received.receipt, "outcome": f"OUTCOME_{outcome}"}])
