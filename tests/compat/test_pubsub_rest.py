"""Checks Pub/Sub's REST API with plain requests, with curl, and with Google's client for Python."""

import base64
import gzip
import http.client
import json
import re
import ssl
import subprocess
from pathlib import Path

import pytest
from google import pubsub_v1
from google.api_core import exceptions
from google.auth.credentials import AnonymousCredentials
from google.iam.v1 import iam_policy_pb2
from google.protobuf import descriptor_pb2, descriptor_pool
from grpc_tools import protoc
from secured import PATIENCE
from test_pubsub import PAGE, PROJECT, Api, bodies, secured  # noqa: F401

SOURCES = Path(__file__).resolve().parents[2] / "crates/duramen-pubsub/src/rest"
ACK = {"ackIds": ["A" * 70]}
AVRO = {"type": "AVRO", "definition": '"int"'}


def send(address, line, body=None, headers=(), trust=None):
    """Returns the status and the JSON of a response. A path without a slash at its start is below the project."""
    method, path = line.split()
    connection = http.client.HTTPSConnection(address, context=trust) if trust else http.client.HTTPConnection(address)
    try:
        text = json.dumps(body) if isinstance(body, dict) else body
        connection.request(method, path if path.startswith("/") else f"/v1/{PROJECT}/{path}", text, dict(headers))
        response = connection.getresponse()
        assert response.getheader("content-type") == "application/json; charset=UTF-8"
        return response.status, json.load(response)
    finally:
        connection.close()


@pytest.fixture
def address(cluster):
    return cluster.nodes[1]["pubsub"]


@pytest.fixture
def ok(address):
    def call(*request):
        status, answer = send(address, *request)
        assert status == 200, answer
        return answer

    return call


@pytest.fixture
def refused(address):
    """Returns the status, its name and the message of an error as one text."""

    def call(*request):
        status, answer = send(address, *request)
        assert answer["error"]["code"] == status
        return f"{status} {answer['error']['status']} {answer['error']['message']}"

    return call


def test_example_with_curl_works(address):
    script = re.search(r"## REST\n.*?```bash\n(.*?)```", PAGE.read_text(), re.DOTALL)[1].replace("127.0.0.1:8085", address)
    done = subprocess.run(["bash", "-ec", script], check=True, capture_output=True, text=True, timeout=PATIENCE)
    _, _, published, pulled = json.loads(f"[{done.stdout.replace('}{', '},{')}]")
    (received,) = pulled["receivedMessages"]
    assert (received["message"]["data"], [received["message"]["messageId"]]) == ("aGVsbG8=", published["messageIds"])


def test_query_masks_and_enums_work_as_at_google(ok, name):
    topic = f"{PROJECT}/topics/{name}"
    assert ok(f"PUT topics/{name}?alt=json&prettyPrint=false", {"name": "replaced"}) == {"name": topic, "state": "ACTIVE"}
    assert ok(f"GET topics/{name}?%24alt=json%3Benum-encoding%3Dint")["state"] == 1
    for index in "12":
        ok(f"PUT subscriptions/{name}%2B{index}", {"topic": topic, "bigqueryConfig": None, "cloudStorageConfig": {}})
    page = ok(f"GET topics/{name}/subscriptions?pageSize=1")
    assert page["subscriptions"] == [f"{PROJECT}/subscriptions/{name}+1"]
    token = page["nextPageToken"].replace("+", "%2B")
    assert ok(f"GET topics/{name}/subscriptions?page_token={token}") == {"subscriptions": [f"{PROJECT}/subscriptions/{name}+2"]}

    wanted = {"subscription": {"ack_deadline_seconds": "20", "retryPolicy": {"minimumBackoff": "1.500s"}, "labels": {"a": "b"}}}
    changed = ok(f"PATCH subscriptions/{name}+1?updateMask=ackDeadlineSeconds,retryPolicy", wanted)
    assert (changed["ackDeadlineSeconds"], changed["retryPolicy"]["minimumBackoff"], changed.get("labels")) == (20, "1.500s", None)
    packed = gzip.compress(json.dumps({**wanted, "updateMask": "labels,retry_policy"}).encode())
    assert ok(f"POST subscriptions/{name}+1", packed, {"X-HTTP-Method-Override": "PATCH", "Content-Encoding": "gzip"})["labels"] == {"a": "b"}
    assert ok(f"POST subscriptions/{name}+1:detach", '""') == {}


