"""The JSON API under /v1, without security. Requests go to different nodes, so that they are relayed."""

import base64
import fcntl
import gzip
import io
import json
import os
import re
import subprocess
import time

import confluent_kafka as ck
import fastavro
import pytest
from http_api import DOCS, OPENAPI, Api
from secured import PATIENCE, PROGRAM, wait_for


@pytest.fixture(scope="module")
def apis(cluster):
    return [Api(node["http"]) for node in cluster.nodes.values()]


@pytest.fixture
def api(apis):
    return apis[-1]


@pytest.fixture
def spawn(cluster):
    started = []

    def spawn(line):
        env = {**os.environ, "DURAMEN_SERVERS": cluster.grpc}
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        started.append(subprocess.Popen([PROGRAM, *line.split()], env=env, text=True, **pipes))
        return started[-1]

    yield spawn
    for process in started:
        process.kill()
        process.communicate()


@pytest.fixture
def run(spawn):
    def run(line, stdin=""):
        process = spawn(line)
        output, error = process.communicate(stdin, timeout=5 * PATIENCE)
        assert process.returncode == 0, error
        return output

    return run


def create(apis, name, partitions=1, **config):
    apis[0].post("/v1/topics", {"name": name, "partitions": partitions, "config": config})
    for api in apis:
        wait_for(lambda: api.send("GET", f"/v1/topics/{name}")[0] == 200)
    return name


def fill(api, topic, count, partitions=1):
    return api.produce(topic, *({"key": f"k{n}", "value": str(n), "partition": n % partitions} for n in range(count)))


def places(records):
    return sorted((record["partition"], record["offset"]) for record in records)


def reset(api, group, topic, offset):
    return api.post(f"/v1/groups/{group}/reset", {"to": {"offset": offset}, "topic": topic})


def test_node_serves_the_description_and_the_files_of_the_console(api, cluster):
    assert api.get("/v1/openapi.json") == OPENAPI
    assert cluster.nodes[1]["console"] == f"http://{cluster.nodes[1]['http']}/"
    page, packed = api.open("GET", "/"), api.using(Accept_Encoding="br, gzip").open("GET", "/")
    assert page.read() == gzip.decompress(packed.read()) and page.getheader("content-type").startswith("text/html")
    for rule in ["default-src", "base-uri", "form-action", "frame-ancestors"]:
        assert f"{rule} 'none'" in page.getheader("content-security-policy")
    assert api.using(If_None_Match=page.getheader("etag")).open("GET", "/").status == 304
    assert api.error("GET", "/v1/nothing")[0] == 404 and api.error("PUT", "/v1/topics")[0] == 405
    assert api.error("GET", "/v1/topics", limt=1) == (400, "INVALID_REQUEST")


def test_foreign_origins_hosts_and_proxies_are_rejected(api, name):
    foreign = [{"Origin": "http://evil"}, {"Origin": "null"}, {"Sec_Fetch_Site": "same-site"}, {"Host": "evil:7651"}]
    for headers in [*foreign, {"X_Forwarded_For": "10.0.0.1"}]:
        assert api.using(**headers).error("POST", "/v1/topics", {"name": name}) == (403, "DENIED")
        assert api.using(**headers).error("GET", "/v1/topics") == (403, "DENIED")
        assert api.using(**headers).open("GET", "/health/live").status == 200
        assert api.using(**headers).open("GET", "/metrics").status == 200
    assert "http_hosts" in api.using(Host="evil").send("GET", "/")[1]["hint"]
    api.using(Origin=f"http://{api.address}").post("/v1/topics", {"name": name})


def test_objects_are_those_of_the_command(apis, run, name):
    api = apis[0]
    fill(api, create(apis, name, 3), 9, 3)
    reset(api, name, name, 1)
    run(f"queue create {name} --topic {name}")

    def shape(value):
        if isinstance(value, dict):
            return {key: shape(it) for key, it in value.items()}
        return [shape(it) for it in value[:1]] if isinstance(value, list) else type(value)

    command = lambda line: json.loads(run(f"{line} --json"))
    wait_for(lambda: (it := api.get(f"/v1/topics/{name}")).pop("bytes", 0) > 0 and it == command(f"topic describe {name}"))
    wait_for(lambda: api.get(f"/v1/queues/{name}") == {**command(f"queue describe {name}"), "job": None, "arguments": {}})
    assert shape(api.get("/v1/cluster")) == shape(command("cluster describe"))
    for other in apis:
        assert shape(other.get(f"/v1/groups/{name}")) == shape(command(f"group describe {name}"))
    plan = api.post(f"/v1/groups/{name}/reset", {"to": {"shift": -5}}, dry_run="true")
    assert all(step.pop("topic_id") for step in plan["partitions"])
    assert command(f"group reset {name} --shift -5 --dry-run").items() <= plan.items()
    idle = next(it for it in api.get("/v1/problems")["findings"] if it["check"] == "group-idle")
    assert idle["subjects"][idle["affected"].index(f"{name}: 6 records")] == {"group": name}


