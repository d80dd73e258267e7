"""The JSON API of a secured cluster: permissions, logins, quotas, and the loss of a node."""

import itertools
import json

import pytest
from http_api import ROUTES, Api
from secured import HOST, HTTP, Servers, wait_for

TOPIC, GROUP, QUEUE = "/v1/topics/{topic}", "/v1/groups/{group}", "/v1/queues/{queue}"
PARTITION = TOPIC + "/partitions/{partition}"
ACLS = {"acls": [{"user": "bob", "operation": "read", "kind": "topic", "name": "other"}]}
VALUES = {"topic": "t", "group": "g", "queue": "q", "partition": 0, "offset": 0, "member": "m", "user": "bob", "node": 3, "exchange": "e"}

# Each route with the permissions that it needs, its body, and the error that an allowed call gets.
TABLE = [
    ("GET /v1/openapi.json", ""),
    ("GET /v1/cluster", ""),
    ("GET /v1/problems", "describe cluster"),
    ("GET /v1/history", "describe cluster"),
    ("GET /v1/connections", "describe cluster"),
    ("GET /v1/time?text=now", ""),
    ("GET /v1/exchanges", ""),
    ("GET /v1/exchanges/{exchange}/bindings", "describe queue", None, "INVALID_REQUEST"),
    ("GET /v1/schemas", ""),
    ("GET /v1/schema?subject=t-value", "describe topic", None, "INVALID_REQUEST"),
    ("GET /v1/transactions", ""),
    ("POST /v1/transactions/abort", "write transactional-id", {"transactional_id": "x", "number": 0}, "INVALID_REQUEST"),
    ("GET /v1/nodes", "describe cluster"),
    ("POST /v1/nodes/{node}/keep", "alter cluster"),
    ("DELETE /v1/nodes/{node}", "alter cluster", None, "INVALID_REQUEST"),
    ("GET " + TOPIC, "describe topic"),
    ("PATCH " + TOPIC, "alter-configs topic", {"set": {"retention.ms": "9999999"}}),
    ("PATCH " + TOPIC, "alter topic", {"partitions": 2}),
    (f"GET {TOPIC}/history", "describe topic"),
    (f"GET {TOPIC}/groups", "describe topic"),
    (f"GET {TOPIC}/queues", "describe topic"),
    (f"POST {TOPIC}/records", "write topic", b"x"),
    (f"POST {TOPIC}/produce", "write topic", {"records": [{"partition": 0}]}),
    (f"GET {TOPIC}/records", "read topic"),
    (f"GET {PARTITION}/records/{{offset}}", "read topic"),
    (f"GET {PARTITION}/records/{{offset}}/value", "read topic"),
    (f"POST {PARTITION}/move", "alter cluster", {"from": 1, "to": 2}, "INVALID_REQUEST"),
    (f"POST {PARTITION}/leader", "alter cluster", {"to": 9}, "INVALID_REQUEST"),
    ("GET " + GROUP, "describe group"),
    (f"GET {GROUP}/history", "describe group"),
    (f"POST {GROUP}/reset", "read group, read topic", {"to": "earliest", "topic": "t"}),
    (f"DELETE {GROUP}/members/{{member}}", "read group", None, "UNKNOWN_MEMBER"),
    ("GET /v1/explain?topic=t&group=g&key=k", "describe group, read topic"),
    ("GET /v1/trace?id=k&topics=t", "read topic"),
    ("GET " + QUEUE, "describe queue"),
    (f"GET {QUEUE}/messages", "read queue"),
    (f"GET {QUEUE}/messages/{{topic}}/{{partition}}/{{offset}}", "read queue"),
    (f"GET {QUEUE}/explain", "read queue"),
    (f"GET {QUEUE}/sessions?key=k", "read queue", None, "INVALID_REQUEST"),
    (f"POST {QUEUE}/redrive", "alter queue"),
    (f"POST {QUEUE}/drop", "alter queue"),
    (f"DELETE {QUEUE}/job", "alter queue"),
    (f"GET {QUEUE}/history", "describe queue"),
    (f"GET {QUEUE}/bindings", "describe queue"),
    (f"POST {QUEUE}/purge", "alter queue, read topic"),
    ("DELETE " + QUEUE, "delete queue"),
    ("POST /v1/queues", "create queue, read topic", {"name": "q", "topics": ["t"]}),
    ("GET /v1/users", "describe cluster"),
    ("POST /v1/users", "alter cluster", {"user": "bob"}),
    ("PUT /v1/users/{user}/password", "alter cluster", {"password": "a long password"}),
    ("POST /v1/users/{user}/keys", "alter cluster"),
    ("DELETE /v1/keys/{key}", "alter cluster"),
    ("POST /v1/acls", "alter cluster", ACLS),
    ("GET /v1/acls", "describe cluster"),
    ("POST /v1/acls/remove", "alter cluster", ACLS),
    ("DELETE /v1/users/{user}", "alter cluster"),
    ("DELETE " + GROUP, "delete group"),
    ("DELETE " + TOPIC, "delete topic"),
    ("POST /v1/topics", "create topic", {"name": "t"}),
    ("POST /v1/nodes/{node}/hand-over", "alter cluster"),
]
# These need no permission, and show only what the caller may describe.
LISTS = {"topics": "topic", "partitions": "topic", "groups": "group", "queues": "queue"}
SESSION = {f"{method} /v1/session" for method in ["GET", "POST", "DELETE"]}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("http"), 3) as servers:
        yield servers.start_secured()


