"""Transactions of Service Bus, with the frames that the client for .NET sends. Python's client has no transactions."""

import re
import time
from contextlib import closing

import pytest
from amqp1 import (
    ACCEPTED,
    ATTACH,
    DISPOSITION,
    FALSE,
    FLOW,
    NULL,
    TRANSFER,
    TRUE,
    Peer,
    binary,
    described,
    listed,
    mapped,
    message,
    request,
    section,
    symbol,
    text,
    timestamp,
    uint,
)
from azure.servicebus import ServiceBusMessageState
from servicebus_helpers import texts, without_client_pauses  # noqa: F401
from test_servicebus_guards import cluster, connect, root, shop, topic  # noqa: F401

pytestmark = pytest.mark.timeout(90)
DECLARED, TRANSACTIONAL = b"\x00\x53\x33", b"\x00\x53\x34"


def attach_coordinator(peer):
    peer.put(described(ATTACH, text("coordinator"), uint(peer.links), FALSE, NULL, NULL, described(0x28), described(0x30)))
    peer.expect(FLOW)
    peer.links += 1
    return peer.links - 1


def declare(peer, coordinator):
    answer = peer.send(coordinator, section(0x77, described(0x31)))
    assert DECLARED in answer, answer
    return binary(answer[-8:])


def discharge(peer, coordinator, transaction, fail):
    return peer.send(coordinator, section(0x77, described(0x32, transaction, TRUE if fail else FALSE)))


def end(peer, coordinator, transaction, fail=False):
    """Returns the answer to a discharge. A commit first settles its deliveries, in the role of their sender."""
    answer = discharge(peer, coordinator, transaction, fail)
    while answer[6:7] == FALSE:
        answer = peer.expect(DISPOSITION)
    assert answer[6:7] == TRUE, answer
    return answer


def settle(peer, delivery, outcome, transaction=None):
    """Returns the answer."""
    state = described(0x34, transaction, outcome) if transaction else outcome
    peer.put(described(DISPOSITION, TRUE, uint(delivery), NULL, FALSE, state))
    return peer.expect(DISPOSITION)


def complete(peer, transaction=None, delivery=0):
    return settle(peer, delivery, described(0x24), transaction)


def lock(peer, queue, count=1, session=None):
    """Receives some messages, and returns their frames."""
    peer.give_credit(peer.attach(queue, receives=True, session=session), count)
    return [peer.expect(TRANSFER) for _ in range(count)]


def manage(peer, entity, transaction, operation, body):
    """Returns the reply to a request."""
    requests = peer.attach(f"{entity}/$management")
    peer.give_credit(peer.attach(f"{entity}/$management", receives=True), 1)
    peer.transfer(requests, request(mapped(body), operation=text(f"com.microsoft:{operation}")), transaction=transaction)
    return peer.expect(TRANSFER)


def schedule(peer, entity, transaction):
    annotations = mapped({"x-opt-scheduled-enqueue-time": timestamp(time.time() + 3600)}, symbol)
    scheduled = mapped({"message": binary(section(0x72, annotations) + message())})
    return manage(peer, entity, transaction, "schedule-message", {"messages": listed(scheduled)})


def is_settled(disposition):
    """The fields of the first delivery are the role, its id, no last id, and the flag."""
    return re.search(rb"\x42\x43\x40([\x40-\x42])", disposition)[1] == TRUE


@pytest.fixture
def holder(cluster, root, name):  # noqa: F811
    """A connection that has locked the only message of a queue."""
    root.admin.create_queue(name)
    root.send(name, "book")
    with closing(Peer(cluster, root.token)) as peer:
        lock(peer, name)
        yield peer


def test_message_stays_locked_after_a_rollback(holder, root, name):  # noqa: F811
    coordinator = attach_coordinator(holder)
    transaction = declare(holder, coordinator)
    enlisted = complete(holder, transaction)
    assert TRANSACTIONAL in enlisted and not is_settled(enlisted)
    assert ACCEPTED in discharge(holder, coordinator, transaction, fail=True)
    assert ACCEPTED in complete(holder)
    assert root.messages(name) == []