def test_lists_have_pages_and_costly_columns(apis, api, name):
    topics = [create(apis, f"{name}-{n}", 2) for n in range(3)]
    for topic in topics:
        fill(api, topic, 4, 2)
        reset(api, topic, topic, 1)

    def rows(kind):
        page = api.get(f"/v1/{kind}", search=name.upper(), limit=2)
        found = page[kind]
        while page["next"]:
            page = api.get(f"/v1/{kind}", search=name, limit=2, after=page["next"])
            found += page[kind]
        assert len(found) == page["total"]
        return found

    assert [(it["name"], it["records"], it["bytes"] > 0) for it in rows("topics")] == [(it, 4, True) for it in topics]
    assert [(it["group"], it["lag_records"]) for it in rows("groups")] == [(it, 2) for it in topics]
    assert [(it["topic"], it["partition"]) for it in rows("partitions")] == [(it, n) for it in topics for n in (0, 1)]
    wait_for(lambda: api.get("/v1/partitions", search=name, unhealthy="true")["total"] == 0)
    (one,) = api.get("/v1/partitions", topic=topics[0], partition=1)["partitions"]
    assert [it["node"] for it in one["replicas"] if it["role"] == "leader"] == [one["leader"]]
    assert all(it["last_entry"] > 0 for it in one["replicas"])


def test_each_start_returns_the_records_of_consume(cluster, apis, run, name):
    create(apis, name, 3)
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "compression.type": "lz4"})
    start = int(time.time() * 1000) - 10_000
    for n in range(300):
        # One partition is short, and every tenth record is older than its neighbors.
        partition, timestamp = 2 if n % 30 == 0 else n % 2, start + (n if n % 10 != 5 else 0)
        producer.produce(name, f"v{n}", f"k{n}", partition, timestamp=timestamp, headers={"h": b"\xff", "n": None})
    assert producer.flush(PATIENCE) == 0
    run(f"topic delete-records {name} --partition 1 --before 7 --yes")
    wait_for(lambda: apis[0].get(f"/v1/topics/{name}")["partitions"][1]["log_start_offset"] == 7)
    order = lambda record: (record["partition"], record["offset"])
    starts = [{}, {"offset": 20}, {"last": 15}, {"last": 0}, {"since": start + 150}, {"partition": 1, "offset": 9}]
    for number, query in enumerate(starts):
        options = " ".join(f"--{key} {value}" for key, value in query.items())
        expected = sorted(map(json.loads, run(f"consume {name} --json {options}").splitlines()), key=order)
        found, position = [], {}
        while True:
            records, end = apis[number % len(apis)].read(name, limit=70, **query, **position)
            found, position = found + records, {"position": end["position"]}
            if end["reason"] != "limit":
                break
        assert end["reason"] == "end" and bool(expected) == (query != {"last": 0})
        for record in found:
            del record["value_bytes"], record["truncated"]
        assert sorted(found, key=lambda record: record["partition"]) == expected, query
    assert apis[0].error("GET", f"/v1/topics/{name}/records", partition=2, offset=99) == (404, "OFFSET_OUT_OF_RANGE")


def test_one_record_among_many_is_found(apis, api, run, name):
    """A million records need an optimized program: set HTTP_RECORDS."""
    count = int(os.environ.get("HTTP_RECORDS", 100_000))
    create(apis, name, 3)
    run(f"produce {name}", "".join(f"{n}\n" for n in range(count)))
    found, examined, query = [], 0, {}
    while True:
        records, end = api.read(name, filter=f"value == {count - 7}", seconds=1, **query)
        found, examined, query = found + records, examined + end["examined"], {"position": end["position"]}
        assert examined + end["remaining"] == count
        if end["reason"] != "time":
            break
    assert ([record["value"] for record in found], end["reason"], examined) == ([str(count - 7)], "end", count)


