"""Transactions of Service Bus, with the frames that the client for .NET sends. Python's client has no transactions."""

import re
from contextlib import closing

import pytest
from amqp1 import ACCEPTED, ATTACH, DISPOSITION, FALSE, FLOW, NULL, TRANSFER, TRUE, Peer, binary, described, message, section, text, uint
from test_servicebus_guards import cluster, root  # noqa: F401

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


def complete(peer, transaction=None):
    """Completes the first delivery, and returns the answer."""
    state = described(0x34, transaction, described(0x24)) if transaction else described(0x24)
    peer.put(described(DISPOSITION, TRUE, uint(0), NULL, FALSE, state))
    return peer.expect(DISPOSITION)


def is_settled(disposition):
    """The fields of the first delivery are the role, its id, no last id, and the flag."""
    return re.search(rb"\x42\x43\x40([\x40-\x42])", disposition)[1] == TRUE


@pytest.fixture
def holder(cluster, root, name):  # noqa: F811
    """A connection that has locked the only message of a queue."""
    root.admin.create_queue(name)
    root.send(name, "book")
    with closing(Peer(cluster, root.token)) as peer:
        peer.give_credit(peer.attach(name, receives=True), 1)
        peer.expect(TRANSFER)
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
