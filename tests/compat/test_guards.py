"""Tests that one user can neither borrow the permissions of another, nor exceed its share of a node."""

import json
import os
import socket
import ssl
import subprocess
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pika
import pytest
from http_api import Api
from secured import ADMIN, GRPC, HOST, HTTP, KAFKA, PROGRAM, Servers, free_ports, password_login, wait_for
from test_amqp import connect, drain, fresh, ready, refused

PEER = 2
EXCHANGE, KEY = "label.amqp.x-dead-letter-exchange", "label.amqp.x-dead-letter-routing-key"


class Node(Servers):
    """A secured node with an AMQP listener."""

    def __init__(self, home):
        self.amqp = f"{HOST}:{wait_for(lambda: free_ports(1))}"
        super().__init__(home, 1, f"--amqp-listen {self.amqp}")

    def channel(self, user):
        tls = pika.SSLOptions(ssl.create_default_context(cafile=self.home / "ca.pem"), HOST)
        credentials = pika.PlainCredentials(user, self.read(f"{user}.password"))
        channel = connect(self.amqp, credentials=credentials, ssl_options=tls).channel()
        channel.confirm_delivery()
        return channel

    def tenant(self, name):
        """Creates a user that may use all names that start with its own, and returns a channel."""
        self.json(f"user create {name} --out {name}.password")
        for resource in f"topic {name}.", f"queue {name}.", f"queue amqp.exchange.{name}.":
            self.json(f"acl add --for {name} --allow all --{resource} --prefixed")
        return self.channel(name)

    def api(self, user):
        self.run(f"user key create {user} --out {user}.key")
        token = self.read(f"{user}.key")
        return Api(self.addresses(HTTP), self.home / "ca.pem", {"Authorization": f"Bearer {token}"})

    def affected(self, check):
        """Returns the lines of one of doctor's checks."""
        findings = json.loads(self.spawn(f"doctor --json {ADMIN}", stdout=subprocess.PIPE).communicate()[0])["findings"]
        return [line for it in findings if it["check"] == check for line in it["affected"]]

    def wait_for_event(self, event, user, text):
        def messages():
            return [it["message"] for it in self.audit() if (it["event"], it.get("user")) == (event, user)]

        wait_for(lambda: text in str(messages()), f"{user}: no event {event} with {text}", 10)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("guards")) as started:
        yield started.start_secured()


def dead_letters_to(queue, **more):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, **more}


def test_dead_letter_needs_the_permissions_of_the_user_who_has_set_the_exchange(node):
    admin, shop = node.channel("admin"), node.tenant("shop")
    admin.queue_declare("payments")
    shop.queue_declare("shop.declared", arguments=dead_letters_to("payments"))
    # The labels can also be written through another listener.
    admin.queue_declare("shop.labelled", arguments=dead_letters_to("shop.declared"))
    node.run(f"queue alter shop.labelled --set {KEY}=payments", password_login("shop"))
    for queue in "shop.declared", "shop.labelled":
        shop.basic_publish("", queue, queue)
        admin.basic_reject(admin.basic_get(queue)[0].delivery_tag, requeue=False)
        assert ready(admin, queue) == 0
    node.wait_for_event("refused", "shop", "payments")
    for queue in "shop.declared", "shop.labelled":
        assert node.json(f"queue describe {queue}")["partitions"][0]["dead"] == 1
        assert f"{queue}: dead.exchange=, dead.routing.key=payments: " in str(node.affected("dead-letters-held"))
    assert drain(admin, "payments") == []


def test_label_with_a_schema_needs_describe_for_it(node):
    def label(schema):
        path = f"projects/p/schemas/{schema}".encode()
        return f"--config label.pubsub.schema={b64encode(bytes([10, len(path)]) + path).decode()}"

    node.tenant("kiosk").connection.close()
    login = password_login("kiosk")
    node.run(f"topic create kiosk.own --replicas 1 {label('kiosk.schema')}", login)
    for line in f"create kiosk.new --replicas 1 {label('secret')}", f"alter kiosk.own {label('secret@revision')}":
        assert "secret@p" in node.run(f"topic {line}", login, code=1)