def test_records_are_shown_as_stored_and_can_be_sent_again(apis, api, name):
    create(apis, name)
    large, binary = "é" * 500_000, bytes(range(256)) * 20
    encoded = {"value": base64.b64encode(binary).decode(), "value_encoding": "base64"}
    headers = [["a", None], ["a", ""], ["b", "/w==", "base64"]]
    sent = [{"value": '{"id":9007199254740993}'}, {"key": "", "value": None, "headers": headers}, {"value": ""}]
    api.produce(name, *sent, encoded, {"value": large})
    listed, _ = api.read(name)
    assert all(it.items() <= record.items() for it, record in zip(sent, listed))
    assert [(it["value_bytes"], it["truncated"]) for it in listed[1:]] == [(None, False), (0, False), (5120, True), (10**6, True)]
    assert listed[4]["value"] == large[:2048] and api.read(name, offset=4, full="true")[0][0]["value"] == large
    path = f"/v1/topics/{name}/partitions/0/records"
    assert api.get(f"{path}/3/value") == binary and api.error("GET", f"{path}/5") == (404, "OFFSET_OUT_OF_RANGE")
    assert api.error("POST", f"/v1/topics/{name}/produce", {"records": [listed[3]]})[0] == 400
    assert api.error("POST", f"/v1/topics/{name}/produce", {"records": [{"vaule": "x"}]})[0] == 400
    whole = [api.get(f"{path}/{offset}") for offset in range(5)]
    for record, stored in zip(whole, api.produce(name, *whole)):
        again = api.get(f"{path}/{stored['offset']}")
        assert {**again, "offset": record["offset"], "timestamp": record["timestamp"]} == record


def test_largest_request_and_read_fit_the_memory_of_a_connection(apis, api, name):
    create(apis, name, 8)
    stored = api.produce(name, *({"key": str(n), "value": "x" * 250} for n in range(10_000)))
    records, end = api.read(name, limit=10_000)
    assert places(records) == places(stored) and end["reason"] == "end"


def test_whole_values_of_many_partitions_may_exceed_the_memory_of_a_connection(apis, api, name):
    create(apis, name, 12)
    # JSON needs six bytes for each of these.
    value = "\x01" * 170_000
    for partition in range(12):
        api.produce(name, {"value": value, "partition": partition})
    records, end = api.read(name, full="true", seconds=60)
    assert (places(records), end["reason"]) == ([(it, 0) for it in range(12)], "end")


def test_search_in_values_that_decode_slowly_stops_at_its_time_limit(cluster, apis, api, name):
    create(apis, name)
    schema = {"schema": json.dumps({"type": "array", "items": "null"})}
    schema_id = json.load(api.open("POST", f"/subjects/{name}-value/versions", schema))["id"]
    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "linger.ms": 1_000, "batch.num.messages": 50_000})
    for _ in range(50_000):
        # An array of 3,000 nulls.
        producer.produce(name, b"\0" + schema_id.to_bytes(4, "big") + b"\xf0\x2e\0")
    assert producer.flush(PATIENCE) == 0
    _, end = api.read(name, filter="value.0 == x", seconds=1)
    assert end["reason"] == "time" and end["examined"] < 40_000


def test_body_of_a_login_is_small(api):
    assert api.error("POST", "/v1/session", b"x" * 20_480)[0] == 400
    assert api.error("POST", "/v1/session", b"x" * 20_481)[0] == 413


def test_registry_is_listed_and_checks_schemas(api, name):
    assert b"/subjects" in api.open("GET", "/nowhere").read()
    path = f"/compatibility/subjects/{name}/versions"
    check = lambda **body: json.load(api.open("POST", path, body, verbose="true"))
    assert check(schema='"int"') == {"is_compatible": True, "messages": []}
    assert check(schema="{}", schemaType="JSON") == {"is_compatible": True, "messages": []}


