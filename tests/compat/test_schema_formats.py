"""Protobuf and JSON Schema with confluent-kafka's serializers, and `duramen schema`."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from secured import PROGRAM
from test_schemas import error_code, registry, value_of

SITE = 'syntax = "proto3"; package geo; message Site { string place = 1; }'
QUAKE = """syntax = "proto3";
package geo;
import "site.proto";
import "google/protobuf/timestamp.proto";
// An earthquake.
message Quake {
  enum Kind { NATURAL = 0; BLAST = 1; }
  Site site = 1;
  optional double depth_km = 2;
  map<string, Kind> kinds = 3;
  oneof origin { google.protobuf.Timestamp time = 4; }
}
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def schema(cluster):
    def run(line, code=0):
        done = subprocess.run([PROGRAM, "schema", *line.split(), "--servers", cluster.grpc], capture_output=True, text=True, timeout=60)
        assert done.returncode == code, done.stderr
        return done.stdout or done.stderr

    return run


def quake_class(text=QUAKE):
    Path("site.proto").write_text(SITE)
    Path("quake.proto").write_text(text)
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", "--include_imports", "-oall.bin", "quake.proto"], check=True)
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(Path("all.bin").read_bytes()).file:
        pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("geo.Quake"))


def test_protobuf_serializer_registers_only_compatible_changes(cluster, name):
    def write(kind):
        return ProtobufSerializer(kind, registry(cluster, 0))(kind(site={"place": "Cobb"}), value_of(name))

    old, new = quake_class(), quake_class(QUAKE.replace("Site site", "bool felt = 9; Site site"))
    read = ProtobufDeserializer(new, {}, registry(cluster, 1))
    assert [read(write(it), value_of(name)).site.place for it in (old, new)] == ["Cobb"] * 2
    assert error_code(write, quake_class(QUAKE.replace("double", "string"))) == 409


@pytest.mark.parametrize("is_latest", [False, True])
def test_protobuf_serializer_uses_a_schema_that_was_registered_as_text(cluster, name, schema, is_latest):
    kind = quake_class()
    schema(f"register {name} site.proto")
    registered = int(schema(f"register {name}-value quake.proto --reference site.proto={name}:1"))
    settings = {"auto.register.schemas": False, "use.latest.version": is_latest, "reference.subject.name.strategy": lambda *_: name}
    quake = kind(site={"place": "Lima"}, depth_km=3.5, kinds={"a": "BLAST"}, time={"seconds": 7})
    data = ProtobufSerializer(kind, registry(cluster, 1), settings)(quake, value_of(name))
    assert int.from_bytes(data[1:5]) == registered
    assert ProtobufDeserializer(kind, {}, registry(cluster, 2))(data, value_of(name)) == quake


def test_protobuf_text_and_descriptor_are_one_version_that_is_served_as_text(cluster, name):
    text = QUAKE.replace('import "site.proto";', "").replace("Site site", f"string {name.replace('-', '_')}")
    kind, subject = quake_class(text), f"{name}-value"
    first = int.from_bytes(ProtobufSerializer(kind, registry(cluster, 0))(kind(), value_of(name))[1:5])
    served = registry(cluster, 1).get_latest_version(subject).schema.schema_str
    assert "map<string, .geo.Quake.Kind> kinds = 3;" in served
    assert quake_class(served).DESCRIPTOR.file.serialized_pb == kind.DESCRIPTOR.file.serialized_pb
    assert ";" not in registry(cluster, 1).get_schema(first, fmt="serialized").schema_str

    def register(text, **options):
        return registry(cluster, 2).register_schema(subject, Schema(text, "PROTOBUF"), **options)

    depth = "optional double depth_km = 2;"
    reordered = text.replace(depth, "").replace("kinds = 3;", f"kinds = 3; {depth}")
    assert [register(text), register(served), register(reordered, normalize_schemas=True)] == [first] * 3
    assert register(reordered) != first
    assert registry(cluster, 0).get_versions(subject) == [1, 2]


def test_json_serializer_registers_only_compatible_changes(cluster, name):
    registry(cluster, 0).register_schema(name, Schema('{"type": "string"}', "JSON"))

    def write(**properties):
        text = json.dumps({"title": "Quake", "additionalProperties": False, "properties": {"place": {"$ref": "place.json"}, **properties}})
        schema = Schema(text, "JSON", [SchemaReference("place.json", name, 1)])
        return JSONSerializer(schema, registry(cluster, 1))({"place": "Cobb"}, value_of(name))

    read = JSONDeserializer(None, schema_registry_client=registry(cluster, 2))
    assert [read(it, value_of(name)) for it in (write(), write(depth={"type": "number"}))] == [{"place": "Cobb"}] * 2
    assert error_code(lambda: write(depth={"type": "integer"})) == 409


def test_command_manages_a_subject(name, schema):
    subject = f"{name}/ä?"
    for file, text in {"a.avsc": '\ufeff"long"', "b.txt": '"int"', "c.proto": "this is no schema"}.items():
        Path(file).write_text(text)
    assert schema(f"get --id {schema(f'register {subject} a.avsc')}") == schema(f"get {subject}") == '"long"\n'
    assert "--type" in schema(f"check {subject} b.txt", 2)
    assert "cannot read version 1" in schema(f"check {subject} b.txt --type avro", 1)
    assert "invalid schema" in schema(f"register {name} c.proto", 1)
    assert (schema(f"compatibility {subject} --set forward"), schema("compatibility")) == ("FORWARD\n", "BACKWARD\n")
    assert schema(f"mode {subject} --set readonly") == "READONLY\n"
    assert "READONLY" in schema(f"register {subject} b.txt --type avro", 1)
    assert schema(f"mode {subject} --reset") == "READWRITE\n"
    schema(f"register {subject} b.txt --type avro")
    schema(f"delete {subject} 1 --yes")
    assert (schema(f"list {subject}"), schema(f"list {subject} --deleted --json")) == ("2\n", "[1,2]\n")
    assert subject in schema("list").split()
