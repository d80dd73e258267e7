"""A pytest plugin whose fixture `duramen` is a running cluster."""

import json
import subprocess
import threading
from importlib import metadata

import pytest


class Cluster:
    """Runs `duramen dev` with the given options on free ports. Its data is removed at the end."""

    def __init__(self, *options, nodes=1):
        # The directory of the package's program may be missing from the PATH.
        self.program = next(str(file.locate()) for file in metadata.files("duramen") if file.name == "duramen")
        command = [self.program, "dev", "--nodes", str(nodes), "--port", "0", "--json", *options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        started = []
        for event in map(json.loads, self._process.stdout):
            if event["event"] == "ready":
                break
            if event["event"] == "node":
                started.append(event)
        else:
            raise RuntimeError("duramen ended before the cluster was ready")
        # The values of bootstrap.servers and of --servers.
        self.kafka = ",".join(node["kafka"] for node in started)
        self.grpc = ",".join(node["grpc"] for node in started)
        # A full pipe would block the program.
        threading.Thread(target=self._process.communicate, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.terminate()
        self._process.wait(timeout=60)


@pytest.fixture(scope="session")
def duramen():
    """A Duramen cluster with one node. Its addresses are `duramen.kafka` and `duramen.grpc`."""
    with Cluster() as cluster:
        yield cluster