def test_bad_requests_name_their_cause(ok, refused, name):
    topic, publish = f"topics/{name}", f"POST topics/{name}:publish"
    ok(f"PUT {topic}")
    subscription = f"PUT subscriptions/{name}"
    cases = [
        ("409 ALREADY_EXISTS", f"PUT {topic}"),
        ("404 NOT_FOUND .*does not exist", f"GET {topic}-missing"),
        ("404 NOT_FOUND Pub/Sub has no call GET", f"GET {topic}:publish"),
        ("404 NOT_FOUND Pub/Sub has no call POST", "POST /google.pubsub.v1.Publisher/Publish", None, {"Content-Type": "application/grpc"}),
        ("400 INVALID_ARGUMENT .*'mesages'", publish, {"mesages": []}),
        ("400 INVALID_ARGUMENT .*base64", publish, {"messages": [{"data": "not base64!"}]}),
        ("400 INVALID_ARGUMENT .*1 to 1000", publish, {"messages": [{"data": "eA=="}] * 1001}),
        ("400 INVALID_ARGUMENT .*too many values", publish, {"messages": [{}] * 5000}),
        ("400 INVALID_ARGUMENT .*trailing", publish, "{}{}"),
        ("400 INVALID_ARGUMENT .*more than 40960 bytes", subscription, gzip.compress(b" " * 10**6), {"Content-Encoding": "gzip"}),
        ("400 INVALID_ARGUMENT .*more than 16384 bytes", subscription, {"filter": "x" * 17_000}),
        ("400 INVALID_ARGUMENT .*recursion", subscription, '{"bigqueryConfig": {"a":' + "[" * 3000),
        ("400 INVALID_ARGUMENT .*expiration_policy", subscription, {"topic": f"{PROJECT}/{topic}", "expirationPolicy": {"ttl": "-1s"}}),
        ('400 INVALID_ARGUMENT .*"pagesize".*no such field', "GET topics?pagesize=1"),
        ('400 INVALID_ARGUMENT .*"pageSize".*number', "GET topics?pageSize=many"),
        ("400 INVALID_ARGUMENT .*must be json", "GET topics?alt=proto"),
        ("400 INVALID_ARGUMENT .*update_mask", f"PATCH {topic}", {"updateMask": "name"}),
        ("501 UNIMPLEMENTED .*bigquery_config", subscription, {"bigqueryConfig": {"table": "t"}}),
        ("501 UNIMPLEMENTED .*message_transforms", f"PATCH {topic}", {"topic": {"messageTransforms": [{}]}}),
        ("501 UNIMPLEMENTED .*kms_key_name", f"PUT {topic}-2", {"kmsKeyName": "k"}),
    ]
    for expected, *request in cases:
        assert re.match(expected, refused(*request))


def test_web_pages_cannot_use_the_port(ok, refused, name):
    for header in [("Origin", "null"), ("Sec-Fetch-Site", "cross-site"), ("Accept-Language", "en"), ("User-Agent", "Mozilla/5.0")]:
        for line in f"PUT topics/{name}", "GET topics":
            assert refused(line, None, [header]) == "403 PERMISSION_DENIED requests from web browsers are not supported"
    # These are the headers of Node's fetch.
    ok(f"PUT topics/{name}", None, {"Accept-Language": "*", "Sec-Fetch-Mode": "cors"})


def test_largest_message_has_the_limit_of_grpc_and_arrives_in_both(address, ok, refused, name):
    api = Api(address, name)
    api.create()
    data = bytes(range(256)) * ((10 << 12) - 1)
    text = base64.b64encode(data).decode()
    assert "more than 10485760 bytes" in refused(f"POST topics/{name}:publish", {"messages": [{"data": text}, {"data": "A" * 400}]})
    ok(f"POST topics/{name}:publish", {"messages": [{"data": text}]})
    assert bodies(received := api.pull(1)) == [data]
    api.deadline(received, 0)
    assert ok(f"POST subscriptions/{name}:pull", {"maxMessages": 1})["receivedMessages"][0]["message"]["data"] == text


