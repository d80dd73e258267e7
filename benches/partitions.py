#!/usr/bin/env python3
"""Measures three nodes with many partitions: their creation, their idle cost, and a failover.

One node is killed or frozen while 100 of the partitions get 500 records a second. The servers
listen on loopback, and end with this program.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
NODES = (1, 2, 3)
SURVIVORS = (1, 2)
LOADED = 100
TOPIC_PARTITIONS = 1000
PATIENCE_SECONDS = 300
FILLED, FILLED_MIB = 300, 10


class Cluster:
    """Three nodes, each with four ports after `port`."""

    def __init__(self, program: Path, data: Path, port: int, files: int) -> None:
        self.program, self.data, self.port, self.files = program, data, port, files
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, node: int, listener: int = 0) -> str:
        return f"127.0.0.1:{self.port + 4 * node + listener}"

    def start(self, node: int) -> None:
        command = ["prlimit", f"--nofile={self.files}", str(self.program), "server"]
        command += ["--id", str(node), "--dir", str(self.data / str(node)), "--exit-with-stdin"]
        command += ["--seed", ",".join(self.address(seed) for seed in NODES)]
        for listener, name in enumerate(["listen", "http-listen", "peer-listen", "kafka-listen"]):
            command += [f"--{name}", self.address(node, listener)]
        with (self.data / f"log-{node}").open("ab") as log:
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log)

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def command(self, line: str) -> list[str]:
        servers = ",".join(self.address(node) for node in SURVIVORS)
        return [str(self.program), *line.split(), "--servers", servers, "--json"]

    def page(self, node: int, path: str) -> str:
        """Returns a page of a node, or nothing if it is not ready."""
        try:
            with urllib.request.urlopen(f"http://{self.address(node, 1)}{path}", timeout=30) as it:
                return str(it.read().decode())
        except OSError:
            return ""

    def is_ready(self) -> bool:
        return all(self.page(node, "/health/ready") for node in NODES)

    def campaigns(self) -> int:
        lines = (line for node in SURVIVORS for line in self.page(node, "/metrics").splitlines())
        return sum(int(it.split()[1]) for it in lines if it.startswith("duramen_elections_total "))

    def leaders(self, nodes: tuple[int, ...]) -> int:
        """Returns how many partitions these nodes lead. The metrics would take too much time."""
        listed = subprocess.run(self.command("node list"), capture_output=True, check=False).stdout
        found = json.loads(listed)["nodes"] if listed else []
        return sum(int(node["leaders"] or 0) for node in found if node["node"] in nodes)

    def proc(self, node: int, name: str) -> str:
        return Path(f"/proc/{self.processes[node].pid}/{name}").read_text()

    def memory_kib(self) -> int:
        return int(self.proc(1, "status").split("RssAnon:")[1].split()[0])

    def disk_kib(self) -> int:
        return sum(path.stat().st_blocks for path in (self.data / "1/partitions").rglob("*")) // 2

    def idle_cores(self, nodes: tuple[int, ...]) -> float:
        """Returns the cores that one of these nodes uses, for ten seconds after five."""

        def ticks() -> int:
            fields = (self.proc(node, "stat").rsplit(")", 1)[1].split() for node in nodes)
            return sum(int(it[11]) + int(it[12]) for it in fields)

        time.sleep(5)
        before = ticks()
        time.sleep(10)
        return round((ticks() - before) / os.sysconf("SC_CLK_TCK") / 10 / len(nodes), 3)


def seconds_until(is_done: Callable[[], bool], what: str, since: float) -> float:
    while not is_done():
        if time.monotonic() > since + PATIENCE_SECONDS:
            sys.exit(f"error: no {what} within {PATIENCE_SECONDS} s")
        time.sleep(0.5)
    return round(time.monotonic() - since, 1)


def report(name: str, value: float) -> None:
    print(f"{name}: {value}", flush=True)


def create(cluster: Cluster, count: int) -> None:
    memory, started = cluster.memory_kib(), time.monotonic()
    for first in range(0, count, TOPIC_PARTITIONS):
        partitions = min(TOPIC_PARTITIONS, count - first)
        line = f"topic create t{first} --partitions {partitions} --replicas 3"
        subprocess.run(cluster.command(line), check=True, stdout=subprocess.DEVNULL)
    took = seconds_until(lambda: cluster.leaders(NODES) >= count, "leaders", started)
    report("partitions created per second", round(count / took))
    report("cores of an idle node", cluster.idle_cores(NODES))
    report("KiB of memory per replica", (cluster.memory_kib() - memory) // count)
    report("KiB of disk per replica", cluster.disk_kib() // count)


def fill(cluster: Cluster) -> None:
    line = f"bench consume --partitions {FILLED} --preload-mb {FILLED * FILLED_MIB} --seconds 1 --keep"
    subprocess.run(cluster.command(line), check=True, stdout=subprocess.DEVNULL)


@contextmanager
def busy_cores(count: int) -> Iterator[None]:
    """Keeps cores busy with processes that end by themselves if this program is killed."""
    spin = f"import time\nend = time.time() + {2 * PATIENCE_SECONDS}\nwhile time.time() < end: pass"
    processes = [subprocess.Popen([sys.executable, "-c", spin]) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


def fail_over(cluster: Cluster, failure: signal.Signals) -> None:
    count = cluster.leaders(NODES) + LOADED
    line = f"bench e2e --partitions {LOADED} --rate 500 --size 1000 --linger-ms 5 --seconds 30"
    with subprocess.Popen(cluster.command(f"{line} --keep"), stdout=subprocess.PIPE) as load:
        seconds_until(lambda: cluster.leaders(NODES) >= count, "load", time.monotonic())
        lost, campaigns = cluster.leaders((3,)), cluster.campaigns()
        time.sleep(5)
        cluster.processes[3].send_signal(failure)
        took = seconds_until(lambda: cluster.leaders(SURVIVORS) >= count, "failover", time.monotonic())
        result = json.loads(load.communicate(timeout=PATIENCE_SECONDS)[0])
    report("seconds until all partitions have leaders", took)
    report("longest wait of the producer in seconds", round(result["ack_max_us"] / 1e6, 2))
    report("longest wait of the consumer in seconds", round(result["max_us"] / 1e6, 2))
    report("errors of the load", result["errors"])
    report("campaigns per lost leader", round((cluster.campaigns() - campaigns) / lost, 2))
    report("cores of a survivor afterwards", cluster.idle_cores(SURVIVORS))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--duramen", type=Path, default=ROOT / "target/release/duramen")
    parser.add_argument("--dir", type=Path, help="where the data goes (default: temporary files)")
    parser.add_argument("--port", type=int, default=8250, help="ports follow it (default: 8250)")
    parser.add_argument("--partitions", type=int, default=20_000, help="(default: 20000)")
    parser.add_argument("--files", type=int, default=4096, help="of each node (default: 4096)")
    parser.add_argument("--freeze", action="store_true", help="send SIGSTOP instead of SIGKILL")
    filled = f"write {FILLED_MIB} MiB to each of {FILLED} partitions first"
    parser.add_argument("--fill", action="store_true", help=filled)
    parser.add_argument("--busy", action="store_true", help="keep all cores busy during the failover")
    args = parser.parse_args()
    if not args.duramen.is_file():
        sys.exit(f"error: {args.duramen} does not exist: run cargo build --release -p duramen")
    used = LOADED + (FILLED if args.fill else 0)
    if not used < args.partitions <= 100_000:
        sys.exit(f"error: --partitions must be above {used}, and at most 100000")
    with tempfile.TemporaryDirectory(prefix="partitions-", dir=args.dir) as data:
        cluster = Cluster(args.duramen, Path(data), args.port, args.files)
        try:
            for node in NODES:
                cluster.start(node)
            seconds_until(cluster.is_ready, "cluster", time.monotonic())
            create(cluster, args.partitions - used)
            if args.fill:
                fill(cluster)
            with busy_cores(len(os.sched_getaffinity(0)) if args.busy else 0):
                fail_over(cluster, signal.SIGSTOP if args.freeze else signal.SIGKILL)
            cluster.kill(3)
            cluster.start(3)
            took = seconds_until(cluster.is_ready, "restart", time.monotonic())
            report("seconds until the node is ready again", took)
        finally:
            for node in cluster.processes:
                cluster.kill(node)


if __name__ == "__main__":
    main()
