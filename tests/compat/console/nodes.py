"""A cluster without security whose nodes can be killed, and the commands that prepare its data."""

import json
import shlex
import subprocess
import urllib.request

from secured import GRPC, HTTP, PATIENCE, PROGRAM, Servers


class Nodes(Servers):
    """Three nodes in three racks."""

    def __init__(self, home):
        super().__init__(home, 3)
        self.clients = []

    def __enter__(self):
        try:
            self.start(self.ids, mode="off")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.stop_clients()
        super().__exit__()

    def spawn(self, line, program=PROGRAM, **options):
        node = int(line.split()[2])
        return super().spawn(f"{line} --rack zone-{'abc'[node - 1]}", program, **options)

    def url(self, node):
        return f"http://127.0.0.1:{self.port(node, HTTP)}/"

    def kill(self, node):
        self.processes[node].kill()
        self.processes[node].wait()

    def _arguments(self, line):
        return {
            "args": [PROGRAM, *shlex.split(line)],
            "env": {"DURAMEN_SERVERS": self.addresses(GRPC), "PATH": "/usr/bin:/bin"},
        }

    def command(self, line, stdin="", patience=PATIENCE):
        """Runs a command that must succeed, and returns its output."""
        done = subprocess.run(**self._arguments(line), input=stdin, capture_output=True, text=True, timeout=patience)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def printed_by(self, line):
        """Returns the output of a command that may fail."""
        return subprocess.run(**self._arguments(line), capture_output=True, text=True, timeout=PATIENCE).stdout

    def query(self, line):
        return json.loads(self.command(f"{line} --json"))

    def lines(self, line):
        return [json.loads(text) for text in self.command(f"{line} --json").split("\n") if text]

    def background(self, line):
        """Starts a client that runs until `stop_clients`."""
        self.clients.append(
            subprocess.Popen(**self._arguments(line), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        )
        return self.clients[-1]

    def stop_clients(self):
        while self.clients:
            client = self.clients.pop()
            client.kill()
            client.wait()

    def produce(self, topic, records, patience=PATIENCE):
        """Stores records in the form of `consume --json`."""
        self.command(f"produce {topic} --format records", "".join(f"{json.dumps(it)}\n" for it in records), patience)

    def topic(self, name, partitions, records=()):
        self.command(f"topic create {name} --partitions {partitions}")
        if records:
            self.produce(name, records)

    def committed(self, group):
        return {it["partition"]: it["offset"] for it in self.query(f"group export {group}")["offsets"]}

    def register(self, subject, schema):
        """Registers an Avro schema, and returns its id."""
        body = json.dumps({"schema": json.dumps(schema)}).encode()
        request = urllib.request.Request(
            f"{self.url(1)}subjects/{subject}/versions", body, {"Content-Type": "application/json"}
        )
        with urllib.request.urlopen(request, timeout=PATIENCE) as response:
            return json.load(response)["id"]
