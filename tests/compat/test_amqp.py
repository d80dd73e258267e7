"""Tests the AMQP listener with pika. Publishers and consumers use different nodes."""

import datetime
import decimal
import json
import os
import signal
import socket
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import amqp
import pika
import pytest
from pika import BasicProperties as Properties
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker, UnroutableError
from protocols.amqp import Client
from conftest import Cluster
from secured import HOST, PATIENCE, PROGRAM, Servers, free_ports, freeze, wait_for


def connect(address, **options):
    host, port = address.rsplit(":", 1)
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), **options))


def addresses(cluster):
    return [node["amqp"] for node in cluster.nodes.values()]


@pytest.fixture
def sender(cluster):
    """A channel with confirms."""
    with connect(addresses(cluster)[0]) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


@pytest.fixture
def receiver(cluster):
    """A channel at another node."""
    with connect(addresses(cluster)[-1]) as connection:
        yield connection.channel()


@contextmanager
def refused(code, text=""):
    with pytest.raises(ChannelClosedByBroker) as caught:
        yield
    assert caught.value.reply_code == code and text in caught.value.reply_text


def fresh(channel):
    return channel.connection.channel()


def temporary(channel, **arguments):
    return channel.queue_declare("", exclusive=True, arguments=arguments).method.queue


def drain(channel, queue):
    """Returns the bodies of all ready messages."""
    return [body.decode() for body in iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)]


