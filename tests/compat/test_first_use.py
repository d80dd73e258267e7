"""Tests what the command and the nodes say about outages and common mistakes."""

import json
import os
import re
import shutil
import signal
import subprocess

import pytest
from http_api import Api
from secured import ADMIN, GRPC, HOST, HTTP, PATIENCE, PEER, PROGRAM, Servers, freeze, wait_for


@pytest.fixture
def three(tmp_path):
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off")
        wait_for(lambda: len(servers.json("cluster describe", "")["nodes"]) == 3)
        servers.create_topic("orders", "")
        wait_for(lambda: all(it["metadata_voter"] for it in servers.json("cluster describe", "")["nodes"]))
        yield servers


def kill(servers, node):
    servers.processes[node].kill()
    servers.processes[node].wait()


def notes(servers, line, login=""):
    """Returns the stderr of a command that succeeds."""
    process = servers.spawn(f"{line} {login}", stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    _, printed = process.communicate(timeout=PATIENCE)
    assert process.returncode == 0, printed
    return printed


def test_errors_without_a_majority_count_the_nodes(three):
    kill(three, 3)
    assert "nodes are up" not in notes(three, "cluster describe")
    kill(three, 2)
    wait_for(lambda: sum(it["alive"] for it in three.json("cluster describe", "")["nodes"]) == 1)
    (three.home / "input").write_text("a\n")
    for line in ["topic create more", "backup saved", "produce orders --file input --delivery-timeout 2s"]:
        early, _, error = three.run(f"{line} --timeout 2s", "", code=1).partition("error: ")
        assert "only 1 of 3 nodes is up" in early and "only 1 of 3 nodes is up" in error
        assert "no answer" not in error and "duramen dev" not in error


def test_doctor_waits_for_the_elections_after_a_kill(three):
    three.run("topic lead orders --partition 0 --to 3", "")
    kill(three, 3)
    printed, _ = three.spawn("doctor", stdout=subprocess.PIPE).communicate(timeout=PATIENCE)
    assert "nodes are down" in printed and "have no leader" not in printed


def test_command_reports_a_missing_server_and_waits_for_it(tmp_path):
    with Servers(tmp_path, 1) as servers:
        command = servers.processes["command"] = servers.spawn("topic list --timeout 60s", stderr=subprocess.PIPE)
        note = command.stderr.readline()
        assert note.startswith("no node can be reached") and servers.addresses(GRPC) in note and "refused" in note
        servers.start(servers.ids, "off")
        assert command.wait(PATIENCE) == 0


def gauge(servers, node, name):
    found = re.search(rf"^duramen_{name} (\S+)$", servers.page(node, "/metrics", tls=False)[1], re.M)
    return float(found[1]) if found else -1


def test_dead_node_is_in_the_logs_and_metrics_of_the_others(three):
    def totals():
        return [sum(gauge(three, node, it) for node in [1, 2]) for it in ["peers_up", "peers_down", "partitions_under_replicated"]]

    def levels(node, text):
        lines = (three.home / f"{node}.log").read_text()[starts[node] :].split("\n")[:-1]
        return [json.loads(it)["level"] for it in lines if text in it]

    wait_for(lambda: totals() == [4, 0, 0])
    starts = {node: len(three.read(f"{node}.log")) for node in [1, 2]}
    kill(three, 3)
    wait_for(lambda: (found := totals())[:2] == [2, 2] and found[2] > 0)
    wait_for(lambda: levels(1, "node 3 is down") and levels(2, "node 3 is down"))
    three.start([3], "off")
    wait_for(lambda: totals() == [4, 0, 0] and levels(1, "node 3 is up again"))
    assert levels(1, "node 3 is down") == levels(2, "node 3 is down") == ["WARN"]


@pytest.fixture(scope="module")
def one(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("one"), 1) as servers:
        servers.start(servers.ids, "off")
        yield servers


def test_connections_and_memory_have_metrics(one):
    one.create_topic("followed", "")
    one.processes["reader"] = one.spawn("consume followed --follow")
    wait_for(lambda: 2 <= gauge(one, 1, "connections") < gauge(one, 1, "connections_max"))
    kill(one, "reader")
    wait_for(lambda: 100_000 < gauge(one, 1, "memory_bytes") < gauge(one, 1, "memory_limit_bytes"))


def test_printed_setup_command_works_and_a_misspelled_user_is_noted(tmp_path):
    with Servers(tmp_path, 1) as servers:
        servers.create_certificates()
        servers.start(servers.ids)
        printed = wait_for(lambda: re.search(r"duramen (user create .*setup-token)", servers.read("1.out")))[1]
        assert f"--servers {servers.addresses(GRPC)}" in printed
        subprocess.run([PROGRAM, *printed.split(), "--out", "admin.password"], cwd=tmp_path, env={}, check=True, timeout=PATIENCE)
        for user in ["admn", "admin", "*"]:
            said = notes(servers, f"acl add --for {user} --allow read --topic orders", ADMIN)
            assert ("there is no user" in said) == (user == "admn")


def test_consume_reads_a_range_of_time(one):
    one.create_topic("days", "")
    (one.home / "days").write_text("".join(f'{{"day":{day},"time":"2018-02-0{day}T00:00:00Z"}}\n' for day in [1, 2, 4, 3]))
    one.run("produce days --file days --timestamp-field time", "")
    read = one.run("consume days --since 2018-02-02 --until 2018-02-04", "")
    assert [json.loads(it)["day"] for it in read.splitlines()] == [2, 3]
    assert len(one.run("consume days -o @1517616000", "").splitlines()) == 2
    one.create_topic("day", "")
    assert one.run("replay days --until 2018-02-02 --to day --state replayed", "").startswith("1 record from")
    assert "--since is after --until" in one.run("consume days --since today --until yesterday", "", code=2)
    assert "--group" in one.run("consume days --until now --group g", "", code=2)


def test_certificate_without_the_address_of_its_node_is_named_at_the_start(tmp_path):
    with Servers(tmp_path, 2) as servers:
        servers.run("certs create --node 1=elsewhere.example", "")
        listen = f"--listen {HOST}:{servers.port(1, GRPC)}"
        error = servers.run(f"server --id 1 --dir data-1 {listen} --seed {servers.addresses(GRPC)} --tls-dir certs/node-1", "", code=2)
        assert f"certificate lacks the host of {HOST}:{servers.port(1, PEER)}" in error


def test_single_node_only_warns_of_an_address_that_its_certificate_lacks(tmp_path):
    with Servers(tmp_path, 1, "--advertise-peer localhost:1 --advertise-kafka localhost:2") as servers:
        servers.create_certificates()
        servers.start([1])
        wait_for(lambda: re.findall(r"lacks the host of (\S+),", servers.read("1.log")) == ["localhost:1", "localhost:2"])


def test_renewed_certificate_must_keep_the_hosts_of_its_node(tmp_path):
    def renew(hosts):
        servers.run(f"certs create --node 1={hosts}", "")

    # No certificate has this address for Kafka, which must not prevent a renewal.
    with Servers(tmp_path, 1, "--advertise-kafka kafka.example:2") as servers:
        servers.create_certificates()
        servers.start([1])
        renew("elsewhere.example")
        cause = f"keeping the previous certificates.*lacks the host of {HOST}:{servers.port(1, PEER)}"
        wait_for(lambda: re.search(f"{cause}|reloaded the certificates", servers.read("1.log")))
        assert "reloaded the certificates" not in servers.read("1.log")
        assert servers.page(1, "/health/ready")[0] == 200
        renew(HOST)
        wait_for(lambda: "reloaded the certificates" in servers.read("1.log"))


@pytest.mark.parametrize("fault", ["client host", "peer host", "own certificate", "node.key", "ca.pem"])
def test_revocation_takes_effect_despite_a_faulty_renewal(tmp_path, fault):
    def is_revoked():
        login = "--tls-ca ca.pem --tls-cert certs/client-billing/client.pem --tls-key certs/client-billing/client.key"
        with servers.spawn(f"topic list --timeout 2s {login}", stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
            return "revoked" in process.stderr.read()

    with Servers(tmp_path, 1, "--advertise-kafka localhost:2") as servers:
        servers.run(f"certs create --node 1={HOST},localhost --client billing", "")
        shutil.copy(tmp_path / "certs/ca.pem", tmp_path)
        servers.start([1])
        assert not is_revoked()
        warning = "keeping the previous certificates"
        if fault == "client host":
            servers.run(f"certs create --node 1={HOST}", "")
            warning = "lacks the host of localhost:2, so clients"
        elif fault == "peer host":
            servers.run("certs create --node 1=localhost", "")
        elif fault == "own certificate":
            servers.run("certs revoke --node 1", "")
        elif fault == "node.key":
            (tmp_path / "certs/node-1/node.key").unlink()
        else:
            (tmp_path / "certs/node-1/ca.pem").write_text("damaged")
        wait_for(lambda: warning in servers.read("1.log"), patience=15)
        servers.run("certs revoke --client billing", "")
        wait_for(is_revoked, patience=15)
        assert ("keeping the previous" in servers.read("1.log")) == (fault != "client host")


def test_request_suggests_a_longer_timeout_only_after_a_timeout(one):
    one.run("queue create asked", "")
    with one.spawn("queue work asked --count 1 --reply -- /bin/false") as worker:
        try:
            rejected = one.run("queue request asked hello", "", code=1)
        finally:
            worker.kill()
    assert "NO_REPLY" in rejected and "--timeout" not in rejected
    assert "raise --timeout" in one.run("queue request asked hello --timeout 1s", "", code=1)


@pytest.mark.parametrize("killed", ["leader", "follower"])
def test_read_that_loses_its_leader_ends_with_an_error(three, killed):
    three.run("topic create large --partitions 1 --replicas 2", "")
    # The read cannot finish early, because its records exceed the buffers of a connection.
    (three.home / "input").write_text(("x" * 500_000 + "\n") * 80)
    three.run("produce large --file input", "")
    [partition] = three.json("topic describe large", "")["partitions"]
    leader = partition["leader"]
    [follower] = set(partition["replicas"]) - {leader}
    victim, survivor = (leader, follower) if killed == "leader" else (follower, leader)
    api, path = Api(f"{HOST}:{three.port(survivor, HTTP)}"), "/v1/topics/large/records"
    with api.open("GET", path, full="true", seconds=30) as response:
        assert json.loads(response.readline())["offset"] == 0
        kill(three, victim)
        wait_for(lambda: api.send("GET", path, limit=1)[0] != 200)
        end = json.loads(response.read().splitlines()[-1])["end"]
    assert end["reason"] == "error" and end["remaining"] > 0
    assert end["error"] == {"error": "UNAVAILABLE", "text": "could not read large/0: no leader has answered", "hint": None}


def test_read_continues_after_an_election(three):
    (three.home / "input").write_text(("x" * 500_000 + "\n") * 80)
    three.run("produce orders --file input", "")
    three.run("topic lead orders --partition 0 --to 3", "")
    with Api(f"{HOST}:{three.port(1, HTTP)}").open("GET", "/v1/topics/orders/records", full="true", seconds=60) as response:
        assert json.loads(response.readline())["offset"] == 0
        # The next fetch is sent, and never answered.
        freeze(three.processes[3].pid)
        end = json.loads(response.read().splitlines()[-1])["end"]
    assert (end["reason"], end["matched"]) == ("end", 80), end


def test_tail_names_a_partition_while_it_has_no_leader(three):
    def wait_until_unavailable(expected):
        assert any(it["progress"]["unavailable"] == expected for it in lines if "progress" in it)

    three.run("topic create tailed --partitions 1 --replicas 2", "")
    [partition] = three.json("topic describe tailed", "")["partitions"]
    [other] = set(three.ids) - set(partition["replicas"])
    with Api(f"{HOST}:{three.port(other, HTTP)}").open("GET", "/v1/topics/tailed/records", follow="true", seconds=60) as response:
        lines = map(json.loads, response)
        kill(three, partition["leader"])
        wait_until_unavailable([0])
        three.start([partition["leader"]], "off")
        wait_until_unavailable([])
        (three.home / "input").write_text("a\n")
        three.run("produce tailed --file input", "")
        assert next(it["value"] for it in lines if "offset" in it) == "a"


def test_results_are_in_words(one):
    assert one.run("topic create worded --partitions 6 --replicas 1", "").startswith("created worded: 6 partitions with 1 replica,")
    assert re.search(r"max.compaction.lag.ms +unlimited", one.run("topic describe worded", ""))
    wait_for(lambda: re.search(r"\d [MGT]B ", one.run("node list", "")))
    address = f"{HOST}:{one.port(1, HTTP)}"
    assert address in notes(one, f"health --http-listen {address}")


@pytest.mark.parametrize(
    "line, expected",
    [
        ("restore saved.tgz", "unpack it first"),
        ("topic create kept --replicas 1 --config retention.hours=1", "did you mean retention.ms?"),
        ("topic create kept --replicas 1 --config cleanup.policy=x", "rejected (INVALID_CONFIG)"),
        ("group remove nobody member -y", "duramen group list"),
    ],
)
def test_mistakes_are_named(one, line, expected):
    (one.home / "saved.tgz").write_bytes(b"")
    assert expected in one.run(line, "", code=1)


def test_verify_names_topics_unless_the_metadata_is_damaged(tmp_path):
    with Servers(tmp_path, 1) as servers:
        servers.start(servers.ids, "off")
        topic = servers.json("topic create new-orders", "")["id"]
        servers.run("consume new-orders", "")
        servers.stop(servers.ids)
        printed = servers.run("verify data-1", "")
        assert "new-orders-0 " in printed and topic not in printed
        assert max(len(it) for it in printed.splitlines()) <= 100
        assert {it["partition"]: it["topic"] for it in servers.json("verify data-1", "")["replicas"]}[f"{topic}-0"] == "new-orders"
        for file in (tmp_path / "data-1/metadata").iterdir():
            file.write_bytes(b"damaged")
        assert f"{topic}-0 " in servers.run("verify data-1/partitions", "")
        shutil.rmtree(tmp_path / "data-1/metadata")
        assert f"{topic}-0 " in servers.run("verify data-1", "")


def test_each_node_deletes_its_spent_setup_token(tmp_path):
    with Servers(tmp_path, 3) as servers:
        servers.create_certificates()
        servers.start(servers.ids)
        files = [tmp_path / f"data-{node}/setup-token" for node in servers.ids]
        wait_for(lambda: all(it.exists() for it in files))
        servers.create_administrator()
        wait_for(lambda: not any(it.exists() for it in files))


def test_topic_list_and_produce_notice_a_lost_majority(three):
    three.run("topic lead orders --partition 0 --to 1", "")
    # A new producer could not get its id without a majority.
    producer = three.spawn("produce orders --delivery-timeout 5s", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    print("a", file=producer.stdin, flush=True)
    wait_for(lambda: three.run("consume orders", "") == "a")
    kill(three, 3)
    kill(three, 2)
    wait_for(lambda: sum(it["alive"] for it in three.json("cluster describe", "")["nodes"]) == 1)
    assert re.search(r"orders +1 +3 +1 ", three.run("topic list", ""))
    assert "no acknowledgement yet: only 1 of 3 nodes is up" in producer.communicate("b\n", timeout=PATIENCE)[1]


def test_dev_restarts_a_node_after_its_program_was_rebuilt(tmp_path):
    def next_pid():
        return next(it["pid"] for it in map(json.loads, dev.stdout) if it["event"] == "node")

    program = tmp_path / "duramen"
    shutil.copy(PROGRAM, program)
    with subprocess.Popen([program, "dev", "--nodes", "1", "--port", "0", "--json"], stdout=subprocess.PIPE) as dev:
        try:
            first = next_pid()
            next(it for it in map(json.loads, dev.stdout) if it["event"] == "ready")
            program.unlink()
            program.symlink_to(PROGRAM)
            os.kill(first, signal.SIGKILL)
            assert next_pid() != first
        finally:
            dev.terminate()


def test_dev_names_the_endpoints_of_both_sqs_and_sns():
    """A client without its variable calls Amazon."""
    with subprocess.Popen([PROGRAM, "dev", "--nodes", "1", "--port", "0"], stdout=subprocess.PIPE, text=True) as dev:
        try:
            line = next(it for it in dev.stdout if "AWS_ENDPOINT_URL" in it)
        finally:
            dev.terminate()
            dev.stdout.read()
    endpoints = dict(it.split("=") for it in line.split() if "=" in it)
    assert endpoints.get("AWS_ENDPOINT_URL_SNS") == endpoints["AWS_ENDPOINT_URL_SQS"]
