"""Decoded keys, AMQP properties, schemas and exchanges in the JSON API."""

import base64
import json
from datetime import UTC, datetime
from decimal import Decimal

import confluent_kafka
import pika
import pytest
from http_api import Api
from secured import PATIENCE


@pytest.fixture
def api(cluster, name):
    """A client. There is a topic with the test's name and one partition."""
    api = Api(cluster.nodes[1]["http"])
    api.post("/v1/topics", {"name": name, "partitions": 1})
    return api


@pytest.fixture
def channel(cluster):
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{cluster.nodes[1]['amqp']}")) as connection:
        yield connection.channel()


def register(api, subject, schema):
    with api.using(Content_Type="application/json").open("POST", f"/subjects/{subject}/versions", {"schema": json.dumps(schema)}) as response:
        return json.load(response)["id"]


def framed(part, schema_id, text):
    """Returns a key or value with a short Avro string."""
    data = b"\0" + schema_id.to_bytes(4) + bytes([2 * len(text)]) + text.encode()
    return {part: base64.b64encode(data).decode(), f"{part}_encoding": "base64"}


@pytest.mark.parametrize(("unknown_ids", "is_key_decoded"), [(31, True), (32, False)])
def test_keys_have_their_own_limit_on_schemas(api, name, unknown_ids, is_key_decoded):
    key, value = register(api, f"{name}-key", "string"), register(api, f"{name}-value", "bytes")
    others = [framed("key", 1_000_000 + it, "") for it in range(unknown_ids)]
    api.produce(name, *[{**it, "partition": 0} for it in [*others, framed("key", key, "k") | framed("value", value, "paid")]])
    [found], _ = api.read(name, filter="""value == '"paid"'""", readable="true")
    assert ("decoded_key" in found) == is_key_decoded


def test_record_with_a_decoded_key_can_be_produced_again(api, name):
    api.produce(name, framed("key", register(api, f"{name}-key", "string"), "pay-3"))
    [found], _ = api.read(name)
    assert "decoded_key" in found
    assert api.produce(name, found)[0]["offset"] == 1


def test_amqp_properties_are_readable(api, channel, name):
    queue = f"{name}-mail"
    channel.queue_declare(queue, durable=True)
    channel.confirm_delivery()
    headers = {"tries": [2], "price": Decimal("-1.5"), "at": datetime.fromtimestamp(9, UTC), "raw": b"\xff"}
    channel.basic_publish("", queue, b"hi", pika.BasicProperties(priority=5, reply_to="me", headers=headers))
    [message] = api.get(f"/v1/queues/{queue}/messages", state="ready")["messages"]
    [record], _ = api.read(message["topic"])
    shown = {"tries": [2], "price": -1.5, "at": 9, "raw": r"\xff"}
    assert json.loads(message["amqp_properties"]) == {"priority": 5, "reply_to": "me", "headers": shown}
    api.produce(name, record, {"headers": [["amqp-properties", "nonsense"]], "partition": 0})
    assert [it.get("amqp_properties") for it in api.read(name)[0]] == [message["amqp_properties"], None]


def test_explain_finds_the_newest_record_with_a_decoded_key(api, name):
    schema_id = register(api, f"{name}-key", "string")
    api.produce(name, *[framed("key", schema_id, it) for it in ("pay-3", "pay-3", "pay-4")], {"key": "plain"})
    assert api.get("/v1/explain", topic=name, group=name, key="pay-3")["reason"] == "not-stored"
    for key, offset in ("pay-3", 1), ("plain", 3):
        assert api.get("/v1/explain", topic=name, group=name, key=key, readable="true")["record"]["offset"] == offset


def test_unknown_schemas_exchanges_and_queues_are_not_found(api, name):
    register(api, name, "string")
    assert api.get("/v1/exchanges/amq.match/bindings", search=name)["bindings"] == []
    assert api.error("GET", "/v1/schema")[0] == 400
    for path in f"schema?subject={name}-x", f"schema?subject={name}&version=2", "schema?id=1000000", f"exchanges/{name}/bindings":
        assert api.error("GET", f"/v1/{path}") == (404, "INVALID_REQUEST")
    assert api.error("GET", f"/v1/queues/{name}/bindings") == (404, "UNKNOWN_QUEUE")


def test_version_of_a_schema_is_a_number_or_latest(api, name):
    register(api, name, "int")
    register(api, name, "long")
    assert api.error("GET", "/v1/schema", subject=name, version="newest")[0] == 400
    assert [api.get("/v1/schema", subject=name, version=it)["version"] for it in (1, "latest")] == [1, 2]


def test_exchanges_are_sorted_and_bindings_reject_sort(api, channel, name):
    for suffix in "ab":
        channel.exchange_declare(name + suffix)
    channel.exchange_bind(name + "a", name + "b")
    assert [it["bindings"] for it in api.get("/v1/exchanges", search=name, sort="-bindings", limit=1)["exchanges"]] == [1]
    assert api.error("GET", f"/v1/exchanges/{name}b/bindings", sort="routing_key")[0] == 400


def test_transactions_are_sorted(api, cluster, name, request):
    timeouts = [200_000, 300_000]
    for timeout in timeouts:
        settings = {"bootstrap.servers": cluster.nodes[1]["kafka"], "transactional.id": f"{name}-{timeout}", "transaction.timeout.ms": timeout}
        producer = confluent_kafka.Producer(settings)
        producer.init_transactions(PATIENCE)
        producer.begin_transaction()
        request.addfinalizer(lambda producer=producer: producer.abort_transaction(PATIENCE))
        producer.produce(name, b"open")
        assert producer.flush(PATIENCE) == 0
    for sort, expected in ("timeout_ms", timeouts), ("-timeout_ms", timeouts[::-1]):
        assert [it["timeout_ms"] for it in api.get("/v1/transactions", search=name, sort=sort)["transactions"]] == expected
