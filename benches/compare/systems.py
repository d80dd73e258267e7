"""Starts each system and describes what its acknowledgements guarantee."""

import base64
import json
import os
import subprocess
import time
import urllib.error
import urllib.request
from dataclasses import dataclass

import install
from processes import Server, free_ports, wait_for_port
from rows import LARGE_BATCH_BYTES

HOST = "127.0.0.1"
READY_SECONDS = 120

# Maximum memory for Redis.
REDIS_MEMORY = "6gb"

# Settings of Kafka's JVM. The first is that of its start script.
JVMS = {
    "g1": ["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
           "-XX:+ExplicitGCInvokesConcurrent"],
    "parallel": ["-XX:+UseParallelGC"],
    "c1": ["-XX:+UseParallelGC", "-XX:TieredStopAtLevel=1"],
}
JVM = "parallel"


@dataclass(frozen=True)
class System:
    name: str
    kind: str
    # Whether acknowledged records are on disk.
    is_durable: bool
    # What an acknowledgement guarantees on one node and on three. Empty if three nodes are not
    # supported.
    one: str
    three: str = ""

    def durability(self, nodes):
        return self.one if nodes == 1 else self.three


SYSTEMS = {
    "duramen": System("Duramen, SDK", "duramen", True, "fsync", "fsync on a majority"),
    "duramen-kafka": System("Duramen, franz-go", "duramen-kafka", True,
                            "fsync", "fsync on a majority"),
    "baseline": System("baseline", "baseline", True, "fsync", "fsync on a majority"),
    "baseline-kafka": System("baseline, franz-go", "baseline-kafka", True,
                             "fsync", "fsync on a majority"),
    "kafka": System("Kafka, no fsync", "kafka", False, "page cache", "page cache of all in sync"),
    "kafka-fsync": System("Kafka, fsync", "kafka", True,
                          "fsync", "fsync on all in sync"),
    "nats": System("NATS JetStream, no fsync", "nats", False,
                   "page cache, fsync every 2 min", "page cache of a majority"),
    "nats-fsync": System("NATS JetStream, sync always", "nats", True,
                         "fsync", "fsync on a majority"),
    "rabbitmq": System("RabbitMQ quorum queue", "rabbitmq", True, "fsync", "fsync on a majority"),
    "redis": System("Redis Streams, fsync every second", "redis", False, "page cache, fsync every second"),
    "redis-fsync": System("Redis Streams, fsync always", "redis", True, "fsync"),
}


class Cluster:
    """Nodes on loopback with their data in one directory, and the matching client command."""

    benches = ("produce", "consume", "e2e")
    # Whether the same processes serve all measurements, because they take long to warm up.
    is_kept = False

    def __init__(self, system, nodes, data, args):
        self.system, self.nodes, self.data, self.args = system, nodes, data, args
        self.servers, self.addresses = [], []

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_):
        self.stop()

    @property
    def pids(self):
        return [server.pid for server in self.servers]

    def stop(self):
        for server in self.servers:
            server.stop()

    def check(self):
        for server in self.servers:
            server.check()

    def spawn(self, node, command, env=None):
        self.servers.append(Server(command, self.data / f"log-{node}", env))

    def ids(self):
        return range(1, self.nodes + 1)

    def start(self):
        raise NotImplementedError

    def command(self, row, args):
        """Returns the client's command line without the flags that all clients share."""
        raise NotImplementedError

    @classmethod
    def runs(cls, row):
        return row.bench in cls.benches and row.is_plain

    def client(self, row, args):
        command = self.command(row, args) + [
            "--servers", ",".join(self.addresses), "--pids", ",".join(map(str, self.pids)),
            "--size", row.size, "--partitions", row.partitions, "--replicas", self.nodes,
            "--seconds", args.seconds, "--warmup", args.warmup + row.settling]
        if row.bench == "consume":
            command += ["--preload-mb", row.preload_mb]
        if row.bench == "e2e":
            command += ["--rate", row.rate]
        if row.bench == "queue":
            command += ["--batch", row.batch, "--backlog", 30_000, *self.consumers]
        return command

    def get_client(self, args):
        return [install.amqp_program(args.cache), "get", ",".join(self.amqp_addresses),
                args.seconds, *self.pids]

    def forget(self, row, args):
        """Deletes what the measurements of a row have left in a kept cluster."""

    consumers = ["--prefetch", 4000]