def test_expired_message_waits_until_the_owner_has_the_permission(node):
    admin, mall = node.channel("admin"), node.tenant("mall")
    admin.queue_declare("refunds")
    mall.queue_declare("mall.wait", arguments={"x-message-ttl": 60_000})
    labels = f"--set {EXCHANGE}= --set {KEY}=refunds --set label.amqp.x-message-ttl=1"
    node.run(f"queue alter mall.wait {labels}", password_login("mall"))
    ready(admin, "mall.wait")
    mall.basic_publish("", "mall.wait", "late")
    node.wait_for_event("refused", "mall", "refunds")
    assert drain(admin, "refunds") == []
    node.json("acl add --for mall --allow write --topic refunds")
    # No client lends its permissions after a restart.
    node.stop([1])
    node.start([1])
    admin = node.channel("admin")
    assert wait_for(lambda: drain(admin, "refunds"), patience=10) == ["late"]


def test_copies_for_a_dead_letter_topic_need_the_permission_of_their_owner(node):
    admin, desk = node.channel("admin"), node.tenant("desk")
    admin.queue_declare("failed")
    node.json("acl add --for desk --allow write --topic failed")
    desk.queue_declare("desk.jobs")
    node.run("queue alter desk.jobs --set dead.letters=failed", password_login("desk"))
    node.json("acl remove --for desk --allow write --topic failed --yes")
    desk.basic_publish("", "desk.jobs", "held")
    desk.basic_reject(desk.basic_get("desk.jobs")[0].delivery_tag, requeue=False)
    node.wait_for_event("refused", "desk", "failed")
    assert drain(admin, "failed") == []
    assert "desk.jobs: dead.letters=failed: " in str(node.affected("dead-letters-held"))
    node.run("queue alter desk.jobs --set dead.letters=failed")
    assert wait_for(lambda: drain(admin, "failed")) == ["held"]


def test_doctor_warns_of_an_owner_that_may_write_nowhere(node):
    node.json("user create setup --out setup.password")
    node.json("acl add --for setup --allow create,read --topic planned")
    node.json("acl add --for setup --allow create,describe --queue planned")
    node.channel("setup").queue_declare("planned", arguments={"x-dead-letter-exchange": "retries"})
    assert "planned: dead.exchange=retries: " in str(node.affected("dead-letters-held"))


def test_labels_need_the_permissions_of_their_effects(node):
    admin, club = node.channel("admin"), node.tenant("club")
    admin.exchange_declare("bank", "fanout")
    club.exchange_declare("club.events", "fanout")
    club.queue_declare("club.jobs")
    node.run("topic create left --config label.created-for-queue=left --config label.amqp.temporary=true")
    node.run("topic create kept")
    for topic in "left", "kept":
        node.json(f"acl add --for club --allow read,alter-configs --topic {topic}")
    node.json("acl add --for club --allow all --queue left")

    club.queue_bind("club.jobs", "club.events")
    with refused(403, "no permission"):
        fresh(club).exchange_bind("bank", "club.events")
    for alternate in "bank", "":
        with refused(403, "no permission"):
            fresh(club).exchange_declare("club.other", arguments={"alternate-exchange": alternate})
    for line in "queue create left --topic left", "topic alter kept --config label.amqp.temporary=true":
        assert "no permission for delete" in node.run(line, password_login("club"), code=1)