def test_googles_client_makes_every_call(address, name):
    options = {"transport": "rest", "credentials": AnonymousCredentials(), "client_options": {"api_endpoint": f"http://{address}"}}
    publisher, subscriber, schemas = (it(**options) for it in [pubsub_v1.PublisherClient, pubsub_v1.SubscriberClient, pubsub_v1.SchemaServiceClient])
    project = f"projects/{name}"
    topic, subscription, snapshot, schema = (f"{project}/{it}/{name}" for it in ["topics", "subscriptions", "snapshots", "schemas"])
    labelled = {"labels": {"a": "b"}}
    mask = {"paths": ["labels"]}

    avro = {"type_": "AVRO", "definition": '"int"'}
    schemas.validate_schema(parent=project, schema=avro)
    first = schemas.create_schema(parent=project, schema_id=name, schema=avro)
    second = schemas.commit_schema(name=schema, schema=avro)
    assert schemas.rollback_schema(name=schema, revision_id=first.revision_id).revision_id != first.revision_id
    schemas.delete_schema_revision({"name": f"{schema}@{second.revision_id}"})
    assert len(list(schemas.list_schema_revisions({"name": schema, "page_size": 1}))) == 2
    assert [it.definition for it in schemas.list_schemas({"parent": project, "view": "FULL"})] == ['"int"']
    assert schemas.get_schema({"name": schema, "view": "BASIC"}).definition == ""
    pytest.raises(exceptions.BadRequest, schemas.validate_message, {"parent": project, "name": schema, "message": b"x", "encoding": "JSON"})

    publisher.create_topic({"name": topic, "schema_settings": {"schema": schema, "encoding": "JSON"}})
    publisher.update_topic(topic={"name": topic, **labelled}, update_mask=mask)
    assert publisher.get_topic(topic=topic).labels == {"a": "b"}
    assert topic in [it.name for it in publisher.list_topics(project=project)]
    subscriber.create_subscription({"name": subscription, "topic": topic, "enable_exactly_once_delivery": True})
    subscriber.update_subscription(subscription={"name": subscription, "ack_deadline_seconds": 600}, update_mask={"paths": ["ack_deadline_seconds"]})
    subscriber.modify_push_config(subscription=subscription, push_config={"attributes": {}})
    assert subscriber.get_subscription(subscription=subscription) in subscriber.list_subscriptions(project=project)
    assert list(publisher.list_topic_subscriptions(topic=topic)) == [subscription]
    subscriber.create_snapshot(name=snapshot, subscription=subscription)
    assert subscriber.update_snapshot(snapshot={"name": snapshot, **labelled}, update_mask=mask) == subscriber.get_snapshot(snapshot=snapshot)
    assert [it.name for it in subscriber.list_snapshots(project=project)] == list(publisher.list_topic_snapshots(topic=topic)) == [snapshot]

    def pull():
        (received,) = subscriber.pull(subscription=subscription, max_messages=10).received_messages
        assert (received.message.message_id, received.message.data, received.message.attributes["é"]) == (message_id, b"7", '"')
        return {"subscription": subscription, "ack_ids": [received.ack_id]}

    (message_id,) = publisher.publish(topic=topic, messages=[{"data": b"7", "attributes": {"é": '"'}}]).message_ids
    subscriber.modify_ack_deadline({**(old := pull()), "ack_deadline_seconds": 0})
    new = pull()
    (details,) = pytest.raises(exceptions.BadRequest, subscriber.acknowledge, old).value.details
    assert details["metadata"] == {old["ack_ids"][0]: "PERMANENT_FAILURE_INVALID_ACK_ID"}
    subscriber.acknowledge(new)
    subscriber.seek({"subscription": subscription, "snapshot": snapshot})
    pull()

    policy = publisher.set_iam_policy({"resource": topic, "policy": {"bindings": [{"role": "roles/viewer", "members": ["allUsers"]}]}})
    assert publisher.get_iam_policy({"resource": topic, "options": {"requested_policy_version": 3}}) == policy
    assert publisher.test_iam_permissions({"resource": topic, "permissions": ["pubsub.topics.get"]}).permissions == ["pubsub.topics.get"]
    subscriber.delete_snapshot(snapshot=snapshot)
    publisher.detach_subscription({"subscription": subscription})
    subscriber.delete_subscription(subscription=subscription)
    publisher.delete_topic(topic=topic)
    schemas.delete_schema(name=schema)
    pytest.raises(exceptions.NotFound, publisher.get_topic, topic=topic)


