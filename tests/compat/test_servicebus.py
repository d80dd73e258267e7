"""Tests the listener for Azure Service Bus with the official client."""

import asyncio
import json
import os
import signal
import subprocess
import time
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from azure.servicebus import NEXT_AVAILABLE_SESSION, ServiceBusMessage, ServiceBusMessageState, ServiceBusReceiveMode, ServiceBusSubQueue, aio
from azure.servicebus import exceptions as errors
from azure.servicebus.amqp import AmqpAnnotatedMessage
from conftest import Cluster
from secured import PROGRAM, frozen, wait_for
from servicebus_helpers import admin_client, bus_client, peek, receive, send, texts, without_client_pauses  # noqa: F401
from signing import run

pytestmark = pytest.mark.timeout(120)
HOUR = timedelta(hours=1)
DEAD = ServiceBusSubQueue.DEAD_LETTER


@pytest.fixture
def client(cluster):
    with bus_client(cluster.nodes[1]["servicebus"]) as opened:
        yield opened


@pytest.fixture
def admin(cluster):
    with admin_client(cluster.nodes[1]["servicebus"]) as opened:
        yield opened


@pytest.fixture
def receiver(client, name):
    with client.get_queue_receiver(name) as opened:
        yield opened


def start(request, nodes, *options):
    cluster = Cluster(nodes, *options)
    request.addfinalizer(cluster.stop)
    return cluster


def accept(client, queue, session, **options):
    """Locks a session until the receiver or its client is closed."""
    return client.get_queue_receiver(queue, session_id=session, **options).__enter__()


def test_properties_are_kept(client, receiver, name):
    fields = {it: f"the-{it}" for it in "message_id correlation_id content_type subject to reply_to reply_to_session_id".split()}
    fields |= {"session_id": "key", "partition_key": "key", "time_to_live": HOUR}
    typed = {b"int": -7, b"float": 1.5, b"bool": True, b"uuid": uuid.uuid4(), b"null": None}
    send(client, name, "größer", application_properties=typed | {"text": "世界", "ttl": "1", "time": datetime.fromtimestamp(5, UTC)}, **fields)
    (message,) = receive(receiver)
    assert {it: getattr(message, it) for it in fields} == fields
    assert message.application_properties == typed | {b"text": "世界".encode(), b"ttl": b"1", b"time": 5000}
    assert (str(message), message.sequence_number, message.delivery_count) == ("größer", 1, 0)
    assert message.enqueued_time_utc < message.locked_until_utc < message.expires_at_utc


def test_all_kinds_of_body_are_kept(client, receiver, name):
    data, sequences, value = [b"\0\xff", b"two"], [[1, b"a"], [2.5]], {b"list": [1, None, {b"deep": True}]}
    bodies = [{"data_body": data}, {"sequence_body": sequences}, {"value_body": value}, {"value_body": "text"}]
    send(client, name, *[AmqpAnnotatedMessage(**it) for it in bodies], b"")
    got = [it.body for it in receive(receiver, 5)]
    assert (list(got[0]), list(got[1]), got[2], got[3], b"".join(got[4])) == (data, sequences, value, b"text", b"")


def test_annotations_and_footer_are_kept(client, receiver, name):
    # The client puts the delivery annotations after the footer.
    sections = {"annotations": {"a": 1}, "delivery_annotations": {"d": 2}, "footer": {"f": 3}, "header": {"priority": 7}}
    send(client, name, AmqpAnnotatedMessage(data_body=b"x", **sections))
    raw = receive(receiver)[0].raw_amqp_message
    assert (raw.annotations[b"a"], raw.delivery_annotations[b"d"], raw.footer[b"f"], raw.header.priority) == (1, 2, 3, 7)


def test_locked_message_has_its_token_as_an_annotation(client, receiver, name):
    send(client, name, "a")
    [message] = receive(receiver)
    assert message.raw_amqp_message.delivery_annotations == {b"x-opt-lock-token": message.lock_token}