def test_setting_from_a_backup_works_and_is_listed_until_it_has_an_owner(tmp_path):
    for name in "old", "new":
        (tmp_path / name).mkdir()
    with Node(tmp_path / "old").start_secured() as old:
        shop = old.tenant("shop")
        shop.queue_declare("shop.jobs", durable=True)
        shop.queue_declare("shop.wait", durable=True, arguments=dead_letters_to("shop.jobs", **{"x-message-ttl": 1}))
        assert old.affected("dead-letter-owner") == []
        old.run(f"backup {tmp_path}/backup")
    with Node(tmp_path / "new").start_secured() as new:
        new.run(f"restore {tmp_path}/backup")
        shop = new.tenant("shop")
        shop.basic_publish("", "shop.wait", "late")
        assert wait_for(lambda: drain(shop, "shop.jobs")) == ["late"]
        assert new.affected("dead-letter-owner") == ["shop.wait: dead.exchange=, dead.routing.key=shop.jobs"]
        new.run(f"queue alter shop.wait --set {EXCHANGE}=", password_login("shop"))
        assert new.affected("dead-letter-owner") == []


@pytest.mark.parametrize("cause", ["unroutable", "rejected", "expired", "copied", "moved"])
def test_bytes_that_a_client_causes_count_against_its_quota(node, cause):
    """The administrator has no quota, and sends the message wherever the tenant need not."""
    admin, tenant, body = node.channel("admin"), node.tenant(cause), "x" * 50_000
    source, target, login = f"{cause}.source", f"{cause}.target", password_login(cause)
    tenant.queue_declare(target)
    arguments = {"rejected": dead_letters_to(target), "expired": dead_letters_to(target, **{"x-message-ttl": 1})}
    tenant.queue_declare(source, arguments=arguments.get(cause))
    if cause in ("copied", "moved"):
        node.run(f"queue alter {source} --set dead.letters={target if cause == 'copied' else 'keep'}", login)
    node.json(f"quota set --for {cause} --produce-bytes 10000")
    if cause == "unroutable":
        tenant.basic_publish("", f"{cause}.missing", body)
    else:
        admin.basic_publish("", source, body)
    if cause in ("rejected", "copied", "moved"):
        tenant.basic_reject(tenant.basic_get(source)[0].delivery_tag, requeue=False)
        ready(tenant, source)
    if cause == "moved":
        node.run(f"dlq redrive {source} --to {target}", login)
    node.wait_for_event("throttled", cause, "produce-bytes")


def test_producers_at_the_quota_do_not_stop_the_dead_letters_of_their_user(node):
    admin, busy = node.channel("admin"), node.tenant("busy")
    for queue in "busy.flood", "busy.jobs":
        busy.queue_declare(queue)
    busy.queue_declare("busy.wait", arguments=dead_letters_to("busy.jobs", **{"x-message-ttl": 1}))
    api, done = node.api("busy"), threading.Event()
    node.json("quota set --for busy --produce-bytes 100000")

    def produce():
        while not done.is_set():
            api.open("POST", "/v1/topics/busy.flood/records", "x" * 30_000).read()

    with ThreadPoolExecutor(4) as pool, ExitStack() as stack:
        stack.callback(done.set)
        for _ in range(4):
            pool.submit(produce)
        node.wait_for_event("throttled", "busy", "produce-bytes")
        admin.basic_publish("", "busy.wait", "late")
        assert wait_for(lambda: drain(admin, "busy.jobs"), patience=15) == ["late"]


def test_routing_counts_against_the_quota_of_requests(node):
    fair = node.tenant("fair")
    fair.queue_declare("fair.jobs")
    for number in range(10):
        last = {"alternate-exchange": f"fair.{number + 1}"}
        fair.exchange_declare(f"fair.{number}", "headers", arguments=last)
        for key in "ab":
            fair.queue_bind("fair.jobs", f"fair.{number}", key, {"padding": "x" * 15_000})
    fair.exchange_declare("fair.10", "fanout")
    fair.queue_bind("fair.jobs", "fair.10")
    node.json("quota set --for fair --requests 12")
    fair.basic_publish("fair.0", "", "routed")
    node.wait_for_event("throttled", "fair", "requests")
    assert drain(node.channel("admin"), "fair.jobs") == ["routed"]


