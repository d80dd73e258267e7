"""Opens data directories and backups that released versions wrote. old_data/generate.py made them."""

import json
import signal
import subprocess
from pathlib import Path

import pika
from old_data import contents, full_state
from old_data.nodes import TLS, Nodes
from protocols import sqs
from secured import PATIENCE, PROGRAM, wait_for


def unpack(commit, home):
    archive = Path(contents.__file__).with_name(f"{commit}.tar.xz")
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", archive], cwd=home, check=True)
    return json.loads((home / "expected.json").read_text())


def verify(nodes):
    assert nodes.json("verify 1 2 3")["sound"]


def check_producer_continues(nodes, kept):
    def send(batch):
        ack = nodes.call(
            "Log", "Produce", nodes.leader("idempotent"), topic="idempotent", batches=bytes.fromhex(batch)
        ).ack
        return ack.base_offset, ack.duplicate

    assert [send(kept["last"]), send(kept["next"])] == [(2, True), (3, False)]
    assert nodes.call("Log", "InitProducer").producer_id != kept["producer"]


def check_logins(nodes, kept):
    for kind, options in [("password", "--user shop --password-file"), ("key", "--token-file")]:
        (nodes.home / kind).write_text(kept[kind])
        assert "shop" in nodes.run(f"user whoami {TLS} {options} {kind}")


def check_credentials(nodes, kept):
    check_logins(nodes, kept)
    client = sqs.connect(nodes.address("sqs"), (kept["signing_id"], kept["signing"]), str(nodes.home / "certs/ca.pem"))
    assert client.get_queue_url(QueueName="sqs-jobs")["QueueUrl"]


def check_workers_continue(nodes, kept):
    full_state.settle(nodes, "jobs", bytes.fromhex(kept["receipt"]))
    nodes.run("dlq redrive carried")
    assert nodes.run("queue work carried --count 1 -- cat") == "older than the log"


def check_routing(nodes):
    """Sends a message through an alternate exchange, a binding and a dead-letter exchange."""
    with full_state.amqp(nodes) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish(
            "shop-headers", "order.new", b"new order", pika.BasicProperties(priority=1), mandatory=True
        )
        # They are in different topics, and a draw by weight would take the new one first in one of 11 tries.
        for _ in range(60):
            method, _, received = wait_for(lambda: (it := channel.basic_get("amqp@orders"))[0] and it)
            assert received == b"old order"
            channel.basic_reject(method.delivery_tag, requeue=True)
        for body in [b"old order", b"new order"]:
            method, _, received = wait_for(lambda: (it := channel.basic_get("amqp@orders"))[0] and it)
            assert received == body
            channel.basic_reject(method.delivery_tag, requeue=False)
            assert wait_for(lambda: channel.basic_get("amqp-dead", auto_ack=True)[2]) == body


def write_more(nodes, expected):
    """Appends to topics of each kind and resets a group. Updates the expected contents."""
    records = dict(expected["records"])

    def append(topic):
        record = {"partition": 0, "timestamp": 1, "key": "new", "headers": [], "value": "new"}
        nodes.produce(topic, [json.dumps(record)], "--format records")
        end = expected["topics"][topic]["partitions"][0]["high_watermark"]
        stored = record | {"topic": topic, "offset": end, "key_encoding": None, "value_encoding": None}
        expected["topics"][topic]["partitions"][0]["high_watermark"] += 1
        return sorted([*records[topic], stored], key=contents.place)

    topics = ["plain", "segments", "trimmed", "moved", "late", "cut", "compacted", "changelog", "pending", "restored"]
    expected["records"] |= contents.for_each(append, [topic for topic in topics if topic in expected["topics"]])
    nodes.run("group reset halfway --topic segments --to-offset 60")
    expected["groups"]["halfway"][0]["offset"] = 60


def check_after_writes_and_restart(nodes, expected, sections, options=""):
    write_more(nodes, expected)
    nodes.stop([1], signal.SIGKILL)
    nodes.stop([2, 3])
    verify(nodes)
    nodes.start(options=options)
    contents.check(contents.read(nodes, sections), expected)


def test_directories_of_2d001e1_open_whole(tmp_path):
    old = unpack("2d001e1", tmp_path)
    with Nodes(PROGRAM, tmp_path, full=False) as nodes:
        verify(nodes)
        options = "--group-retention-days 0 --balance-bytes-per-second 0"
        nodes.start(options=options)
        contents.check(contents.read(nodes, contents.BASIC), old["contents"])
        nodes.run("cluster finalize")
        check_after_writes_and_restart(nodes, old["contents"], contents.BASIC, options)
        check_producer_continues(nodes, old["kept"])