def test_commit_settles_the_delivery(holder, root, name):  # noqa: F811
    coordinator = attach_coordinator(holder)
    transaction = declare(holder, coordinator)
    complete(holder, transaction)
    assert is_settled(discharge(holder, coordinator, transaction, fail=False))
    assert ACCEPTED in holder.expect(DISPOSITION)
    assert root.messages(name) == []


def test_transaction_may_begin_before_the_first_token(cluster, root, name):  # noqa: F811
    root.admin.create_queue(name)
    with closing(Peer(cluster)) as peer:
        coordinator = attach_coordinator(peer)
        declare(peer, coordinator)
        with pytest.raises(ConnectionError, match="unauthorized"):
            peer.send(peer.attach(name), message())


@pytest.mark.parametrize("fail", [False, True])
def test_settlements_state_and_scheduled_send_share_one_fate(root, connect, name, fail):  # noqa: F811
    root.admin.create_queue(name, requires_session=True)
    timeouts = root.admin.create_queue(f"{name}-timeouts").name
    root.send(name, "first", "second", "bad", session_id="cart")
    peer = connect(root.token)
    lock(peer, name, 3, session="cart")
    coordinator = attach_coordinator(peer)
    transaction = declare(peer, coordinator)
    complete(peer, transaction, delivery=1)
    complete(peer, transaction, delivery=0)
    settle(peer, 2, described(0x25), transaction)
    assert b"OK" in manage(peer, name, transaction, "set-session-state", {"session-id": text("cart"), "session-state": binary(b"paid")})
    assert b"sequence-numbers" in schedule(peer, timeouts, transaction)
    assert root.messages(timeouts) == []

    assert ACCEPTED in end(peer, coordinator, transaction, fail)
    assert (b"paid" in manage(peer, name, None, "get-session-state", {"session-id": text("cart")})) != fail
    scheduled, dead = root.messages(timeouts, not fail), root.messages(f"{name}/$deadletterqueue", not fail)
    assert [it.state for it in scheduled] == ([] if fail else [ServiceBusMessageState.SCHEDULED])
    assert texts(dead) == ([] if fail else ["bad"])
    assert root.admin.get_queue_runtime_properties(name).active_message_count == (3 if fail else 0)


def test_forbidden_send_keeps_all_messages_locked(root, shop, connect, topic):  # noqa: F811
    inbox = root.admin.create_queue(f"{topic}_inbox").name
    root.send(inbox, "first", "second")
    shop.allow("write", f"--topic {topic}")
    peer = connect(shop.token)
    lock(peer, inbox, 2)
    coordinator = attach_coordinator(peer)
    transaction = declare(peer, coordinator)
    peer.send(peer.attach(topic), message(), transaction=transaction)
    for delivery in range(2):
        complete(peer, transaction, delivery)
    assert root.command(f"acl add --for {shop.name} --deny write --topic {topic}") is None
    assert b"unauthorized" in discharge(peer, coordinator, transaction, fail=False)
    assert ACCEPTED in complete(peer, delivery=1)
    assert texts(root.messages(inbox)) == ["first"]


def test_settlements_in_two_entities_are_refused(holder, root, name):  # noqa: F811
    other = root.admin.create_queue(f"{name}-other").name
    root.send(other, "pen")
    lock(holder, other)
    coordinator = attach_coordinator(holder)
    transaction = declare(holder, coordinator)
    for delivery in range(2):
        complete(holder, transaction, delivery)
    assert b"not-implemented" in discharge(holder, coordinator, transaction, fail=False)
    assert texts(root.messages(name) + root.messages(other)) == ["book", "pen"]


@pytest.mark.parametrize("completes", [False, True])
def test_copies_for_subscribers_do_not_count_against_a_transaction(holder, root, topic, completes):  # noqa: F811
    endpoints = [root.admin.create_queue(f"{topic}-{it}").name for it in range(6)]
    for endpoint in endpoints:
        root.admin.create_subscription(topic, endpoint, forward_to=endpoint)
    coordinator = attach_coordinator(holder)
    transaction = declare(holder, coordinator)
    holder.send(holder.attach(topic), section(0x75, binary(bytes(900_000))), transaction=transaction)
    if completes:
        complete(holder, transaction)
    assert ACCEPTED in end(holder, coordinator, transaction)
    assert [len(root.messages(it, 1)) for it in endpoints] == [1] * 6