def test_nested_json_needs_little_memory(node):
    node.tenant("nest")
    node.run("topic create nest.events")
    api, before = node.api("nest"), node.memory_kib(1, "VmHWM")
    nested = ",".join(["[" * 100 + "0" + "]" * 100] * 5_000)
    body = '{"records":[{"value":"v","decoded":[' + ",".join([nested] * 3) + "]}]}"
    assert api.error("POST", "/v1/topics/other/produce", body)[0] == 403
    assert api.error("POST", "/v1/topics/nest.events/produce", body)[0] == 400
    schema = json.dumps({"schema": '{"type":"int","x":[' + nested + "]}"})
    assert api.open("POST", "/subjects/nest.events-value/versions", schema).status == 422
    assert api.error("GET", "/v1/topics/nest.events/records", since="18446744073709551615s1000ms")[0] == 400
    assert node.memory_kib(1, "VmHWM") - before < 50_000
    largest = json.dumps({"records": [{"value": ""}] * 100_000})
    assert api.open("POST", "/v1/topics/nest.events/produce", largest).status == 200


def test_idle_connections_on_all_ports_leave_the_reserve_of_files(tmp_path):
    files, first = 512, wait_for(lambda: free_ports(4))
    limited = tmp_path / "limited"
    limited.write_text(f'#!/bin/sh\nulimit -n {files}\nexec {PROGRAM} "$@"\n')
    limited.chmod(0o700)
    others = {name: first + at for at, name in enumerate(["pubsub", "amqp", "sqs", "azure"])}
    options = " ".join(f"--{name}-listen {HOST}:{port}" for name, port in others.items())
    with Servers(tmp_path, 1, options) as servers, ExitStack() as idle:
        servers.start([1], "off", program=limited)

        def flood(port, connections):
            for _ in range(connections):
                idle.enter_context(socket.create_connection((HOST, port)))

        def open_files():
            return len(os.listdir(f"/proc/{servers.processes[1].pid}/fd"))

        flood(servers.port(1, GRPC), 100)
        for port in *others.values(), *(servers.port(1, it) for it in (KAFKA, HTTP, PEER)):
            flood(port, 110)
        # Probes and commands get in, and new replicas get the files of connections.
        assert servers.page(1, "/health/ready", tls=False)[0] == 200
        assert open_files() < files - 64
        servers.run("topic create wide --partitions 48", login="")
        assert open_files() < files - 64
        servers.run("topic describe wide", login="")


def test_lists_show_only_the_virtual_hosts_that_a_user_may_use(node):
    admin = node.api("admin")
    for path in "vhosts/empty", "vhosts/hidden", "vhosts/used", "queues/used/jobs":
        assert admin.open("PUT", f"/api/{path}").status == 201
    node.json("user create visitor --out visitor.password")
    visitor = node.api("visitor")

    def hosts(api):
        names = api.get("/v1/exchanges")["virtual_hosts"]
        assert [it["name"] for it in json.load(api.open("GET", "/api/vhosts"))] == names
        assert [it["name"] for it in json.load(api.open("GET", "/api/definitions"))["vhosts"]] == names
        return names

    assert hosts(visitor) == []
    node.json("acl add --for visitor --allow read --queue amq.host.used.jobs")
    node.json("acl add --for visitor --allow all --queue amq.host.empty. --prefixed")
    assert hosts(visitor) == ["empty", "used"]
    assert hosts(admin) == ["/", "empty", "hidden", "used"]


def test_names_that_differ_in_backslashes_have_their_own_metrics(node):
    node.create_topic("measured")
    names = [r"a\b", r"a\\b", 'a"b', r"a\"b"]
    for name in names:
        node.run(f"group reset {name} --topic measured --to-offset 0")
        node.run(f"queue create {name} --topic measured")
    labels = [f"{kind}={json.dumps(name)}" for kind in ("group", "queue") for name in names]

    def has_all():
        page = node.page(1, "/metrics", node_dir="certs/node-1")[1]
        return all(it in page for it in labels)

    wait_for(has_all, labels)
