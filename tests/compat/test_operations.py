"""Operates a cluster while Kafka and native clients run, and prints what they saw.

Each test runs only if the variable with its size is set: see docs/internals/client-tests.md.
"""

import contextlib
import errno
import json
import os
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest
from applications import Kafka, Native
from azure.servicebus import ServiceBusMessage
from old_data.later_state import bus_address
from old_data.nodes import Nodes
from secured import ADMIN, HOST, PROGRAM, Servers, size, wait_for
from servicebus_helpers import admin_client, bus_client, peek, send, subscribe, texts
from servicebus_load import Senders

LONG = 300
# The clients report closed connections and long retries. No call of the application fails.
NOTICES = "_TRANSPORT", "_ALL_BROKERS_DOWN", "still trying", "no acknowledgement yet"


@contextlib.contextmanager
def load(servers, partitions):
    """Runs both applications. Afterwards, each record must be stored once and in order."""
    with contextlib.closing(Kafka(servers)) as kafka, contextlib.closing(Native(servers)) as native:
        for it in kafka, native:
            servers.create_user(it.name)
            servers.run(f"topic create {it.name} --partitions {partitions} --replicas 3")
            it.start(is_secured=True)
        with step("clients started", [kafka, native]):
            pass
        yield kafka, native
        for it in kafka, native:
            it.stop()
            lines = servers.run(f"consume {it.name} --print-partition").splitlines()
            stored = [tuple(map(int, line.split())) for line in lines]
            assert sorted(number for _, number in stored) == list(range(it.sent))
            assert sorted(stored, key=lambda record: record[0]) == sorted(stored)
        print(f"\n{kafka.sent + native.sent} records were read, and are stored once and in order")


@contextlib.contextmanager
def step(title, applications=()):
    """After the step, the applications must read all that was sent, and must have had no errors."""
    started = time.monotonic()
    yield
    print(f"\n{title}: {time.monotonic() - started:.1f} s", end="")
    for it in applications:
        sent = range(it.sent + 1)
        wait_for(lambda: it.read.issuperset(sent), it)
        print(f"\n  {it}, longest delay {it.longest_delay:.2f} s", end="", flush=True)
        assert all(any(text in error for text in NOTICES) for error in it.errors), str(it)
        it.errors.clear()
        it.longest_delay = 0


def shares(servers, field):
    return [node[field] or 0 for node in servers.json("node list")["nodes"]]


def wait_until_balanced(servers, nodes, fields=("leaders", "replicas", "bytes")):
    seen = {}

    def is_even(field):
        values = seen[field] = shares(servers, field)
        return len(values) == nodes and all(abs(it * nodes - sum(values)) <= sum(values) / 10 for it in values)

    wait_for(lambda: all(map(is_even, fields)) and not servers.json("cluster moves")["moves"], seen, LONG)
    print(f"\n{seen}", end="")


def restart_each(servers, nodes, program=PROGRAM):
    for node in nodes:
        servers.stop([node])
        servers.start([node], program=program)


def test_cluster_grows_shrinks_and_restarts(tmp_path):
    megabytes = size("MOVED_MEGABYTES")
    with Servers(tmp_path, 3) as servers, load(servers.start_secured(), 12) as applications:
        with step(f"{megabytes} MB stored", applications):
            with open(tmp_path / "lines", "w") as lines:
                lines.writelines(f"{key}:{'x' * 10_000}\n" for key in range(megabytes * 100))
            servers.run("topic create stored --partitions 30 --replicas 3")
            servers.run("produce stored --file lines --key-separator :")
        with step("grown from 3 to 5 nodes", applications):
            servers.run(f"certs create --dir certs --node 4={HOST} --node 5={HOST}", login="")
            servers.start([4, 5])
            wait_until_balanced(servers, 5)
        for node in [2, 5]:
            with step(f"node {node} removed", applications):
                servers.run(f"node remove {node} --no-wait")
                wait_for(lambda: node not in shares(servers, "node"), patience=LONG)
                servers.processes[node].kill()
        with step("node 3 killed, wiped and replaced", applications):
            servers.processes[3].kill()
            servers.processes[3].wait()
            shutil.rmtree(tmp_path / "data-3")
            servers.start([3])
        with step("all nodes restarted", applications):
            restart_each(servers, [1, 3, 4])
        with step("leaders returned", applications):
            wait_until_balanced(servers, 3)
        assert sorted(map(int, servers.run("consume stored --template {key}\\n").split())) == [*range(megabytes * 100)]
    shutil.rmtree(tmp_path)


