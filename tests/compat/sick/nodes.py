"""Three nodes as processes, and the figures that can be measured from outside."""

import http.client
import json
import os
import re
import subprocess
import threading
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from secured import PROGRAM

from .network import Proxy, host

IDS = 1, 2, 3
GRPC, HTTP, PEER, PROXY, KAFKA = 7650, 7651, 7652, 7653, 9092
MIB = 1 << 20
SAMPLE_SECONDS = 0.2


def addresses(port):
    return ",".join(f"{host(node)}:{port}" for node in IDS)


def wait(condition, seconds):
    """Returns whether the condition became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True


def command(line, seconds):
    """Runs a command against the cluster. Returns None if it does not end in time."""
    with suppress(subprocess.TimeoutExpired):
        return subprocess.run([PROGRAM, *line.split()], env={"DURAMEN_SERVERS": addresses(GRPC)}, capture_output=True, text=True, timeout=seconds)


def findings(seconds):
    """Returns the check, the node and the text of each line of `doctor`."""
    ended = command("doctor --json", seconds)
    found = json.loads(ended.stdout).get("findings", []) if ended and ended.stdout else []
    return [(it["check"], subject.get("node"), line) for it in found for subject, line in zip(it["subjects"], it["affected"], strict=True)]


class Node:
    def __init__(self, number, data, logs, budget_mib):
        self.id = number
        self.host = host(number)
        self.dir = data / f"node-{number}"
        self.log = logs / f"node-{number}.log"
        self.log.write_text("")
        self.delay = data / f"delay-{number}"
        self.delay.touch()
        self.env = {"LD_PRELOAD": data / "syncs.so", "SYNC_DELAY_FILE": self.delay}
        self.env |= {name: value for name, value in os.environ.items() if name == "RUST_LOG"}
        self.options = f"--id {number} --listen {self.host}:{GRPC} --seed {addresses(GRPC)} --group-initial-delay-ms 0".split()
        # Earlier versions have no budget.
        if "--memory " in command("server --help", 60).stdout:
            self.options += ["--memory", f"{budget_mib}MiB"]
        self.peak_mib = 0

    def behind_proxy(self):
        self.options += ["--advertise-peer", f"{self.host}:{PROXY}"]
        return Proxy((self.host, PROXY), (self.host, PEER))

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen([PROGRAM, "server", "--dir", self.dir, *self.options], env=self.env, stdout=log, stderr=log)
        threading.Thread(target=self._sample_memory, daemon=True).start()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(90) == 0

    def is_running(self):
        return self.process.poll() is None

    def _proc(self, file):
        return Path(f"/proc/{self.process.pid}/{file}").read_text()

    def _sample_memory(self):
        with suppress(OSError):
            while kib := re.findall(r"(?:RssAnon|VmPTE):\s*(\d+)", self._proc("status")):
                self.peak_mib = max(self.peak_mib, sum(map(int, kib)) // 1024)
                time.sleep(SAMPLE_SECONDS)

    def mappings(self):
        return self._proc("maps").count("\n")

    def segment_sizes(self, topic_id):
        sizes = []
        for file in self.dir.glob(f"*/{topic_id}*/**/*.log"):
            with suppress(FileNotFoundError):
                sizes.append(file.stat().st_size)
        return sizes

    @contextmanager
    def syncs_delayed(self, seconds):
        assert "syncs.so" in self._proc("maps"), "a static program cannot preload a library"
        os.truncate(self.delay, int(seconds * 1000))
        yield
        os.truncate(self.delay, 0)

    def _page(self, path):
        with closing(http.client.HTTPConnection(self.host, HTTP, timeout=20)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def is_ready(self):
        try:
            return self._page("/health/ready")[0] == 200
        except OSError:
            return False

    def metric(self, name):
        """Returns the sum over all labels."""
        return sum(map(float, re.findall(rf"^duramen_{name}(?:{{.*}})? (\S+)$", self._page("/metrics")[1], re.MULTILINE)))
