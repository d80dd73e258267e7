"""Imports with logins, with schemas, and with --follow."""

import json
import subprocess
from pathlib import Path

import confluent_kafka as ck
import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference
from conftest import Cluster
from secured import ADMIN, PATIENCE, Servers, password_login, wait_for
from test_schemas import PLACE, record, registry


@pytest.fixture(scope="module")
def source():
    source = Cluster(1, "--secure")
    source.password = Path(source.ready["password_file"]).read_text().strip()
    yield source
    source.stop()


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("target"), 1) as servers:
        yield servers.start_secured()


def transact(source, topic, *values):
    """Writes each value in a transaction, which leaves a gap after it."""
    login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": "admin", "sasl.password": source.password}
    producer = ck.Producer({"bootstrap.servers": source.kafka, "transactional.id": topic, "ssl.ca.location": source.ready["ca"], **login})
    producer.list_topics(topic, PATIENCE)
    producer.init_transactions(PATIENCE)
    for value in values:
        producer.begin_transaction()
        producer.produce(topic, value, partition=0)
        assert producer.flush(PATIENCE) == 0
        (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(PATIENCE)


def command(source, topic, password=None):
    login = f"--from-user admin --from-password-file {password or source.ready['password_file']}"
    return f"import kafka --from {source.kafka} --from-tls-ca {source.ready['ca']} {login} --topics {topic}"


def offsets(target, topic):
    return [json.loads(it)["offset"] for it in target.run(f"consume {topic} --json").splitlines()]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "scram-sha-512"])
def test_records_keep_their_offsets_with_each_mechanism(source, target, name, mechanism):
    transact(source, name, "a", "aborted", "b", "aborted")
    assert "the login failed" in target.run(f"{command(source, name, 'admin.password')} --from-mechanism {mechanism}", code=1)
    assert target.json(f"{command(source, name)} --from-mechanism {mechanism}")["total"] == 2
    assert offsets(target, name) == [0, 4]


def test_user_that_is_no_operator_gets_new_offsets(source, target, name):
    transact(source, name, "a", "aborted", "b", "aborted")
    target.create_user("mover")
    for resource in (f"--topic {name}", "--group *"):
        target.run(f"acl add --for mover --allow all {resource}")
    target.run(command(source, name), password_login("mover"))
    assert offsets(target, name) == [0, 1] and "needs Alter on the cluster" in target.printed


def test_following_import_copies_new_records_and_schemas(source, target, name, request):
    theirs = registry(source, 0, **{"ssl.ca.location": source.ready["ca"], "basic.auth.user.info": f"admin:{source.password}"})
    hidden = theirs.register_schema("hidden", Schema('"int"'))
    theirs.delete_subject("hidden")
    theirs.register_schema("a/site", Schema(record(PLACE, name="Site")))
    quake = theirs.register_schema("quake", Schema(record({"name": "site", "type": "geo.Site"}), "AVRO", [SchemaReference("geo.Site", "a/site", 1)]))
    theirs.set_compatibility("quake", "NONE")
    transact(source, name, "a", "aborted")
    (target.home / "login").write_text(f"admin:{source.password}")
    line = f"{command(source, name)} --from-registry {source.nodes[1]['schema_registry']} --from-registry-login-file login"
    following = target.spawn(f"{line} --follow --json {ADMIN}", stdout=subprocess.PIPE)
    request.addfinalizer(following.kill)
    assert json.loads(following.stdout.readline())["total"] == 1
    assert (target.json("schema list"), target.run(f"schema get --id {hidden}")) == (["a/site", "quake"], '"int"')
    assert [target.run(f"schema {it} quake") for it in ("compatibility", "mode")] == ["NONE", "READWRITE"]

    later = theirs.register_schema("quake", Schema('"long"'))
    transact(source, name, "b")
    assert json.loads(following.stdout.readline())["total"] == 2
    assert [target.json(f"schema get quake {it}")["id"] for it in (1, 2)] == [quake, later]
    following.terminate()
    wait_for(lambda: following.poll() is not None)
    assert target.json(line)["written"] == 0 and offsets(target, name) == [0, 4]

    (target.home / "own.avsc").write_text('"float"')
    assert int(target.run("schema register own own.avsc")) == theirs.register_schema("quake", Schema('"bytes"'))
    assert "belongs to another schema" in target.run(line, code=1)