def test_versions_are_mixed_until_the_upgrade_is_finalized(tmp_path):
    older = os.environ.get("DURAMEN_OLDER") or pytest.skip("DURAMEN_OLDER is not set")
    with Servers(tmp_path, 3) as servers:
        servers.create_certificates()
        servers.start(servers.ids, program=older)
        servers.create_administrator()
        with load(servers, 6) as applications:
            with step("two nodes upgraded", applications):
                restart_each(servers, [1, 2])
                assert "node 3" in servers.run("cluster finalize", code=1)
            with step("third node upgraded", applications):
                restart_each(servers, [3])
            with step("all nodes downgraded", applications):
                restart_each(servers, [2, 3, 1], older)
            with step("all nodes upgraded, and the upgrade finalized", applications):
                restart_each(servers, [3, 1, 2])
                servers.run("cluster finalize")
            with step("older program refused", applications):
                restart_each(servers, [1])
                with pytest.raises(AssertionError, match="feature level|newer version"):
                    restart_each(servers, [1], older)
                servers.start([1])


def test_console_counts_all_leaders_while_versions_are_mixed(tmp_path):
    def leaders():
        return [it["leaders"] for it in json.loads(servers.page(1, "/v1/nodes", tls=False)[1])["nodes"]]

    older = os.environ.get("DURAMEN_OLDER") or pytest.skip("DURAMEN_OLDER is not set")
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, mode="off", program=older)
        servers.stop([1])
        servers.start([1], mode="off")
        # Only a replica knows its leader, so node 1 cannot count those of the others.
        servers.run("topic create single --partitions 6 --replicas 1", login="")
        wait_for(lambda: sum(leaders()) == 6, "leaders are missing")
        assert leaders()[0] < 6


@pytest.fixture
def older_nodes(tmp_path):
    """A cluster of the older program, whose Service Bus queue `hop` forwards to `end`."""
    older = os.environ.get("DURAMEN_OLDER") or pytest.skip("DURAMEN_OLDER is not set")
    with Nodes(older, tmp_path) as nodes, admin_client(bus_address(nodes)) as admin:
        nodes.start()
        admin.create_queue("end")
        admin.create_queue("hop", forward_to="end")
        yield nodes


def upgrade(nodes, node):
    nodes.stop([node])
    nodes.program = PROGRAM
    nodes.start([node])


def take_up_to_last(client, queue):
    """Returns the text and the property `marks` of each message before the one with the text "last"."""
    taken = []
    with client.get_queue_receiver(queue, receive_mode="receiveanddelete") as receiver:
        wait_for(lambda: taken.extend(receiver.receive_messages(500, max_wait_time=2)) or "last" in texts(taken), queue)
    return [(str(it), (it.application_properties or {}).get(b"marks")) for it in taken if str(it) != "last"]


def test_rules_and_forwarding_apply_once_while_versions_are_mixed(older_nodes):
    nodes, addresses = older_nodes, [bus_address(older_nodes, it) for it in (1, 2, 3)]
    # A second application of this action would give another result.
    action = "SET n = n + 30; SET marks = n"
    with admin_client(addresses[0]) as admin:
        admin.create_topic("events")
        filtering, acting = subscribe(admin, "events", "filtering", "n % 2 = 0"), subscribe(admin, "events", "acting", "n % 3 = 0", action)
        forwarding = subscribe(admin, "events", "forwarding", "n % 5 = 0 OR n IS NULL", action, forward_to=admin.create_queue("inbox").name)
    with Senders(addresses, "events") as events, Senders(addresses, "hop") as hops:
        for node in [None, 1, 2, 3]:
            if node:
                upgrade(nodes, node)
            for it in events, hops:
                it.advance()
                nodes.produce(it.entity, ["before"])
        nodes.run("cluster finalize")
        for it in events, hops:
            it.advance(30)
    with bus_client(addresses[0]) as client:
        for entity in ["events", "hop"]:
            nodes.produce(entity, ["after"])
            send(client, entity, "last", application_properties={"n": 0})
        native = {}
        for queue, senders, divisor, acts in [(filtering, events, 2, False), (acting, events, 3, True), ("inbox", events, 5, True), ("end", hops, 1, False)]:
            taken = take_up_to_last(client, queue)
            native[queue] = [text for text, _ in taken if not text.isdigit()]
            numbered = sorted((int(text), marks) for text, marks in taken if text.isdigit())
            print(f"\n{queue}: {len(numbered)} messages of {len(senders.acknowledged)} acknowledged and {len(senders.failed)} failed sends", end="")
            # A failed send may have been stored.
            sent = sorted(senders.acknowledged | {number for number, _ in numbered})
            assert numbered == [(it, it + 30 if acts else None) for it in sent if it % divisor == 0], queue
        native |= {it: texts(peek(client.get_queue_receiver(it))) for it in [forwarding, "hop"]}
        assert native == dict.fromkeys([filtering, acting, forwarding, "hop"], ["before"] * 4) | {"inbox": ["after"], "end": ["after"]}