def test_values_with_a_schema_are_decoded_and_filtered(apis, api, name):
    create(apis, name)

    def register(subject, schema, **more):
        body = {"schema": json.dumps(schema), **more}
        return json.load(api.using(Content_Type="application/json").open("POST", f"/subjects/{subject}/versions", body))["id"]

    place = {"type": "record", "name": "Place", "fields": [{"name": "city", "type": ["null", "string"]}]}
    tags = {"name": "tags", "type": {"type": "map", "values": {"type": "array", "items": "double"}}}
    order = lambda inner: {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}, {"name": "at", "type": inner}, tags]}
    register(f"{name}.place", place)
    avro = register(f"{name}-value", order("Place"), references=[{"name": "Place", "subject": f"{name}.place", "version": 1}])
    plain = register(f"{name}.json", {"type": "object"}, schemaType="JSON")
    value, payload = {"id": 2**53 + 1, "at": {"city": "Köln"}, "tags": {"x": [1.5, -2.0]}}, io.BytesIO()
    fastavro.schemaless_writer(payload, order(place), value)
    for schema, data in [(avro, payload.getvalue()), (plain, b'{"id": 7}'), (avro, b"\xff"), (2**30, b"")]:
        api.post(f"/v1/topics/{name}/records", b"\0" + schema.to_bytes(4, "big") + data)
    decoded = [record.get("decoded") for record in api.read(name)[0]]
    assert (decoded[0]["format"], decoded[0]["schema_id"], json.loads(decoded[0]["text"])) == ("AVRO", avro, value)
    assert decoded[1:] == [{"format": "JSON", "schema_id": plain, "text": '{"id": 7}'}, None, None]
    for expression, offset in [("value.at.city == Köln", 0), (f"value.id == {2**53 + 1}", 0), ("value.id in (6, 7)", 1)]:
        assert places(api.read(name, filter=expression)[0]) == [(0, offset)]


def test_followers_miss_nothing_or_count_what_they_skip(apis, api, name):
    path = f"/v1/topics/{create(apis, name, 2)}/records"
    queries = [{}, {"sample": 5}, {"sample": 5, "filter": "value exists"}]
    streams = [api.open("GET", path, follow="true", **query) for query in queries]
    fill(api, name, 1_000, 2)
    api.ok("PATCH", f"/v1/topics/{name}", {"partitions": 3})
    fill(api, name, 3, 3)
    for query, stream in zip(queries, streams):
        records, progress = [], {"matched": 0, "skipped": 0}
        while progress["matched"] + progress["skipped"] < 1_003:
            line = json.loads(stream.readline())
            records, progress = records + [line] * ("offset" in line), line.get("progress", progress)
        assert progress["position"] == "0:501,1:501,2:1" and len(set(places(records))) == progress["matched"]
        assert (progress["skipped"] > 900) if query else (progress["skipped"] == 0)

    def events(**headers):
        text = api.using(Accept="text/event-stream", **headers).open("GET", path, last=3).read().decode()
        return [dict(line.split(": ", 1) for line in event.splitlines()) for event in text.split("\n\n")[:-1]]

    records = lambda all: [event for event in all if "event" not in event]
    first = records(events())
    assert len(first) == 7 and records(events(Last_Event_ID=first[2]["id"])) == first[3:]
    api.ok("DELETE", f"/v1/topics/{name}")
    assert json.loads(streams[0].read().splitlines()[-1])["end"]["error"]["error"] == "UNKNOWN_TOPIC"


def test_reset_does_exactly_what_its_preview_showed_or_nothing(cluster, apis, api, spawn, name):
    fill(api, create(apis, name, 2), 20, 2)
    path = f"/v1/groups/{name}/reset"
    committed = lambda: [it["committed"] for it in api.get(f"/v1/groups/{name}")["partitions"]]
    preview = lambda to: api.post(path, {"to": to, "topic": name}, dry_run="true")
    plan = preview("latest")
    assert api.error("GET", f"/v1/groups/{name}") == (404, "UNKNOWN_GROUP")
    fill(api, name, 4, 2)
    assert apis[0].post(path, {"plan": plan}) == {**plan, "applied": True} and committed() == [10, 10]
    assert [(it["then"], it["asked_for"]) for it in preview({"offset": 99})["partitions"]] == [(12, 99)] * 2
    assert [it["then"] for it in preview({"time": "1h"})["partitions"]] == [0, 0]

    plan = preview({"shift": -3})
    consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, "group.id": name})
    consumer.commit(offsets=[ck.TopicPartition(name, 1, 11)], asynchronous=False)
    consumer.close()
    for other in apis:
        assert other.error("POST", path, {"plan": plan}) == (409, "GROUP_CHANGED") and committed() == [10, 11]
    api.post(path, {"plan": plan, "force": True})
    assert committed() == [7, 7]

    api.post(path, {"to": "latest"})
    plan = preview("earliest")
    spawn(f"consume {name} --group {name} --follow")
    (member,) = wait_for(lambda: api.get(f"/v1/groups/{name}")["members"])
    assert api.error("POST", path, {"plan": plan}) == (409, "GROUP_CHANGED") and committed() == [12, 12]
    assert api.error("DELETE", f"/v1/groups/{name}") == (409, "GROUP_IN_USE")
    api.ok("DELETE", f"/v1/groups/{name}/members/{member['member']}")
    assert member["member"] not in [it["member"] for it in api.get(f"/v1/groups/{name}")["members"]]


