"""Tests the addresses of RabbitMQ over AMQP 1.0, against queues and exchanges that pika has declared."""

import time
from contextlib import closing

import pytest
from amqp1 import ACCEPTED, DETACH, DISPOSITION, FALSE, NULL, TRANSFER, TRUE, Peer, binary, described, mapped, message, section, symbol, text, uint
from conftest import Cluster
from pika import BasicProperties
from secured import wait_for
from signing import create_key, run
from test_amqp import addresses, drain, duramen, fresh, ready, refused, sender  # noqa: F401
from test_amqp_management import api, call  # noqa: F401
from test_amqp_management import sender as open_channel
from test_dead_exchange import arrived
from test_guards import dead_letters_to

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811
RELEASED = b"\x00\x53\x26"
BODY = section(0x75, binary(b"body"))


@pytest.fixture
def peer(cluster):
    with closing(Peer(cluster)) as opened:
        yield opened


def to(address):
    return described(0x73, NULL, NULL, text(address)) + BODY


def test_messages_are_routed_and_answered_as_in_rabbitmq(peer, sender, name):
    queue = f"{name}/Jobs"
    sender.queue_declare(queue, arguments={"x-max-length": 3, "x-overflow": "reject-publish"})
    sender.queue_bind(queue, "amq.direct", name)
    anonymous = peer.attach(None)
    assert RELEASED in peer.send(anonymous, to(f"/exchanges/amq.direct/{name}.other"))
    assert b"amqp:not-found" in peer.send(anonymous, to(f"/exchanges/{name}"))
    assert b"amqp:not-allowed" in peer.send(anonymous, BODY)
    for address in f"/queues/{name}%2FJobs", f"/exchanges/amq.direct/{name}":
        assert ACCEPTED in peer.send(peer.attach(address, name=address), BODY)
    assert ACCEPTED in peer.send(anonymous, to(f"/queues/{name}%2FJobs"))
    assert b"a queue is full" in peer.send(anonymous, to(f"/queues/{name}%2FJobs"))
    assert drain(sender, queue) == ["body"] * 3


def test_both_versions_see_the_properties(peer, sender, name):
    sender.queue_declare(name)
    sender.queue_bind(name, "amq.headers", arguments={"for": name, "size": 7})
    link = peer.attach("/exchanges/amq.headers")
    assert RELEASED in peer.send(link, message(**{"for": text(name), "size": uint(8)}))
    head = described(0x70, TRUE, b"\x50\x09", uint(60_000)) + described(0x73, NULL, NULL, NULL, text("the subject"), text("/queues/back"))
    for _ in range(2):
        assert ACCEPTED in peer.send(link, head + section(0x74, mapped({"for": text(name), "size": uint(7)})) + BODY)
    method, got, body = sender.basic_get(name, auto_ack=True)
    assert (method.exchange, got.priority, got.expiration, got.reply_to, got.message_id) == ("amq.headers", 9, "60000", "back", None)
    assert (got.headers["size"], body) == (7, b"body")
    peer.give_credit(peer.attach(f"/queues/{name}", receives=True, name="in"), 1)
    transfer = peer.expect(TRANSFER)
    assert b"the subject" in transfer and b"size\x52\x07" in transfer


def test_receiver_keeps_a_message_beyond_its_lease_and_then_dead_letters_it(cluster, peer, sender, name):
    sender.queue_declare(f"{name}.dead")
    sender.queue_declare(name, arguments=dead_letters_to(f"{name}.dead"))
    duramen(cluster, f"queue alter {name} --set lease=3s")
    sender.basic_publish("", name, "slow")
    peer.give_credit(peer.attach(f"/queues/{name}", receives=True), 1)
    assert b"slow" in peer.expect(TRANSFER)
    end = time.monotonic() + 4
    while time.monotonic() < end:
        assert ready(sender, name) == 0
    peer.put(described(DISPOSITION, TRUE, uint(0), NULL, TRUE, described(0x27, NULL, TRUE)))
    assert arrived(sender, f"{name}.dead") == ["slow"]


