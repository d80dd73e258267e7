"""Passes 50,000 records through each gRPC example while nodes and consumers are killed."""

import json
import socket
from collections import defaultdict
from contextlib import closing

import pytest
from secured import GRPC, HOST, Servers, wait_for

from .programs import FILES, Examples, Running

COUNT = 50_000
# The keys and values that the producers write.
RECORDS = [f"customer-{n % 1000} order-{n}" for n in range(COUNT)]


class Nodes(Servers):
    """Three nodes with the topic `orders`. The examples connect to one that does not lead its first partition."""

    def ask(self, line):
        return [json.loads(it) for it in self.run(f"{line} --json", login="").splitlines()]

    def create(self, partitions):
        self.ask(f"topic create orders --partitions {partitions}")
        self.other = wait_for(lambda: self.ask("topic describe orders")[0]["partitions"][0]["leader"])
        self.own = self.other % 3 + 1
        self.address = f"{HOST}:{self.port(self.own, GRPC)}"

    def fill(self, records, options=""):
        (self.home / "input").write_text("\n".join(records).replace(" ", ":"))
        self.ask(f"produce orders -K : --file input {options}")

    def kill(self, node):
        self.processes[node].kill()
        self.processes[node].wait()


@pytest.fixture(scope="module", params=FILES)
def examples(request):
    return Examples(request.param)


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path, 3) as started:
        started.start(started.ids, "off")
        yield started


@pytest.fixture
def running(examples, nodes, tmp_path):
    with closing(Running(examples, tmp_path / "errors")) as programs:
        yield programs
        print(f"{len(programs.lines)} lines; errors:\n{programs.errors.read_text()}")


def pass_records(nodes, running, kill_consumer=lambda: None):
    running.reach(8_000)
    nodes.kill(nodes.other)
    running.reach(20_000)
    nodes.start([nodes.other], "off")
    running.reach(25_000)
    kill_consumer()
    running.reach(35_000)
    before = running.errors.read_text()
    nodes.kill(nodes.own)
    running.read_until(lambda: running.errors.read_text() != before)
    assert len(running.distinct) < COUNT
    nodes.start([nodes.own], "off")
    running.reach(COUNT)


def first_deliveries(lines):
    by_key = defaultdict(list)
    for key, value in map(str.split, dict.fromkeys(lines)):
        by_key[key].append(value)
    return by_key


def test_producer_survives_kills(nodes, running):
    nodes.create(6)
    running.start("produce", nodes.address, "orders")
    pass_records(nodes, running)
    running.finish()
    # The command must choose the same partitions.
    markers = [f"customer-{n} marker" for n in range(1000)]
    nodes.fill(markers)
    stored = {f"partition {it['partition']} offset {it['offset']}": it for it in nodes.ask("consume orders")}
    lines = {place: f"{it['key']} {it['value']}" for place, it in stored.items()}
    assert [lines[place] for place in running.lines] == RECORDS
    assert first_deliveries(lines.values()) == first_deliveries(RECORDS + markers)
    assert len({(it["key"], it["partition"]) for it in stored.values()}) == len(markers)


@pytest.mark.parametrize(("example", "arguments"), [("consume", ["orders", "billing"]), ("worker", ["shipping"])], ids=["group", "queue"])
def test_two_consumers_survive_kills(nodes, running, example, arguments):
    nodes.create(6)
    nodes.ask("queue create shipping --topic orders --set order=key --set lease=5s")
    nodes.fill(RECORDS)
    running.start(example, nodes.address, *arguments)
    running.reach(1)
    running.start(example, nodes.address, *arguments)
    pass_records(nodes, running, running.kill_oldest)
    assert first_deliveries(running.lines) == first_deliveries(RECORDS)
    # Without stored commits, a consumer would repeat far more.
    assert len(running.lines) < COUNT * 1.3


def test_replay_survives_kills(nodes, running):
    nodes.create(6)
    # A fetch returns at least one batch, so small batches make sure that calls follow each kill.
    for start in range(0, COUNT, 5000):
        nodes.fill(RECORDS[start : start + 5000])
    running.start("replay", nodes.address, "orders")
    pass_records(nodes, running)
    running.finish()
    assert first_deliveries(running.lines) == first_deliveries(RECORDS)
    assert len(running.lines) == COUNT


def test_replay_reads_each_partition_up_to_its_end_at_the_start(nodes, running):
    nodes.create(5)
    # Partition 1 stays empty. Partition 2 loses all its records, and partition 3 some.
    stored = {0: ["a first", f"a {running.blocking_value()}"], 2: RECORDS[:10], 3: RECORDS[10:20], 4: RECORDS[20:10_000]}
    for partition, records in stored.items():
        nodes.fill(records, f"--partition {partition}")
    nodes.ask("topic delete-records orders --partition 2 --before 10")
    running.start("replay", nodes.address, "orders")
    running.reach(1)
    # The replay is blocked in partition 0.
    nodes.ask("topic delete-records orders --partition 3 --before 4")
    for partition in [0, 1, 3, 4]:
        nodes.fill(["too late"], f"--partition {partition}")
    running.finish()
    assert running.lines == stored[0] + stored[3][4:] + stored[4]


def test_permanent_error_ends_each_example(examples, cluster):
    for example, arguments, message in [
        ("produce", ["missing"], "missing"),
        ("consume", ["orders", ""], "group"),
        ("replay", ["missing"], "missing"),
        ("worker", ["missing"], "missing"),
    ]:
        done = examples.run(example, cluster.nodes[1]["grpc"], *arguments)
        assert done.returncode == 1 and message in done.stderr, done.stderr


def test_tls_and_login(examples, tmp_path):
    with Servers(tmp_path, 1) as node:
        node.start_secured().create_topic("orders")
        node.json("user key create admin --out admin.key")
        command, ca = ("secured", node.addresses(GRPC), "orders"), str(tmp_path / "ca.pem")
        done = examples.run(*command, DURAMEN_TLS_CA=ca, DURAMEN_TOKEN=node.read("admin.key"))
        assert (done.returncode, done.stdout.count("\n")) == (0, COUNT), done.stderr
        done = examples.run(*command, DURAMEN_TLS_CA=ca, DURAMEN_TOKEN="wrong")
        assert done.returncode == 1 and "unauthenticated" in done.stderr.lower(), done.stderr


def test_client_skips_an_address_that_is_down(examples, nodes, tmp_path):
    nodes.create(1)
    down, port = "127.0.0.2", nodes.port(nodes.own, GRPC)
    (tmp_path / "hosts").write_text(f"{down} nodes.test\n{HOST} nodes.test\n")
    both = f"{down}:{port},{nodes.address}"
    command = {"go": ("several", both), "java": ("produce", f"nodes.test:{port}"), "node": ("produce", f"ipv4:{both}")}[examples.language]
    with socket.socket() as refusing:
        refusing.bind((down, port))
        done = examples.run(*command, "orders", JAVA_TOOL_OPTIONS=f"-Djdk.net.hosts.file={tmp_path / 'hosts'}")
    assert (done.returncode, done.stdout.count("\n")) == (0, COUNT), done.stderr
