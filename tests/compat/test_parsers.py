"""Tests that a small input cannot take much of a node's memory or time."""

import itertools
import json
import socket
import struct
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pika
import pytest
from capped import capped, cpu_seconds
from secured import HOST, KAFKA, wait_for
from test_amqp import ready, refused
from test_guards import Node, dead_letters_to

SCHEMA_BYTES = 1 << 20
DRAFT_2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}
NUMBERS = itertools.count()


def call(api, method, path, body=None):
    with api.open(method, path, body) as response:
        return response.status, response.read().decode()


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def request(schema):
    """Text is Protobuf, and an object is a JSON schema."""
    if isinstance(schema, str):
        return {"schemaType": "PROTOBUF", "schema": schema}
    return {"schemaType": "JSON", "schema": compact(schema)}


def register(api, subject, schema, **more):
    return call(api, "POST", f"/subjects/{subject}-value/versions", request(schema) | more)


def check(api, subject, schema):
    return call(api, "POST", f"/compatibility/subjects/{subject}-value/versions", request(schema))


class Tenants(Node):
    """`shop` sends the hostile input, and `bank` must not notice."""

    @property
    def pid(self):
        return self.processes[1].pid

    def use_registry(self):
        subject = f"bank.{next(NUMBERS)}"
        assert register(self.bank, subject, {"title": subject})[0] == 200
        assert check(self.bank, subject, {})[0] == 200

    def capped(self, **limits):
        return capped(self.pid, self.use_registry, stall_seconds=2.5, **limits)

    def growth_capped(self, mib):
        return self.capped(mib=self.memory_kib(1, "VmRSS") // 1024 + mib)

    def restart(self):
        """A new process has no freed memory that could hide growth."""
        self.processes[1].kill()
        self.processes[1].wait()
        self.start([1])


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    with Tenants(tmp_path_factory.mktemp("parsers")) as node:
        node.start_secured()
        for user in "shop", "bank":
            node.tenant(user).connection.close()
        node.shop, node.bank, node.admin = map(node.api, ["shop", "bank", "admin"])
        yield node


@pytest.fixture
def node(started, request):
    failed = request.session.testsfailed
    yield started
    # The allocator keeps freed memory, which must not add up to the cap.
    if request.session.testsfailed > failed or started.memory_kib(1, "VmRSS") > 250 << 10:
        started.restart()


@pytest.fixture
def subject():
    return f"shop.{next(NUMBERS)}"


def pattern(start, part, count=None):
    """Without a count, the schema has the largest size."""
    count = count or (SCHEMA_BYTES - 100) // (len(json.dumps(part)) - 2)
    return {"patternProperties": {start + part * count: {}}}


def nested(depth, inner):
    return {"not": nested(depth - 1, inner)} if depth else inner


def fields(count, line):
    return "".join(line.format(it) for it in range(20_000, 20_000 + count))


def wide(count, schema):
    return {"properties": dict.fromkeys(map(str, range(count)), schema)}


def empty_lists(number):
    """Returns a different value for each number. A hash of their contents is the same for all."""
    return [[[]] * int(digit) for digit in f"{number:04o}"]


NAMED = {"properties": {"a": {}}}
BITS = "".join(f"{it:b}" for it in range(60_000))
STEPS = 422, "too many steps"
# The earlier version, the new one, and the answer.
SCHEMAS = {
    "words": (NAMED, pattern("", r"\w"), STEPS),
    "most words that are parsed": (NAMED, pattern("", r"\w", 5_000), (200, "")),
    "cases": (NAMED, pattern("(?i)", r"[\s\S]"), STEPS),
    "fewer cases": (NAMED, pattern("(?i)", r"[\s\S]", 2_000), STEPS),
    "states": ({"properties": {BITS: {}}}, pattern("", "[01]*1[01]{3000}[a-z]", 1), STEPS),
    "numbers": ({}, {"allOf": [1] * 335_000}, (422, "#/allOf/0")),
    "numbers in 2020": ({}, {**DRAFT_2020, "allOf": [1] * 335_000}, (422, "#/allOf/0")),
    "deep numbers": ({}, nested(60, {"type": [1] * 55_000}), (422, "/not/type")),
    "equal hashes": ({}, {"not": {"enum": [empty_lists(it) for it in range(3_400)]}, "type": 1}, (422, "#/type")),
    "types": ({}, {**wide(10_000, {"$ref": "#/a"}), "a": {"type": [1] * 100_000}}, STEPS),
    "scopes": ("message M {}", f"syntax='proto3';package {'a.' * 240}a;message M{{{fields(45_000, 'X f{0}={0};')}}}", STEPS),
    "defaults": (
        "message M {}",
        f"enum E{{{fields(20_000, 'V{0}={0};')}}}message M{{{fields(15_000, 'optional E f{0}={0}[default=V39999];')}}}",
        STEPS,
    ),
}


@pytest.mark.parametrize("case", SCHEMAS)
def test_costly_schema_is_served_or_refused_within_the_cap(node, subject, case):
    earlier, schema, (expected, cause) = SCHEMAS[case]
    assert register(node.shop, subject, earlier)[0] == 200
    # Both calls parse in the same way, which takes a second for these Protobuf files.
    for send in [register] if isinstance(schema, str) else [check, register]:
        with node.capped():
            status, text = send(node.shop, subject, schema)
        assert status == expected and cause in text, text


def test_references_count_with_their_parsed_size(node, subject):
    assert register(node.shop, f"{subject}.part", {"a": [[[[[[[[[]]]]]]]]] * 2_400})[0] == 200
    references = [{"name": str(it), "subject": f"{subject}.part-value", "version": 1} for it in range(100)]
    with node.capped():
        status, text = register(node.shop, subject, {}, references=references)
    assert status == 422 and "with its references" in text


def deep_objects(count):
    """Each takes 2 kB when it is parsed."""
    return [{"": {"": {"": {"": {"": 0}}}}}] * count


def test_large_schemas_are_compared_one_at_a_time(node, subject):
    schema = {"a": deep_objects(15_000)}
    assert register(node.shop, subject, schema)[0] == 200
    node.restart()
    with node.growth_capped(140), ThreadPoolExecutor() as threads:
        assert set(threads.map(lambda api: check(api, subject, schema)[0], [node.shop, node.shop, node.admin])) == {200}


def test_large_definitions_are_imported_one_at_a_time(node):
    def send(number):
        hosts = [{"name": f"{number}-{it}", "arguments": deep_objects(1_000)} for it in range(10)]
        return call(node.admin, "POST", "/api/definitions", {"vhosts": hosts})[0]

    node.restart()
    with node.growth_capped(80), ThreadPoolExecutor(8) as threads:
        assert set(threads.map(send, range(8))) == {200}


def test_stored_costly_schema_is_served_and_can_be_replaced(node, subject):
    assert call(node.admin, "PUT", f"/mode/{subject}-value", {"mode": "IMPORT"})[0] == 200
    stored = ["message A { int32 a = 1; int32 a = 1; }", SCHEMAS["scopes"][1], SCHEMAS["cases"][1]]
    for number, schema in enumerate(stored, 900_000):
        assert register(node.admin, subject, schema, id=number)[0] == 200
    assert call(node.admin, "DELETE", f"/mode/{subject}-value")[0] == 200
    with node.capped():
        for number, schema in enumerate(stored, 900_000):
            assert node.shop.open("GET", f"/schemas/ids/{number}/schema?format=serialized").read().decode() == request(schema)["schema"]
            assert json.loads(register(node.shop, subject, schema)[1])["id"] == number
    assert call(node.shop, "PUT", f"/config/{subject}-value", {"compatibility": "NONE"})[0] == 200
    assert register(node.shop, subject, NAMED)[0] == 200


def test_long_checks_leave_room_for_others_and_end_with_their_requests(node, subject):
    """Each request has work for seconds, and all of them for a minute."""
    assert register(node.shop, subject, {"anyOf": [{"const": it} for it in range(2_000)]})[0] == 200
    body = compact(request({"anyOf": [{"const": it} for it in reversed(range(2_000))]}))
    head = f"HTTP/1.1\r\nHost: {HOST}\r\nAuthorization: {node.shop.headers['Authorization']}\r\nContent-Length: {len(body)}"
    with node.capped():
        start = cpu_seconds(node.pid)
        with ExitStack() as connections:
            for root in ["", "/compatibility"] * 8:
                connection = connections.enter_context(connect(node, node.shop.address))
                connection.sendall(f"POST {root}/subjects/{subject}-value/versions {head}\r\n\r\n{body}".encode())
            wait_for(lambda: cpu_seconds(node.pid) > start + 0.7)
            node.use_registry()
        assert check(node.shop, f"{subject}.next", {})[0] == 200
        assert register(node.shop, f"{subject}.next", {})[0] == 200


def test_users_that_register_at_the_same_time_get_different_ids(node, subject):
    def register_some(api, user):
        return [json.loads(register(api, subject, {"title": f"{subject} {user} {it}"})[1])["id"] for it in range(20)]

    with ThreadPoolExecutor() as threads:
        shop, admin = threads.map(register_some, [node.shop, node.admin], ["shop", "admin"])
    assert len({*shop, *admin}) == 40
    assert json.loads(call(node.shop, "GET", f"/subjects/{subject}-value/versions")[1]) == list(range(1, 41))


@pytest.mark.parametrize(
    "body",
    ["int32 a = 1; int32 a = 1;", "int32 a_b = 1; int32 aB = 1;", "int32 a_b = 1; int32 aB = 2; Missing c = 3;"],
)
def test_similar_names_of_fields_hide_no_mistake(node, subject, body):
    assert register(node.shop, subject, f"syntax = 'proto3'; message A {{ {body} }}")[0] == 422


def test_decoded_value_does_not_multiply_a_default(node, subject):
    schema = f"message M {{ repeated M m = 1; optional string s = 2 [default = '{'a' * 100_000}']; }}"
    number = json.loads(register(node.shop, subject, schema)[1])["id"]
    node.create_topic(subject)
    for count in 1, 10_000:
        value = struct.pack(">bib", 0, number, 0) + b"\x0a\x02\x12\x00" * count
        node.shop.produce(subject, {"value": b64encode(value).decode(), "value_encoding": "base64"})
    with node.capped():
        records = wait_for(lambda: [it for it in node.shop.read(subject)[0] if "decoded" in it])
    assert [it["offset"] for it in records] == [0]


def test_values_of_a_request_are_counted_before_they_are_parsed(node, subject):
    status, text = register(node.shop, subject, {}, metadata=dict.fromkeys(range(150_000)))
    with node.capped():
        assert call(node.admin, "POST", "/api/definitions", '{"queues":[' + "{}," * 2_700_000 + "{}]}")[0] == 413
    assert status == 422 and "values" in text


def connect(node, address):
    return node.shop.tls.wrap_socket(socket.create_connection(address.split(":"), 60), server_hostname=HOST)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def sized(data):
    return varint(len(data) + 1) + data


def kafka(node, api, version, body):
    """Returns the response to a request of a flexible version, or nothing if the node closes the connection."""
    with connect(node, node.addresses(KAFKA)) as connection, connection.makefile("rb") as responses:
        login = b"\0" + sized(f"\0admin\0{node.read('admin.password')}".encode()) + b"\0"
        for *numbers, message in (17, 1, b"\0\5PLAIN"), (36, 2, login), (api, version, b"\0" + body + b"\0"):
            connection.sendall(struct.pack(">ihhih", 10 + len(message), *numbers, 1, 0) + message)
            response = responses.read(int.from_bytes(responses.read(4), "big"))
        return response


def find_coordinators(node, count):
    return kafka(node, 10, 4, b"\0" + varint(count + 1) + sized(b"group") * count)


@pytest.mark.parametrize(("count", "cause"), [(150, b"ignore case"), (100_000, b"at most 1000 bytes")])
def test_pattern_of_a_group_is_measured_before_it_is_compiled(node, count, cause):
    def join(regex):
        member = sized(b"group") + sized(b"member") + struct.pack(">ibbi", 0, 0, 0, 60_000)
        return kafka(node, 68, 1, member + b"\1" + sized(regex) + b"\0\1")

    wait_for(lambda: find_coordinators(node, 1) and b"unclosed" in join(b"("))
    with node.capped():
        assert cause in join(b"(?i)" + rb"[\s\S]" * count)


def test_long_kafka_list_is_answered_in_turns_or_refused(node):
    wait_for(lambda: HOST.encode() in find_coordinators(node, 1))
    with node.capped():
        assert find_coordinators(node, 100_000).count(HOST.encode()) == 100_000
    with node.capped():
        assert find_coordinators(node, 690_000) == b""


def test_kafka_partitions_count_with_the_name_of_their_topic(node):
    def produce(name, partitions):
        topic = sized(name) + varint(partitions + 1) + (bytes(4) + sized(b"batch") + b"\0") * partitions + b"\0"
        return kafka(node, 0, 9, struct.pack(">bhib", 0, -1, 1_000, 2) + topic)

    with node.capped():
        assert b"unknown" in produce(b"unknown", 5_000)
        assert produce(b"a" * 100_000, 20_000) == b""


def tables(size):
    """Returns an AMQP table of about this size, which takes a hundred times as much when it is decoded."""
    chain = {}
    for _ in range(28):
        chain = {"": chain}
    return {"a": [chain] * (size // 173)}


def test_amqp_login_does_not_keep_its_table(node):
    login = pika.spec.Connection.StartOk(tables(16_000), "PLAIN", f"\0shop\0{node.read('shop.password')}")
    frame = pika.frame.Method(0, login).marshal()
    node.restart()
    with node.growth_capped(40), ExitStack() as connections:
        for _ in range(50):
            connection = connections.enter_context(connect(node, node.amqp))
            for sent, answer in (b"AMQP\0\0\x09\x01", "Connection.Start"), (frame, "Connection.Tune"):
                connection.sendall(sent)
                assert answer == pika.frame.decode_frame(connection.recv(4096))[1].method.NAME


def test_amqp_headers_are_charged_with_their_decoded_size(node):
    node.restart()
    reader = node.channel("shop")
    reader.queue_declare("shop.dead")
    full = {"x-max-length": 0, "x-overflow": "reject-publish-dlx"}
    reader.queue_declare("shop.full", arguments=dead_letters_to("shop.dead", **full))
    headers = tables(16_000)
    with node.growth_capped(60):
        for count, cause in (10, "a queue is full"), (100, "open transactions"):
            channel = reader.connection.channel()
            channel.tx_select()
            with refused(406, cause):
                for _ in range(count):
                    channel.basic_publish("", "shop.full", "", pika.BasicProperties(headers=headers))
                channel.tx_commit()
    assert ready(reader, "shop.dead") == 10
    assert reader.basic_get("shop.dead")[1].headers["a"] == headers["a"]