class Duramen(Cluster):
    # A worker has one call in flight. The other systems stream to their consumer.
    consumers = ["--workers", 4, "--prefetch", 1000]
    benches = (*Cluster.benches, "queue", "get")

    @classmethod
    def runs(cls, row):
        return row.bench in cls.benches and row.clients == 1

    @property
    def program(self):
        return self.args.duramen

    def start(self):
        ports = free_ports(5 * self.nodes)
        addresses = [f"{HOST}:{port}" for port in ports]
        self.addresses = addresses[:self.nodes]
        https = addresses[self.nodes:2 * self.nodes]
        self.kafka_addresses = addresses[3 * self.nodes:4 * self.nodes]
        self.amqp_addresses = addresses[4 * self.nodes:]
        env = {k: v for k, v in os.environ.items() if not k.startswith("DURAMEN_")}
        for node in self.ids():
            self.spawn(node, [
                self.program, "server", "--id", node, "--dir", self.data / str(node),
                "--listen", self.addresses[node - 1], "--http-listen", https[node - 1],
                "--peer-listen", addresses[2 * self.nodes + node - 1],
                "--kafka-listen", self.kafka_addresses[node - 1], "--group-initial-delay-ms", 0,
                "--amqp-listen", self.amqp_addresses[node - 1],
                "--seed", ",".join(self.addresses), "--exit-with-stdin"], env)
        deadline = time.monotonic() + READY_SECONDS
        while not all(is_ready(f"http://{http}/health/ready") for http in https):
            self.check()
            if time.monotonic() > deadline:
                raise RuntimeError("Duramen did not become ready")
            time.sleep(0.01)

    def client(self, row, args):
        return self.get_client(args) if row.bench == "get" else super().client(row, args)

    def command(self, row, args):
        command = [self.program, "bench", row.bench, "--json"]
        if row.bench != "consume":
            command += ["--linger-ms", row.linger_ms]
        if row.batch_bytes < LARGE_BATCH_BYTES:
            command += ["--batch-records", max(1, row.batch_bytes // row.size)]
        return command


class DuramenKafka(Duramen):
    """The same servers, with the client that measures Kafka."""

    @classmethod
    def runs(cls, row):
        return Kafka.runs(row)

    def start(self):
        super().start()
        self.addresses = self.kafka_addresses

    def command(self, row, args):
        return franz_client(row, args)


class Baseline(Duramen):
    """Another program of Duramen, such as an earlier release."""

    @property
    def program(self):
        return self.args.baseline


class BaselineKafka(DuramenKafka):
    @property
    def program(self):
        return self.args.baseline


def franz_client(row, args):
    command = [install.franz_program(args.cache), row.bench, "--clients", row.clients,
               "--batch-bytes", row.batch_bytes, "--linger-ms", row.linger_ms]
    # At full speed, a few measurements would fill the disk. Other topics take long to create or fill.
    return command if row.bench == "produce" else [*command, "--keep"]


def is_ready(url):
    try:
        with urllib.request.urlopen(url, timeout=2) as response:
            return response.status == 200
    except (urllib.error.URLError, OSError):
        return False


class Kafka(Cluster):
    benches = (*Cluster.benches, "wait", "transactions", "commits")
    is_kept = True

    @classmethod
    def runs(cls, row):
        return row.bench in cls.benches

    def start(self):
        java = [self.args.java, *JVMS[self.args.jvm], "-XX:-UseDynamicNumberOfCompilerThreads"]
        ports = free_ports(2 * self.nodes)
        self.addresses = [f"{HOST}:{port}" for port in ports[:self.nodes]]
        controllers = [f"{HOST}:{port}" for port in ports[self.nodes:]]
        voters = ",".join(f"{node}@{controllers[node - 1]}" for node in self.ids())
        classpath = ["-cp", f"{install.kafka_dir(self.args.cache)}/*"]
        cluster = base64.b64encode(b"duramen compares").decode().rstrip("=")
        formatting = []
        for node in self.ids():
            file = self.data / f"{node}.properties"
            file.write_text("\n".join([
                "process.roles=broker,controller",
                f"node.id={node}",
                f"controller.quorum.voters={voters}",
                f"listeners=PLAINTEXT://{self.addresses[node - 1]},"
                f"CONTROLLER://{controllers[node - 1]}",
                f"advertised.listeners=PLAINTEXT://{self.addresses[node - 1]}",
                "controller.listener.names=CONTROLLER",
                "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
                f"log.dirs={self.data / str(node)}",
                f"min.insync.replicas={min(2, self.nodes)}",
                "num.network.threads=2",
                # A sync blocks its thread, so Kafka then gets its default number of them.
                *(["log.flush.interval.messages=1"] if self.system.is_durable else ["num.io.threads=2"]),
                "log.retention.ms=-1",
                "auto.create.topics.enable=false",
                "log.segment.delete.delay.ms=0",
                # As many partitions as Duramen has shards. The default of 50 shares fewer writes.
                "offsets.topic.num.partitions=16",
                f"offsets.topic.replication.factor={self.nodes}",
                "transaction.state.log.num.partitions=16",
                f"transaction.state.log.replication.factor={self.nodes}",
                f"transaction.state.log.min.isr={min(2, self.nodes)}",
                # With the default of 20 ms, a busy client's transactions would wait for this timer.
                "add.partitions.to.txn.retry.backoff.ms=2",
                "group.initial.rebalance.delay.ms=0",
                ""]))
            with open(self.data / f"format-{node}", "wb") as output:
                formatting.append(subprocess.Popen(
                    [self.args.java, *JVMS["c1"], "-Xmx256m", *classpath, "kafka.tools.StorageTool", "format",
                     "-t", cluster, "-c", file],
                    stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT))
        for node, process in zip(self.ids(), formatting):
            try:
                code = process.wait(READY_SECONDS)
            finally:
                process.kill()
            if code != 0:
                output = (self.data / f"format-{node}").read_text(errors="replace")
                raise RuntimeError(f"could not format Kafka's storage: {output[-500:]}")
        for node in self.ids():
            self.spawn(node, [*java, "-Xms1g", "-Xmx1g", *classpath,
                              "kafka.Kafka", self.data / f"{node}.properties"])

    def command(self, row, args):
        return franz_client(row, args)

    def forget(self, row, args):
        output_of(install.franz_program(args.cache), "delete", "--servers", ",".join(self.addresses))


class Nats(Cluster):
    benches = (*Cluster.benches, "queue")

    def start(self):
        ports = free_ports(2 * self.nodes)
        self.addresses = [f"{HOST}:{port}" for port in ports[:self.nodes]]
        routes = [f"nats://{HOST}:{port}" for port in ports[self.nodes:]]
        for node in self.ids():
            lines = [
                f"server_name: n{node}",
                f"listen: {json.dumps(self.addresses[node - 1])}",
                "jetstream {",
                f"  store_dir: {json.dumps(str(self.data / str(node)))}",
                "  max_file: 64GB",
                "  sync_interval: always" if self.system.is_durable else "",
                "}",
            ]
            if self.nodes > 1:
                lines += [
                    "cluster {",
                    "  name: compare",
                    f"  listen: {json.dumps(routes[node - 1].removeprefix('nats://'))}",
                    f"  routes: {json.dumps(routes)}",
                    "}",
                ]
            file = self.data / f"{node}.conf"
            file.write_text("\n".join(lines) + "\n")
            self.spawn(node, [install.nats_program(self.args.cache), "-c", file])

    def command(self, row, args):
        command = [install.client_program(args.cache), row.bench, "--peer", "nats"]
        if self.system.is_durable and self.nodes == 1:
            # A single node syncs every record separately and responds in bursts. With thousands of
            # records in flight, a window contains less than one burst. A lower limit is not slower.
            command += ["--in-flight", 500]
        return command


class RabbitMq(Cluster):
    benches = ("queue", "get")

    def client(self, row, args):
        return self.get_client(args) if row.bench == "get" else super().client(row, args)

    def start(self):
        mapper, *ports = free_ports(1 + 2 * self.nodes)
        self.addresses = [f"{HOST}:{port}" for port in ports[:self.nodes]]
        self.amqp_addresses = self.addresses
        # Erlang would start its port mapper as a daemon that outlives this program.
        self.spawn("epmd", ["epmd", "-address", HOST, "-port", mapper])
        wait_for_port(f"{HOST}:{mapper}", READY_SECONDS)
        for node, address, port in zip(self.ids(), self.addresses, ports[self.nodes:]):
            lines = [f"listeners.tcp.1 = {address}", f"distribution.listener.interface = {HOST}"]
            if node > 1:
                lines.append("cluster_formation.classic_config.nodes.1 = n1@localhost")
            (self.data / f"{node}.conf").write_text("\n".join(lines) + "\n")
            self.spawn(node, [install.RABBITMQ_PROGRAM], self.environment(node, mapper, port))
            wait_for_port(address, READY_SECONDS)
            # A node that cannot join runs alone, and the queue would have fewer replicas.
            members = (self.data / str(node) / "nodes_running_at_shutdown").read_text()
            if members.count("@") != node:
                raise RuntimeError(f"RabbitMQ did not form a cluster: {members}")

    def environment(self, node, mapper, port):
        return {name: str(value) for name, value in {
            "PATH": os.environ["PATH"],
            "HOME": self.data,
            "ERL_EPMD_PORT": mapper,
            # The script then replaces itself with the server instead of starting a child.
            "RUNNING_UNDER_SYSTEMD": "true",
            "RABBITMQ_NODENAME": f"n{node}@localhost",
            "RABBITMQ_DIST_PORT": port,
            "RABBITMQ_CONFIG_FILE": self.data / f"{node}.conf",
            "RABBITMQ_CONF_ENV_FILE": self.data / "no-environment",
            "RABBITMQ_ENABLED_PLUGINS_FILE": self.data / "no-plugins",
            "RABBITMQ_MNESIA_BASE": self.data,
            "RABBITMQ_MNESIA_DIR": self.data / str(node),
            "RABBITMQ_LOG_BASE": self.data,
            "RABBITMQ_LOGS": "-",
            # By default, all nodes would bind their busiest thread to the same core.
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
        }.items()}

    def command(self, row, args):
        return [install.client_program(args.cache), row.bench, "--peer", "rabbitmq"]


class Redis(Cluster):
    """A single node, because Redis acknowledges records before they are replicated."""

    def start(self):
        [port] = free_ports(self.nodes)
        self.addresses = [f"{HOST}:{port}"]
        data = self.data / "1"
        data.mkdir()
        file = self.data / "1.conf"
        file.write_text("\n".join([
            f"bind {HOST}",
            f"port {port}",
            f"dir {json.dumps(str(data))}",
            "daemonize no",
            "appendonly yes",
            f"appendfsync {'always' if self.system.is_durable else 'everysec'}",
            "no-appendfsync-on-rewrite no",
            # Write only the command log: no snapshots and no rewritten logs.
            "auto-aof-rewrite-percentage 0",
            'save ""',
            # Redis holds all records in memory. Let it reject records before the machine runs out
            # of memory.
            f"maxmemory {REDIS_MEMORY}",
            "maxmemory-policy noeviction",
            ""]))
        self.spawn(1, [install.redis_program(), file])

    def command(self, row, args):
        # Without a transaction, Redis reads about 20 KB from a connection, which is a few records,
        # and then syncs.
        options = ["--transactions"] if self.system.is_durable else []
        return [install.client_program(args.cache), row.bench, "--peer", "redis", *options]


KINDS = {"duramen": Duramen, "duramen-kafka": DuramenKafka, "baseline": Baseline,
         "baseline-kafka": BaselineKafka, "kafka": Kafka, "nats": Nats, "rabbitmq": RabbitMq, "redis": Redis}


def cluster(name, nodes, data, args):
    system = SYSTEMS[name]
    return KINDS[system.kind](system, nodes, data, args)


def versions(chosen, args):
    """Returns the versions of the measured systems, as reported by them."""
    found = {}
    for kind in {SYSTEMS[name].kind for name in chosen}:
        own = {"duramen": args.duramen, "baseline": args.baseline}.get(kind.split("-")[0])
        if own:
            if not own.is_file():
                raise RuntimeError(f"{own} does not exist: run cargo install --locked --path crates/duramen")
            found[kind.split("-")[0]] = output_of(own, "--version")
            continue
        peer = {"kafka": install.kafka_dir(args.cache), "nats": install.nats_program(args.cache),
                "rabbitmq": install.RABBITMQ_PROGRAM, "redis": install.redis_program()}[kind]
        if peer is None or not peer.exists():
            raise RuntimeError(f"{peer or kind} does not exist: run compare.py install")
        if kind == "rabbitmq":
            # The program is in a directory such as rabbitmq_server-3.10.8/sbin.
            found[kind] = peer.resolve().parent.parent.name.replace("_server-", " ")
            continue
        if kind == "kafka":
            java = " ".join(output_of(args.java, "--version").split()[:2])
            found[kind] = f"kafka {install.KAFKA_VERSION} on {java} ({' '.join(JVMS[args.jvm])})"
            continue
        found[kind] = output_of(peer, "--version")
        if kind == "redis":
            # The output also has a checksum, the allocator and more: "Redis server v=7.0.15
            # sha=...".
            found[kind] = found[kind].split(" sha=")[0].replace("Redis server v=", "redis-server ")
    return found


def output_of(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True,
                          timeout=READY_SECONDS).stdout.strip()
