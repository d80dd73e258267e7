"""Checks Kafka's command-line tools, and through them old versions of the Java client."""

import functools
import json
import re
import subprocess
import time
from pathlib import Path

import pytest
from conftest import Cluster

HERE = Path(__file__).resolve().parent
CURRENT = "4.3.2"
# The broker whose answers are recorded in differential/kafka-4.2.
REFERENCE = "4.2.0"
PACKAGE = "org.apache.kafka.tools"


@functools.cache
def jars(version):
    """Installs a version of the tools and returns its class path."""
    target = HERE.parents[2] / "target/compat/tools" / version
    command = ["mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies"]
    command += [f"-Dkafka.version={version}", f"-DoutputDirectory={target}"]
    subprocess.run(command + ["-Pserver"] * (version in (CURRENT, REFERENCE)), cwd=HERE, check=True)
    return f"{target}/*"


def java_command(version, main, arguments):
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", jars(version), main, *arguments.split()]


def java(version, main, arguments, text=""):
    command = java_command(version, main, arguments)
    done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=120)
    # Some tools print an exception and still exit with 0.
    assert done.returncode == 0 and "Exception" not in done.stdout, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def tool(cluster, name):
    """Creates a topic with two partitions. Returns a function that runs a tool."""

    def run(main, arguments="", text="", package=PACKAGE):
        arguments = f"{arguments} --bootstrap-server {cluster.kafka}"
        return java(CURRENT, f"{package}.{main}", arguments, text)

    run("TopicCommand", f"--create --topic {name} --partitions 2")
    return run


def test_topics_and_settings(tool, name):
    configs = functools.partial(tool, "ConfigCommand", package="kafka.admin")
    tool("TopicCommand", f"--alter --topic {name} --partitions 3")
    configs(f"--alter --topic {name} --add-config retention.ms=5000")
    described = tool("TopicCommand", f"--describe --topic {name}")
    assert "PartitionCount: 3" in described and "retention.ms=5000" in described
    assert "retention.ms=5000" in configs("--describe --entity-type topics")
    assert "num.partitions=1" in configs("--describe --broker 2 --all")
    assert f"{name}-2" in tool("LogDirsCommand", "--describe")
    tool("TopicCommand", f"--delete --topic {name}")
    assert name not in tool("TopicCommand", "--list")


def test_cluster(tool):
    assert "Cluster ID" in tool("ClusterTool", "cluster-id")
    assert tool("BrokerApiVersionsCommand").count("Produce(0)") == 3
    tool("LeaderElectionCommand", "--election-type preferred --all-topic-partitions")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_records_and_groups(tool, name, protocol):
    groups = functools.partial(tool, "consumer.group.ConsumerGroupCommand")
    tool("ConsoleProducer", f"--topic {name}", text="a\nb\nc\n")
    options = f"--from-beginning --max-messages 3 --command-property group.protocol={protocol}"
    read = tool("consumer.ConsoleConsumer", f"--topic {name} --group {name} {options}")
    assert sorted(read.split()) == ["a", "b", "c"]
    ends = tool("GetOffsetShell", f"--topic {name}").split()
    assert sum(int(line.split(":")[2]) for line in ends) == 3
    assert re.search(rf"(?i){name} +{protocol} +empty", groups("--list --type --state"))
    groups(f"--group {name} --reset-offsets --all-topics --to-earliest --execute")
    rows = [line.split() for line in groups(f"--group {name} --describe").splitlines()]
    assert sum(int(row[5]) for row in rows if row[:1] == [name]) == 3, "the lag"
    assert "successful" in groups(f"--group {name} --delete")


def test_offsets_of_a_share_group_are_reset(tool, name):
    groups = functools.partial(tool, "consumer.group.ShareGroupCommand")
    tool("ConsoleProducer", f"--topic {name}", text="a\nb\nc\n")
    for place, lag in [("earliest", 3), ("latest", 0)]:
        groups(f"--group {name} --reset-offsets --topic {name} --to-{place} --execute")
        rows = [line.split() for line in groups(f"--group {name} --describe").splitlines()]
        lags = [int(row[-1]) for row in rows if row[:1] == [name]]
        assert (len(lags), sum(lags)) == (2, lag)