def test_reset_plan_is_rejected_after_its_topic_was_created_again(apis, api, name):
    fill(api, create(apis, name), 5)
    path = f"/v1/groups/{name}/reset"
    plan = api.post(path, {"to": "latest", "topic": name}, dry_run="true")
    api.ok("DELETE", f"/v1/topics/{name}")
    for other in apis:
        wait_for(lambda: other.send("GET", f"/v1/topics/{name}")[0] == 404)
    create(apis, name)
    for force in [False, True]:
        assert api.error("POST", path, {"plan": plan, "force": force}) == (409, "UNKNOWN_TOPIC_ID")


def test_backlog_without_workers_is_a_finding(apis, api, run, spawn, name, tmp_path):
    def idle():
        answers = [json.loads(spawn("doctor --json").communicate(timeout=PATIENCE)[0]), api.get("/v1/problems")]
        findings = [[it for it in answer["findings"] if it["check"] == "queue-idle"] for answer in answers]
        return [[line for it in found for line in it["affected"] if line.startswith(name)] for found in findings]

    create(apis, name, 2)
    run(f"queue create {name} --topic {name}")
    assert idle() == [[], []]
    fill(api, name, 6, 2)
    wait_for(lambda: idle() == [[f"{name}: 6 messages"]] * 2)
    with open(tmp_path / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        spawn(f"queue work {name} -- flock {lock.name} true")
        wait_for(lambda: idle() == [[], []])
        assert api.get(f"/v1/topics/{name}/queues")["queues"][0]["available"] > 0


def test_dead_letters_are_shown_redriven_and_dropped(apis, api, run, spawn, name):
    create(apis, name, 2)
    run(f"queue create {name} --topic {name}")
    fill(api, name, 6, 2)
    path, row = f"/v1/queues/{name}", lambda: api.get("/v1/queues", search=name)["queues"][0]
    worker = spawn(f"queue work {name} -- false")
    wait_for(lambda: row()["dead"] == 6)
    worker.terminate()
    worker.wait(PATIENCE)
    first = api.get(f"{path}/messages", state="dead", limit=4)
    dead = first["messages"] + api.get(f"{path}/messages", state="dead", after=first["next"])["messages"]
    assert places(dead) == [(p, o) for p in range(2) for o in range(3)] and dead[0]["cause"] == "rejected"
    assert api.get(f"{path}/messages/{name}/0/0") == dead[0] and api.error("GET", f"{path}/messages/{name}/0/9")[0] == 404
    assert api.get(f"{path}/explain", message=f"{name}/0/0")["explanations"][0]["history"]
    assert any({"queue": name} in it["subjects"] for it in api.get("/v1/problems")["findings"])
    assert api.post(f"{path}/drop", dry_run="true")["total"] == 6 and row()["dead"] == 6
    api.post(f"{path}/redrive", {"filter": "key in (k0, k1)"})
    wait_for(lambda: api.get(path)["job"]["state"] == "finished")
    api.post(f"{path}/drop", {"message": f"{name}/0/2"})
    wait_for(lambda: (row()["ready"], row()["dead"]) == (2, 3))


def test_staged_reasons_for_a_missing_message_are_reported(cluster, apis, api, run, spawn, name):
    def expect(reason, check, topic=name, group=name, **query):
        ask = lambda node: node.get("/v1/explain", topic=topic, group=group, **query)
        wait_for(lambda: ask(api)["reason"] == reason, (reason, ask(api)))
        options = " ".join(f"--{key} {value}" for key, value in query.items())
        answers = [ask(apis[0]), json.loads(run(f"explain {topic} --group {group} {options} --json"))]
        # Only durations differ.
        assert len({re.sub(r"\d+ m?s\b", "", json.dumps(it)) for it in answers}) == 1
        failed = [it["check"] for it in answers[0]["checks"] if it["result"] in ("problem", "unknown")]
        assert (answers[0]["reason"], failed[:1]) == (reason, [check] * bool(check))
        return answers[0]

    expect("unknown-topic", "stored", key="k5")
    fill(api, create(apis, name, 2), 20, 2)
    expect("not-stored", "stored", key="absent")
    expect("not-stored", "stored", partition=0, offset=10)
    found = expect("unknown-group", "subscribed", key="k5")["record"]
    assert (found["partition"], found["offset"]) == (1, 2)
    other = create(apis, f"{name}-compacted", **{"cleanup.policy": "compact", "max.compaction.lag.ms": "1"})
    api.produce(other, {"key": "a"}, {"key": "a"})
    reset(api, name, other, 0)
    expect("not-subscribed", "subscribed", key="k5")
    reset(api, name, name, 4)
    command = expect("passed", "passed", key="k5")["command"]
    assert json.loads(run(command.removeprefix("duramen ") + " --json"))["partitions"][0]["then"] == 2
    expect("passed", "passed", time="1h")
    expect("no-members", "delay", key="k19")

    def join(group):
        settings = {"group.id": group, "group.protocol": "consumer", "enable.auto.commit": False}
        consumer = ck.Consumer({"bootstrap.servers": cluster.kafka, **settings})
        consumer.subscribe([name])
        wait_for(lambda: [consumer.poll(0), consumer.assignment()][1])
        return consumer

    consumer = join(f"{name}-new")
    expect("never-committed", "delay", group=f"{name}-new", key="k19")
    consumer.commit(offsets=[ck.TopicPartition(name, 0, 99), ck.TopicPartition(name, 1, 4)], asynchronous=False)
    assert "5 records" in expect("reading", None, group=f"{name}-new", key="k19")["answer"]
    expect("past-end", "passed", group=f"{name}-new", key="k18")
    run(f"topic delete-records {name} --partition 1 --before 6 --yes")
    expect("below-log-start", "delay", group=f"{name}-new", key="k19")
    consumer.close()
    expect("deleted", "kept", partition=1, offset=5)
    expect("not-stored-or-deleted", "stored", key="k5")

    member = spawn(f"consume {name} --group {name}-static --instance one --session 600 --follow")
    expect("at-end", None, group=f"{name}-static")
    member.terminate()
    member.wait(PATIENCE)
    api.produce(name, {"key": "late"})
    expect("away", "delay", group=f"{name}-static")

    producer = ck.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    offsets = []
    producer.produce(name, "x", "open", 0, on_delivery=lambda _, message: offsets.append(message.offset()))
    assert producer.flush(PATIENCE) == 0
    expect("open-transaction", "stored", partition=0, offset=offsets[0])
    expect("open-transaction", "stored", key="open")
    producer.abort_transaction(PATIENCE)
    expect("aborted", "stored", partition=0, offset=offsets[0])
    expect("compacted", "kept", topic=other, offset=0)


def test_every_curl_line_of_the_documentation_works(cluster, api, run):
    text = (DOCS / "use/http-api.md").read_text()
    lines = [line for block in re.findall(r"```sh\n(.*?)```", text, re.S) for line in block.splitlines()]
    assert sum(line.startswith("curl") for line in lines) == len(re.findall(r"^\s*curl ", text, re.M)) > 10
    script = "\n".join(line for line in lines if line != "duramen dev").replace("localhost:7651", api.address)
    prelude = f'curl() {{ command curl -sS --fail-with-body "$@"; }}\nduramen() {{ {PROGRAM} "$@"; }}\ncd "$(mktemp -d)"\n'
    env = {**os.environ, "DURAMEN_SERVERS": cluster.grpc}
    done = subprocess.run(["bash", "-ec", prelude + script + '\nrm -r "$PWD"'], env=env, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0 and '"reason":"error"' not in done.stdout, done.stdout[-2000:] + done.stderr


def test_history_has_rates_latencies_and_lag(apis, api, name):
    fill(api, create(apis, name), 50)
    reset(api, name, name, 8)
    known = lambda column: [value for value in column if value is not None]
    lag = wait_for(lambda: known(api.get(f"/v1/groups/{name}/history")["lag_records"]))
    assert set(lag) == {42}
    rates = wait_for(lambda: list(filter(None, api.get(f"/v1/topics/{name}/history")["records_per_second"])))
    assert len(rates) == 1 and 0 < rates[0] <= 50
    history = api.get("/v1/history")
    assert abs(history["start"] + 360 * history["step_ms"] - time.time() * 1000) < 60_000
    assert [len(it["disk_free_bytes"]) for it in history["nodes"]] == [360] * len(apis)
    assert all(any(known(it[column]) for it in history["nodes"]) for column in ["produce_p99_ms", "disk_free_bytes"])
