"""Changes the security of a cluster while clients run, and prints what each client saw."""

import contextlib
import shutil
import ssl
import time

import pytest
from applications import RATE, Kafka, Native
from secured import ADMIN, HOST, KAFKA, PATIENCE, Servers, password_login, wait_for


@pytest.fixture
def servers(tmp_path):
    with Servers(tmp_path, 3) as servers:
        yield servers


@pytest.fixture
def applications(servers):
    with contextlib.closing(Kafka(servers)) as kafka, contextlib.closing(Native(servers)) as native:
        yield kafka, native


@contextlib.contextmanager
def step(title, applications):
    """After the step, each application must read a new record."""
    started = time.monotonic()
    yield
    for application, number in [(it, it.sent + 1) for it in applications]:
        wait_for(lambda: number in application.read, application)
    print(f"\n{title}: {time.monotonic() - started:.1f} s", *applications, sep="\n  ", end="")
    for application in applications:
        application.errors.clear()


def check_stored_once(servers, applications):
    for application in applications:
        stored = servers.run(f"consume {application.name}", password_login(application.name))
        assert stored.split() == [str(number) for number in range(application.sent)]
    print(f"\n{sum(it.sent for it in applications)} records were read, and are stored once and in order")


def wait_for_certificates(servers):
    """Waits until each node presents the certificate in its directory."""
    for node in servers.ids:
        expected = servers.read(f"certs/node-{node}/node.pem")
        wait_for(lambda: ssl.get_server_certificate((HOST, servers.port(node, KAFKA))).strip() in expected)


def replace_ca(servers):
    def install(*files):
        for node in servers.ids:
            for file in files:
                shutil.copy(servers.home / file.format(node), servers.home / f"certs/node-{node}")

    def statuses(ca):
        return {servers.page(node, "/metrics", node_dir=f"{ca}/node-1")[0] for node in servers.ids}

    shutil.copytree(servers.home / "certs", servers.home / "old")
    install("ca.pem")
    wait_for(lambda: statuses("new") == statuses("old") == {200})
    install("new/node-{}/node.pem", "new/node-{}/node.key")
    wait_for_certificates(servers)
    install("new/ca.pem")
    wait_for(lambda: statuses("old") == {None})


def test_clients_continue_while_credentials_and_permissions_change(servers, applications):
    kafka, native = applications
    servers.start_secured().create_certificates("new")
    with step("start", applications):
        for application in applications:
            servers.create_user(application.name)
            servers.create_topic(application.name)
            application.start(is_secured=True)
    with step("certificates renewed", applications):
        servers.create_certificates()
        wait_for_certificates(servers)
        assert not kafka.errors
    with step("CA replaced", applications):
        replace_ca(servers)
    with step("passwords changed", applications):
        for it in applications:
            servers.run(f"user rotate {it.name} --out {it.name}.password")
        for name in ["producer", "consumer"]:
            kafka.wait_for_error(name, "_AUTHENTICATION")
        kafka.producer.set_sasl_credentials(kafka.name, servers.read("kafka.password"))
        kafka.new_passwords.append(servers.read("kafka.password"))
    with step("permission to read withdrawn and granted again", applications):
        acls = [f"--for {it.name} --allow read --topic {it.name}" for it in applications]
        for acl in acls:
            servers.run(f"acl remove {acl}")
        removed = time.monotonic()
        kafka.wait_for_error("consumer", "TOPIC_AUTHORIZATION_FAILED")
        native.wait_for_error("consumer", "no permission")
        assert native.consumer.wait(PATIENCE) == 1
        print(f"\nboth consumers were stopped after {time.monotonic() - removed:.1f} s", end="")
        hidden = kafka.sent + 1
        wait_for(lambda: len(kafka.results) > hidden + RATE, kafka)
        assert max(kafka.read) < hidden
        for acl in acls:
            servers.run(f"acl add {acl}")
        native.start_consumer()
    with step("administrator locked out and let in again", applications):
        servers.run("user rotate admin --out lost.password")
        assert "password is wrong" in servers.run("user list", code=1)
        node = "--tls-ca ca.pem --tls-cert certs/node-1/node.pem --tls-key certs/node-1/node.key"
        servers.run("user rotate admin --out admin.password", node)
        assert servers.json("user whoami")["admin"]
    for application in applications:
        application.stop()
    check_stored_once(servers, applications)


def restart_each(servers, applications, mode, login):
    def is_in_sync(topic):
        return len(servers.json(f"topic describe {topic}", login)["partitions"][0]["in_sync"]) == 3

    for node in servers.ids:
        with step(f"node {node} restarted with {mode}", applications):
            servers.stop([node])
            servers.start([node], mode)
            wait_for(lambda: all(is_in_sync(it.name) for it in applications))


def test_running_cluster_is_secured_without_losing_a_record_or_a_client(servers, applications):
    servers.start(servers.ids, "off")
    with step("start without security", applications):
        for application in applications:
            servers.create_topic(application.name, login="")
            application.start(is_secured=False)
    servers.create_certificates()
    restart_each(servers, applications, "permissive", login="")
    assert "tolerated" in {it["event"] for it in servers.audit()}
    servers.run("user create thief --admin", login="", code=1)
    servers.create_administrator()
    servers.run("user create thief --admin", "--tls-ca ca.pem --token-file setup-token", code=1)
    with step("clients restarted with passwords", applications):
        for application in applications:
            servers.create_user(application.name)
            application.stop()
            application.start(is_secured=True)
    restart_each(servers, applications, "enforce", ADMIN)
    assert "TLS" in servers.run("topic list", login="", code=1)
    for application in applications:
        application.stop()
    # Operators wait for these events to stop before they enforce.
    assert [it for it in servers.audit() if it["event"] == "tolerated" and it["user"] in ["kafka", "native"]] == []

    servers.run("quota set --for kafka --requests 5000")
    servers.run("user key create admin --out admin.key")
    before = {it: servers.json(f"{it} list") for it in ["user", "acl", "quota"]}
    servers.stop(servers.ids)
    shutil.rmtree(servers.home / "data-3")
    servers.start(servers.ids)
    assert {it: servers.json(f"{it} list") for it in before} == before
    assert servers.page(3, "/metrics", token=servers.read("admin.key"))[0] == 200
    check_stored_once(servers, applications)
    assert not (servers.home / "data-3/setup-token").exists()