def test_address_of_rabbitmq_creates_no_queue(client, admin):
    for address in "queues/jobs", "exchanges/x/k":
        with pytest.raises(errors.ServiceBusError, match="addresses of RabbitMQ"):
            send(client, address, "lost")
    assert not [it for it in admin.list_queues() if it.name.startswith(("queues/", "exchanges/"))]


def test_batch_arrives_in_order(client, receiver, name):
    send(client, name, [ServiceBusMessage(str(it)) for it in range(300)])
    assert [(str(it), it.sequence_number) for it in receive(receiver, 300)] == [(str(it), it + 1) for it in range(300)]


def test_message_spans_frames(client, receiver, name):
    body = os.urandom(700_000)
    send(client, name, body, b"next")
    assert [b"".join(it.body) for it in receive(receiver, 2)] == [body, b"next"]


def test_too_large_message_is_rejected(client, receiver, name):
    for message in [ServiceBusMessage(bytes(1 << 20)), ServiceBusMessage("x", application_properties={"large": "x" * 70_000})]:
        with pytest.raises(errors.MessageSizeExceededError):
            send(client, name, message)
    assert peek(receiver) == []


def test_locked_message_is_hidden_and_kept_until_completed(client, receiver, name):
    send(client, name, "locked", "free")
    (message,) = receive(receiver)
    assert texts(receive(client.get_queue_receiver(name))) == ["free"]
    assert texts(peek(receiver)) == ["locked", "free"]
    receiver.complete_message(message)
    assert texts(peek(receiver)) == ["free"]


def test_receive_and_delete_needs_no_settlement(client, name):
    send(client, name, "a", "b")
    receiver = client.get_queue_receiver(name, receive_mode=ServiceBusReceiveMode.RECEIVE_AND_DELETE)
    assert (texts(receive(receiver)), texts(peek(receiver))) == (["a"], ["b"])


def test_abandoned_message_is_counted_until_it_is_dead(client, admin, name):
    admin.create_queue(name, max_delivery_count=3)
    send(client, name, "a")
    receiver = client.get_queue_receiver(name)
    for count in range(3):
        (message,) = receive(receiver)
        assert message.delivery_count == count
        receiver.abandon_message(message)
    assert receive(client.get_queue_receiver(name, sub_queue=DEAD))[0].dead_letter_reason == "MaxDeliveryCountExceeded"


def test_lock_is_renewed_more_often_than_the_first_credit_allows(client, receiver, name):
    send(client, name, "a")
    (message,) = receive(receiver)
    first = message.locked_until_utc
    assert [receiver.renew_message_lock(message) for _ in range(20)][-1] > first
    receiver.complete_message(message)


def test_expired_lock_is_lost(cluster, client, name):
    send(client, name, "a")
    run(cluster, f"queue alter {name} --set lease=1s")
    slow, other = client.get_queue_receiver(name), client.get_queue_receiver(name)
    (stale,), (again,) = receive(slow), receive(other)
    assert (again.sequence_number, again.delivery_count) == (stale.sequence_number, 1)
    with pytest.raises(errors.MessageLockLostError):
        slow.renew_message_lock(stale)
    # Otherwise the client would not ask the server.
    stale._expiry = datetime.now(UTC) + HOUR
    with pytest.raises(errors.MessageLockLostError):
        slow.complete_message(stale)


def test_dead_letter_has_its_reason(cluster, client, receiver, name):
    send(client, name, "a")
    receiver.dead_letter_message(receive(receiver)[0], reason="invalid", error_description="no address")
    dead = client.get_queue_receiver(name, sub_queue=DEAD)
    (message,) = receive(dead)
    assert (str(message), message.dead_letter_reason, message.dead_letter_error_description) == ("a", "invalid", "no address")
    dead.complete_message(message)
    assert peek(receiver) == peek(dead) == []
    assert "1 moved" in subprocess.check_output([PROGRAM, "queue", "describe", name, "--servers", cluster.grpc], text=True)


