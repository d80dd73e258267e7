"""What the recorded answers of RabbitMQ cannot show about streams: they are topics, and any topic is one."""

import json
import subprocess

import pytest
from secured import wait_for
from test_amqp import Consumer, drain, duramen, exists, fresh, receiver, refused, sender  # noqa: F401
from test_amqp_management import api, call  # noqa: F401
from test_amqp_policies import policy
from test_guards import node  # noqa: F401

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811


def declare(channel, name, **arguments):
    return channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream", **arguments}).method.message_count


def read(channel, name, offset="first", prefetch=100):
    channel = fresh(channel)
    channel.basic_qos(prefetch_count=prefetch)
    return Consumer(channel, name, arguments={"x-stream-offset": offset})


def retention(cluster, name):
    settings = json.loads(duramen(cluster, f"topic describe {name} --json"))["config"]
    return [it["value"] for key in ["retention.ms", "retention.bytes"] for it in settings if it["name"] == key]


def test_any_topic_with_one_partition_is_read_from_an_offset(cluster, receiver, name):
    for topic, partitions in (name, 1), (f"{name}.wide", 2):
        duramen(cluster, f"topic create {topic} --partitions {partitions}")
    duramen(cluster, f"produce {name}", "a\nb\nc\n")
    assert read(receiver, name, 1).until(2) == ["b", "c"]
    for call_wide in read, declare:
        with refused(406, "partition"):
            call_wide(fresh(receiver), f"{name}.wide")
    with refused(404):
        read(receiver, f"{name}.missing")


def test_acknowledged_messages_of_a_queue_are_replayed(sender, receiver, name):
    sender.queue_declare(name)
    sender.basic_publish("", name, "done")
    assert (drain(sender, name), read(receiver, name).until(1)) == (["done"], ["done"])


def test_large_batches_arrive_whole_one_by_one(cluster, receiver, name):
    declare(receiver, name)
    bodies = [f"{it:01000}" for it in range(1500)]
    duramen(cluster, f"produce {name}", "\n".join(bodies))
    channel, received = fresh(receiver), []
    channel.basic_qos(prefetch_count=1)
    for method, _, body in channel.consume(name, arguments={"x-stream-offset": "first"}):
        received.append(body.decode())
        channel.basic_ack(method.delivery_tag)
        if len(received) == len(bodies):
            break
    assert received == bodies


def test_consumer_continues_after_deleted_records(cluster, sender, receiver, name):
    declare(sender, name)
    for body in "abc":
        sender.basic_publish("", name, body)
    duramen(cluster, f"topic delete-records {name} --partition 0 --before 2 --yes")
    wait_for(lambda: declare(sender, name) == 1)
    assert read(receiver, name, 0).until(1) == ["c"]


def test_arguments_and_policies_are_the_retention_of_the_topic(cluster, api, sender, name):
    declare(sender, f"{name}.plain")
    declare(sender, name, **{"x-max-age": "2h"})
    assert [retention(cluster, f"{name}.plain"), retention(cluster, name)] == [["-1", "-1"], ["7200000", "-1"]]
    call(api, "PUT", f"policies/%2F/{name}", policy(f"^{name}$", max_age="1D", max_length_bytes=10**9))
    declare(sender, name, **{"x-max-age": "2h"})
    assert retention(cluster, name) == ["86400000", "1000000000"]
    call(api, "DELETE", f"policies/%2F/{name}")
    assert retention(cluster, name) == ["7200000", "-1"]


def test_existing_topic_keeps_its_retention_and_outlasts_its_stream(cluster, api, sender, receiver, name):
    duramen(cluster, f"topic create {name}")
    before = retention(cluster, name)
    call(api, "PUT", f"policies/%2F/{name}", policy(name, max_age="1s"))
    with refused(406, "retention"):
        declare(fresh(sender), name, **{"x-max-age": "1s"})
    declare(sender, name)
    sender.queue_bind(name, "amq.direct", name)
    sender.basic_publish("amq.direct", name, "kept")
    sender.queue_delete(name)
    assert (exists(sender, name), retention(cluster, name), read(receiver, name).until(1)) == (False, before, ["kept"])
    assert name not in str(call(api, "GET", "bindings"))


def test_stream_hides_no_queue_from_its_workers(cluster, sender, name):
    duramen(cluster, f"queue create {name}")
    with refused(406, "x-queue-type"):
        declare(fresh(sender), name)
    duramen(cluster, f"topic alter {name} --config label.amqp.stream={name} --config label.amqp.x-queue-type=stream")
    sender.basic_publish("", name, "job")
    assert drain(sender, name) == ["job"]


def test_stream_ends_with_its_topic_and_with_its_host(cluster, api, sender, name):
    declare(sender, name)
    sender.queue_bind(name, "amq.direct", name)
    duramen(cluster, f"topic delete {name} --yes")
    wait_for(lambda: name not in str(call(api, "GET", "bindings")))
    call(api, "PUT", f"vhosts/{name}")
    assert call(api, "PUT", f"queues/{name}/log", {"arguments": {"x-queue-type": "stream"}}) == 201
    assert call(api, "DELETE", f"vhosts/{name}") == 204
    with pytest.raises(subprocess.CalledProcessError):
        duramen(cluster, f"topic describe amq.host.{name}.log")


def test_reading_needs_the_permission_for_the_topic(node):
    admin, guest = node.channel("admin"), node.tenant("guest")
    declare(admin, "ledger")
    admin.basic_publish("", "ledger", "secret")
    declare(guest, "guest.log")
    for attempt in declare, read, lambda channel, name: channel.queue_delete(name):
        with refused(403):
            attempt(fresh(guest), "ledger")
    node.json("acl add --for guest --allow read --queue ledger")
    with refused(403):
        read(guest, "ledger")
    node.json("acl add --for guest --allow read --topic ledger")
    assert read(node.channel("guest"), "ledger").until(1) == ["secret"]