def test_lost_connection_counts_against_the_delivery_limit(cluster, sender, name):
    for queue in f"{name}.dead", f"queues/{name}":
        sender.queue_declare(queue)
    sender.queue_declare(name, arguments=dead_letters_to(f"{name}.dead", **{"x-delivery-limit": 1}))
    sender.basic_publish("", name, "poison")
    for _ in range(2):
        with closing(Peer(cluster)) as crashing:
            crashing.give_credit(crashing.attach(f"/queues/{name}", receives=True), 1)
            assert b"poison" in crashing.expect(TRANSFER)
    assert arrived(sender, f"{name}.dead") == ["poison"]


def test_lost_connection_counts_against_a_limit_that_is_newer_than_its_link(cluster, sender, name):
    sender.queue_declare(f"{name}.dead")
    sender.queue_declare(name, arguments=dead_letters_to(f"{name}.dead"))
    sender.basic_publish("", name, "poison")
    with closing(Peer(cluster)) as crashing:
        crashing.give_credit(crashing.attach(f"/queues/{name}", receives=True), 1)
        assert b"poison" in crashing.expect(TRANSFER)
        run(cluster, f"queue alter {name} --set max.deliveries=1")
    assert arrived(sender, f"{name}.dead") == ["poison"]


def test_addresses_need_the_permissions_of_the_older_protocol(request, tmp_path):
    secured = Cluster(1, "--secure")
    request.addfinalizer(secured.stop)
    for line in "queue create jobs", "user create guest --no-password":
        run(secured, line)
    with closing(Peer(secured, create_key(secured, "guest", tmp_path / "key", "")[1])) as guest:
        anonymous = guest.attach(None)
        for address in "/queues/jobs", "/exchanges/amq.direct/jobs":
            assert b"amqp:unauthorized-access" in guest.send(anonymous, to(address))
        for address in "/queues/jobs", "/queues/missing":
            assert b"amqp:unauthorized-access" in guest.send(guest.attach(address, name=address), BODY)
        with pytest.raises(ConnectionError, match="unauthorized"):
            guest.attach("/queues/jobs", receives=True, name="in")
            guest.expect(TRANSFER)
        run(secured, "acl add --for guest --allow write --topic jobs")
        assert ACCEPTED in guest.send(anonymous, to("/queues/jobs"))


def test_hostname_selects_the_virtual_host(cluster, api, peer, name):
    call(api, "PUT", f"vhosts/{name}")
    channel = open_channel(addresses(cluster)[0], name)
    channel.queue_declare(name)
    channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
    with closing(Peer(cluster)) as lost, pytest.raises(ConnectionError, match="no queue"):
        lost.attach(f"/queues/{name}")
    with closing(Peer(cluster, hostname=text("vhost:missing"))) as lost, pytest.raises(ConnectionError, match="no virtual host"):
        lost.attach("/exchanges/amq.topic")
    with pytest.raises(ConnectionError, match="not-found"):
        peer.attach(f"/queues/{name}", receives=True, name="in")
        peer.expect(TRANSFER)
    with closing(Peer(cluster, hostname=text(f"vhost:{name}"))) as own:
        assert ACCEPTED in own.send(own.attach(f"/queues/{name}"), BODY)
        assert drain(channel, name) == ["body"]
        with pytest.raises(ConnectionError, match="stream"):
            own.attach("/queues/log", receives=True, name="in")
            own.expect(TRANSFER)


def test_plain_name_stays_in_its_virtual_host(cluster, api, sender, name):
    call(api, "PUT", f"vhosts/{name}")
    tenant = open_channel(addresses(cluster)[0], name)
    for channel in sender, tenant:
        channel.queue_declare(name)
    sender.basic_publish("", name, "of the default host")
    with closing(Peer(cluster, hostname=text(f"vhost:{name}"))) as own:
        assert ACCEPTED in own.send(own.attach(name), BODY)
        own.give_credit(own.attach(name, receives=True, name="in"), 1)
        assert own.expect(TRANSFER).endswith(b"body")
    assert drain(sender, name) == ["of the default host"]


def test_outcome_after_a_detach_gets_no_false_answer(peer, sender, name):
    sender.queue_declare(name)
    sender.basic_publish("", name, "locked")
    link = peer.attach(name, receives=True)
    peer.give_credit(link, 1)
    peer.expect(TRANSFER)
    peer.put(described(DETACH, uint(link)))
    peer.expect(DETACH)
    for delivery in 0, 7:
        peer.put(described(DISPOSITION, TRUE, uint(delivery), NULL, FALSE, ACCEPTED + b"\x45"))
    assert b"\x52\x07" in peer.expect(DISPOSITION)