@pytest.mark.parametrize("subscriptions", ["", "ab"], ids=["queue", "topic"])
def test_scheduled_message_waits_and_can_be_cancelled(client, name, subscriptions):
    receivers = [client.get_subscription_receiver(name, it) for it in subscriptions] or [client.get_queue_receiver(name)]
    assert not any(peek(it) for it in receivers)
    sender, now = client.get_topic_sender(name), datetime.now(UTC)
    cancelled, kept = sender.schedule_messages([ServiceBusMessage("cancelled"), ServiceBusMessage("kept")], now + HOUR)
    sender.schedule_messages(ServiceBusMessage("soon"), now + timedelta(seconds=1))
    sender.cancel_scheduled_messages(cancelled)
    for receiver in receivers:
        (message,) = receive(receiver)
        assert str(message) == "soon"
        receiver.complete_message(message)
        assert [(it.sequence_number, it.state) for it in peek(receiver)] == [(kept, ServiceBusMessageState.SCHEDULED)]


def delete_batch(receiver, count, before):
    """Sends .NET's request, for which Python's client has no method. Returns the status and the number deleted."""

    def read(status, message, *rest, **options):
        return status, (message.value or {}).get(b"message-count")

    request = {"message-count": count, "enqueued-time-utc": {"TYPE": "TIMESTAMP", "VALUE": round(before.timestamp() * 1000)}}
    return receiver._mgmt_request_response_with_retry(b"com.microsoft:batch-delete-messages", request, read)


def produce_at(cluster, name, sent, count, *options):
    produce = [PROGRAM, "produce", name, "--timestamp-field", "at", "--servers", cluster.grpc, *options]
    subprocess.run(produce, input=(json.dumps({"at": sent.isoformat()}) + "\n") * count, text=True, check=True)


def send_old_behind_due(cluster, name, due):
    """Sends messages that are scheduled for 1 s later, and then two plain ones. Returns a time between both kinds."""
    sent = datetime.now(UTC) - HOUR
    produce_at(cluster, name, sent, due, "--header", "duramen-postpone=1000")
    produce_at(cluster, name, sent, 2)
    stored = time.time()
    wait_for(lambda: time.time() > stored + 2)
    return sent + timedelta(milliseconds=500)


def test_batch_deletion_spares_the_messages_that_became_due_later(cluster, client, admin, name):
    admin.create_queue(name, lock_duration=timedelta(seconds=1), max_delivery_count=1)
    before = send_old_behind_due(cluster, name, 4000)
    with client.get_queue_receiver(name) as receiver:
        assert [delete_batch(receiver, 1, before) for _ in range(3)] == [(200, 1), (200, 1), (200, 0)]
        assert [it.delivery_count for it in receiver.peek_messages(1)] == [0]
    counts = admin.get_queue_runtime_properties(name)
    assert (counts.active_message_count, counts.dead_letter_message_count) == (4000, 0)


@pytest.mark.parametrize(("due", "leases"), [(4600, 10_000), (200, 100)])
def test_batch_deletion_fails_if_too_many_later_messages_come_first(cluster, client, admin, name, due, leases):
    admin.create_queue(name)
    run(cluster, f"queue alter {name} --set max.in.flight={leases}")
    before = send_old_behind_due(cluster, name, due)
    with client.get_queue_receiver(name) as receiver:
        assert delete_batch(receiver, 500, before) == (403, None)
        assert len(receive(receiver)) == 1


@pytest.mark.parametrize("setting", ["max.in.flight=1", "order=key", "active.workers=one"])
def test_batch_deletion_fails_while_a_receiver_holds_the_old_messages_back(cluster, client, admin, name, setting):
    run(cluster, f"topic create {name} --partitions 1")
    run(cluster, f"queue create {name} --set {setting}")
    now = datetime.now(UTC)
    produce_at(cluster, name, now - HOUR, 5, "--key", "same")
    with client.get_queue_receiver(name) as holder, client.get_queue_receiver(name) as receiver:
        assert len(receive(holder)) == 1
        assert delete_batch(receiver, 500, now) == (403, None)
    assert admin.get_queue_runtime_properties(name).active_message_count == 5


