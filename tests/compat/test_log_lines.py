"""The log is for operators: it names topics, has one line for one event, and no alarm for ordinary work."""

import json
import re
import signal

from confluent_kafka import Producer
from secured import KAFKA, PATIENCE, Servers, wait_for

PARTITIONS = 6
# These are true if a slow machine takes long for a start.
SLOW_START = "is down or unreachable|not serving yet|waiting to stop"


def test_ordinary_work_is_logged_by_name_once_and_without_alarms(tmp_path):
    def lines(pattern):
        whole = [line for node in servers.ids for line in (tmp_path / f"{node}.log").read_text().split("\n")[:-1]]
        return [json.loads(line) for line in whole if re.search(pattern, line)]

    def run(line):
        return servers.run(line, login="")

    def write(topic):
        for number in range(5 * PARTITIONS):
            producer.produce(topic, bytes(70_000), partition=number % PARTITIONS)

    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        producer = Producer({"bootstrap.servers": servers.addresses(KAFKA), "log_level": 0})
        for topic, replicas in ("orders", 2), ("drafts", 3):
            run(f"topic create {topic} --partitions {PARTITIONS} --replicas {replicas} --config segment.bytes=64KiB --config retention.bytes=0")
            run(f"queue create {topic} --topic {topic}")
            producer.list_topics(topic, PATIENCE)
            write(topic)
        assert producer.flush(PATIENCE) == 0
        run("topic alter orders --replicas 3")
        wait_for(lambda: all(len(it.isrs) == 3 for it in producer.list_topics("orders", PATIENCE).topics["orders"].partitions.values()))
        wait_for(lambda: not json.loads(run("cluster moves --json"))["moves"])
        run("queue delete drafts --yes")
        write("drafts")
        run("topic delete drafts --yes")
        for node, stop in (1, signal.SIGINT), (2, signal.SIGTERM):
            write("orders")
            servers.processes[node].send_signal(stop)
            assert servers.processes[node].wait(PATIENCE) == 0
            servers.start([node], "off")
        write("orders")
        servers.stop(servers.ids)
        producer.purge()

    alarms = [it for it in lines('"level":"(WARN|ERROR)"') if not re.search(SLOW_START, it["message"])]
    assert alarms == []
    assert lines(r"Id\(|-[0-9a-f]{12}-\d|h2 protocol error") == []
    changes = sorted(it["partition"] for it in lines("changed the replicas.*orders"))
    assert changes == [f"orders-{number}" for number in range(PARTITIONS)]
    assert lines("made progress|planned change") == []


def test_mistyped_level_is_accepted_with_a_warning(tmp_path):
    with Servers(tmp_path, 1, "--log warning,audit,h2=off") as servers:
        servers.start([1], "off")
        warnings = [json.loads(it)["message"] for it in (tmp_path / "1.log").read_text().splitlines() if "not a log level" in it]
        assert [it.split()[0] for it in warnings] == ["`warning`"]
        for level in "WARN", "eror":
            servers.run(f"topic list --log {level}", login="")
        assert re.findall(r"warning: `(\w+)` is not a log level", servers.printed) == ["eror"]
