"""Starts stores and nodes. The run has its own network, so the ports are fixed."""

import itertools
import json
import os
import shutil
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import Request, urlopen
from xml.etree import ElementTree

TIER = "s3://tier/bench"
TOPIC = "history"
SEGMENT_BYTES = 32 << 20
NODE_PORTS = itertools.count(10_000, 10)


def wait_for(what: str, condition: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    problem = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, HTTPException, RuntimeError) as error:
            problem = error
        time.sleep(0.1)
    raise TimeoutError(f"waited {seconds} s for {what}") from problem


class Server:
    def __init__(self, port: int, command: list[str], **variables: str) -> None:
        self.port, self.command, self.variables = port, command, variables
        self.start()

    def start(self) -> None:
        with open(f"{self.port}.log", "ab") as log:
            self.process = subprocess.Popen(self.command, env=os.environ | self.variables, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def mebibytes(self, field: str) -> float:
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


class Store(Server):
    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        super().start()
        wait_for("the store", self.accepts_writes)

    def accepts_writes(self) -> bool:
        with suppress(OSError):  # The bucket may exist.
            self.call("PUT", "")
        self.call("PUT", "/probe", b"probe")
        return self.call("GET", "/probe") == b"probe"

    def call(self, method: str, path: str, body: bytes | None = None) -> bytes:
        with urlopen(Request(f"{self.url}/tier{path}", body, {"Content-Type": "application/octet-stream"}, method=method), timeout=20) as response:
            return bytes(response.read())

    def objects(self, prefix: str) -> dict[str, int]:
        found, query = {}, {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.call("GET", "?" + urlencode(query)))
            for entry in page.findall("{*}Contents"):
                found[entry.findtext("{*}Key", "")] = int(entry.findtext("{*}Size", ""))
            if not (token := page.findtext("{*}NextContinuationToken")):
                return found
            query["continuation-token"] = token

    def download(self, key: str) -> int:
        buffer = bytearray(1 << 20)
        with urlopen(f"{self.url}/tier/{key}", timeout=30) as response:
            return sum(iter(lambda: int(response.readinto(buffer)), 0))


def seaweed(options: Namespace) -> Store:
    if shutil.disk_usage(".").free < options.gigabytes * 1.05e9 + 5e8:
        raise RuntimeError("the store does not fit on this disk: choose another --dir")
    Path("store").mkdir()
    keys = {"name": "node", "credentials": [{"accessKey": "dummy", "secretKey": "dummy"}], "actions": ["Admin"]}
    Path("s3.json").write_text(json.dumps({"identities": [keys, {"name": "anonymous", "actions": ["Admin"]}]}))
    flags = """server -dir=store -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -volume.max=100 -volume.minFreeSpace=200MiB
        -s3 -s3.ip.bind=127.0.0.1 -s3.port=8333 -s3.port.iceberg=0 -s3.config=s3.json -s3.localSocket=s3.sock -filer.localSocket=filer.sock"""
    # Its parts talk through sockets with fixed names in /tmp, which other instances must not share.
    private = 'mount -t tmpfs tmpfs /tmp && mkdir -p "$PWD" && mount --no-canonicalize --rbind . "$PWD" && exec "$0" "$@"'
    return Store(8333, ["unshare", "--mount", "sh", "-c", private, options.weed, *flags.split()])


def standin(*flags: str) -> Store:
    subprocess.run(["go", "build", "-buildvcs=false", "-o", Path.cwd(), "."], cwd=Path(__file__).with_name("standin"), check=True)
    return Store(8400, ["./standin", "-port=8400", *flags])


class Cluster:
    """Three nodes. With `disk_bytes`, each has a tmpfs of this size."""

    def __init__(self, options: Namespace, store: Store | None, interval: int = 3600, disk_bytes: int = 0, *flags: str) -> None:
        self.flags = flags
        self.program, self.disk_bytes, self.interval = options.program, disk_bytes, interval
        self.store = None if options.rehearse else store
        self.nodes: dict[int, Server] = {}
        ports = list(itertools.islice(NODE_PORTS, 3))
        for port in ports:
            self.add(port, ",".join(f"127.0.0.1:{it}" for it in ports))
        self.await_nodes()
        self.id: str = self.ask("cluster", "describe")["cluster_id"]

    def add(self, port: int, seeds: str) -> None:
        number = max(self.nodes, default=0) + 1
        Path(str(port)).mkdir()
        if self.disk_bytes:
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={self.disk_bytes}", "tmpfs", str(port)], check=True)
        command = [self.program, "server", f"--id={number}", f"--dir={port}/data", f"--listen=127.0.0.1:{port}", f"--seed={seeds}", *self.flags]
        if self.store:
            self.nodes[number] = Server(port, [*command, f"--tier={TIER}", f"--tier-interval={self.interval}s"], AWS_ENDPOINT_URL=self.store.url)
        else:
            self.nodes[number] = Server(port, command)

    def destroy(self, number: int) -> None:
        node = self.nodes.pop(number)
        node.kill()
        shutil.rmtree(f"{node.port}/data")

    def close(self) -> None:
        for number in list(self.nodes):
            self.destroy(number)

    def servers(self, kafka: bool = False) -> str:
        return ",".join(f"127.0.0.1:{node.port + (3 if kafka else 0)}" for node in self.nodes.values())

    def run(self, *arguments: str, seconds: float = 90) -> str:
        variables = os.environ | ({"AWS_ENDPOINT_URL": self.store.url} if self.store else {})
        done = subprocess.run([self.program, *arguments, "-b", self.servers()], env=variables, input="", capture_output=True, text=True, timeout=seconds)
        if done.returncode:
            raise RuntimeError(f"{' '.join(arguments)}: {done.stderr}")
        return done.stdout

    def ask(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json"))

    def create(self, partitions: int, *settings: str) -> None:
        if self.store:
            settings += ("remote.storage.enable=true", f"local.retention.bytes={SEGMENT_BYTES}")
        flags = [f"--config={it}" for it in (*settings, f"segment.bytes={SEGMENT_BYTES}")]
        wait_for("the topic", lambda: self.ask("topic", "create", TOPIC, f"-p{partitions}", "-r3", "--if-not-exists", *flags), 15)
        self.await_replicas()

    def partitions(self, field: str) -> list[Any]:
        return [it[field] for it in self.ask("topic", "describe", TOPIC)["partitions"]]

    def await_nodes(self) -> None:
        wait_for("all nodes", lambda: set(self.nodes) <= {it["node"] for it in self.ask("cluster", "describe")["nodes"] if it["alive"]}, 30)

    def await_replicas(self) -> None:
        wait_for("all replicas", lambda: all(set(it or []) == set(self.nodes) for it in self.partitions("in_sync")))

    def segment_bytes(self) -> int:
        """Returns the figure of the fullest node."""
        return max(sum(it.stat().st_size for it in Path(f"{node.port}/data/partitions").rglob("*.log")) for node in self.nodes.values())

    def await_trim(self) -> None:
        if self.store:
            bound = 3 * SEGMENT_BYTES * len(self.partitions("partition"))
            wait_for("records to leave the disks", lambda: self.segment_bytes() <= bound)
