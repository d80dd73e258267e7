"""Ranges of offsets in `replay`, `group replay`, `consume` and the JSON API."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator

import confluent_kafka
import pytest
from http_api import Api
from secured import HOST, HTTP, PATIENCE, Servers, wait_for

REPLAYS = ["replay orders", "group replay billing orders"]
VALID = "orders has offsets from 0 to before 20 in partition 0"
ENDS_AT_20 = "of orders-0 is out of range: the partition starts at 0 and ends at 20"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    """`orders` has the offsets 0 to 19 and 0 to 4. `trimmed` has 15 to 19."""
    with Servers(tmp_path_factory.mktemp("ranges"), 1) as servers:
        servers.start([1], "off")
        for line in ["orders --partitions 2", "trimmed", "untouched --partitions 2"]:
            servers.run(f"topic create {line}", "")
        for topic, partition, count in [("orders", 0, 20), ("orders", 1, 5), ("trimmed", 0, 20)]:
            (servers.home / "input").write_text("".join(f"{partition}/{it}\n" for it in range(count)))
            servers.run(f"produce {topic} --partition {partition} --file input", "")
        servers.run("topic delete-records trimmed --partition 0 --before 15 --yes", "")
        yield servers


def values(node: Servers, line: str) -> list[str]:
    return sorted(node.run(line, "").split())


@pytest.mark.parametrize("command", [*REPLAYS, "replay orders --to untouched --state state"])
def test_impossible_range_names_the_valid_one(node: Servers, command: str) -> None:
    for options, code, valid in [
        ("--from-offset 10 --to-offset 5", 2, VALID),
        ("-p 0 --from-offset 999", 1, ENDS_AT_20),
        ("--from-offset 21", 1, ENDS_AT_20),
        ("--from-offset 0:6,1:6", 1, "of orders-1 is out of range: the partition starts at 0 and ends at 5"),
        ("-p 0 --from-offset 1:0", 2, f"{VALID}, from 0 to before 5 in partition 1"),
        ("--to-offset 2:1", 1, "no partition 2"),
    ]:
        assert valid in node.run(f"{command} {options}", "", code=code)
    assert values(node, "consume untouched") == []
    assert not (node.home / "state").exists()


def test_error_lists_a_limited_number_of_partitions(node: Servers) -> None:
    node.run("topic create wide --partitions 10", "")
    assert node.run("replay wide --from-offset 2 --to-offset 1", "", code=2).endswith("partition 7, and `duramen topic describe` shows 2 more")


def test_deleted_range_names_the_valid_one(node: Servers) -> None:
    for line in ["replay trimmed --to-offset 10", "group replay billing trimmed --to-offset 10", "replay trimmed --from-offset 14"]:
        assert "from 15 to before 20" in node.run(line, "", code=1)
    assert len(values(node, "group replay billing trimmed --from-offset 0")) == 5
    assert "warning: offset 0 of trimmed-0 is out of range" in node.printed


@pytest.mark.parametrize("command", [*REPLAYS, "consume orders"])
def test_start_needs_only_one_partition_and_may_be_its_end(node: Servers, command: str) -> None:
    assert values(node, f"{command} --from-offset 18") == ["0/18", "0/19"]
    assert values(node, f"{command} --from-offset 20") == []


def test_reads_reject_a_start_that_no_partition_has(node: Servers) -> None:
    assert ENDS_AT_20 in node.run("consume orders --offset 21", "", code=1)
    api = Api(f"{HOST}:{node.port(1, HTTP)}")
    assert api.error("GET", "/v1/topics/orders/records", offset=21) == (404, "OFFSET_OUT_OF_RANGE")
    assert api.read("orders", offset=20)[0] == []


@pytest.mark.parametrize("command", REPLAYS)
def test_each_partition_has_its_own_offsets(node: Servers, command: str) -> None:
    assert values(node, f"{command} --from-offset 0:10,1:3 --to-offset 0:12") == ["0/10", "0/11", "1/3", "1/4"]
    assert values(node, f"{command} --from-offset 19,1:4") == ["0/19", "1/4"]
    assert values(node, f"{command} --from-offset 0:19 --to-offset 1:1") == ["0/19", "1/0"]


@pytest.mark.parametrize("command", REPLAYS)
def test_only_the_named_partitions_are_read(node: Servers, command: str) -> None:
    assert values(node, f"{command} --from-offset 0:19") == ["0/19"]
    assert values(node, f"{command} --from-offset 1 --to-offset 1:2") == ["1/1"]
    assert values(node, f"{command} --from-offset 1:4 --to-offset 1,1:5") == ["0/0", "1/4"]
    assert values(node, f"{command} -p 0 -p 1 --from-offset 0:20") == [f"1/{it}" for it in range(5)]


def test_copy_resumes_only_with_its_own_offsets(node: Servers) -> None:
    node.run("topic create source", "")
    node.run("topic create small -c max.message.bytes=1024", "")
    (node.home / "input").write_text(f"skipped\nfirst\n{os.urandom(4000).hex()}\nlast\n")
    node.run("produce source --file input", "")
    copy = "replay source --to small --state resumed"
    assert "to resume" in node.run(f"{copy} --from-offset 0:1", "", code=1)
    node.run("topic alter small --reset max.message.bytes", "")
    assert "other options" in node.run(f"{copy} --from-offset 0:2", "", code=1)
    node.run(f"{copy} --from-offset 0:1", "")
    assert values(node, "consume small") == values(node, "consume source --offset 1")


def test_suggested_target_accepts_the_copy(node: Servers) -> None:
    copy = "replay orders --to copy --state suggested"
    suggested = node.run(copy, "", code=1).partition("try: duramen ")[2].partition(",")[0]
    node.run(suggested, "")
    assert node.run(copy, "").startswith("25 records")


def interrupt(node: Servers, line: str) -> list[str]:
    """Interrupts a replay after its first record. Returns what it has printed."""
    with node.spawn(f"{line} --rate 1", stdout=subprocess.PIPE) as process:
        first = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        return (first + process.stdout.read()).split()


@pytest.mark.parametrize("options", ["", "--from-offset 999", "--from-offset 1:0"])
def test_resumed_replay_reads_no_other_partition(node: Servers, name: str, options: str) -> None:
    replay = f"group replay {name} orders"
    printed = interrupt(node, f"{replay} --from-offset 0:15")
    assert printed + values(node, f"{replay} {options}") == [f"0/{it}" for it in range(15, 20)]
    assert name not in node.run("group list", "")


@pytest.mark.parametrize("options", ["--from-offset 0:17", "-p 0"])
def test_resumed_replay_drops_no_partition(node: Servers, name: str, options: str) -> None:
    replay = f"group replay {name} orders"
    printed = interrupt(node, f"{replay} --from-offset 0:17,1:2") + values(node, f"{replay} {options}")
    if options == "-p 0":
        assert name in node.run("group list", "")
        printed += values(node, replay)
    assert sorted(printed) == ["0/17", "0/18", "0/19", "1/2", "1/3", "1/4"]
    assert name not in node.run("group list", "")


def test_saved_range_neither_excuses_another_nor_ends_with_it(node: Servers, name: str) -> None:
    replay = f"group replay {name}"
    printed = interrupt(node, f"{replay} orders --from-offset 0:15")
    for other in ["orders -p 1", "trimmed"]:
        assert "out of range" in node.run(f"{replay} {other} --from-offset 999", "", code=1)
    assert len(values(node, f"{replay} trimmed")) == len(values(node, f"{replay} trimmed")) == 5
    assert printed + values(node, f"{replay} orders") == [f"0/{it}" for it in range(15, 20)]


@pytest.fixture
def transaction(node: Servers, name: str) -> confluent_kafka.Producer:
    """The topic `name` has the values 0 to 11 at these offsets. 5 is in the open transaction."""

    def produce(numbers: range) -> None:
        (node.home / "input").write_text("".join(f"{it}\n" for it in numbers))
        node.run(f"produce {name} --file input", "")

    node.create_topic(name, "")
    produce(range(5))
    producer = confluent_kafka.Producer(node.kafka() | {"transactional.id": name})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce(name, "5")
    assert producer.flush(PATIENCE) == 0
    produce(range(6, 12))
    return producer


@pytest.mark.parametrize(
    "line",
    [
        "consume {} --follow --count 5 --offset 7",
        "consume {} --follow --count 5 --offset 7 -p 0 -p 1",
        "replay {} --from-offset 7 --to-offset 11",
        "group replay billing {} --from-offset 7 --to-offset 11",
    ],
)
def test_range_behind_an_open_transaction_is_read_after_it(node: Servers, name: str, transaction: confluent_kafka.Producer, line: str) -> None:
    # The record of a second partition shows that the command has chosen its ranges.
    node.run(f"topic alter {name} --partitions 2 --yes", "")
    (node.home / "input").write_text("other\n" * 8)
    node.run(f"produce {name} --partition 1 --file input", "")
    process = node.processes[name] = node.spawn(line.format(name), stdout=subprocess.PIPE)
    assert process.stdout.readline() == "other\n"
    transaction.commit_transaction(PATIENCE)
    assert process.stdout.read().split() == ["7", "8", "9", "10"]


def test_copy_waits_for_an_open_transaction(node: Servers, name: str, transaction: confluent_kafka.Producer) -> None:
    node.create_topic(f"{name}.copy", "")
    process = node.processes[name] = node.spawn(f"replay {name} --from-offset 7 --to-offset 10 --to {name}.copy --state {name}")
    wait_for(lambda: (node.home / name).exists() or process.poll() is not None)
    transaction.commit_transaction(PATIENCE)
    assert process.wait(PATIENCE) == 0
    assert values(node, f"consume {name}.copy") == ["7", "8", "9"]


def test_tail_starts_behind_an_open_transaction(node: Servers, name: str, transaction: confluent_kafka.Producer) -> None:
    api = Api(f"{HOST}:{node.port(1, HTTP)}")
    with api.open("GET", f"/v1/topics/{name}/records", offset=8, follow="true") as response:
        transaction.commit_transaction(PATIENCE)
        assert next(it["offset"] for it in map(json.loads, response) if "offset" in it) == 8