@pytest.fixture(scope="module")
def nodes(servers):
    return [Api(f"{HOST}:{servers.port(node, HTTP)}", servers.home / "ca.pem") for node in servers.ids]


def log_in(api, **credentials):
    response = api.open("POST", "/v1/session", credentials)
    assert response.status == 200, response.read()
    cookie, *rules = response.getheader("set-cookie").split("; ")
    assert {"Secure", "HttpOnly", "SameSite=Strict"} <= set(rules)
    return api.using(Cookie=f"other=1; {cookie}")


@pytest.fixture(scope="module")
def admin(servers, nodes):
    return log_in(nodes[0], user="admin", password=servers.read("admin.password"))


NUMBERS = itertools.count()


def acl(user, text, permission="allow"):
    operation, kind = text.split()
    return {"user": user, "operation": operation, "kind": kind, "permission": permission, "name": "*"}


def create_user(admin, allowed=(), denied=()):
    """Returns the name of a new user, and its header."""
    user = admin.post("/v1/users", {"user": f"user{next(NUMBERS)}"})["user"]
    if acls := [acl(user, it) for it in allowed] + [acl(user, it, "deny") for it in denied]:
        admin.post("/v1/acls", {"acls": acls})
    return user, {"Authorization": "Bearer " + admin.post(f"/v1/users/{user}/keys")["token"]}


