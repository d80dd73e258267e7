"""Starts a cluster for the tests. Copy this file to test your own programs.

DURAMEN names the program, and DURAMEN_NODES the number of nodes.
"""

import json
import os
import subprocess
import threading
import uuid

import pytest


class Cluster:
    """A local cluster whose data is removed at the end."""

    def __init__(self, nodes, *options, port=0):
        program = os.environ.get("DURAMEN", "duramen")
        command = [program, "dev", "--nodes", str(nodes), "--port", str(port), "--json", *options]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.nodes = {}
        self.faults = []
        for line in self.process.stdout:
            event = json.loads(line)
            if event["event"] == "node":
                self.nodes[event["node"]] = event
            elif event["event"] == "ready":
                # With --secure, it names the CA and the administrator's files.
                self.ready = event
                break
        else:
            raise RuntimeError(f"{program} ended before the cluster was ready")
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self):
        """Keeps the process ids and injected faults up to date, and the pipe empty."""
        for line in self.process.stdout:
            event = json.loads(line)
            if event["event"] == "node":
                self.nodes[event["node"]] = event
            elif event["event"] == "fault":
                self.faults.append(event)

    @property
    def kafka(self):
        """The value of bootstrap.servers."""
        return ",".join(node["kafka"] for node in self.nodes.values())

    @property
    def grpc(self):
        """The value of --servers for the duramen command."""
        return ",".join(node["grpc"] for node in self.nodes.values())

    def stop(self, patience=30):
        self.process.terminate()
        self.process.wait(timeout=patience)


@pytest.fixture(scope="module")
def cluster():
    """One for each file. A shared one would tend the topics of all earlier files until the end."""
    started = Cluster(os.environ.get("DURAMEN_NODES", "3"))
    yield started
    started.stop()


@pytest.fixture
def name(request):
    """A name that no other test has used, for a topic or a group."""
    return f"{request.node.originalname}-{uuid.uuid4().hex[:8]}"
