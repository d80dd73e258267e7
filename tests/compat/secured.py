"""Runs servers and commands as the operator of a secured cluster does."""

import collections
import contextlib
import http.client
import json
import os
import random
import re
import resource
import shutil
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path

import pytest
from halves import PORTS

PROGRAM = os.path.abspath(shutil.which(os.environ.get("DURAMEN", "duramen")) or "duramen")
HOST = "127.0.0.1"
GRPC, HTTP, PEER, KAFKA = range(4)
PATIENCE = 60
# A test may start this many nodes after the founders.
ADDED_NODES = 2


def wait_for(condition, context="", patience=PATIENCE):
    deadline = time.monotonic() + patience
    while not (value := condition()):
        assert time.monotonic() < deadline, str(context)
        time.sleep(patience / 1200)
    return value


def freeze(pid):
    """Stops a process. Its threads keep running until the one that gets the signal has had its turn."""

    def is_stopped():
        try:
            return all(it.read_text().rsplit(")", 1)[1].split()[0] == "T" for it in Path(f"/proc/{pid}/task").glob("*/stat"))
        except (FileNotFoundError, ProcessLookupError):
            return False

    os.kill(pid, signal.SIGSTOP)
    wait_for(is_stopped)


@contextlib.contextmanager
def frozen(pid):
    freeze(pid)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def size(variable):
    """Returns the size of a long test, which runs only if this variable is set."""
    if variable not in os.environ:
        pytest.skip(f"{variable} is not set")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    return int(os.environ[variable])


# The ports of the last clusters.
GIVEN_PORTS = collections.deque(maxlen=500)


def free_ports(count):
    """Returns the first of some free ports. Outgoing connections use higher ones, and most Rust tests lower ones."""
    first = random.choice(PORTS)
    # A cluster does not listen on its ports before it starts, or while a node is down.
    if any(port in GIVEN_PORTS for port in range(first, first + count)):
        return None
    try:
        for port in range(first, first + count):
            socket.create_server((HOST, port)).close()
    except OSError:
        return None
    GIVEN_PORTS.extend(range(first, first + count))
    return first


def password_login(user):
    return f"--tls-ca ca.pem --user {user} --password-file {user}.password"


ADMIN = password_login("admin")