def ready(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def exists(channel, queue):
    try:
        with fresh(channel) as probe:
            probe.queue_declare(queue, passive=True)
    except ChannelClosedByBroker as error:
        return error.reply_code != 404
    return True


class Consumer(list):
    """The deliveries of a consumer: method, properties and body."""

    def __init__(self, channel, queue, **options):
        self.channel = channel
        self.tag = channel.basic_consume(queue, lambda _, *delivery: self.append(delivery), **options)

    def until(self, count):
        wait_for(lambda: self.channel.connection.process_data_events() or len(self) >= count, self)
        return [body.decode() for _, _, body in self]


def duramen(cluster, line, stdin=None, node=None):
    command = [PROGRAM, *line.split(), "--servers", cluster.nodes[node]["grpc"] if node else cluster.grpc]
    return subprocess.run(command, input=stdin, check=True, capture_output=True, text=True).stdout


def test_hello_world(sender, receiver, name):
    sender.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    sender.basic_publish("", name, "Hello World!")
    consumer = Consumer(receiver, name, auto_ack=True)
    assert consumer.until(1) == ["Hello World!"]
    method, properties, _ = consumer[0]
    assert (method.exchange, method.routing_key, method.redelivered) == ("", name, False)
    assert vars(properties) == vars(Properties())


def test_workers_share_tasks_and_a_closed_channel_requeues(sender, receiver, name):
    sender.queue_declare(name, durable=True)
    for task in "abcd":
        sender.basic_publish("", name, task, Properties(delivery_mode=2))
    other = fresh(sender)
    for channel in receiver, other:
        channel.basic_qos(prefetch_count=1)
    slow = Consumer(receiver, name)
    assert slow.until(1) == ["a"]
    fast = Consumer(other, name)
    assert fast.until(1) == ["b"]
    declared = sender.queue_declare(name, durable=True).method
    assert (declared.message_count, declared.consumer_count) == (2, 2)
    receiver.close()
    for count in 1, 2, 3:
        fast.until(count)
        other.basic_ack(count)
    assert fast.until(4) == ["b", "a", "c", "d"]
    assert [method.redelivered for method, _, _ in fast] == [False, True, False, False]


@pytest.mark.parametrize(
    "kind, is_predefined, first, second, expected",
    [
        ("fanout", False, ["x"], ["y"], (["kern.error", "kern", "app.error"],) * 2),
        ("direct", False, ["kern", "app.error"], ["kern"], (["kern", "app.error"], ["kern"])),
        ("topic", True, ["kern.#", "*.error"], ["*.*"], (["kern.error", "kern", "app.error"], ["kern.error", "app.error"])),
    ],
)
def test_exchanges_route_by_key(sender, receiver, name, kind, is_predefined, first, second, expected):
    exchange = f"amq.{kind}" if is_predefined else name
    receiver.exchange_declare(exchange, kind, passive=is_predefined)
    queues = temporary(receiver), temporary(receiver)
    for queue, keys in zip(queues, (first, second)):
        for key in keys:
            receiver.queue_bind(queue, exchange, key)
    for key in "kern.error", "kern", "app.error":
        sender.basic_publish(exchange, key, key)
    assert tuple(drain(receiver, queue) for queue in queues) == expected


def test_headers_exchanges_alternates_and_unbinding(sender, receiver, name):
    queue, rest = temporary(receiver), temporary(receiver)
    receiver.exchange_declare(f"{name}.rest", "fanout")
    receiver.queue_bind(rest, f"{name}.rest")
    receiver.exchange_declare(name, "headers", arguments={"alternate-exchange": f"{name}.rest"})
    receiver.exchange_declare(f"{name}.inner", "fanout", internal=True, auto_delete=True)
    receiver.exchange_bind(f"{name}.inner", name, arguments={"x-match": "all", "format": "pdf", "pages": 3})
    receiver.queue_bind(queue, f"{name}.inner", "")
    sender.basic_publish(name, "", "both", Properties(headers={"format": "pdf", "pages": 3}))
    sender.basic_publish(name, "", "one", Properties(headers={"format": "pdf"}))
    with refused(403, "internal"):
        (direct := fresh(sender)).confirm_delivery()
        direct.basic_publish(f"{name}.inner", "", "")
    receiver.queue_unbind(queue, f"{name}.inner", "")
    sender.basic_publish(name, "", "late", Properties(headers={"format": "pdf", "pages": 3}))
    assert (drain(receiver, queue), drain(receiver, rest)) == (["both"], ["one", "late"])
    with refused(404):
        sender.exchange_declare(f"{name}.inner", passive=True)


@pytest.mark.parametrize("is_direct", [False, True])
def test_remote_procedure_call(sender, receiver, name, is_direct):
    receiver.queue_declare(name)
    reply_to = "amq.rabbitmq.reply-to" if is_direct else temporary(sender)
    replies, requests = Consumer(sender, reply_to, auto_ack=True), Consumer(receiver, name)
    sender.basic_publish("", name, "21", Properties(reply_to=reply_to, correlation_id="c1"))
    requests.until(1)
    method, properties, body = requests[0]
    receiver.basic_publish("", properties.reply_to, str(2 * int(body)), Properties(correlation_id="c1"))
    receiver.basic_ack(method.delivery_tag)
    assert (replies.until(1), replies[0][1].correlation_id) == (["42"], properties.correlation_id)


def test_all_properties_and_the_largest_body_survive(sender, receiver):
    time_ = datetime.datetime(2026, 1, 31, tzinfo=datetime.timezone.utc)
    headers = {"text": "é", "x-key": "k", "ttl": "1", "n": 1 << 40, "raw": b"\xff", "none": None, "at": time_}
    headers |= {"nested": {"list": [1, "a", True]}, "price": decimal.Decimal("1.25")}
    texts = "content_type content_encoding correlation_id reply_to message_id type app_id".split()
    numbers = dict(delivery_mode=2, priority=3, timestamp=5, expiration="600000")
    sent = Properties(headers=headers, **numbers, **{it: it for it in texts})
    queue, body = temporary(receiver), os.urandom(16 << 20)
    sender.basic_publish("", queue, body, sent)
    _, properties, received = receiver.basic_get(queue)
    assert vars(properties) == vars(sent) and received == body
    with refused(406, "larger than max size"):
        sender.basic_publish("", queue, body + b"x")


def test_pipelined_messages_are_confirmed_and_keep_their_order(cluster, name):
    writer, reader = Client(addresses(cluster)[0], name), Client(addresses(cluster)[-1], name)
    writer.create()
    messages = [dict(body=b"%d" % it, key=f"k{it % 3}", headers={"n": str(it)}, id=f"m{it}") for it in range(3000)]
    writer.send(messages)
    received = []
    wait_for(lambda: received.extend(reader.receive(3000)) or len(received) >= 3000)
    assert received == messages
    writer.close(), reader.close()


def test_unroutable_messages_are_returned_if_mandatory(sender, name):
    sender.basic_publish("", name, "dropped")
    with pytest.raises(UnroutableError) as caught:
        sender.basic_publish("amq.direct", name, "back", mandatory=True)
    [returned] = caught.value.messages
    assert (returned.method.reply_code, returned.method.routing_key, returned.body) == (312, name, b"back")
    with refused(404, "no exchange"):
        sender.basic_publish(name, "", "")


def test_acknowledgements_and_purge(sender, receiver):
    queue = temporary(receiver)
    for body in "abcdef":
        sender.basic_publish("", queue, body)
    assert [receiver.basic_get(queue)[0].message_count for _ in range(4)] == [5, 4, 3, 2]
    receiver.basic_ack(1)
    receiver.basic_reject(2, requeue=False)
    assert receiver.queue_purge(queue).method.message_count == 2
    receiver.basic_nack(4, multiple=True)
    assert ready(receiver, queue) == 2
    assert receiver.basic_get(queue)[2] == b"c"
    receiver.basic_recover(requeue=True)
    assert receiver.queue_purge(queue).method.message_count == 2
    assert drain(receiver, queue) == []
    receiver.basic_ack(1)
    with refused(406, "unknown delivery tag 1"):
        ready(receiver, queue)


def test_prefetch_of_a_channel_is_shared_and_can_grow(sender, receiver):
    queues = temporary(receiver), temporary(receiver)
    receiver.basic_qos(prefetch_count=2, global_qos=True)
    idle, busy = (Consumer(receiver, queue) for queue in queues)
    for body in "abcd":
        sender.basic_publish("", queues[1], body)
    assert (busy.until(2), ready(receiver, queues[1])) == (["a", "b"], 2)
    receiver.basic_qos(prefetch_count=3, global_qos=True)
    assert (busy.until(3), ready(receiver, queues[1]), idle) == (["a", "b", "c"], 1, [])


def test_rejected_message_returns_through_a_queue_without_consumers(sender, receiver, name):
    def forward(to):
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": to}

    sender.queue_declare(name, arguments=forward(f"{name}.wait"))
    sender.queue_declare(f"{name}.wait", arguments=forward(name) | {"x-message-ttl": 300})
    consumer = Consumer(receiver, name)
    sender.basic_publish("", name, "again")
    for count in 1, 2:
        consumer.until(count)
        rejected_at = time.time()
        receiver.basic_reject(count, requeue=False)
    assert consumer.until(3) == ["again"] * 3 and time.time() - rejected_at >= 0.299
    deaths = [(it["queue"], it["reason"], it["count"]) for it in consumer[2][1].headers["x-death"]]
    assert deaths == [(f"{name}.wait", "expired", 2), (name, "rejected", 2)]


def test_changed_max_deliveries_limits_requeues(cluster, sender, name):
    sender.queue_declare(name, durable=True)
    duramen(cluster, f"queue alter {name} --set max.deliveries=2 --set dead.letters=keep")
    sender.basic_publish("", name, "poison")
    for _ in range(2):
        sender.basic_nack(wait_for(lambda: sender.basic_get(name)[0]).delivery_tag)
    wait_for(lambda: "poison" in duramen(cluster, f"dlq list {name}"), "the message is no dead letter")


def test_expiration_and_delivery_limit(sender, receiver, name):
    dead, plain = temporary(receiver), temporary(receiver)
    receiver.exchange_declare(name, "fanout")
    receiver.queue_bind(dead, name)
    arguments = {"x-queue-type": "quorum", "x-dead-letter-exchange": name, "x-delivery-limit": 1}
    receiver.queue_declare(name, durable=True, arguments=arguments)
    for queue, expiration in (plain, "1"), (plain, "600000"), (name, "200"):
        sender.basic_publish("", queue, expiration, Properties(expiration=expiration))
    letters = Consumer(receiver, dead, auto_ack=True)
    assert (letters.until(1), drain(receiver, plain)) == (["200"], ["600000"])
    assert (letters[0][1].expiration, letters[0][1].headers["x-death"][0]["original-expiration"]) == (None, "200")
    sender.basic_publish("", name, "poison")
    worker = Consumer(fresh(receiver), name)
    for count in 1, 2:
        worker.until(count)
        worker.channel.basic_nack(count)
    letters.until(2)
    assert (len(worker), worker[1][1].headers["x-delivery-count"]) == (2, 1)
    assert letters[1][1].headers["x-first-death-reason"] == "delivery_limit"


def test_temporary_queues_disappear_with_their_topics_and_bindings(cluster, sender, receiver, name):
    with connect(addresses(cluster)[-1]) as owner:
        channel = owner.channel()
        channel.queue_declare(f"{name}@own", exclusive=True)
        channel.exchange_declare(name, "fanout", auto_delete=True)
        channel.queue_bind(f"{name}@own", name)
        with refused(405):
            fresh(sender).basic_get(f"{name}@own")
    sender.queue_declare(f"{name}.auto", auto_delete=True)
    first, second = Consumer(sender, f"{name}.auto"), Consumer(receiver, f"{name}.auto")
    sender.basic_cancel(first.tag)
    assert exists(sender, f"{name}.auto")
    receiver.basic_cancel(second.tag)
    assert not exists(sender, f"{name}.auto") and not exists(sender, f"{name}@own")
    sender.queue_declare(f"{name}.idle", arguments={"x-expires": 1000})
    wait_for(lambda: name not in duramen(cluster, "queue list --json") + duramen(cluster, "topic list --json"))


def test_reply_queue_gets_what_was_sent_while_its_client_reconnected(sender, receiver, name):
    receiver.queue_declare(name, auto_delete=True)
    for reply in "ab":
        receiver.basic_cancel(Consumer(receiver, name).tag)
        assert not exists(sender, name)
        sender.basic_publish("", name, reply)
        with pytest.raises(UnroutableError):
            sender.basic_publish("", name, "returned", mandatory=True)
        receiver.queue_declare(name, auto_delete=True)
        assert drain(receiver, name) == [reply]


@pytest.mark.parametrize("change", ["message", "binding", "deleted", "durable", "exclusive"])
def test_auto_delete_queue_leaves_nothing_else_to_its_successor(sender, receiver, name, change):
    receiver.queue_declare(name, auto_delete=True)
    if change == "message":
        sender.basic_publish("", name, "old")
        assert fresh(sender).basic_get(name)[2] == b"old"
    if change == "binding":
        sender.queue_bind(name, "amq.direct", name)
    receiver.basic_cancel(Consumer(receiver, name).tag)
    sender.basic_publish("", name, "between")
    if change == "deleted":
        receiver.queue_delete(name)
    receiver.queue_declare(name, auto_delete=True, durable=change == "durable", exclusive=change == "exclusive")
    sender.basic_publish("amq.direct", name, "bound")
    assert drain(receiver, name) == []


def test_reply_queue_gets_what_was_sent_while_its_consumer_was_cancelled(cluster, sender, name):
    received, sent = [], [str(it) for it in range(100)]
    with amqp.Connection(addresses(cluster)[-1]) as connection, ThreadPoolExecutor(1) as pool:
        channel = connection.channel()
        channel.queue_declare(name, auto_delete=True)
        sending = pool.submit(lambda: [sender.basic_publish("", name, it) for it in sent])
        while not sending.done():
            tag = channel.basic_consume(name, no_ack=True, callback=lambda it: received.append(bytes(it.body).decode()))
            with suppress(TimeoutError):
                connection.drain_events(1)
            channel.basic_cancel(tag)
            channel.queue_declare(name, auto_delete=True)
    assert received + drain(sender, name) == sent


def test_queue_with_a_consumer_returns_if_it_was_marked_as_ended(cluster, sender, receiver, name):
    receiver.queue_declare(name, auto_delete=True)
    consumer = Consumer(receiver, name)
    duramen(cluster, f"queue alter {name} --set label.amqp.ended-at=1", node=1)
    wait_for(lambda: '"consumed"' in duramen(cluster, f"queue describe {name} --json", node=1) and exists(sender, name))
    sender.basic_publish("", name, "kept", mandatory=True)
    assert consumer.until(1) == ["kept"]


def test_deleting_a_queue_cancels_its_consumers(sender, receiver, name):
    sender.queue_declare(name)
    sender.queue_bind(name, "amq.direct", name)
    cancelled = []
    receiver.add_on_cancel_callback(cancelled.append)
    Consumer(receiver, name, exclusive=True)
    with refused(403, "exclusive use"):
        Consumer(fresh(sender), name)
    with refused(406, "in use"):
        fresh(sender).queue_delete(name, if_unused=True)
    sender.queue_delete(name)
    wait_for(lambda: receiver.connection.process_data_events() or cancelled)
    sender.queue_declare(name)
    with pytest.raises(UnroutableError):
        sender.basic_publish("amq.direct", name, "", mandatory=True)


def test_queue_created_by_the_cli_is_usable_and_keeps_its_topic(cluster, sender, receiver, name):
    duramen(cluster, f"queue create {name}")
    sender.queue_declare(name, durable=True)
    sender.basic_publish("", name, "shared")
    assert drain(receiver, name) == ["shared"]
    sender.queue_delete(name)
    assert name in duramen(cluster, "topic list --json")
    duramen(cluster, f"queue create {name}.other --topic {name}")
    with refused(406, "does not read the topic"):
        sender.basic_publish("", f"{name}.other", "lost")


def test_labels_of_a_queue_do_not_make_the_node_delete_a_durable_topic(cluster, sender, name):
    sender.queue_declare(name, durable=True)
    sender.basic_publish("", name, "kept")
    gone = sender.queue_declare(f"{name}.gone", auto_delete=True).method.queue
    for queue in name, gone:
        duramen(cluster, f"queue alter {queue} --set label.amqp.consumed=true")
        wait_for(lambda: not exists(sender, queue))
    topics = duramen(cluster, "topic list --json")
    assert f'"{name}"' in topics and gone not in topics


def test_topic_of_an_earlier_temporary_queue_becomes_durable_with_the_next_queue(cluster, sender, name):
    sender.queue_declare(name, auto_delete=True)
    duramen(cluster, f"queue delete {name} --yes")
    wait_for(lambda: not exists(sender, name))
    sender.queue_declare(name, durable=True)
    duramen(cluster, f"queue alter {name} --set label.amqp.consumed=true")
    wait_for(lambda: not exists(sender, name))
    assert f'"{name}"' in duramen(cluster, "topic list --json")


def test_queue_that_is_declared_during_its_deletion_gets_new_topics():
    arguments, cluster = {"x-max-priority": 2}, Cluster(3)
    # The node that was paused can be behind, so the list starts at the declarer's node.
    topic_ids = lambda: {it["id"] for it in json.loads(duramen(cluster, "topic list --json", node=1))}
    try:
        declarer, deleter = (connect(addresses(cluster)[at]).channel() for at in (0, 2))
        declarer.confirm_delivery()
        deleter.queue_declare("jobs", arguments=arguments)
        # In a single round, the node may finish the deletion before it is paused.
        for _ in range(3):
            old = topic_ids()
            with ThreadPoolExecutor(1) as pool:
                deleted, deadline = pool.submit(deleter.queue_delete, "jobs"), time.monotonic() + PATIENCE
                while exists(declarer, "jobs"):
                    assert time.monotonic() < deadline
                freeze(cluster.nodes[3]["pid"])
                try:
                    declarer.queue_declare("jobs", arguments=arguments)
                finally:
                    os.kill(cluster.nodes[3]["pid"], signal.SIGCONT)
                deleted.result()
            new = topic_ids()
            assert len(new) == 1 and new.isdisjoint(old) and exists(declarer, "jobs")
    finally:
        cluster.stop()


def test_queue_starts_before_its_creation_if_another_client_has_created_its_topic(cluster, sender, name):
    duramen(cluster, f"topic create {name} --config label.created-for-queue={name}")
    sender.queue_declare(name)
    declared_at = time.time()
    settings = json.loads(duramen(cluster, f"queue describe {name} --json"))["settings"]
    [start] = [it["value"] for it in settings if it["name"] == "start"]
    assert datetime.datetime.fromisoformat(start.replace("Z", "+00:00")).timestamp() <= declared_at - 1


def test_records_that_amqp_cannot_express_do_not_block_a_queue(cluster, sender, name):
    dead = temporary(sender)
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead, "x-message-ttl": 1}
    sender.queue_declare(name, arguments=arguments)
    duramen(cluster, f"produce {name} --header BCC=text", "expired\n")
    assert wait_for(lambda: drain(sender, dead), patience=20) == ["expired"]
    sender.queue_declare(f"{name}.large")
    headers = " ".join(f"--header h{it}={'x' * 30_000}" for it in range(5))
    duramen(cluster, f"produce {name}.large {headers}", "large\n")
    sender.basic_publish("", f"{name}.large", "small")
    assert drain(sender, f"{name}.large") == ["small"]


