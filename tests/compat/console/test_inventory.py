"""Schemas, exchanges, connections, transactions, changes of queues, sorting, searches and export."""

import base64
import io
import json
import re
from datetime import date, datetime
from decimal import Decimal

import confluent_kafka
import fastavro
import pika
import pytest
from conftest import Cluster
from http_api import Api
from secured import HOST, HTTP, KAFKA, PATIENCE, wait_for
from strict_store import StrictStore
from test_tier_store import OBJECT
from test_tier_store import Nodes as TieredNodes


@pytest.fixture
def api(nodes):
    return Api(f"{HOST}:{nodes.port(2, HTTP)}")


def column(page, table, heading):
    return [row[heading] for row in page.rows(table)]


def framed(part, schema_id, payload):
    return {part: base64.b64encode(b"\0" + schema_id.to_bytes(4) + payload).decode(), f"{part}_encoding": "base64"}


def test_schema_shows_its_versions_and_their_differences(page, audit, nodes, name):
    schema = {"type": "record", "name": "Payment", "fields": [{"name": "cents", "type": "int"}]}
    nodes.register(name, schema)
    nodes.register(name, {**schema, "fields": [{"name": "cents", "type": "long"}]})
    page.open("schemas", "BACKWARD")
    audit()
    page.click(name)
    page.see("Changes from version 1 to 2")
    assert [page.text(it).split() for it in ("del", "ins")] == [["-", '"type":', '"int"'], ["+", '"type":', '"long"']]
    audit()
    page.fill(version="1")
    page.see("Version 1", "h2")
    assert '"int"' in page.text(".value") and not page.text("ins")


def test_keys_logical_types_and_protobuf_are_decoded_and_found(page, nodes, api, name, tmp_path):
    amount = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    fields = [{"name": "amount", "type": ["null", amount]}, {"name": "day", "type": {"type": "int", "logicalType": "date"}}]
    schema, payload = {"type": "record", "name": "Payment", "fields": fields}, io.BytesIO()
    fastavro.schemaless_writer(payload, schema, {"amount": Decimal("129.99"), "day": date(2026, 12, 26)})
    key, avro = nodes.register(f"{name}-key", "string"), nodes.register(f"{name}-value", schema)
    (tmp_path / "money.proto").write_text('syntax = "proto3"; message Money { int64 net_cents = 1; }')
    (tmp_path / "refund.proto").write_text('syntax = "proto3"; import "money.proto"; message Refund { Money total = 1; }')
    nodes.command(f"schema register {name}-money {tmp_path}/money.proto")
    proto = int(nodes.command(f"schema register {name}-refund {tmp_path}/refund.proto --reference money.proto={name}-money:1"))
    payment = framed("key", key, b"\x0apay-3") | framed("value", avro, payload.getvalue())
    nodes.topic(name, 1, [payment, framed("value", proto, b"\0\x0a\x02\x08\x07"), {"value": "plain"}])

    texts = ['{"amount":129.99,"day":"2026-12-26"}', '{"total":{"net_cents":7}}', "plain"]
    for options in "", f"--group {name}":
        printed = nodes.lines(f"consume {name} --decode {options}")
        assert ([it["value"] for it in printed], printed[0]["key"]) == (texts, '"pay-3"')
    [found], _ = api.read(name, filter="value.day == 20813")
    assert json.loads(found["decoded"]["text"])["day"] == 20813
    for expression in "value contains net_cents", "value.day == 20813.0":
        assert api.read(name, filter=expression)[0] == []
    for query, text in [("key=pay-3", texts[0]), ("filter=value.amount>100", texts[0]), ("filter=NET_cents", texts[1])]:
        page.open(f"messages?topic={name}&{query}", "1 of 3 examined")
        page.see(text)
    page.click("1")
    page.click(f"PROTOBUF, id {proto}")
    page.see(f"{name}-money, version 1")
    page.open(f"explain?topic={name}&group={name}&by=key&key=pay-3", "Show the record")


def test_tiered_topic_shows_its_uploads(page, tmp_path):
    cluster = Cluster(1, "--tier", str(tmp_path))
    try:
        page.url = cluster.nodes[1]["console"]
        config = {"remote.storage.enable": "true", "remote.log.copy.disable": "true"}
        Api(cluster.nodes[1]["http"]).post("/v1/topics", {"name": "history", "config": config})
        page.open("topics/history", "Tiered storage")
        page.until(lambda: column(page, "Tiers", "Uploads") == ["paused"])
    finally:
        page.driver.get("about:blank")
        cluster.stop()