@pytest.mark.parametrize("partitions", [1, 4], ids=["priorities", "partitions"])
def test_batch_deletion_finds_old_messages_that_are_delivered_after_new_ones(cluster, client, admin, name, partitions):
    run(cluster, f"topic create {name} --partitions {partitions}")
    run(cluster, f"queue create {name} --set max.priority={int(partitions == 1)}")
    now = datetime.now(UTC)
    produce_at(cluster, name, now - HOUR, 10, "--partition", str(partitions - 1))
    for partition in range(partitions):
        produce_at(cluster, name, now, 5, "--partition", str(partition), "--header", "duramen-priority= 1")
    with client.get_queue_receiver(name) as receiver:
        assert [delete_batch(receiver, 4, now - HOUR / 2)[1] for _ in range(4)] == [4, 4, 2, 0]
    assert admin.get_queue_runtime_properties(name).active_message_count == 5 * partitions


def test_batch_deletion_ends_at_the_new_messages_of_a_queue_with_priorities(cluster, client, name):
    run(cluster, f"topic create {name} --partitions 1")
    run(cluster, f"queue create {name} --set max.priority=1")
    now = datetime.now(UTC)
    produce_at(cluster, name, now - HOUR, 10)
    produce_at(cluster, name, now, 5000)
    with client.get_queue_receiver(name) as receiver:
        assert [delete_batch(receiver, 500, now - HOUR / 2) for _ in range(2)] == [(200, 10), (200, 0)]


def test_batch_deletion_continues_without_a_partition_but_does_not_end(request, name):
    cluster = start(request, 3)
    run(cluster, "cluster balance --pause")
    run(cluster, f"topic create {name} --partitions 3 --replicas 1")
    run(cluster, f"queue create {name}")
    leaders = [it["leader"] for it in json.loads(run(cluster, f"topic describe {name} --json"))["partitions"]]
    now = datetime.now(UTC)
    for partition in range(3):
        produce_at(cluster, name, now - HOUR, 10, "--partition", str(partition))
    # The node waits 25 s for the partition.
    with bus_client(cluster.nodes[leaders[0] % 3 + 1]["servicebus"], try_timeout=60) as client, client.get_queue_receiver(name) as receiver:
        with frozen(cluster.nodes[leaders[0]]["pid"]):
            assert delete_batch(receiver, 500, now) == (200, 20)
            assert delete_batch(receiver, 500, now) == (503, None)
        assert delete_batch(receiver, 500, now) == (200, 10)


def test_expired_message_becomes_a_dead_letter(client, admin, name):
    admin.create_queue(name, dead_lettering_on_message_expiration=True)
    send(client, name, ServiceBusMessage("expired", time_to_live=timedelta(seconds=1)), "kept")
    receiver = client.get_queue_receiver(name)
    wait_for(lambda: texts(peek(receiver)) == ["kept"])
    (dead,) = receive(client.get_queue_receiver(name, sub_queue=DEAD))
    assert (str(dead), dead.dead_letter_reason) == ("expired", "TTLExpiredException")


def test_duplicate_is_dropped(client, admin, name):
    admin.create_queue(name, requires_duplicate_detection=True, duplicate_detection_history_time_window=timedelta(minutes=10))
    send(client, name, "first", "duplicate", ServiceBusMessage("other"), message_id="same")
    assert texts(receive(client.get_queue_receiver(name), 2)) == ["first", "other"]


def test_duplicates_do_not_restart_their_window(cluster, client, admin, name):
    admin.create_queue(name, requires_duplicate_detection=True)
    run(cluster, f"queue alter {name} --set dedup.window=2s")
    with client.get_queue_sender(name) as sender, client.get_queue_receiver(name) as receiver:
        wait_for(lambda: sender.send_messages(ServiceBusMessage("tick", message_id="same")) or len(peek(receiver)) == 2, patience=30)