def test_unread_deliveries_do_not_block_answers(sender, receiver, name):
    large = f"{name}.large"
    for queue in name, large:
        sender.queue_declare(queue)
    sender.basic_publish("", name, "held")
    tag = receiver.basic_get(name)[0].delivery_tag
    Consumer(receiver, large, auto_ack=True)
    # The first message fills the socket, and the second one the outbox. Both fit the memory of a connection.
    for size in 6 << 20, 512 << 10:
        sender.basic_publish("", large, bytes(size))
        wait_for(lambda: ready(sender, large) == 0)
    receiver.basic_reject(tag)
    wait_for(lambda: ready(sender, name) == 1, patience=20)


def test_new_cluster_accepts_its_first_connections():
    # About every second start has a node that is not ready yet.
    for _ in range(5):
        started = Cluster(3)
        try:
            for address in addresses(started):
                connect(address).close()
        finally:
            started.stop()


def test_each_consumer_is_a_worker_of_its_own(cluster, sender, receiver, name):
    sender.queue_declare(name)
    receiver.basic_qos(prefetch_count=1)
    for body in "ab":
        sender.basic_publish("", name, body)
        Consumer(receiver, name).until(1)
    leased = duramen(cluster, f"queue peek {name} --json").splitlines()
    assert len({json.loads(it)["worker"] for it in leased}) == 2


