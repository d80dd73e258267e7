"""Tests RabbitMQ's management API, virtual hosts, and backups of the topology."""

import json
import os
import signal
from contextlib import ExitStack
from urllib.parse import quote

import pytest
from conftest import Cluster
from http_api import Api
from pika.exceptions import ConnectionClosedByBroker
from secured import HTTP, wait_for
from test_amqp import Consumer, addresses, connect, drain, exists, fresh, refused
from test_amqp_sizes import single_node
from test_guards import Node

JOBS = {"name": "jobs", "type": "quorum", "arguments": {"x-queue-type": "quorum", "x-max-length": 9, "x-dead-letter-exchange": "7"}}


def call(api, method, path, body=None):
    """Returns the JSON of a response, or its status if it has none."""
    response = api.open(method, f"/api/{path}", body and json.dumps(body))
    return json.loads(response.read() or "null") if response.status in (200, 400) else response.status


def definitions(host, keys=1):
    common = {"vhost": host, "durable": True, "auto_delete": False}
    binding = {"vhost": host, "source": "events", "destination": "jobs", "destination_type": "queue", "arguments": {}}
    return {
        "users": [{"name": "guest"}],
        "global_parameters": [{"name": "cluster_name", "value": "shop"}],
        "vhosts": [{"name": host}],
        "policies": [{"name": "mirrored", "definition": {"ha-mode": "all"}}],
        "queues": [JOBS | common],
        "exchanges": [common | {"name": "events", "type": "topic", "internal": False, "arguments": {"alternate-exchange": "rest"}}],
        "bindings": [binding | {"routing_key": f"{it}.#"} for it in range(keys)],
    }


def sender(address, host):
    channel = connect(address, virtual_host=host).channel()
    channel.confirm_delivery()
    return channel


@pytest.fixture
def api(cluster):
    return Api(cluster.nodes[1]["http"])


def test_imported_definitions_route_and_are_exported_again(cluster, api):
    given = definitions("/shop eu")
    for _ in range(2):
        assert call(api, "POST", "definitions", given)["skipped"] == {"users": 1, "permissions": 0, "policies": 1, "parameters": 1}
    exported = call(api, "GET", "definitions/%2Fshop%20eu")
    assert (exported["queues"], exported["exchanges"]) == (given["queues"], given["exchanges"])
    assert exported["bindings"] == [given["bindings"][0] | {"properties_key": "0.%23"}]
    channel = sender(addresses(cluster)[-1], "/shop eu")
    channel.queue_declare("jobs", durable=True, arguments=JOBS["arguments"])
    channel.basic_qos(prefetch_count=1)
    for body in "abc":
        channel.basic_publish("events", "0.new", body)
    Consumer(channel, "jobs").until(1)
    [queue] = call(api, "GET", "queues/%2Fshop%20eu?page=1&page_size=1&name=job")["items"]
    assert [queue[it] for it in ["messages", "messages_ready", "messages_unacknowledged", "consumers"]] == [3, 2, 1, 1]


def test_import_names_what_it_refuses_and_changes_nothing(api):
    for more, text in [
        ({"policies": [{"name": "far", "pattern": "", "definition": {"federation-upstream": "x"}}]}, "'far': Duramen does not support the key"),
        ({"queues": [{"name": "log", "arguments": {"x-queue-type": "stream", "x-expires": 1}}]}, "queue 'log'"),
    ]:
        assert text in call(api, "POST", "definitions", definitions("refused") | more)["reason"]
    assert call(api, "GET", "vhosts/refused") == 404


def test_import_of_a_form_says_how_to_send_the_file(api):
    form = '--edge\r\nContent-Disposition: form-data; name="file"\r\n\r\n{}\r\n--edge--\r\n'
    for body, reason in [(form, "--data-binary"), ("---\nqueues: []\n", "invalid JSON")]:
        response = api.open("POST", "/api/definitions", body)
        assert response.status == 400
        assert reason in json.load(response)["reason"]


