"""Tests the guards of Service Bus at feature level 13, where a send applies the rules and the forwarding."""

# pytest finds the imported tests and fixtures by their names.
# ruff: noqa: F401, F811

import json
from types import SimpleNamespace

import amqp1
import pytest
from amqp1 import ACCEPTED, BATCH, TRUE, batch, described, message, text, uint
from azure.core.exceptions import HttpResponseError
from old_data.later_state import bus_address
from old_data.nodes import ADMIN, Nodes
from old_data.tiered_state import TIER
from secured import PROGRAM, wait_for
from servicebus_helpers import without_client_pauses
from signing import run
from test_old_data import unpack
from test_servicebus_guards import (
    SLOW,
    cap,
    check_held,
    connect,
    payments,
    root,
    set_rules,
    shop,
    subscription,
    test_action_needs_write_on_its_topic,
    test_action_of_a_reader_applies_only_in_its_own_queue,
    test_action_replaces_no_compacted_value,
    test_forwarding_and_its_rules_need_write_on_the_destination,
    test_links_share_the_parsed_rules,
    test_new_owner_of_dead_letters_resumes_no_label,
    test_reader_cannot_keep_sends_from_a_topic,
    test_short_transfers_are_stored_after_their_link_has_closed,
    test_unchecked_forwarding_outlives_the_creator_of_both_entities,
    test_unchecked_forwarding_resumes_for_an_operator_but_not_for_an_owner_of_dead_letters,
    test_unchecked_labels_need_the_permissions_of_the_creator,
    topic,
)
from test_servicebus_security import is_denied

pytestmark = pytest.mark.timeout(180)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Runs the directories of 9ec187b5 with enforced security, and describes node 1 as `Cluster` does."""
    home = tmp_path_factory.mktemp("old")
    unpack("9ec187b5", home)
    with Nodes(PROGRAM, home) as nodes:
        nodes.start(options=TIER, security="enforce")
        nodes.run(f"user key create admin --out token {ADMIN}")
        node = {"pid": nodes.processes[1].pid, "amqp": nodes.address("amqp"), "servicebus": bus_address(nodes)}
        yield SimpleNamespace(nodes={1: node}, grpc=nodes.address("grpc"), ready={"ca": str(home / "certs/ca.pem"), "token_file": home / "token"})


@pytest.fixture(scope="module")
def local_queue(cluster):
    """A wait for another node must not count as a stall of the capped one."""
    for name in (f"local-{it}" for it in range(30)):
        run(cluster, f"topic create {name} --partitions 1 --replicas 1")
        run(cluster, f"queue create {name}")
        if wait_for(lambda: json.loads(run(cluster, f"topic describe {name} --json"))["partitions"][0]["leader"]) == 1:
            return name
    raise AssertionError("node 1 gets no replica")


@pytest.fixture
def finalized():
    return False


def test_sender_needs_write_on_the_destination(root, shop, topic, payments):
    root.admin.create_subscription(topic, "s", forward_to=payments)
    shop.allow("write", f"--topic {topic}")
    assert is_denied(shop.send, topic, "a")


def test_forward_needs_its_feature_level(root, subscription, payments):
    assert "level 14" in root.command(f"queue alter {subscription}", {"forward": payments})


def test_slow_rules_are_capped(cap, connect, shop, topic):
    set_rules(shop, topic, 270, "a LIKE b", {})
    peer = connect(shop.token)
    link = peer.attach(topic)
    with cap():
        assert b"too much work" in peer.send(link, batch([SLOW] * 340), BATCH)
    assert ACCEPTED in peer.send(link, message(a=text("a"), b=text("a")))
    assert len(shop.messages(f"{topic}/subscriptions/s")) == 1


def test_slow_rules_end_with_their_link(cap, connect, shop, topic):
    set_rules(shop, topic, 270, "a LIKE b", {})
    peer = connect(shop.token)
    link = peer.attach(topic)
    with cap():
        for _ in range(100):
            peer.transfer(link, SLOW)
        peer.put(described(amqp1.DETACH, uint(link), TRUE))
        assert b"long work" in peer.expect(amqp1.DETACH)


def test_slow_rules_count_as_requests(cluster, connect, shop, topic):
    set_rules(shop, topic, 1, "a LIKE b", {})
    peer = connect(shop.token)
    link = peer.attach(topic)
    run(cluster, f"quota set --for {shop.name} --requests 1")
    assert ACCEPTED in peer.send(link, SLOW)
    with pytest.raises(HttpResponseError, match="quota"):
        shop.admin.get_namespace_properties()