def test_unsupported_and_invalid_requests_close_only_their_channel(cluster, sender, name):
    sender.queue_declare(name, durable=True)
    for code, text, call in [
        (540, "x-other", lambda it: it.queue_declare("", arguments={"x-other": 5})),
        (406, "a stream is durable", lambda it: it.queue_declare("", arguments={"x-queue-type": "stream"})),
        (540, "x-random", lambda it: it.exchange_declare(name, "x-random")),
        (540, "prefetch_size", lambda it: it.basic_qos(prefetch_size=1)),
        (406, "inequivalent arg 'durable'", lambda it: it.queue_declare(name)),
        (406, "x-message-ttl", lambda it: it.queue_declare("", arguments={"x-message-ttl": -1})),
        (403, "reserved", lambda it: it.queue_declare("amq.mine")),
        (403, "reserved", lambda it: it.queue_bind(name, "")),
        (404, "no exchange", lambda it: it.queue_bind(name, name)),
    ]:
        with refused(code, text):
            call(fresh(sender))
    with pytest.raises(AMQPError, match="virtual host"):
        connect(addresses(cluster)[0], virtual_host="other")


def test_silent_client_gets_heartbeats_and_loses_its_messages(cluster, sender, name):
    sender.queue_declare(name)
    sender.basic_publish("", name, "held")
    silent = connect(addresses(cluster)[-1], heartbeat=2)
    assert silent.channel().basic_get(name)[2] == b"held"
    wait_for(lambda: ready(sender, name) == 1)
    unread = silent._impl._transport._sock.recv(1000, socket.MSG_PEEK)
    assert unread.startswith(b"\x08\0\0\0\0\0\0\xce")


