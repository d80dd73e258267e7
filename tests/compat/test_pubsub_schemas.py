"""Checks Pub/Sub's schemas."""

import json

import pytest
from capped import capped
from google.api_core.exceptions import AlreadyExists, InvalidArgument, NotFound
from google.pubsub_v1 import SchemaServiceClient
from google.pubsub_v1.services.schema_service.transports import SchemaServiceGrpcTransport
from test_pubsub import PROJECT, Api

pytestmark = pytest.mark.filterwarnings("ignore:The return_immediately flag")


def avro(*more):
    return {"type_": "AVRO", "definition": json.dumps({"type": "record", "name": "R", "fields": [{"name": "a", "type": "string"}, *more]})}


FIRST, SECOND = avro(), avro({"name": "b", "type": "long", "default": 0})
PROTO = {"type_": "PROTOCOL_BUFFER", "definition": 'syntax = "proto3"; message R { string a = 1; }'}


@pytest.fixture
def api(cluster, name):
    return Api(cluster.nodes[1]["pubsub"], name)


@pytest.fixture
def schemas(api):
    return SchemaServiceClient(transport=SchemaServiceGrpcTransport(channel=api.channel))


def test_schema_has_revisions(schemas, name):
    first = schemas.create_schema(parent=PROJECT, schema_id=name, schema=FIRST)
    pytest.raises(AlreadyExists, schemas.create_schema, parent=PROJECT, schema_id=name, schema=FIRST)
    pytest.raises(NotFound, schemas.get_schema, name=f"projects/other/schemas/{name}")
    for wrong in [avro({"name": "b", "type": "long"}), PROTO, {"type_": "AVRO", "definition": "{"}]:
        pytest.raises(InvalidArgument, schemas.commit_schema, name=first.name, schema=wrong)
    second = schemas.commit_schema(name=first.name, schema=SECOND)
    third = schemas.rollback_schema(name=first.name, revision_id=first.revision_id)
    assert third.definition == first.definition and third.revision_id != first.revision_id
    assert list(schemas.list_schema_revisions({"name": first.name, "view": "FULL", "page_size": 2})) == [third, second, first]
    assert schemas.delete_schema_revision({"name": f"{first.name}@{third.revision_id}"}) == second == schemas.get_schema(name=first.name)
    assert schemas.get_schema(name=f"{first.name}@{first.revision_id}") == first
    assert [it.definition for it in schemas.list_schemas(parent=PROJECT) if it.name == first.name] == [""]
    schemas.delete_schema(name=first.name)
    pytest.raises(NotFound, schemas.delete_schema, name=first.name)
    assert schemas.create_schema(parent=PROJECT, schema_id=name, schema=PROTO).revision_id != first.revision_id


@pytest.mark.parametrize(
    ("schema", "encoding", "valid"), [(FIRST, "JSON", b'{"a":"x"}'), (FIRST, "BINARY", b"\2x"), (PROTO, "JSON", b'{"a":"x"}'), (PROTO, "BINARY", b"\n\1x")]
)
def test_topic_accepts_only_valid_messages(api, schemas, name, schema, encoding, valid):
    schemas.validate_schema(parent=PROJECT, schema=schema)
    schemas.validate_message({"parent": PROJECT, "schema": schema, "message": valid, "encoding": encoding})
    created = schemas.create_schema(parent=PROJECT, schema_id=name, schema=schema)
    api.publisher.create_topic({"name": api.topic, "schema_settings": {"schema": created.name, "encoding": encoding}})
    api.subscribe()
    api.publish(valid)
    pytest.raises(InvalidArgument, api.publish, b'{"a":1}')
    expected = {"googclient_schemaname": created.name, "googclient_schemaencoding": encoding, "googclient_schemarevisionid": created.revision_id}
    assert [it.message.attributes for it in api.ready()] == [expected]


def test_topic_selects_revisions_and_outlives_its_schema(api, schemas, name):
    first = schemas.create_schema(parent=PROJECT, schema_id=name, schema=FIRST)
    second = schemas.commit_schema(name=first.name, schema=SECOND)
    api.publisher.create_topic({"name": api.topic, "schema_settings": {"schema": first.name, "encoding": "BINARY"}})
    api.subscribe()
    api.publish(b"\2x", b"\2x\0")
    assert [it.message.attributes["googclient_schemarevisionid"] for it in api.ready()] == [first.revision_id, second.revision_id]
    change = {"name": api.topic, "schema_settings": {"first_revision_id": second.revision_id}}
    api.publisher.update_topic(topic=change, update_mask={"paths": ["schema_settings.first_revision_id"]})
    pytest.raises(InvalidArgument, api.publish, b"\2x", ordering_key="")
    schemas.delete_schema(name=first.name)
    assert api.publisher.get_topic(topic=api.topic).schema_settings.schema == "_deleted-schema_"
    pytest.raises(NotFound, api.publish, b"\2x\0", ordering_key="")
    api.publisher.update_topic(topic={"name": api.topic}, update_mask={"paths": ["schema_settings"]})
    api.publish(b"anything")


def test_message_is_charged_for_the_width_of_its_oneofs(cluster, schemas):
    cases = "".join(f"bool f{it} = {it};" for it in range(2, 10_000))
    schema = {**PROTO, "definition": f'syntax = "proto3"; message R {{ repeated R r = 1; oneof o {{ {cases} }} }}'}
    message = json.dumps({"r": [{"f2": True}] * 60_000}).encode()
    with capped(cluster.nodes[1]["pid"], lambda: schemas.validate_schema(parent=PROJECT, schema=PROTO)):
        with pytest.raises(InvalidArgument, match="too many steps: send fewer"):
            schemas.validate_message({"parent": PROJECT, "schema": schema, "message": message, "encoding": "JSON"})