def test_topology_and_connections_of_an_amqp_client_are_shown(page, audit):
    cluster = Cluster(1)
    try:
        node = cluster.nodes[1]
        page.url = node["console"]
        assert Api(node["http"]).open("PUT", "/api/vhosts/staging").status == 201
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{node['amqp']}/staging?heartbeat=0")) as connection:
            channel = connection.channel()
            channel.exchange_declare("shop", "topic", durable=True)
            channel.queue_declare("mail", durable=True, arguments={"x-dead-letter-exchange": "failures"})
            channel.queue_bind("mail", "shop", "order.*", {"tier": 2})
            page.open("exchanges")
            assert [list(row.values()) for row in page.rows("exchanges")] == [["shop", "staging", "topic", "durable", "–", "1"]]
            audit()
            page.click("shop")
            bindings = [{"From": "shop", "Routing key": "order.*", "To": "mail", "Arguments": '{"tier":2}'}]
            page.until(lambda: page.rows("bindings") == bindings)
            audit()
            page.click("mail")
            page.click("Settings")
            page.see("failures", ".facts")
            page.click("Bindings")
            page.until(lambda: page.rows("bindings") == bindings)
            page.open("connections?search=amqp")
            [row] = page.rows("connections")
            assert row["Client"].startswith("127.0.0.1:") and row["Received"] != "0 B"
            audit()
        page.see("Nothing matches")
        Api(node["http"]).post("/v1/topics", {"name": "urgent", "partitions": 1})
        Api(node["http"]).produce("urgent", {"headers": [["amqp-properties", "\x08\x00\x05"]]})
        page.open("messages?topic=urgent&partition=0&offset=0&open=true", '{"priority":5}')
    finally:
        page.driver.get("about:blank")
        cluster.stop()


@pytest.mark.timeout(300)
def test_open_transaction_is_reported_everywhere_and_aborted(page, audit, nodes, api, queue):
    def findings(answer):
        return {it["check"] for it in answer["findings"]}

    topic = f"{queue}-held"
    nodes.topic(topic, 1)
    producer = confluent_kafka.Producer({"bootstrap.servers": nodes.addresses(KAFKA), "transactional.id": "billing-2", "transaction.timeout.ms": 600_000})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce(topic, b"open")
    assert producer.flush(PATIENCE) == 0
    nodes.produce(topic, [{"key": "plain", "value": "behind"}])
    page.open(f"messages?topic={topic}&key=plain", "holds back 2 more offsets")
    assert "The end was reached" not in page.text()
    audit()
    page.click("Show transactions")
    page.see("billing-2")
    audit()

    wait_for(lambda: "min" in column(page, "transactions", "Open for")[0], patience=120)
    page.open("", "billing-2: open for")
    printed = json.loads(nodes.printed_by("doctor --json"))
    assert {"open-transaction", "dead-letters"} <= findings(printed) & findings(api.get("/v1/problems"))
    page.open("transactions")
    page.click("Abort")
    page.confirm("Abort the transaction", "Aborted")
    page.see("No transaction is open")
    assert nodes.command(f"consume {topic}") == "behind\n"


def test_queue_is_created_charted_purged_and_deleted(page, audit, nodes, api, name):
    def history(measure):
        return [it for it in api.get(f"/v1/queues/{name}/history")[measure] if it is not None]

    assert api.error("POST", "/v1/queues", {"name": name, "settings": {"lease": "soon"}})[0] == 400
    assert name not in nodes.command("topic list")
    page.expected = [f"queues/{name}.* 404"]
    page.open("queues")
    page.click("Create queue")
    page.fill(name=name, settings="lease=90s")
    page.confirm("Create", "Created")
    page.until(lambda: history("open"))
    nodes.produce(name, [{"value": "job"}] * 30)
    nodes.command(f"queue work {name} --count 10 -- true")
    page.until(lambda: history("open")[-1] == 20)
    assert [sum(history(f"{it}_per_second")) for it in ("new", "done")] == pytest.approx([3, 1])
    page.open(f"queues/{name}", "Messages per second")
    audit()
    page.click("Purge")
    page.see("This removes 20 messages")
    page.fill(confirmation=name)
    page.confirm("Purge the queue", "Removed 20 messages")
    page.click("Delete")
    page.fill(confirmation=name)
    page.confirm("Delete the queue", "Deleted")
    page.until(lambda: name not in nodes.command("queue list"))
    assert len(nodes.lines(f"consume {name}")) == 30


def test_topics_are_sorted_and_list_their_groups(page, audit, nodes, group):
    for suffix, count in ("a", 9), ("b", 10), ("c", 2):
        nodes.topic(f"{group}-{suffix}", 1, [{"value": "x"}] * count)
    page.open(f"topics?search={group}")
    for expected in "10 9 2", "2 9 10", "9 10 2":
        page.click("Records")
        page.until(lambda expected=expected: column(page, "topics", "Records") == expected.split())
    nodes.command(f"group reset {group} --topic {group}-a --to-offset 4")
    page.open(f"topics/{group}-a/groups")
    assert [(row["Group"], row["Lag in records"]) for row in page.rows("groups")] == [(group, "5")]
    audit()
    page.open(f"topics/{group}-b/groups", "no consumer groups")