def test_scheduled_messages_keep_their_numbers_after_versions_are_mixed(older_nodes):
    nodes = older_nodes

    def schedule(*bodies):
        with bus_client(bus_address(nodes), retry_total=3) as client:
            return client.get_queue_sender("hop").schedule_messages([ServiceBusMessage(it) for it in bodies], datetime(2200, 1, 1, tzinfo=UTC))

    # The same offsets are used in both topics, so a number that selects the wrong topic cancels another message.
    old = schedule("old 0", "old 1")
    upgrade(nodes, 1)
    old += schedule("old 2")
    for node in [2, 3]:
        upgrade(nodes, node)
    nodes.run("cluster finalize")
    wait_for(lambda: "feature level 13" not in nodes.run(f"cluster describe --servers {nodes.address('grpc')}"))
    new = schedule("new 0", "new 1", "new 2")
    with bus_client(bus_address(nodes)) as client:
        sender, end, hop = client.get_queue_sender("hop"), client.get_queue_receiver("end"), client.get_queue_receiver("hop")
        peeked = [it.sequence_number for it in peek(hop)]
        assert peeked == new
        left = [f"{age} {it}" for age in ["old", "new"] for it in range(3)]
        for text, number in [("old 0", old[0]), ("new 1", new[1]), ("new 2", peeked[2]), ("old 2", old[2])]:
            sender.cancel_scheduled_messages(number)
            left.remove(text)
            assert texts(peek(end) + peek(hop)) == left


def test_many_partitions(tmp_path):
    count = size("PARTITIONS")

    def wait_for_leaders():
        wait_for(lambda: sum(shares(servers, "leaders")) == count, patience=LONG)

    def cores_used():
        before = servers.cpu_seconds(servers.ids)
        time.sleep(10)
        return (servers.cpu_seconds(servers.ids) - before) / 10 / len(servers.ids)

    with Servers(tmp_path, 4) as servers:
        servers.start_secured()
        with step(f"{count} partitions created"):
            for topic in range(count // 100):
                servers.run(f"topic create t{topic} --partitions 100 --replicas 3")
            wait_for_leaders()
        with step("all nodes stopped"):
            servers.stop(servers.ids)
        with step("all nodes started"):
            servers.start(servers.ids, patience=LONG)
            wait_for_leaders()
        with step("leaders balanced"):
            wait_until_balanced(servers, 4, ["leaders"])
        print("\ncores per idle node, every 10 s:", *(f"{cores_used():.3f}" for _ in range(3)), end="")
        print("\nRSS in MiB:", *(servers.memory_kib(node, "VmRSS") >> 10 for node in servers.ids), end="")
        for line in ["topic list", "cluster balance --plan"]:
            with step(line):
                servers.run(line)
        with step("doctor"):
            assert servers.spawn(f"doctor {ADMIN}").wait(LONG) in [0, 1]
        with step("node 3 killed, and all its partitions have new leaders"):
            servers.processes[3].kill()
            servers.processes[3].wait()
            wait_for_leaders()
        with step("node 3 started"):
            servers.start([3], patience=LONG)
        with step("node 2 stopped with SIGTERM"):
            servers.stop([2])


@pytest.fixture
def small_disks(tmp_path):
    megabytes = size("DISK_MEGABYTES")
    with contextlib.ExitStack() as mounts:
        for node in [1, 2, 3]:
            disk = tmp_path / f"disk-{node}"
            disk.mkdir()
            if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", disk]).returncode:
                pytest.fail("needs the permission to mount a tmpfs")
            mounts.callback(subprocess.run, ["umount", disk], check=True)
            (disk / "data").mkdir()
            (tmp_path / f"data-{node}").symlink_to(disk / "data")
        with Servers(tmp_path, 3, f"--disk-reserve-bytes {megabytes << 18}") as servers:
            yield servers.start_secured()


def test_disks_fill_on_one_two_and_all_nodes(small_disks):
    servers, files = small_disks, {node: small_disks.home / f"disk-{node}/other" for node in small_disks.ids}

    def fill(node):
        with pytest.raises(OSError) as raised, open(files[node], "wb", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))
        assert raised.value.errno == errno.ENOSPC
        wait_for(lambda: shares(servers, "disk_full")[node - 1])

    (servers.home / "line").write_text("one\n")
    servers.run("topic create probe --config segment.bytes=8MiB --config retention.ms=20s")
    with load(servers, 3) as applications:
        with step("another program filled one disk", applications):
            fill(1)
            servers.run("produce probe --file line")
        with step("two and then all disks were full, until the other program deleted its files", applications):
            for node in [2, 3]:
                fill(node)
                assert "disk" in servers.run("produce probe --file line --delivery-timeout 3s", code=1)
                assert servers.run("consume kafka --count 5").count("\n") == 4
                servers.run("doctor", code=1)
            for file in files.values():
                file.unlink()
        with step("a topic filled all disks, until retention freed them", applications):
            (servers.home / "lines").write_text(f"{'x' * 10_000}\n" * 100 * size("DISK_MEGABYTES"))
            with servers.spawn(f"produce probe --file lines {ADMIN}") as producer:
                wait_for(lambda: any(shares(servers, "disk_full")))
                assert producer.wait(LONG) == 0