def test_unsupported_protocol_header_gets_the_supported_version(cluster):
    with socket.create_connection(addresses(cluster)[0].rsplit(":", 1), PATIENCE) as raw:
        raw.sendall(b"AMQP\x01\x01\0\x0a")
        assert raw.recv(100) == b"AMQP\0\0\x09\x01"


def test_death_of_a_node(tmp_path):
    """A lease outlasts its length while its channel lives. The clients of a dead node lose theirs."""
    first = wait_for(lambda: free_ports(3))
    address = {node: f"{HOST}:{first + node - 1}" for node in (1, 2, 3)}
    with Servers(tmp_path, 3) as servers:
        servers.start(servers.ids, "off", options=lambda node: f"--amqp-listen {address[node]}")
        doomed, living = connect(address[1]).channel(), connect(address[2]).channel()
        living.confirm_delivery()
        for queue in "kept", "returned", "stream":
            doomed.queue_declare(queue, durable=True)
        for queue in "kept", "returned":
            living.basic_publish("", queue, queue)
        assert living.basic_get("kept")[2] == b"kept"
        assert doomed.basic_get("returned")[2] == b"returned"
        exclusive = temporary(doomed)
        doomed.queue_declare("mailbox", exclusive=True)
        doomed.queue_declare("auto", auto_delete=True)
        Consumer(doomed, "auto")
        consumer = Consumer(connect(address[3]).channel(), "stream", auto_ack=True)
        for number in range(40):
            if number == 20:
                servers.processes[1].kill()
            living.basic_publish("", "stream", str(number))

        def owns_mailbox():
            with suppress(ChannelClosedByBroker):
                return fresh(living).queue_declare("mailbox", exclusive=True)

        wait_for(owns_mailbox)
        wait_for(lambda: ready(living, "returned") == 1)
        wait_for(lambda: not exists(living, exclusive) and not exists(living, "auto"))
        # A delivery that the dead leader has committed and not sent comes late.
        wait_for(lambda: set(consumer.until(40)) == {str(number) for number in range(40)})
        assert (ready(living, "kept"), drain(living, "returned")) == (0, ["returned"])