def test_fields_are_those_of_googles_messages(tmp_path):
    included = Path(protoc.__file__).with_name("_proto")
    assert protoc.main(["", f"-I{SOURCES}", f"-I{included}", "--include_imports", f"-o{tmp_path}/set", "messages.proto"]) == 0
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString((tmp_path / "set").read_bytes()).file:
        pool.Add(file)

    def describe(field):
        values = {it.name: it.number for it in field.enum_type.values} if field.enum_type else None
        rivals = len(field.containing_oneof.fields) if field.containing_oneof else 1
        return field.json_name.rstrip("_"), field.name == "update_mask" or field.type, field.is_repeated, values, rivals

    def compare(own, googles):
        # The generated Rust code does not have this field yet.
        fields = [it for it in googles.fields if it.name != "compiled_proto_schema"]
        assert {it.number: describe(it) for it in own.fields} == {it.number: describe(it) for it in fields}, own.name
        for field in own.fields:
            if field.message_type and field.message_type.name != "Struct":
                compare(field.message_type, googles.fields_by_number[field.number].message_type)

    for call in pool.FindServiceByName("rest.Calls").methods:
        for own, suffix in (call.input_type, "Request"), (call.output_type, "Response"):
            names = [call.name + suffix, own.name]
            kind = next(filter(None, (getattr(module, it, None) for it in names for module in (pubsub_v1, iam_policy_pb2))), None)
            if kind:
                compare(own, (kind.pb() if hasattr(kind, "pb") else kind).DESCRIPTOR)
            else:
                assert own.name in ("Empty", "Policy")


def test_every_route_needs_a_login_and_its_permission(secured):  # noqa: F811
    cluster, run, login = secured
    address, ca = cluster.nodes[1]["pubsub"], cluster.ready["ca"]
    trust = ssl.create_default_context(cafile=ca)
    trust.set_alpn_protocols(["http/1.1"])
    key = login("shop")[1]
    topic, subscription = f"{PROJECT}/topics/orders", f"{PROJECT}/subscriptions/orders"
    mask = {"updateMask": "labels"}
    requests = {
        "POST topics/orders:publish": {"messages": [{"data": "eA=="}]},
        "POST subscriptions/orders:pull": {"maxMessages": 1},
        "POST subscriptions/orders:acknowledge": ACK,
        "POST subscriptions/orders:modifyAckDeadline": ACK,
        "POST subscriptions/orders:seek": {"time": "2020-01-01T00:00:00Z"},
        "PUT subscriptions/orders": {"topic": topic},
        "PUT snapshots/orders": {"subscription": subscription},
        **{f"PATCH {it}/orders": mask for it in ["topics", "subscriptions", "snapshots"]},
        "POST schemas": AVRO,
        "POST schemas/orders:commit": {"schema": AVRO},
        "POST schemas/orders:rollback": {"revisionId": "00000001"},
        "POST schemas:validate": {"schema": AVRO},
        "POST schemas:validateMessage": {"name": f"{PROJECT}/schemas/orders", "encoding": "JSON"},
    }
    targets = {"POST schemas": "POST schemas?schemaId=orders", "DELETE schemas/orders:deleteRevision": "DELETE schemas/orders@00000001:deleteRevision"}
    patterns = re.findall(r'^    route\("(.*?)"', (SOURCES / "routes.rs").read_text(), re.MULTILINE)
    assert len(patterns) == 37
    allowed = {}
    for line in (it.replace("*/", "topics/", it.count(" */")).replace("*", "orders") for it in patterns):
        request = targets.get(line, line), requests.get(line)
        assert send(address, *request, trust=trust)[0] == send(address, *request, {"Authorization": "Bearer x"}, trust)[0] == 401, line
        status, answer = send(address, *request, {"Authorization": f"Bearer {key}"}, trust)
        if status != 403:
            allowed[line] = answer if status == 200 else status
    empty = ["GET topics", "GET subscriptions", "GET snapshots", "GET schemas", "POST schemas:validate"]
    assert allowed == {**{it: {} for it in empty}, **{f"{it} snapshots/orders": 404 for it in ["GET", "PATCH", "DELETE"]}}

    run("acl add --for shop --allow write --topic orders")
    run("quota set --for shop --produce-bytes 1000")
    curl = ["curl", "-s", "--http2", "--cacert", ca, "-H", f"Authorization: Bearer {key}", "-w", " HTTP/%{http_version} %{http_code}", "-d@-"]

    def publish(*options):
        body = json.dumps({"messages": [{"data": "A" * 200_000}]})
        return subprocess.run([*curl, *options, f"https://{address}/v1/{topic}:publish"], input=body, capture_output=True, text=True).stdout

    assert publish("-H", "Origin: https://example.com").endswith("HTTP/2 403")
    assert re.fullmatch(r'{"messageIds":\["\w+"\]} HTTP/2 200', publish())
    assert re.search("RESOURCE_EXHAUSTED.* HTTP/2 429", publish())