def test_lists_are_filtered_and_sorted(cluster, api):
    call(api, "PUT", "vhosts/lists")
    channel = sender(addresses(cluster)[0], "lists")
    for name, count in {"jobs.1": 2, "Jobs.2": 3, "old-jobs": 1, "jobsX1": 0}.items():
        channel.queue_declare(name)
        for _ in range(count):
            channel.basic_publish("", name, "m")

    def names(query):
        return [it["name"] for it in call(api, "GET", f"queues/lists?page=1&{query}")["items"]]

    assert names("use_regex=true&name=%5Ejobs%5C..*") == ["Jobs.2", "jobs.1"]
    assert names("name=JOBS.1") == ["jobs.1"]
    assert names("sort=messages&sort_reverse=true&page_size=3") == ["Jobs.2", "jobs.1", "old-jobs"]
    assert names("sort=name&sort_reverse=true&page_size=1") == ["old-jobs"]
    assert call(api, "GET", "exchanges/lists?page=1&use_regex=true&name=fan.*t")["filtered_count"] == 1
    for query in "page=1&use_regex=true&name=(", "page=1&use_regex=true&name=%5Cw%7B999%7D%7B999%7D", "page=first":
        assert call(api, "GET", f"queues/lists?{query}")["error"] == "bad_request"


def test_each_node_reports_the_rates_of_a_queue(cluster, name):
    """An autoscaler takes a missing rate for 0."""
    channel = sender(addresses(cluster)[0], "/")
    channel.queue_declare(name)

    def has_rates(node):
        channel.basic_publish("", name, "m")
        channel.basic_get(name, auto_ack=True)
        stats = call(Api(node["http"]), "GET", f"queues/%2F/{name}")["message_stats"]
        return all(stats.get(f"{it}_details", {}).get("rate") for it in ["publish", "deliver_get", "ack"])

    wait_for(lambda: all(map(has_rates, cluster.nodes.values())))


def test_health_probes_pass(cluster, api):
    for check in "alarms", "local-alarms", "virtual-hosts", "ready-to-serve-clients", "protocol-listener/amqp":
        assert call(api, "GET", f"health/checks/{check}") == {"status": "ok"}
    assert call(api, "GET", "health/checks/protocol-listener/mqtt") == 404
    assert [it["running"] for it in call(api, "GET", "nodes")] == [True] * len(cluster.nodes)


def test_every_node_lists_and_closes_the_clients_of_all():
    with ExitStack() as cleanup:
        cluster = Cluster(3)
        cleanup.callback(cluster.stop)
        api = Api(cluster.nodes[1]["http"])
        call(api, "PUT", "vhosts/seen")
        call(api, "PUT", "queues/seen/jobs")
        channels = [sender(address, "seen") for address in addresses(cluster)]
        for place, channel in enumerate(channels):
            channel.basic_qos(prefetch_count=place + 1)
            channel.basic_consume("jobs", print, consumer_tag=f"w{place}")
        consumers = call(api, "GET", "consumers/seen?sort=consumer_tag")
        assert [(it["consumer_tag"], it["prefetch_count"], it["queue"]["name"]) for it in consumers] == [(f"w{it}", it + 1, "jobs") for it in range(3)]
        assert call(api, "GET", "consumers/%2F") == []
        assert call(api, "GET", "consumers/missing") == 404
        channels[0].basic_cancel("w0")
        channels[1].close()
        channels[0].basic_publish("", "jobs", b"held")
        last = f"connections/{consumers[2]['channel_details']['connection_name']}"
        wait_for(lambda: call(api, "GET", f"{last}/channels")[0]["messages_unacknowledged"] == 1, "no delivery")
        assert [it["consumer_count"] for it in call(api, "GET", "channels?sort=node")] == [0, 1]
        assert [it["channels"] for it in call(api, "GET", "vhosts/seen/connections?sort=node")] == [1, 0, 1]
        assert call(api, "GET", f"channels/{quote(consumers[2]['channel_details']['name'])}")["prefetch_count"] == 3
        silent = cluster.nodes[2]["pid"]
        os.kill(silent, signal.SIGSTOP)
        cleanup.callback(os.kill, silent, signal.SIGCONT)
        assert [call(api, it, last) for it in ["DELETE", "DELETE", "GET"]] == [204, 404, 404]
        assert call(api, "GET", f"{last}/channels") == 404
        with pytest.raises(ConnectionClosedByBroker):
            channels[2].connection.sleep(30)


def test_connection_of_a_frozen_node_is_not_reported_as_gone():
    with ExitStack() as cleanup:
        cluster = Cluster(3)
        cleanup.callback(cluster.stop)
        api = Api(cluster.nodes[1]["http"])
        _client = connect(cluster.nodes[2]["amqp"], heartbeat=0)
        (listed,) = call(api, "GET", "connections")
        frozen = cluster.nodes[2]["pid"]
        os.kill(frozen, signal.SIGSTOP)
        cleanup.callback(os.kill, frozen, signal.SIGCONT)
        wait_for(lambda: call(api, "GET", "connections") == [], "the node still counts as running")
        response = api.open("DELETE", f"/api/connections/{listed['name']}")
        assert response.status == 503
        assert b"node 2: it has not answered" in response.read()


