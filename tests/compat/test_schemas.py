"""confluent-kafka's serializers and its client work with the schema registry."""

import json
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext
from conftest import Cluster

PATIENCE = 60
PLACE = {"name": "place", "type": "string"}
DEPTH = {"name": "depth", "type": "double", "default": 10.0}


def record(*fields, name="Quake"):
    return json.dumps({"type": "record", "name": name, "namespace": "geo", "fields": fields})


def registry(cluster, node, **options):
    """Returns a client of one node. Each client has its own cache."""
    nodes = list(cluster.nodes.values())
    return SchemaRegistryClient({"url": nodes[node % len(nodes)]["schema_registry"], **options})


def value_of(topic):
    return SerializationContext(topic, MessageField.VALUE)


def error_code(call, *arguments):
    with pytest.raises(SchemaRegistryError) as raised:
        call(*arguments)
    return raised.value.error_code


def test_avro_records_are_read_with_a_newer_schema(cluster, name):
    old = AvroSerializer(registry(cluster, 0), record(PLACE))
    new = AvroSerializer(registry(cluster, 1), record(PLACE, DEPTH))
    producer = Producer({"bootstrap.servers": cluster.kafka})
    producer.produce(name, old({"place": "Cobb"}, value_of(name)), partition=0)
    producer.produce(name, new({"place": "Lima", "depth": 3.5}, value_of(name)), partition=0)
    assert producer.flush(PATIENCE) == 0

    read = AvroDeserializer(registry(cluster, 2), record(PLACE, DEPTH))
    consumer = Consumer({"bootstrap.servers": cluster.kafka, "group.id": name, "auto.offset.reset": "earliest"})
    consumer.subscribe([name])
    values = [read(message.value(), value_of(name)) for message in consumer.consume(2, PATIENCE)]
    consumer.close()
    assert values == [{"place": "Cobb", "depth": 10.0}, {"place": "Lima", "depth": 3.5}]


def test_incompatible_schema_is_rejected_until_the_level_allows_it(cluster, name):
    client, subject = registry(cluster, 0), f"{name}-value"
    client.register_schema(subject, Schema(record(PLACE)))
    breaking = record(PLACE, {"name": "magnitude", "type": "double"})
    quake = {"place": "Cobb", "magnitude": 0.6}
    assert not client.test_compatibility(subject, Schema(breaking))
    assert error_code(AvroSerializer(registry(cluster, 1), breaking), quake, value_of(name)) == 409
    client.set_compatibility(subject, "forward")
    assert registry(cluster, 2).get_compatibility(subject) == "FORWARD"
    AvroSerializer(registry(cluster, 1), breaking)(quake, value_of(name))
    assert client.delete_subject(subject) == [1, 2]
    assert error_code(client.get_versions, subject) == 40401


def test_serializer_finds_a_registered_schema_with_references(cluster, name):
    client = registry(cluster, 0)
    client.register_schema(name, Schema(record(PLACE, name="Site")))
    text, references = record({"name": "site", "type": "geo.Site"}), [SchemaReference("geo.Site", name, 1)]
    client.register_schema(f"{name}-value", Schema(json.dumps(json.loads(text), indent=2), "AVRO", references))
    schema, quake = Schema(text, "AVRO", references), {"site": {"place": "Amboy"}}
    write = AvroSerializer(registry(cluster, 1), schema, conf={"auto.register.schemas": False})
    assert AvroDeserializer(registry(cluster, 2))(write(quake, value_of(name)), value_of(name)) == quake


def test_secured_registry_accepts_passwords_and_tokens():
    cluster = Cluster(1, "--secure")
    try:
        password, token = (Path(cluster.ready[it]).read_text().strip() for it in ["password_file", "token_file"])
        tls = {"ssl.ca.location": cluster.ready["ca"]}
        basic = registry(cluster, 0, **tls, **{"basic.auth.user.info": f"admin:{password}"})
        data = AvroSerializer(basic, record(PLACE))({"place": "Cobb"}, value_of("quakes"))
        login = {"credentials.source": "STATIC_TOKEN", "token": token, "logical.cluster": "", "identity.pool.id": ""}
        bearer = registry(cluster, 0, **tls, **{f"bearer.auth.{key}": value for key, value in login.items()})
        assert AvroDeserializer(bearer)(data, value_of("quakes")) == {"place": "Cobb"}
        assert error_code(registry(cluster, 0, **tls).get_subjects) == 40101
    finally:
        cluster.stop()