def test_older_addresses_reach_their_queue(peer, sender, name):
    sender.queue_declare(name)
    sender.queue_bind(name, "amq.topic", name)
    for address in f"/queue/{name}", f"/amq/queue/{name}", f"/topic/{name}", f"/exchange/amq.topic/{name}":
        assert ACCEPTED in peer.send(peer.attach(address, name=address), BODY)
    assert ACCEPTED in peer.send(peer.attach("/exchange/amq.topic"), described(0x73, NULL, NULL, NULL, text(name)) + BODY)
    assert drain(sender, name) == ["body"] * 5


def test_older_address_that_nothing_uses_stays_the_path_of_an_entity(peer, name):
    for address in f"/queue/{name}", f"/exchange/{name}":
        assert ACCEPTED in peer.send(peer.attach(address, name=address), BODY)
        peer.give_credit(peer.attach(address[1:], receives=True, name=address[1:]), 1)
        assert peer.expect(TRANSFER).endswith(b"body")


def test_property_survives_an_annotation_of_the_same_name(peer, sender, name):
    sender.queue_declare(name)
    annotations = section(0x72, mapped({"x-kind": text("annotated")}, key=symbol))
    properties = section(0x74, mapped({"x-kind": text("applied")}))
    assert ACCEPTED in peer.send(peer.attach(f"/queues/{name}"), annotations + properties + BODY)
    peer.give_credit(peer.attach(f"/queues/{name}", receives=True, name="in"), 1)
    transfer = peer.expect(TRANSFER)
    assert b"annotated" in transfer and b"applied" in transfer


def test_receiver_is_a_consumer(cluster, api, sender, name):
    sender.queue_declare(name, auto_delete=True)
    with closing(Peer(cluster)) as peer:
        peer.attach(f"/queues/{name}", receives=True)
        assert sender.queue_declare(name, passive=True).method.consumer_count == 1
        with refused(406, "in use"):
            fresh(sender).queue_delete(name, if_unused=True)
    wait_for(lambda: call(api, "GET", f"queues/%2F/{name}") == 404)


def test_release_counts_against_the_delivery_limit(peer, sender, name):
    sender.queue_declare(f"{name}.dead")
    sender.queue_declare(name, arguments=dead_letters_to(f"{name}.dead", **{"x-delivery-limit": 1}))
    sender.basic_publish("", name, "poison")
    peer.give_credit(peer.attach(f"/queues/{name}", receives=True), 2)
    for delivery in range(2):
        peer.expect(TRANSFER)
        peer.put(described(DISPOSITION, TRUE, uint(delivery), NULL, TRUE, described(0x26)))
    wait_for(lambda: ready(sender, f"{name}.dead") == 1)
    peer.give_credit(peer.attach(f"/queues/{name}.dead", receives=True, name="dead"), 1)
    transfer = peer.expect(TRANSFER)
    assert b"x-opt-deaths" in transfer and b"delivery_limit" in transfer


def test_request_of_the_older_version_can_be_answered(peer, sender, name):
    sender.queue_declare(name)
    sender.queue_bind(name, "amq.direct", "the key")
    sent = BasicProperties(reply_to="my/replies", content_encoding="gzip", type="order", priority=3, timestamp=1_700_000_000, headers={"n": 5})
    sender.basic_publish("amq.direct", "the key", "request", sent)
    peer.give_credit(peer.attach(f"/queues/{name}", receives=True), 1)
    transfer = peer.expect(TRANSFER)
    time_ms = (1_700_000_000_000).to_bytes(8, "big")
    for part in b"/queues/my%2Freplies", b"gzip", b"x-basic-type\xa1\x05order", b"x-routing-key\xa1\x07the key", b"\x50\x03", time_ms, b"n\x55\x05":
        assert part in transfer

    reply = described(0x73, *[NULL] * 7, symbol("gzip"), NULL, b"\x83" + time_ms) + BODY
    sender.queue_declare(f"{name}.replies")
    assert ACCEPTED in peer.send(peer.attach(f"/queues/{name}.replies", name="out"), reply)
    _, got, _ = sender.basic_get(f"{name}.replies")
    assert (got.content_encoding, got.timestamp) == ("gzip", 1_700_000_000)