def test_settings_for_timestamps_apply_from_finalize(tmp_path):
    unpack("2d001e1", tmp_path)
    with Nodes(PROGRAM, tmp_path, full=False) as nodes:
        nodes.start(options="--group-retention-days 0")
        nodes.run("topic create source --partitions 1")
        nodes.run("produce source", stdin="a\n")
        nodes.run("topic create recent --partitions 1 --config message.timestamp.before.max.ms=0")
        stamped, copy = "topic create stamped --config message.timestamp.type=LogAppendTime", f"replay source --to recent --state {tmp_path}/state"
        assert "level 8" in nodes.attempt(stamped).stderr
        nodes.run(copy)
        assert "topic recent now applies message.timestamp.before.max.ms=0" in nodes.attempt("cluster finalize").stderr
        nodes.run(stamped)
        wait_for(lambda: "further from the node's time" in nodes.attempt(copy).stderr)


def test_large_batches_are_accepted_from_finalize(tmp_path):
    unpack("2d001e1", tmp_path)
    with Nodes(PROGRAM, tmp_path, full=False) as nodes:
        nodes.start(options="--group-retention-days 0")
        nodes.run("topic create scans --partitions 1 --config max.message.bytes=64MiB")
        produce, line = "produce scans --compression none", "x" * 17_000_000 + "\n"
        assert "need feature level 8" in nodes.attempt(produce, stdin=line).stderr
        nodes.run("cluster finalize")
        wait_for(lambda: nodes.attempt(produce, stdin=line).returncode == 0)
        assert len(nodes.run("consume scans")) == len(line)


def migrate(nodes, expected):
    """Feature level 9 moves the exchanges out of the queues, and allows larger AMQP messages."""
    expected["queues"] = {name: it for name, it in expected["queues"].items() if not name.startswith("amqp.exchange.")}
    for name, topic in expected["topics"].items():
        if name.startswith("amqp"):
            topic["config"]["max.message.bytes"] = str(17 << 20)
    # Feature level 14 lets a polled queue keep its dead letters for the exchange.
    converted = {"dead.exchange": "shop-dead", "dead.letters": "keep", "dead.retention": "unlimited", "expired": "bury", "max.priority": "2"}
    expected["queues"]["amqp@orders"]["settings"] |= converted
    # With priorities, it reads its backlog without a worker.
    expected["queues"]["amqp@orders"]["partitions"][1] |= {"backlog": 0, "ready": 1}
    wait_for(lambda: nodes.json("queue describe amqp@orders")["partitions"][1].get("ready") == 1, "amqp@orders keeps its backlog")


def test_directories_of_c73e512_open_whole(tmp_path):
    old = unpack("c73e512", tmp_path)
    with Nodes(PROGRAM, tmp_path) as nodes:
        verify(nodes)
        nodes.start()
        wait_for(lambda: contents.has_settled(nodes))
        contents.check(contents.read(nodes, contents.EVERYTHING), old["contents"])
        # Level 6 keeps some hundred bytes of each transaction.
        assert nodes.sealed_bytes("changelog") > 300 * full_state.TRANSACTIONS
        nodes.run("cluster finalize")
        wait_for(lambda: nodes.sealed_bytes("changelog") < 30 * full_state.TRANSACTIONS, "the changelog did not shrink")
        migrate(nodes, old["contents"])
        check_after_writes_and_restart(nodes, old["contents"], contents.EVERYTHING)
        check_producer_continues(nodes, old["kept"])
        check_credentials(nodes, old["kept"])
        check_workers_continue(nodes, old["kept"])
        check_routing(nodes)
        producer = full_state.begin(nodes, "streams-0_0")
        producer.produce("changelog", "newest", "k1")
        producer.commit_transaction(PATIENCE)
        wait_for(lambda: nodes.run("consume changelog").endswith("newest\n"))


def test_backup_of_c73e512_is_restored_whole(tmp_path):
    old = unpack("c73e512", tmp_path)
    with Nodes(PROGRAM, tmp_path / "new") as nodes:
        verified = nodes.json("verify ../backup")
        assert verified["sound"] and len(verified["backups"]) == 2
        nodes.start([1])
        nodes.run("restore ../backup")
        migrate(nodes, old["restored"])
        contents.check(contents.read_restored(nodes), old["restored"])
        check_routing(nodes)