def figures(page):
    script = "return [...scope.querySelectorAll('.stats > div')].map((it) => [...it.children].map((it) => it.textContent))"
    return dict(page.run(script))


def test_topic_shows_its_size_retention_and_queues(page, audit, nodes, queue):
    topic = f"{queue}-read"
    nodes.command(f"topic create {topic} --config retention.ms=365d --config retention.bytes=2GB")
    nodes.command(f"queue create {topic}-mail --topic {topic}")
    nodes.produce(topic, [{"value": "x"}] * 3)
    page.open(f"topics/{topic}")
    assert {"Retention": "365 d", "Limit per partition": "2 GB"}.items() <= figures(page).items()
    page.until(lambda: re.fullmatch(r"[1-9][\d.]* k?B", figures(page)["Size on disk"]))
    page.click("Queues")
    page.until(lambda: [(row["Queue"], row["Ready"]) for row in page.rows("queues")] == [(f"{topic}-mail", "3")])
    audit()
    nodes.command(f"topic create {topic}-keys --config cleanup.policy=compact")
    page.open(f"topics/{topic}-keys")
    assert figures(page)["Retention"] == "compacted"


def test_first_number_of_a_queue_is_what_waits_for_a_worker(page, nodes, queue):
    nodes.command(f"dlq redrive {queue}")
    nodes.produce(queue, [{"value": "new"}] * 4)
    [counts] = nodes.query(f"queue describe {queue}")["partitions"]
    assert (counts["backlog"], counts["ready"]) == (4, 3)
    page.open(f"queues/{queue}/partitions")
    assert next(iter(figures(page).items())) == ("Ready for a worker", "7")
    assert column(page, "Partitions", "Ready") == ["7"]
    page.open(f"queues?search={queue}")
    assert list(page.rows("queues")[0].items())[2] == ("Ready", "7")


def test_failed_read_is_an_error_and_no_count(page, tmp_path):
    with StrictStore() as store, TieredNodes(tmp_path, 1, store) as node:
        node.start_on("tier")
        node.write_cold(["old"])
        node("produce history", "new\n")
        wait_for(lambda: node.tier().get("tier_end_offset") == 2)
        oldest = store.keys(OBJECT)[0]
        store.refuse = lambda it: (403, "InvalidObjectState") if it.key == oldest else None
        # A catalog may have loaded the record into the cache.
        node.stop([1])
        node.start_on("tier")
        page.url = f"http://{HOST}:{node.port(1, HTTP)}/"
        page.open("messages?topic=history&from=first")
        page.see("InvalidObjectState", "[role=alert]")
        assert "0 records" not in page.text() and "no records" not in page.text()
        page.driver.get("about:blank")
        store.shutdown()


def test_search_up_to_a_time_is_exported_whole(page, nodes, name, tmp_path):
    noon = int(datetime.fromisoformat("2018-02-03T12:00Z").timestamp())
    schema_id = nodes.register(name, "int")
    records = [{"value": "x" * 5000}, framed("value", schema_id, b"\x80\x01"), {"value": "late"}]
    nodes.topic(name, 1, [{**it, "timestamp": (noon - 2 + at) * 1000} for at, it in enumerate(records)])
    page.open(f"messages?topic={name}")
    for text, meaning in [("15", "Not a time"), ("2026-02-30", "Not a time"), ("2026-01-31T12:00:00+02:00", "2026-01-31 10:00"), (noon, "2018-02-03 12:00")]:
        page.fill(until=text)
        page.see(meaning, "form")
    page.click("Search")
    page.see("2 of 3 examined")
    page.devtools("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    page.click("Export")
    file = tmp_path / f"{name}.jsonl"
    saved = page.until(lambda: file.exists() and file.read_text())
    nodes.command(f"produce {name} --format records", saved)
    assert [it["value"] for it in nodes.lines(f"consume {name} --offset 3")] == [it["value"] for it in records[:2]]


def test_preview_counts_partitions_without_an_offset(page, nodes, orders, name):
    nodes.command(f"group reset {name} --topic orders --partition 0 --to-offset 50")
    page.open(f"groups/{name}")
    page.click("Reset offsets")
    page.fill(to="The end")
    page.see("skips 70 records")


def test_miss_with_contains_points_to_icontains(page, orders):
    page.open(f"messages?topic={orders}&filter=header.type+contains+FUND", "use icontains")
    page.open(f"messages?topic={orders}&filter=header.type+icontains+FUND", "12 of 120 examined")