def test_every_route_needs_its_permissions_and_no_other(servers, nodes, admin):
    rows = {row[0].split("?")[0] for row in TABLE} | {f"GET /v1/{it}" for it in LISTS} | SESSION
    assert rows == ROUTES, "every route needs a row"
    admin.post("/v1/topics", {"name": "t"})
    servers.run("queue create q --topic t")
    admin.produce("t", {"key": "k"})
    admin.post("/v1/groups/g/reset", {"to": "earliest", "topic": "t"})
    users, values = {}, {**VALUES, "key": "0"}

    def headers(allowed=(), denied=()):
        key = tuple(allowed), tuple(denied)
        return users.get(key) or users.setdefault(key, create_user(admin, allowed, denied)[1])

    for kind, resource in LISTS.items():
        assert nodes[1].error("GET", f"/v1/{kind}") == (401, "UNAUTHENTICATED")
        assert nodes[1].using(**headers()).get(f"/v1/{kind}")[kind] == []
        shown = nodes[1].using(**headers([f"describe {resource}"])).get(f"/v1/{kind}")[kind]
        assert shown and all(row.get("bytes") is None for row in shown)
    everything = [f"all {kind}" for kind in ["cluster", "topic", "group", "queue"]]
    for number, (line, needs, body, error) in enumerate((*row, None, None)[:4] for row in TABLE):
        method, path = line.format(**values).split()
        needs, node = needs.split(", ") if needs else [], nodes[number % 2]
        assert node.error(method, path, body) == (401, "UNAUTHENTICATED"), line
        for need in needs:
            # Create on the cluster includes Create on topics.
            denied = headers(everything, [need] + ["create cluster"] * (need == "create topic"))
            assert all(it.using(**denied).error(method, path, body) == (403, "DENIED") for it in nodes), line
        status, answer = node.using(**headers(needs)).send(method, path, body)
        assert (None if status == 200 else answer["error"]) == error, (line, answer)
        values["key"] = answer["id"] if line.endswith("/keys") else values["key"]
    acts = [it for it in servers.audit() if "hand over all" in json.dumps(it) and "user" in json.dumps(it)]
    assert acts and not any("node:" in json.dumps(it) for it in acts), "a relayed call has the caller's identity"


def test_cookie_is_valid_until_the_logout_or_a_new_password(nodes, admin):
    api, login = nodes[1], {"user": "carol", "password": "the first password"}
    admin.post("/v1/users", login)
    assert api.get("/v1/session")["needs_login"] and api.open("GET", "/").status == 200
    assert api.error("POST", "/v1/session", {**login, "password": "wrong"}) == (401, "UNAUTHENTICATED")
    assert "Basic" not in api.open("GET", "/v1/topics").getheader("www-authenticate")
    first, second = log_in(api, **login), log_in(api, **login)
    assert first.get("/v1/session")["user"] == "carol" and first.get("/v1/topics")
    assert api.using(**first.headers, Origin="https://evil").error("GET", "/v1/topics")[0] == 403
    assert nodes[2].using(**first.headers).error("GET", "/v1/topics")[0] == 401
    assert first.ok("DELETE", "/v1/session")["user"] is None
    assert first.error("GET", "/v1/topics")[0] == 401 and second.get("/v1/topics")
    admin.ok("PUT", "/v1/users/carol/password", {"password": "the second password"})
    assert second.error("GET", "/v1/topics")[0] == 401
    assert log_in(api, token=admin.post("/v1/users/carol/keys")["token"]).get("/v1/session")["user"] == "carol"


def test_follower_loses_its_stream_with_its_permission(nodes, admin):
    admin.post("/v1/topics", {"name": "followed"})
    user, headers = create_user(admin, ["read topic"])
    stream = nodes[0].using(**headers).open("GET", "/v1/topics/followed/records", follow="true")
    assert len(admin.post("/v1/acls/remove", {"acls": [acl(user, "read topic")]})["acls"]) == 1
    assert json.loads(stream.read().splitlines()[-1])["end"]["error"]["error"] == "DENIED"


def test_trace_shows_only_what_its_caller_may_read(servers, nodes, admin):
    for name in "traced", "described", "hidden":
        servers.run(f"queue create {name}")
        admin.produce(name, {"key": "order-7"})
    for name in "traced-described", "traced-hidden":
        servers.run(f"queue create {name} --topic traced --set start=earliest")
    user, headers = create_user(admin)
    grants = {"read topic": "traced", "describe topic": "described", "read queue": "traced", "describe queue": "traced-described"}
    admin.post("/v1/acls", {"acls": [{**acl(user, grant), "name": name} for grant, name in grants.items()]})
    found = nodes[1].using(**headers).get("/v1/trace", id="order-7")[-1]["trace"]
    [message] = found["messages"]
    assert [(it["queue"], it["state"]) for it in message["queues"]] == [("traced", "open"), ("traced-described", "unknown")]
    assert found["gaps"] == ["you may not read the queue traced-described", "you may not read the topic described"]
    assert "hidden" not in json.dumps(found)
    assert len(servers.json("trace order-7")["messages"]) == 3