def test_peek_pages_without_locking(client, receiver, name):
    send(client, name, *"abc")
    assert [texts(receiver.peek_messages(2)) for _ in range(3)] == [["a", "b"], ["c"], []]
    assert [it.delivery_count for it in receive(receiver, 3)] == [0, 0, 0]


def test_deferred_message_is_received_only_by_its_number(client, receiver, name):
    send(client, name, "deferred", "next")
    receiver.defer_message(receive(receiver)[0])
    assert texts(receive(receiver)) == ["next"]
    assert peek(receiver)[0].state == ServiceBusMessageState.DEFERRED
    (message,) = receiver.receive_deferred_messages(1)
    assert (str(message), message.delivery_count) == ("deferred", 1)
    receiver.defer_message(message)
    assert peek(receiver)[0].delivery_count == 2
    (message,) = receiver.receive_deferred_messages(1)
    assert message.delivery_count == 2
    receiver.complete_message(message)
    with pytest.raises(errors.MessageNotFoundError):
        receiver.receive_deferred_messages(1)


def test_message_without_a_session_id_dies_in_a_subscription_with_sessions(client, admin, name):
    admin.create_topic(name)
    admin.create_subscription(name, "ordered", requires_session=True)
    send(client, name, "lonely")
    assert admin.get_subscription_runtime_properties(name, "ordered").active_message_count == 0
    (dead,) = receive(client.get_subscription_receiver(name, "ordered", sub_queue=DEAD))
    assert dead.dead_letter_reason == "Session id is null."


def test_each_subscription_gets_a_message_or_forwards_it(client, admin, name):
    admin.create_queue(f"{name}-end")
    admin.create_queue(f"{name}-hop", forward_to=f"{name}-end")
    admin.create_topic(name)
    for subscription, target in {"a": None, "b": None, "forwarding": f"{name}-hop"}.items():
        admin.create_subscription(name, subscription, forward_to=target)
    send(client, name, "news")
    for receiver in [*(client.get_subscription_receiver(name, it) for it in "ab"), client.get_queue_receiver(f"{name}-end")]:
        (message,) = receive(receiver)
        receiver.complete_message(message)
        assert (str(message), peek(receiver)) == ("news", [])


def test_session_passes_its_state_and_open_messages_to_the_next_owner(client, name):
    with accept(client, name, "s") as first:
        send(client, name, ServiceBusMessage("other", session_id="t"), *"abc", session_id="s")
        assert first.session.get_state() is None
        first.complete_message(receive(first, 2)[0])
        first.session.set_state(b"\0state")
        with pytest.raises(errors.SessionCannotBeLockedError):
            accept(client, name, "s")
        assert first.session.locked_until_utc < first.session.renew_lock()
    with accept(client, name, "s") as second:
        assert (second.session.get_state(), texts(receive(second, 2))) == (b"\0state", ["b", "c"])
        second.session.set_state(None)
        assert second.session.get_state() is None


def test_next_available_session_is_free_or_times_out(client, name):
    send(client, name, *[ServiceBusMessage(it, session_id=it) for it in "ab"])
    owners = [accept(client, name, NEXT_AVAILABLE_SESSION) for _ in range(2)]
    assert {it.session.session_id: texts(receive(it)) for it in owners} == {"a": ["a"], "b": ["b"]}
    with pytest.raises(errors.OperationTimeoutError, match="no session"):
        accept(client, name, NEXT_AVAILABLE_SESSION, max_wait_time=0.3)


def test_queue_with_sessions_rejects_use_without_one(client, admin, name):
    admin.create_queue(name, requires_session=True)
    for use in [lambda: send(client, name, "a"), lambda: accept(client, name, None)]:
        with pytest.raises(errors.ServiceBusError, match="requires sessions"):
            use()