def test_objects_are_created_and_deleted(api):
    bindings = "bindings/%2F/e/made/q/made"
    assert [call(api, "PUT", f"{it}/%2F/made", {"type": "direct"}) for it in ["exchanges", "queues"] * 2] == [201, 201, 204, 204]
    assert call(api, "POST", bindings, {"routing_key": "k"}) == 201
    assert [it["source"] for it in call(api, "GET", "queues/%2F/made/bindings")] == ["", "made"]
    assert "in use" in call(api, "DELETE", "exchanges/%2F/made?if-unused=true")["reason"]
    assert "in use" in call(api, "DELETE", "exchanges/%2F/made?if-unused=True")["reason"]
    for unclear in "=yes", "=", "":
        assert "true or false" in call(api, "DELETE", f"queues/%2F/made?if-empty{unclear}")["reason"]
    paths = [f"{bindings}/k", "queues/%2F/made/contents", "queues/%2F/made", "exchanges/%2F/made"]
    assert [call(api, "DELETE", it) for it in paths * 2] == [204] * 4 + [404] * 4
    assert call(api, "GET", "overview")["rabbitmq_version"] == "4.2.0"
    assert {"name": "stream_queue", "state": "enabled"} in call(api, "GET", "feature-flags")


def test_virtual_hosts_are_separate_and_end_with_all_that_they_have(cluster, api):
    assert call(api, "PUT", "vhosts/test") == 201
    own, default = (sender(addresses(cluster)[-1], host) for host in ["test", "/"])
    for channel in own, default:
        channel.queue_declare("same")
        channel.queue_declare("wait", arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "amq.fanout"})
        channel.queue_bind("same", "amq.fanout")
    own.basic_publish("", "wait", "own")
    default.basic_publish("", "amq.host.test.same", "foreign")
    assert (wait_for(lambda: drain(own, "same")), drain(default, "same"), exists(default, "amq.host.test.same")) == (["own"], [], False)
    assert call(api, "DELETE", "vhosts/test") == 204
    with pytest.raises(ConnectionClosedByBroker, match="virtual host"):
        wait_for(own.connection.process_data_events)
    assert (call(api, "PUT", "vhosts/test"), call(api, "GET", "bindings/test")) == (201, [])


def test_restore_adds_the_topology_once(tmp_path):
    with single_node(tmp_path / "old") as (old, _), single_node(tmp_path / "new") as (new, address):
        old.start([1], "off"), new.start([1], "off")
        before, after = (Api(it.addresses(HTTP)) for it in (old, new))
        # More than one page.
        call(before, "POST", "definitions", definitions("s" * 100, keys=1500))
        old.run(f"backup {tmp_path}/backup", login="")
        new.run(f"restore {tmp_path}/backup", login="")
        assert call(after, "GET", "definitions") == call(before, "GET", "definitions")
        sender(address, "s" * 100).queue_unbind("jobs", "events", "7.#")
        new.run(f"restore {tmp_path}/backup", login="")
        assert len(call(after, "GET", "definitions")["bindings"]) == 1499


def test_permissions_for_a_prefix_cover_a_virtual_host(tmp_path):
    with Node(tmp_path).start_secured() as node:
        node.tenant("amq.host.shop")
        admin, shop = node.api("admin"), node.api("amq.host.shop")
        for host in "shop", "bank":
            call(admin, "POST", "definitions", definitions(host))
        assert {it["vhost"] for kind in ["queues", "exchanges", "bindings"] for it in call(shop, "GET", kind)} == {"shop"}
        assert call(shop, "PUT", "queues/shop/more") == 201
        denied = ["PUT vhosts/new", "DELETE vhosts/shop", "POST definitions", "GET queues/bank/jobs", "DELETE exchanges/bank/events"]
        denied += ["GET connections", "DELETE connections/1-0", "GET channels", "GET vhosts/shop/channels", "GET consumers", "GET consumers/shop"]
        assert [call(shop, *it.split()) for it in denied] == [401] * len(denied)
        with refused(403):
            fresh(node.channel("amq.host.shop")).queue_declare("", exclusive=True)
