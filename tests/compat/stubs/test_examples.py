"""Passes 50,000 records through each gRPC example while nodes and consumers are killed."""

import json
import signal
import socket
from collections import defaultdict
from contextlib import closing

import pytest
from secured import GRPC, HOST, Servers, freeze, wait_for
from test_grpc import call, stubs  # noqa: F401

from .programs import FILES, Examples, Running

COUNT = 50_000
# The keys and values that the producers write.
RECORDS = [f"customer-{n % 1000} order-{n}" for n in range(COUNT)]
LEASE_MS = 3000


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


def start_blocked_worker(nodes, running):
    """Returns three records that the worker has received together. It has handled the first, and is blocked in the second."""
    nodes.create(1)
    nodes.ask(f"queue create shipping --topic orders --set lease={LEASE_MS // 1000}s --set retry=none")
    records = ["a handled", f"b {running.blocking_value()}", "c waiting"]
    nodes.fill(records)
    running.start("worker", nodes.address, "shipping")
    running.reach(1)
    assert queue_counts(nodes)["leased"] == len(records)
    return records


def queue_counts(nodes):
    return nodes.ask("queue describe shipping")[0]["partitions"][0]


def take_offsets(nodes, wait_ms):
    """Receives as a second worker."""
    response = call(nodes.address, "Queue", "Receive", queue="shipping", max_messages=10, max_wait_ms=wait_ms, lease_ms=600_000)
    return [it.record.offset for it in response.messages]


def test_worker_keeps_all_leases_while_a_handler_outlasts_them(nodes, running):
    records = start_blocked_worker(nodes, running)
    assert take_offsets(nodes, 2 * LEASE_MS) == []
    assert [it["deliveries"] for it in nodes.ask("queue peek shipping")] == [1, 1, 1]
    running.reach(len(records))
    wait_for(lambda: queue_counts(nodes)["ended"] == {"done": len(records)})
    running.drain()
    assert running.lines == records
    assert "SETTLE_RESULT" not in running.errors.read_text()


def test_worker_reports_lost_leases(nodes, running):
    start_blocked_worker(nodes, running)
    (worker,) = running.processes
    freeze(worker.pid)
    taken = []
    wait_for(lambda: taken.extend(take_offsets(nodes, LEASE_MS)) or sorted(taken) == [0, 1, 2])
    worker.send_signal(signal.SIGCONT)
    running.read_until(lambda: all(f"offset {it}: SETTLE_RESULT_LEASE_LOST" in running.errors.read_text() for it in taken))
    assert queue_counts(nodes)["leased"] == 3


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
        node.start_secured(f"{HOST},localhost").create_topic("orders")
        node.json("user key create admin --out admin.key")
        address = node.addresses(GRPC)
        if examples.language == "node":
            address = address.replace(HOST, "localhost")
        command, ca = ("secured", address, "orders"), str(tmp_path / "ca.pem")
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