def test_search_that_a_quota_slows_down_stops_early_and_can_be_continued(servers, nodes, admin):
    admin.post("/v1/topics", {"name": "slow"})
    admin.produce("slow", {"key": "first"})
    for _ in range(4):
        admin.produce("slow", *[{"value": "x" * 500}] * 1_500)
    admin.produce("slow", {"key": "last"})
    user, headers = create_user(admin, ["read topic", "write topic", "describe group"])
    servers.run(f"quota set --for {user} --fetch-bytes 10000 --produce-bytes 10000")
    api = nodes[0].using(**headers)
    records, end = api.read("slow", key="last", seconds=1)
    assert (records, end["reason"], end["examined"] + end["remaining"]) == ([], "time", 6_002)
    assert api.get("/v1/explain", topic="slow", group="g", key="first", seconds=1)["reason"] == "search-incomplete"
    assert not api.get("/v1/trace", id="last", topics="slow", seconds=1)[-1]["trace"]["is_complete"]
    records, rest = admin.read("slow", key="last", position=end["position"], seconds=60)
    assert ([it["offset"] for it in records], rest["examined"]) == ([6_001], end["remaining"])
    api.post("/v1/topics/slow/records", b"x" * 500_000)
    assert api.error("POST", "/v1/topics/slow/records", b"x") == (429, "OVERLOADED")
    assert api.error("POST", "/v1/topics/slow/records", b"") == (429, "OVERLOADED")
    assert servers.json("explain slow --group none --key first")["record"]["offset"] == 0


def test_killed_node_is_shown_and_explained(servers, admin):
    admin.post("/v1/topics", {"name": "spread", "partitions": 3})
    admin.post("/v1/topics", {"name": "single", "replication_factor": 1})
    (holder,) = admin.get("/v1/topics/single")["partitions"][0]["replicas"]
    if holder != 3:
        admin.post("/v1/topics/single/partitions/0/move", {"from": holder, "to": 3})
    wait_for(lambda: admin.get("/v1/partitions", topic="single")["partitions"][0]["leader"] == 3)
    wait_for(lambda: admin.send("POST", "/v1/topics/spread/partitions/0/leader", {"to": 3})[0] == 200)
    first = lambda: admin.get("/v1/partitions", topic="spread", partition=0)["partitions"][0]
    term = wait_for(lambda: (it := first())["leader"] == 3 and it["term"])
    stream = admin.open("GET", "/v1/topics/spread/records", follow="true", limit=1)
    servers.processes[3].kill()
    after = wait_for(lambda: (it := first())["leader"] in (1, 2) and not it["healthy"] and it)
    assert after["term"] > term and [it["problem"] for it in after["replicas"] if it["node"] == 3] == ["its node does not answer"]
    admin.produce("spread", {"value": "after", "partition": 0})
    assert b'"value":"after"' in stream.read()
    wait_for(lambda: [(it["alive"], it["report"] and it["report"]["reaches"]) for it in admin.get("/v1/nodes")["nodes"]] == [(True, [1, 2])] * 2 + [(False, None)])
    findings = {it["check"]: it for it in admin.get("/v1/problems")["findings"]}
    assert findings["node-down"]["subjects"] == [{"node": 3}]
    assert {"topic": "single", "partition": 0} in findings["partition-stopped"]["subjects"]
    assert admin.get("/v1/topics")["nodes_missing"] == [3]
    assert admin.get("/v1/explain", topic="single", group="g", offset=0)["reason"] == "no-leader"
    # Like the command, a reset needs no leader for a partition that it skips.
    shift = {"to": {"shift": 1}, "topic": "single"}
    plan = admin.post("/v1/groups/unread/reset", shift, dry_run="true")
    assert (plan["partitions"], [it["reason"] for it in plan["skipped"]]) == ([], ["there is no committed offset to move"])
