"""Runs any version of Duramen on the data directories in a home directory."""

import importlib
import json
import signal
import subprocess
import sys
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import grpc
from secured import PATIENCE, free_ports, wait_for

PROTO = Path(__file__).resolve().parents[3] / "proto"
LISTENERS = ["grpc", "http", "peer", "kafka", "amqp", "sqs", "pubsub", "azure"]
NODES_MAX = 4
# A node's certificate is an administrator. Certificates expire, so each run creates its own.
TLS = "--tls-ca certs/ca.pem"
ADMIN = f"{TLS} --tls-cert certs/node-1/node.pem --tls-key certs/node-1/node.key"


@cache
def service(name: str) -> tuple[ModuleType, ModuleType]:
    """Returns the messages and the stubs of a gRPC service."""
    if str(PROTO) not in sys.path:
        sys.path.append(str(PROTO))
    importlib.invalidate_caches()
    return grpc.protos_and_services(f"duramen/v1/{name.lower()}.proto")


class Nodes:
    """A cluster whose node N has the directory `home/N`.

    A `full` one has users and all listeners. Its security is permissive, so only the checks of
    credentials need TLS. Version 0.1.0 has none of these options.
    """

    def __init__(self, program: str, home: Path, full: bool = True, host: str = "127.0.0.1", port: int = 0) -> None:
        self.program, self.home, self.full, self.host = program, home, full, host
        self.first_port = port or wait_for(lambda: free_ports(len(LISTENERS) * NODES_MAX))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.channels: dict[int, grpc.Channel] = {}
        home.mkdir(exist_ok=True)
        if full:
            self.run("certs create " + " ".join(f"--node {node}={host}" for node in range(1, NODES_MAX + 1)))

    def __enter__(self) -> Nodes:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop(list(self.processes), signal.SIGKILL)

    def address(self, listener: str, node: int = 1) -> str:
        return f"{self.host}:{self.first_port + len(LISTENERS) * (node - 1) + LISTENERS.index(listener)}"

    def start(self, nodes: Iterable[int] = (1, 2, 3), options: str = "", security: str = "permissive") -> None:
        """Starts nodes, and waits until they are ready. The first ones are the seeds."""
        seeds = ",".join(self.address("grpc", node) for node in self.processes or nodes)
        for node in nodes:
            line = f"server --id {node} --dir {node} --listen {self.address('grpc', node)} --seed {seeds}"
            # The reserve determines the size of the spare file.
            line += f" --exit-with-stdin --disk-reserve-bytes {1 << 20} {options}"
            if self.full:
                line += f" --tls-dir certs/node-{node} --security {security} --group-initial-delay-ms 0"
                line += " --group-retention-days 0 --balance-bytes-per-second 0"
                line += "".join(f" --{it}-listen {self.address(it, node)}" for it in LISTENERS[4:])
            with open(self.home / f"{node}.log", "a") as log:
                self.processes[node] = subprocess.Popen(
                    [self.program, *line.split()], cwd=self.home, env={}, stdin=subprocess.PIPE, stdout=log, stderr=log
                )
        for node in nodes:
            wait_for(lambda: self._is_ready(node, security == "enforce"), self.home / f"{node}.log")

    def _is_ready(self, node: int, needs_tls: bool) -> bool:
        assert self.processes[node].poll() is None, (self.home / f"{node}.log").read_text()
        page = f"{'https' if needs_tls else 'http'}://{self.address('http', node)}/health/ready"
        trust = ["--cacert", str(self.home / "certs/ca.pem")] if needs_tls else []
        return subprocess.run(["curl", "--fail", "--silent", "--noproxy", "*", *trust, page], capture_output=True).returncode == 0

    def stop(self, nodes: Iterable[int] = (1, 2, 3), by: signal.Signals = signal.SIGINT) -> None:
        stopping = [self.processes.pop(node) for node in nodes]
        while self.channels:
            self.channels.popitem()[1].close()
        for process in stopping:
            process.send_signal(by)
        for process in stopping:
            assert process.wait(PATIENCE) == 0 or by == signal.SIGKILL

    def attempt(self, line: str, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command: the words of `line`, and then `words`."""
        env = {
            "DURAMEN_SERVERS": ",".join(self.address("grpc", node) for node in self.processes),
            "PATH": "/usr/bin:/bin",
        }
        env = {name: value for name, value in env.items() if value}
        command = [self.program, *line.split(), *words]
        return subprocess.run(
            command, cwd=self.home, env=env, input=stdin, capture_output=True, text=True, timeout=PATIENCE
        )

    def run(self, line: str, *words: str, stdin: str = "") -> str:
        done = self.attempt(line, *words, stdin=stdin)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def json(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json"))

    def json_lines(self, line: str) -> list[Any]:
        return [json.loads(it) for it in self.run(f"{line} --json").split("\n")[:-1]]

    def produce(self, topic: str, values: Iterable[str], options: str = "") -> None:
        self.run(f"produce {topic} {options}", stdin="".join(f"{value}\n" for value in values))

    def leader(self, topic: str) -> int:
        """Returns the leader of a topic's first partition."""
        return wait_for(lambda: self.json(f"topic describe {topic}")["partitions"][0]["leader"])

    def stub(self, name: str, node: int = 1) -> Any:
        if node not in self.channels:
            self.channels[node] = grpc.insecure_channel(self.address("grpc", node), [("grpc.enable_http_proxy", 0)])
        return getattr(service(name)[1], f"{name}ServiceStub")(self.channels[node])

    def call(self, name: str, method: str, node: int = 1, /, **fields: Any) -> Any:
        """Calls a method of a gRPC service."""
        messages = service(name)[0]
        described = messages.DESCRIPTOR.services_by_name[f"{name}Service"].methods_by_name[method]
        request = getattr(messages, described.input_type.name)(**fields)
        return getattr(self.stub(name, node), method)(request, timeout=PATIENCE)

    def replicas(self, topic: str) -> list[Path]:
        """Returns the directories of all replicas of a topic. The cluster must be running."""
        topic_id = self.json(f"topic describe {topic}")["id"]
        found = sorted({it.parent for it in self.home.glob("[0-9]/**/*.log") if topic_id in str(it)})
        assert found, f"{topic} has no segments"
        return found

    def sealed_bytes(self, topic: str) -> int:
        """Returns the size of the topic's largest replica, without its preallocated active segment."""
        sealed = [sorted(replica.glob("*.log"))[:-1] for replica in self.replicas(topic)]
        try:
            return max(sum(segment.stat().st_size for segment in segments) for segments in sealed)
        except FileNotFoundError:
            # Compaction has just merged segments.
            return self.sealed_bytes(topic)