def test_reassignment(tool, name, tmp_path):
    topic, plan = f"{name}-moved", tmp_path / "plan.json"
    tool("TopicCommand", f"--create --topic {topic} --replica-assignment 1")

    def reassign(replicas, action):
        moves = [{"topic": topic, "partition": 0, "replicas": replicas}]
        plan.write_text(json.dumps({"version": 1, "partitions": moves}))
        return tool("reassign.ReassignPartitionsCommand", f"--reassignment-json-file {plan} {action}")

    reassign([3], "--execute")
    deadline = time.monotonic() + 60
    while "in progress" in (state := reassign([3], "--verify")):
        assert time.monotonic() < deadline, state
    assert "is completed" in state
    # Unlike in Kafka, the number of replicas is a property of the topic.
    with pytest.raises(AssertionError, match="Error reassigning"):
        reassign([3, 2, 1], "--execute")


def test_reassignment_with_a_throttle_and_its_rollback(tool, name, tmp_path):
    topic, plan = f"{name}-moved", tmp_path / "plan.json"
    tool("TopicCommand", f"--create --topic {topic} --replica-assignment 1")

    def reassign(action):
        return tool("reassign.ReassignPartitionsCommand", f"--reassignment-json-file {plan} {action}")

    moves = json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [3]}]})
    for node in (3, 1):
        plan.write_text(moves)
        moves = re.search(r"{.*}", reassign("--execute --throttle 10000000"))[0]
        deadline = time.monotonic() + 60
        while "in progress" in (state := reassign("--verify")):
            assert time.monotonic() < deadline, state
        assert f"Replicas: {node}\t" in tool("TopicCommand", f"--describe --topic {topic}")


def test_no_node_has_hanging_transactions(tool, cluster):
    for node in cluster.nodes:
        found = java(CURRENT, f"{PACKAGE}.TransactionsCommand", f"--bootstrap-server {cluster.kafka} find-hanging --broker-id {node}")
        assert [line.split()[0] for line in found.splitlines()] == ["Topic"]


@pytest.mark.parametrize("version", ["0.11.0.3", "2.1.1", "3.3.2"])
def test_old_java_client_produces_and_consumes(cluster, name, version):
    def events(main, options):
        options += f" --broker-list {cluster.kafka} --topic {name} --max-messages 200"
        command = ["timeout", "120", *java_command(version, f"{PACKAGE}.{main}", options)]
        found = []
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            for event in (json.loads(line) for line in process.stdout if line.startswith("{")):
                found.append(event)
                # The consumer of version 0.11 never exits by itself.
                if any(it["offset"] == 200 for it in event.get("offsets", [])):
                    process.terminate()
                    break
        return found

    assert events("VerifiableProducer", "--acks -1")[-1]["acked"] == 200
    consumed = events("VerifiableConsumer", f"--group-id {name} --verbose")
    values = [it["value"] for it in consumed if it["name"] == "record_data"]
    assert values == [str(number) for number in range(200)]
    assert {it["success"] for it in consumed if it["name"] == "offsets_committed"} == {True}


def test_users_acls_and_quotas_over_sasl_ssl(request, tmp_path):
    cluster = Cluster(1, "--secure", "--dir", tmp_path)
    request.addfinalizer(cluster.stop)
    admin, ada = tmp_path / "admin/java.properties", tmp_path / "ada.properties"
    ada.write_text(re.sub("username=.*", 'username="ada" password="of-ada-only";', admin.read_text()))

    def run(main, arguments, login=admin):
        return java(CURRENT, main, f"{arguments} --bootstrap-server {cluster.kafka} --command-config {login}")

    configs, acls, topics = "kafka.admin.ConfigCommand", f"{PACKAGE}.AclCommand", f"{PACKAGE}.TopicCommand"
    run(configs, "--alter --user ada --add-config SCRAM-SHA-512=[iterations=8192,password=of-ada-only]")
    run(configs, "--alter --user ada --add-config producer_byte_rate=5000")
    described = run(configs, "--describe --user ada")
    assert "SCRAM-SHA-512=iterations=8192" in described and "producer_byte_rate=5000" in described
    producer = "--allow-principal User:ada --producer --topic ada- --resource-pattern-type prefixed"
    run(acls, f"--add {producer}")
    assert "principal=User:ada, host=*, operation=WRITE" in run(acls, "--list")
    run(topics, "--create --topic ada-1", ada)
    run(acls, f"--remove --force {producer}")
    with pytest.raises(AssertionError, match='no permission for create on topic "ada-2"'):
        run(topics, "--create --topic ada-2", ada)
