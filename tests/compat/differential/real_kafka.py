"""Runs a cluster of Apache Kafka."""

import contextlib
import socket
import subprocess

from tools.test_tools import REFERENCE, java_command

from differential.stage import until
from differential.wire import Node

# These only shorten waits and save memory.
SETTINGS = """
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
share.coordinator.state.topic.num.partitions=3
group.initial.rebalance.delay.ms=0
log.cleaner.backoff.ms=200
log.cleaner.dedupe.buffer.size=4000000
replica.fetch.wait.max.ms=100
replica.fetch.backoff.ms=100
"""


def free_addresses(count):
    with contextlib.ExitStack() as stack:
        return [f"127.0.0.1:{stack.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}" for _ in range(count)]


@contextlib.contextmanager
def real_kafka(directory, nodes=3):
    """Yields the address of each node. The first one is also the controller."""
    controller, *brokers = free_addresses(nodes + 1)
    addresses = dict(enumerate(brokers, 1))
    with contextlib.ExitStack() as stack:
        for node, address in addresses.items():
            own = {
                "node.id": node,
                "process.roles": "broker" + ",controller" * (node == 1),
                "listeners": f"PLAINTEXT://{address}" + f",CONTROLLER://{controller}" * (node == 1),
                "controller.quorum.voters": f"1@{controller}",
                "controller.listener.names": "CONTROLLER",
                "offsets.topic.replication.factor": nodes,
                "transaction.state.log.replication.factor": nodes,
                "transaction.state.log.min.isr": min(nodes, 2),
                "log.dirs": directory / str(node),
            }
            file = directory / f"{node}.properties"
            file.write_text(SETTINGS + "".join(f"{key}={value}\n" for key, value in own.items()))
            subprocess.run(java_command(REFERENCE, "kafka.tools.StorageTool", f"format -t differential -c {file}"), check=True)
            process = stack.enter_context(subprocess.Popen(java_command(REFERENCE, "kafka.Kafka", str(file))))
            stack.callback(process.kill)
        for address in brokers:
            with contextlib.closing(Node(address)) as node:
                until(lambda: len(node.call("Metadata", 12, topics=[]).get("brokers", ())) == nodes)
        yield addresses