def test_restart_keeps_messages_and_bindings_but_no_exclusive_queue(tmp_path):
    address = f"{HOST}:{wait_for(lambda: free_ports(1))}"
    with Servers(tmp_path, 1, f"--amqp-listen {address}") as servers:
        servers.start([1], "off")
        channel = connect(address).channel()
        channel.confirm_delivery()
        exclusive = temporary(channel)
        channel.queue_declare("jobs", durable=True)
        channel.queue_bind("jobs", "amq.topic", "#")
        channel.basic_publish("amq.topic", "a", "before")
        servers.processes[1].kill(), servers.processes[1].wait()
        servers.start([1], "off")
        channel = connect(address).channel()
        wait_for(lambda: not exists(channel, exclusive))
        channel.basic_publish("amq.topic", "b", "after")
        consumer = Consumer(connect(address).channel(), "jobs")
        assert consumer.until(2) == ["before", "after"]
        servers.stop([1])
        with pytest.raises(ConnectionClosedByBroker, match="320"):
            consumer.until(3)


def test_secured_node(tmp_path):
    port = wait_for(lambda: free_ports(1))
    with Servers(tmp_path, 1, f"--amqp-listen {HOST}:{port}") as servers:
        servers.start_secured()
        servers.json("user create shop --out shop.password")
        for kind in "topic", "queue":
            servers.json(f"acl add --for shop --allow all --{kind} shop. --prefixed")
        servers.json("acl add --for shop --allow all --queue amqp.exchange.shop. --prefixed")
        tls = pika.SSLOptions(ssl.create_default_context(cafile=tmp_path / "ca.pem"), HOST)

        def login(user, password=None):
            credentials = pika.PlainCredentials(user, password or servers.read(f"{user}.password"))
            channel = connect(f"{HOST}:{port}", credentials=credentials, ssl_options=tls).channel()
            channel.confirm_delivery()
            return channel

        with pytest.raises(AMQPError, match="403"):
            login("shop", "wrong")
        admin, shop = login("admin"), login("shop")
        admin.queue_declare("bank")
        admin.exchange_declare("bank", "fanout")
        shop.queue_declare("shop.jobs@a", auto_delete=True)
        shop.exchange_declare("shop.events", "fanout")
        shop.queue_bind("shop.jobs@a", "shop.events")
        for call in [
            lambda it: it.queue_declare("other"),
            lambda it: it.queue_declare("bank", passive=True),
            lambda it: it.basic_get("bank"),
            lambda it: it.queue_purge("bank"),
            lambda it: it.queue_delete("bank"),
            lambda it: it.exchange_delete("bank"),
            lambda it: it.queue_bind("shop.jobs@a", "bank"),
            lambda it: it.queue_bind("shop.jobs@a", "amq.topic", "#"),
            lambda it: it.queue_bind("bank", "shop.events"),
            lambda it: (it.confirm_delivery(), it.basic_publish("", "bank", "")),
            lambda it: (it.confirm_delivery(), it.basic_publish("", "missing", "")),
        ]:
            with refused(403, "no permission"):
                call(fresh(shop))
        servers.json("acl add --for shop --allow all --queue replies")
        admin.basic_cancel(Consumer(admin, admin.queue_declare("replies", auto_delete=True).method.queue).tag)
        with refused(403, "no permission"):
            fresh(shop).queue_declare("replies", auto_delete=True)
        # The node would delete this topic with the temporary queue.
        servers.json("topic create left --config label.created-for-queue=left")
        servers.json("acl add --for shop --allow read --topic left")
        servers.json("acl add --for shop --allow all --queue left")
        with refused(403, "no permission"):
            fresh(shop).queue_declare("left", exclusive=True)
        shop.queue_declare("left")
        # Dead letters need the permission of the client, too.
        shop = login("shop")
        for queue, to in ("shop.attack", "bank"), ("shop.wait", "shop.jobs@a"):
            arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": to, "x-message-ttl": 1}
            shop.queue_declare(queue, arguments=arguments)
            shop.basic_publish("", queue, "expired")
        consumer = Consumer(shop, "shop.jobs@a")
        assert consumer.until(1) == ["expired"]
        wait_for(lambda: "could not dead-letter" in servers.read("1.log"))
        assert drain(admin, "bank") == []
        servers.json("user delete shop --yes")
        with pytest.raises(ConnectionClosedByBroker, match="403"):
            consumer.until(2)
        wait_for(lambda: not exists(admin, "shop.jobs@a"))