class Servers:
    """A cluster whose files are in `home`. Commands run there, and clients trust its ca.pem."""

    def __init__(self, home, nodes, options=""):
        self.home, self.ids, self.options = home, range(1, nodes + 1), options
        self.first_port = wait_for(lambda: free_ports(4 * (nodes + ADDED_NODES)))
        self.processes = {}
        # The output of all commands.
        self.printed = ""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes.values():
            process.kill()
            process.wait()

    def port(self, node, listener):
        return self.first_port + 4 * (node - 1) + listener

    def addresses(self, listener):
        return ",".join(f"{HOST}:{self.port(node, listener)}" for node in self.ids)

    def read(self, file):
        return (self.home / file).read_text().strip()

    def spawn(self, line, program=PROGRAM, **options):
        env = {"DURAMEN_SERVERS": self.addresses(GRPC)}
        return subprocess.Popen([program, *line.split()], cwd=self.home, env=env, text=True, **options)

    def run(self, line, login=ADMIN, code=0):
        """Runs a command. Returns its result, or its error if it should fail."""
        process = self.spawn(f"{line} {login}", stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        try:
            output, error = process.communicate(timeout=PATIENCE)
        finally:
            process.kill()
        self.printed += output + error
        assert process.returncode == code, f"{line}: {output}{error}"
        return (error if code else output).strip()

    def json(self, line, login=ADMIN):
        return json.loads(self.run(f"{line} --json", login))

    def create_certificates(self, directory="certs", hosts=HOST):
        nodes = " ".join(f"--node {node}={hosts}" for node in self.ids)
        self.run(f"certs create --dir {directory} {nodes}", login="")
        with open(self.home / "ca.pem", "a") as trusted:
            print(self.read(f"{directory}/ca.pem"), file=trusted)

    def launch(self, node, mode, program=PROGRAM, options=""):
        """Starts a node without waiting until it is ready."""
        line = f"server --id {node} --dir data-{node} --listen {HOST}:{self.port(node, GRPC)}"
        line += f" --seed {self.addresses(GRPC)} --log-format json --group-initial-delay-ms 0"
        line += f" --exit-with-stdin {self.options} {options}"
        line += f" --tls-dir certs/node-{node} --security {mode}" * (mode != "off")
        with open(self.home / f"{node}.out", "a") as out, open(self.home / f"{node}.log", "a") as log:
            self.processes[node] = self.spawn(line, program, stdin=subprocess.PIPE, stdout=out, stderr=log)

    def start(self, nodes, mode="enforce", program=PROGRAM, patience=PATIENCE, options=lambda node: ""):
        for node in nodes:
            self.launch(node, mode, program, options(node))
        for node in nodes:
            wait_for(lambda: self._is_ready(node, mode), self.home / f"{node}.log", patience)

    def _is_ready(self, node, mode):
        assert self.processes[node].poll() is None, self.read(f"{node}.log")
        return self.page(node, "/health/ready", tls=mode != "off")[0] == 200

    def stop(self, nodes):
        for node in nodes:
            self.processes[node].terminate()
        for node in nodes:
            assert self.processes[node].wait(PATIENCE) == 0

    def cpu_seconds(self, nodes):
        stats = [Path(f"/proc/{self.processes[node].pid}/stat").read_text().split() for node in nodes]
        return sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")

    def memory_kib(self, node, field):
        return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{self.processes[node].pid}/status").read_text())[1])

    def page(self, node, path, tls=True, token=None, node_dir=None):
        """Returns the status and the text of a page, or None and the error of the connection."""
        address = HOST, self.port(node, HTTP)
        if tls:
            context = ssl.create_default_context(cafile=self.home / "ca.pem")
            if node_dir:
                context.load_cert_chain(self.home / node_dir / "node.pem", self.home / node_dir / "node.key")
            connection = http.client.HTTPSConnection(*address, timeout=10, context=context)
        else:
            connection = http.client.HTTPConnection(*address, timeout=10)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return None, str(error)
        finally:
            connection.close()

    def create_administrator(self):
        wait_for((self.home / "data-1/setup-token").exists)
        shutil.copy(self.home / "data-1/setup-token", self.home)
        self.json("user create admin --admin --out admin.password", "--tls-ca ca.pem --token-file setup-token")

    def start_secured(self, hosts=HOST):
        self.create_certificates(hosts=hosts)
        self.start(self.ids)
        self.create_administrator()
        return self

    def create_user(self, name):
        """Creates a user that may use the topic and the group with its name."""
        self.json(f"user create {name} --out {name}.password")
        self.json(f"acl add --for {name} --allow read,write --topic {name}")
        self.json(f"acl add --for {name} --allow read --group {name}")

    def create_topic(self, name, login=ADMIN):
        self.run(f"topic create {name} --partitions 1 --replicas {len(self.ids)}", login)

    def kafka(self, user=None, mechanism="SCRAM-SHA-512", password=None):
        """Returns the settings of librdkafka. Without a user, they are for plaintext."""
        settings = {"bootstrap.servers": self.addresses(KAFKA), "reconnect.backoff.max.ms": 500, "log_level": 0}
        if user:
            settings["security.protocol"] = "SASL_SSL"
            settings["ssl.ca.location"] = str(self.home / "ca.pem")
            settings["sasl.mechanism"] = mechanism
            settings["sasl.username"] = user
            settings["sasl.password"] = password or self.read(f"{user}.password")
        return settings

    def audit(self):
        """Returns the audit events of all nodes."""
        logs = [(self.home / f"{node}.log").read_text() for node in self.ids]
        lines = [line for log in logs for line in log.split("\n")[:-1] if '"target":"audit"' in line]
        return [json.loads(line) for line in lines]
