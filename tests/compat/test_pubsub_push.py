"""Checks push subscriptions against endpoints on the loopback interface."""

import base64
import json
import random
import ssl
import threading
from collections import defaultdict
from contextlib import contextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from conftest import Cluster
from google.api_core.exceptions import FailedPrecondition, InvalidArgument, MethodNotImplemented
from secured import HOST, Servers, free_ports, password_login, wait_for
from signing import kill_leader, run
from test_pubsub import Api, bodies

pytestmark = pytest.mark.filterwarnings("ignore:The return_immediately flag")


@contextmanager
def endpoint(answer=lambda body: 204, tls=None):
    """Yields a URL and its requests. `answer` returns a status, "close" or "hang"."""
    requests, ended = [], threading.Event()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            requests.append((self.path, self.headers, body))
            status = answer(body)
            if status == "hang":
                ended.wait()
            self.close_connection = isinstance(status, str)
            if not self.close_connection:
                self.wfile.write(b"HTTP/1.1 %d X\r\nLocation: /moved\r\nContent-Length: 0\r\n\r\n" % status)

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    with Server((HOST, 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http{'s' * bool(tls)}://{HOST}:{server.server_port}", requests
        finally:
            ended.set()
            server.shutdown()


def data(body):
    return base64.b64decode(json.loads(body)["message"]["data"])


@pytest.fixture
def api(cluster, name):
    return Api(cluster.nodes[1]["pubsub"], name)


def test_subscription_pushes_in_both_formats_and_returns_to_pull(cluster, api, name):
    with endpoint() as (url, requests):
        assert api.create(push_config={"push_endpoint": f"{url}?token=t"}).push_config.push_endpoint == f"{url}?token=t"
        for shown in run(cluster, "queue list"), run(cluster, f"queue describe {name}"):
            assert url in shown and "token=" not in shown
        [id] = api.publish(b"\xff", a="b")
        [(path, headers, body)] = wait_for(lambda: requests)
        time = json.loads(body)["message"]["publishTime"]
        message = dict(data="/w==", attributes={"a": "b"}, orderingKey="k", messageId=id, message_id=id, publishTime=time, publish_time=time)
        assert (path, headers["content-type"], json.loads(body)) == ("/?token=t", "application/json", {"message": message, "subscription": api.subscription})
        pytest.raises(FailedPrecondition, api.ready)

        api.subscriber.modify_push_config(subscription=api.subscription, push_config={"push_endpoint": url, "no_wrapper": {"write_metadata": True}})
        [id] = api.publish(b"bare", a="b", Host="other", broken="x\r\ny: z", **{"x-goog-pubsub-message-id": "false"})
        [(_, headers, body)] = wait_for(lambda: requests[1:])
        found = [headers.get_all(it) for it in ["a", "host", "y", "x-goog-pubsub-message-id"]]
        assert (body, found) == (b"bare", [["b"], [url.removeprefix("http://")], None, [id]])

        api.subscriber.modify_push_config(subscription=api.subscription, push_config={})
        exports = {"paths": ["push_config", "bigquery_config", "cloud_storage_config"]}
        api.subscriber.update_subscription(subscription={"name": api.subscription}, update_mask=exports)
        api.publish(b"pulled")
        assert bodies(api.pull(1)) == [b"pulled"] and len(requests) == 2
        pytest.raises(InvalidArgument, api.subscribe, push_config={"push_endpoint": url}, enable_exactly_once_delivery=True)
        pytest.raises(MethodNotImplemented, api.subscribe, push_config={"push_endpoint": url, "oidc_token": {"audience": "a"}})


def test_redirect_silence_and_errors_are_failures(cluster, api, name):
    answers = [307, "hang", "close", 500, 200]
    with endpoint(lambda _: answers.pop(0)) as (url, requests):
        api.create(push_config={"push_endpoint": url}, ack_deadline_seconds=2)
        api.publish(b"x")
        history = wait_for(lambda: "finished" in (it := run(cluster, f"queue explain {name} {name}/0/0")) and it)
        assert [it[0] for it in requests] == ["/"] * 5 and "answered 307" in history and "no answer within" in history


def test_push_needs_a_listed_host_and_the_permission_of_its_owner(tmp_path):
    with endpoint() as (url, requests), endpoint() as (unlisted, forbidden):
        options = f"--push-hosts {url.removeprefix('http://')} --pubsub-listen {HOST}:{wait_for(lambda: free_ports(1))}"
        with Servers(tmp_path, 1, options) as servers:
            servers.start_secured().create_user("shop")
            servers.run("queue create shop")
            servers.run("acl add --for shop --allow alter-configs,describe --queue shop")
            (tmp_path / "line").write_text("x\n")
            servers.run("produce shop --file line")
            for target, problem in [(unlisted, "does not list"), (url, "shop")]:
                servers.run(f"queue alter shop --set label.pubsub.push.endpoint={target}", password_login("shop"))
                count = 1 + (target == url)
                lines = wait_for(lambda count=count: [it for it in servers.read("1.log").splitlines() if "could not push" in it][count - 1 :])
                assert problem in lines[0] and not requests
            servers.run("acl add --for shop --allow read --queue shop")
            assert data(wait_for(lambda: requests)[0][2]) == b"x" and not forbidden


def test_https_endpoint_needs_a_trusted_certificate(tmp_path, monkeypatch, cluster, api, name):
    Servers(tmp_path, 1).create_certificates()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "certs/node-1/node.pem", tmp_path / "certs/node-1/node.key")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    trusting = Cluster(1)
    try:
        with endpoint(tls=tls) as (url, requests):
            for client, body in [(api, b"stranger"), (Api(trusting.nodes[1]["pubsub"], name), b"trusted")]:
                client.create(push_config={"push_endpoint": url})
                client.publish(body)
            wait_for(lambda: "push to" in run(cluster, f"queue explain {name} {name}/0/0"))
            api.subscriber.delete_subscription(subscription=api.subscription)
            assert [data(it[2]) for it in wait_for(lambda: requests)] == [b"trusted"]
    finally:
        trusting.stop()


def test_every_message_arrives_or_dies_in_order_while_the_leader_and_the_endpoint_fail():
    cluster, chance = Cluster(3), random.Random(1)
    sent = {key: [f"{key}{number:02}".encode() for number in range(30)] for key in "abcdefgh"}
    tried, accepted, dead_letters = defaultdict(list), set(), []

    def answer(body):
        tried[data(body)[:1]].append(data(body))
        status = 500 if data(body).endswith(b"7") else chance.choices([200, 503, "close", "hang"], [80, 12, 7, 1])[0]
        accepted.update([data(body)] * (status == 200))
        return status

    try:
        with endpoint(answer) as (url, _), endpoint(lambda body: dead_letters.append(data(body)) or 200) as (dead_url, _):
            api, dead = (Api(cluster.nodes[1]["pubsub"], it) for it in ["orders", "dead"])
            dead.create(push_config={"push_endpoint": dead_url}, enable_message_ordering=True, ack_deadline_seconds=2)
            policies = {"dead_letter_policy": {"dead_letter_topic": dead.topic}, "retry_policy": {"maximum_backoff": timedelta(milliseconds=20)}}
            api.create(enable_message_ordering=True, ack_deadline_seconds=2, **policies)
            for key, messages in sent.items():
                api.publish(*messages, ordering_key=key)
            api.subscriber.modify_push_config(subscription=api.subscription, push_config={"push_endpoint": url})
            wait_for(lambda: len(accepted) > 20)
            kill_leader(cluster, "orders")
            everything = {it for messages in sent.values() for it in messages}
            wait_for(lambda: accepted | set(dead_letters) == everything, tried, 120)
    finally:
        cluster.stop()
    for key, attempts in tried.items():
        died = [it for it in dead_letters if it.startswith(key)]
        assert attempts == sorted(attempts) and died == sorted(died) and len(died) >= 3
