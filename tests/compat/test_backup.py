"""Checks backups in S3-compatible storage.

The server is large, so this test is skipped without: pip install 'moto[s3]' flask flask-cors
"""

import json
import os
import subprocess

import pytest
from conftest import Cluster

server = pytest.importorskip("moto.server")
boto3 = pytest.importorskip("boto3")

ARCHIVE = "s3://backups/some/prefix"


@pytest.fixture
def bucket(monkeypatch):
    moto = server.ThreadedMotoServer("127.0.0.1", port=0, verbose=False)
    moto.start()
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://%s:%d" % moto.get_host_and_port())
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    yield boto3.resource("s3").create_bucket(Bucket="backups")
    moto.stop()


def command_for(request, nodes):
    """Starts a cluster, and returns a function that runs the command for it."""
    cluster = Cluster(nodes)
    request.addfinalizer(cluster.stop)

    def run(*arguments, stdin="", code=0):
        command = [os.environ.get("DURAMEN", "duramen"), *arguments, "--json"]
        env = {**os.environ, "DURAMEN_SERVERS": cluster.grpc}
        done = subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, timeout=120)
        assert done.returncode == code, done.stdout + done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    return run


def test_backup_in_s3_is_restored_into_a_smaller_cluster(bucket, request):
    old, new = command_for(request, 3), command_for(request, 1)
    old("topic", "create", "events", "--partitions", "1", "--replicas", "3")
    old("produce", "events", stdin="".join(os.urandom(5000).hex() + "\n" for _ in range(2000)))
    [first] = old("backup", ARCHIVE)
    old("produce", "events", stdin="last\n")
    [second] = old("backup", ARCHIVE, "--keep", "1")
    assert first["copied_bytes"] == first["total_bytes"] > 10_000_000
    assert 0 < second["copied_bytes"] == second["total_bytes"] - first["total_bytes"] < 200
    assert [it["number"] for it in new("verify", ARCHIVE)[0]["backups"]] == [2]

    assert new("restore", ARCHIVE)[0]["records"] == 2001
    assert new("consume", "events") == old("consume", "events")

    chunk = next(iter(bucket.objects.filter(Prefix="some/prefix/batches/")))
    chunk.put(Body=bytes(chunk.size))
    assert new("verify", ARCHIVE, code=1)[0]["damaged"] == [2]
    old("backup", "s3://missing/prefix", code=1)
