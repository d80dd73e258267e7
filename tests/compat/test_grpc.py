"""Clients that have only generated stubs work at nodes that do not lead their partition."""

import importlib
import os
import pathlib
import subprocess
import sys
import time

import grpc
import pytest
from google.rpc import error_details_pb2
from grpc_status import rpc_status

ROOT = pathlib.Path(__file__).resolve().parents[2]
SCRIPTS = ROOT / "tests/compat/simple"


@pytest.fixture(scope="module", autouse=True)
def stubs(tmp_path_factory):
    """Generates the stubs for this process and for the scripts."""
    out = tmp_path_factory.mktemp("stubs")
    files = [file.relative_to(ROOT) for file in ROOT.glob("proto/duramen/v1/*.proto")]
    options = ["-I", "proto", f"--python_out={out}", f"--grpc_python_out={out}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *files], cwd=ROOT, check=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(out)
        patch.setenv("PYTHONPATH", str(out), prepend=os.pathsep)
        yield


def call(server, service, method, **fields):
    """Calls a method with the default options of a generated client."""
    messages = importlib.import_module(f"duramen.v1.{service.lower()}_pb2")
    services = importlib.import_module(f"duramen.v1.{service.lower()}_pb2_grpc")
    described = messages.DESCRIPTOR.services_by_name[f"{service}Service"].methods_by_name[method]
    request = getattr(messages, described.input_type.name)(**fields)
    with grpc.insecure_channel(server) as channel:
        stub = getattr(services, f"{service}ServiceStub")(channel)
        return getattr(stub, method)(request, timeout=30)


def wait_for(condition):
    deadline = time.monotonic() + 30
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return value


@pytest.fixture
def followers(cluster, name):
    """Creates a topic and its queue. Returns the addresses of the followers, or of a single node."""
    servers = {number: node["grpc"] for number, node in cluster.nodes.items()}
    index = call(servers[1], "Admin", "CreateTopic", name=name).metadata_index
    call(servers[1], "Queue", "CreateQueue", queue=name, topics=[{"topic": name}])
    # Every node must know the topic, because the producer does not retry.
    for server in servers.values():
        call(server, "Admin", "DescribeTopic", name=name, metadata_index=index)
    leader = wait_for(lambda: call(servers[1], "Admin", "DescribeTopic", name=name).topic.partitions[0].leader)
    return [server for number, server in servers.items() if number != leader] or [servers[leader]]


def test_worker_finishes_the_messages_of_the_producer(followers, name):
    def ended():
        partition = call(followers[0], "Queue", "DescribeQueue", queue=name).partitions[0]
        return {count.reason: count.count for count in partition.ended}

    command = [sys.executable, SCRIPTS / "worker.py", followers[-1], name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as worker:
        try:
            command = [sys.executable, SCRIPTS / "producer.py", followers[0], name, "oak", "ash"]
            assert subprocess.check_output(command, text=True, timeout=60) == "stored at offset 0\n"
            wait_for(lambda: ended() == {"done": 2})
        finally:
            worker.kill()
        assert worker.stdout.read() == "oak\nash\n"


def test_responses_have_plain_records_and_fit_the_default_size_limit(followers, name):
    server, values = followers[0], [bytes([number]) * 1_000_000 for number in range(6)]
    for value in values:
        call(server, "Log", "Produce", topic=name, records={"records": [{"value": value}]})
    fetched, received = [], []
    for _ in values:
        position = {"offset": len(fetched)}
        fetched += call(server, "Log", "Fetch", topic=name, position=position, max_bytes=16 << 20).records.records
        received += call(server, "Queue", "Receive", queue=name, max_messages=6, max_bytes=16 << 20).messages
    assert [record.value for record in fetched] == values
    assert [message.record.value for message in received] == values


def test_errors_have_standard_details(followers, name):
    def fail(method, **fields):
        with pytest.raises(grpc.RpcError) as failed:
            call(followers[0], "Queue", method, **fields)
        info, bad = error_details_pb2.ErrorInfo(), error_details_pb2.BadRequest()
        for detail in rpc_status.from_call(failed.value).details:
            assert detail.Unpack(info) or detail.Unpack(bad)
        assert info.domain == "duramen"
        return [failed.value.code().name, info.reason, *(violation.field for violation in bad.field_violations)]

    invalid = ["INVALID_ARGUMENT", "INVALID_REQUEST"]
    assert fail("Receive", queue="missing") == ["NOT_FOUND", "UNKNOWN_QUEUE"]
    assert fail("CreateQueue", queue=name, topics=[{"topic": name}]) == ["ALREADY_EXISTS", "QUEUE_EXISTS"]
    assert fail("CreateQueue", queue="empty") == [*invalid, "topics"]
    assert fail("AlterQueue", queue=name, set={"lease": "é" * 500}) == [*invalid, "lease"]
    assert fail("Settle", queue=name, settlements=[{"receipt": bytes(44)}] * 20_000) == [*invalid, "settlements"]
    assert fail("Request", topic=name, record={"value": b"?"}, timeout_ms=50) == ["DEADLINE_EXCEEDED", "NO_REPLY"]


@pytest.mark.parametrize("script", ["producer.py", "worker.py"])
def test_documentation_contains_the_script(script):
    assert f"```python\n{(SCRIPTS / script).read_text()}```" in (ROOT / "docs/use/queues.md").read_text()