def test_asyncio_client_sends_renews_and_completes(cluster, name):
    async def use():
        client = aio.ServiceBusClient.from_connection_string(cluster.nodes[1]["servicebus"], retry_total=0)
        async with client, client.get_queue_sender(name) as sender, client.get_queue_receiver(name) as receiver:
            await sender.send_messages(ServiceBusMessage("a"))
            (message,) = await receiver.receive_messages(max_wait_time=30)
            await receiver.renew_message_lock(message)
            await receiver.complete_message(message)
            return str(message), await receiver.peek_messages(sequence_number=1)

    assert asyncio.run(use()) == ("a", [])


def test_entities_are_created_at_first_use(client, admin, name):
    send(client, name.upper(), "a")
    assert admin.get_queue(name).max_delivery_count == 10
    assert texts(receive(client.get_subscription_receiver(name, "late"))) == ["a"]


def test_creation_at_first_use_can_be_switched_off(request):
    with bus_client(start(request, 1, "--no-auto-create-topics").nodes[1]["servicebus"]) as client:
        for link in [client.get_queue_sender("q"), client.get_queue_receiver("q"), client.get_subscription_receiver("t", "s")]:
            with pytest.raises(errors.MessagingEntityNotFoundError), link:
                pass


def test_locks_and_sessions_survive_their_leader(request):
    cluster = start(request, 3)
    # Both subscriptions read one partition, so they have the same leader.
    with admin_client(cluster.nodes[1]["servicebus"]) as admin:
        admin.create_topic("orders")
        admin.create_subscription("orders", "locks")
        admin.create_subscription("orders", "sessions", requires_session=True)
    leader = wait_for(lambda: json.loads(run(cluster, "topic describe orders --json"))["partitions"][0]["leader"])
    client, rival = (bus_client(node["servicebus"]) for id, node in cluster.nodes.items() if id != leader)
    locks, sessions = "orders/subscriptions/locks", "orders/subscriptions/sessions"
    with client, rival:
        send(client, "orders", *"abcd", session_id="s")
        worker, owner = client.get_queue_receiver(locks), accept(client, sessions, "s")
        held = {it: receive(it, 2) for it in [worker, owner]}
        owner.session.set_state(b"kept")
        os.kill(cluster.nodes[leader]["pid"], signal.SIGKILL)

        assert texts(receive(rival.get_queue_receiver(locks), 2)) == ["c", "d"]
        with pytest.raises(errors.SessionCannotBeLockedError):
            accept(rival, sessions, "s")
        for receiver, messages in held.items():
            assert texts(messages) == ["a", "b"]
            receiver.complete_message(messages[0])
            receiver.abandon_message(messages[1])
        assert texts(receive(worker)) == ["b"]
        owner.close()
        successor = accept(rival, sessions, "s")
        assert (successor.session.get_state(), texts(receive(successor, 3))) == (b"kept", ["b", "c", "d"])


def test_backup_has_session_state_and_deferred_messages(request, tmp_path):
    old, new = start(request, 1), start(request, 1)
    with bus_client(old.nodes[1]["servicebus"]) as client, accept(client, "orders", "s") as owner:
        send(client, "orders", "deferred", "waiting", session_id="s")
        owner.defer_message(receive(owner)[0])
        owner.session.set_state(b"kept")
    run(old, f"backup {tmp_path}/archive")
    run(new, f"restore {tmp_path}/archive")
    with bus_client(new.nodes[1]["servicebus"]) as client, accept(client, "orders", "s") as owner:
        assert owner.session.get_state() == b"kept"
        assert texts(receive(owner) + owner.receive_deferred_messages(1)) == ["waiting", "deferred"]


@pytest.mark.parametrize("sessions", [True, False])
def test_topic_is_replaced_only_without_sessions(cluster, admin, name, sessions):
    admin.create_queue(name, requires_session=sessions)
    run(cluster, f"topic create {name}-new --partitions 1")
    run(cluster, f"queue alter {name} --topic {name}-new --remove-topic {name}", check=not sessions)
    assert (f"{name}-new" not in run(cluster, f"queue describe {name} --json")) == sessions
