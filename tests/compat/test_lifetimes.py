"""A temporary queue lasts while a client of any protocol uses it. The cases of a test share one wait for the reaper."""

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta

import pika
import pytest
from azure.core.exceptions import ResourceNotFoundError
from azure.servicebus import ServiceBusMessage
from queue_helpers import RECEIVERS, change, listed, message, settings
from secured import wait_for
from servicebus_helpers import receive, send, without_client_pauses  # noqa: F401
from signing import collect
from test_amqp import drain, duramen, sender  # noqa: F401
from test_forwarding import admin, client, connect, name  # noqa: F401
from test_grpc import stubs  # noqa: F401
from test_matrix import PROTOCOLS

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811
pytestmark = [pytest.mark.timeout(180), pytest.mark.usefixtures("stubs")]
HOUR = timedelta(hours=1)


def poll(user):
    user.receive(1)


def produce(user):
    user.send([message("m")])


@contextmanager
def in_use(cluster, uses):
    """Repeats a call for each queue. `uses` has the protocol and the call of each."""
    done, started = threading.Event(), set()

    def repeat(queue, user, use):
        while not done.wait(0.3):
            use(user)
            started.add(queue)

    with ExitStack() as users, ThreadPoolExecutor(len(uses)) as pool:
        try:
            tasks = [pool.submit(repeat, queue, users.enter_context(connect(cluster, protocol, queue)), use) for queue, (protocol, use) in uses.items()]
            wait_for(lambda: started == set(uses) or any(it.result() for it in tasks if it.done()), started)
            yield
        finally:
            done.set()
        for it in tasks:
            it.result()


def test_auto_delete_counts_the_receivers_of_every_protocol(cluster, sender, name):
    staying = {f"{name}-stays-{it}": (it, poll) for it in RECEIVERS}
    leaving = {f"{name}-leaves-{it}": it for it in RECEIVERS}
    unused = f"{name}-unused"
    for queue in *staying, unused:
        sender.queue_declare(queue, auto_delete=True)
    with in_use(cluster, staying):
        for queue in staying:
            sender.basic_cancel(sender.basic_consume(queue, print))
        for queue, protocol in leaving.items():
            sender.queue_declare(queue)
            change(cluster, queue, {"auto.delete": "on"})
            sender.basic_publish("", queue, "m")
            with connect(cluster, protocol, queue) as worker:
                collect(lambda: worker.receive(1), 1)
        wait_for(lambda: not listed(cluster, f"{name}-leaves"), "a queue outlasts its workers")
        assert listed(cluster, name) == listed(cluster, name, "topic") == {*staying, unused}
        assert {it: settings(cluster, it)["usage"] for it in [*staying, unused]} == dict.fromkeys(staying, "consumed") | {unused: "new"}


def test_idle_timeout_counts_the_clients_of_every_protocol(cluster, sender, name):
    uses = {f"{name}-read-{it}": (it, poll) for it in RECEIVERS} | {f"{name}-written-{it}": (it, produce) for it in PROTOCOLS}
    ignoring, reset = f"{name}-ignoring", f"{name}-reset"
    for queue in uses:
        sender.queue_declare(queue)
    for queue in ignoring, reset:
        sender.queue_declare(queue, arguments={"x-expires": 3_600_000})
    assert settings(cluster, ignoring)["idle.sends"] == "ignore"
    duramen(cluster, f"queue alter {reset} --set label.amqp.x-expires=4000 --reset idle.timeout", node=1)
    # AMQP drops a message for a queue that does not exist, so this producer gets no error.
    with in_use(cluster, uses | {ignoring: ("amqp", produce)}):
        for queue in uses:
            change(cluster, queue, {"idle.timeout": "4s"})
        # Without their clients, all others would end before this one.
        change(cluster, ignoring, {"idle.timeout": "6s"})
        wait_for(lambda: not listed(cluster, ignoring), "sends keep a queue with x-expires")
        assert listed(cluster, name) == {*uses, reset}
    wait_for(lambda: listed(cluster, name) == {reset}, "an idle queue remains")
    assert listed(cluster, name, "topic") == {reset}


def test_publishers_are_confirmed_while_their_queue_is_deleted(cluster, sender, name):
    def publish(queue, node, confirmed, deleted):
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{node['amqp']}")) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while not deleted.is_set():
                # It raises after `basic.nack`.
                channel.basic_publish("", queue, "m")
                confirmed.add(node["node"])

    for queue in [f"{name}-{number}" for number in range(5)]:
        sender.queue_declare(queue)
        confirmed = set()
        deleted = threading.Event()
        with ThreadPoolExecutor(len(cluster.nodes)) as pool:
            tasks = [pool.submit(publish, queue, node, confirmed, deleted) for node in cluster.nodes.values()]
            try:
                wait_for(lambda confirmed=confirmed: confirmed == set(cluster.nodes))
                sender.queue_delete(queue)
            finally:
                deleted.set()
            for task in tasks:
                task.result()


def test_service_bus_deletes_idle_queues_and_subscriptions(cluster, admin, client, name):
    topic = admin.create_topic(f"{name}-topic").name
    idle, scheduled = (admin.create_queue(f"{name}-{it}", auto_delete_on_idle=HOUR).name for it in ["idle", "scheduled"])
    admin.create_subscription(topic, "s", auto_delete_on_idle=HOUR)
    subscription = f"{topic}/subscriptions/s"
    assert admin.get_queue(idle).auto_delete_on_idle == admin.get_subscription(topic, "s").auto_delete_on_idle == HOUR
    for queue, sends in (idle, "count"), (subscription, "ignore"):
        shown = settings(cluster, queue)
        assert shown["idle.timeout"] != "none" and shown["used.at"] != "none" and shown["idle.sends"] == sends
    with client.get_queue_sender(scheduled) as scheduler:
        scheduler.schedule_messages(ServiceBusMessage("later"), datetime.now(UTC) + HOUR)
    with in_use(cluster, {topic: ("native", produce)}):
        for queue, timeout in (scheduled, "1s"), (idle, "3s"), (subscription, "3s"):
            change(cluster, queue, {"idle.timeout": timeout})
        # The prefixes include the dead-letter queues.
        wait_for(lambda: not listed(cluster, (idle, subscription)), "an idle entity remains")
    assert listed(cluster, (idle, topic), "topic") == {topic}
    assert admin.get_queue(scheduled).auto_delete_on_idle == timedelta(seconds=1)
    with pytest.raises(ResourceNotFoundError):
        admin.get_queue(idle)


def test_scheduled_message_and_forwarding_count_as_a_use(cluster, sender, name):
    scheduled, forwarding, target = (sender.queue_declare(f"{name}-{it}").method.queue for it in ["scheduled", "forwarding", "target"])
    duramen(cluster, f"produce {scheduled} --delay 1h", "later\n")
    change(cluster, forwarding, {"forward": target})
    for queue in scheduled, forwarding:
        change(cluster, queue, {"idle.timeout": "8s"})
    before = {it: settings(cluster, it)["used.at"] for it in [scheduled, forwarding]}
    wait_for(lambda: all(settings(cluster, queue)["used.at"] != it for queue, it in before.items()), before)


def test_last_consumer_does_not_delete_a_queue_that_forwards(cluster, sender, name):
    target = sender.queue_declare(f"{name}-target").method.queue
    sender.queue_declare(name, auto_delete=True)
    sender.queue_bind(name, "amq.direct", name)
    change(cluster, name, {"forward": target})
    sender.basic_cancel(sender.basic_consume(name, print))
    sender.basic_publish("amq.direct", name, "m")
    assert collect(lambda: drain(sender, target), 1) == ["m"]


def test_idle_queue_stays_while_it_receives_dead_letters(cluster, sender, name):
    source, target, control = (sender.queue_declare(f"{name}-{it}").method.queue for it in ["source", "target", "control"])
    change(cluster, source, {"dead.letters": target})
    change(cluster, target, {"idle.timeout": "1s"})
    change(cluster, control, {"idle.timeout": "4s"})
    wait_for(lambda: not listed(cluster, control))
    assert listed(cluster, name) == {source, target}
    change(cluster, source, {"dead.letters": "keep"})
    wait_for(lambda: not listed(cluster, target), "the queue outlasts its source")


def test_idle_queue_stays_for_a_late_scheduled_message_and_a_held_dead_letter(cluster, admin, client, name):
    scheduled, held, control = (admin.create_queue(f"{name}-{it}").name for it in ["scheduled", "held", "control"])
    for queue in scheduled, control:
        duramen(cluster, f"produce {queue}", "m\n" * 1100)
    duramen(cluster, f"produce {scheduled} --delay 1h", "later\n")
    send(client, held, "poison")
    with client.get_queue_receiver(held) as worker:
        worker.dead_letter_message(*receive(worker))
    with client.get_queue_receiver(held, sub_queue="deadletter") as reader:
        (letter,) = receive(reader)
        for queue, timeout in (scheduled, "1s"), (held, "1s"), (control, "5s"):
            change(cluster, queue, {"idle.timeout": timeout})
        wait_for(lambda: not listed(cluster, control), "a long backlog keeps a queue")
        assert listed(cluster, name) >= {scheduled, held}
        reader.complete_message(letter)


def test_reader_of_dead_letters_is_no_worker_of_their_source(cluster, admin, client, name):
    source, control = (admin.create_queue(f"{name}-{it}").name for it in ["source", "control"])
    for queue, options in (source, {"sub_queue": "deadletter"}), (control, {}):
        change(cluster, queue, {"auto.delete": "on"})
        with client.get_queue_receiver(queue, **options) as reader:
            assert reader.receive_messages(max_wait_time=1) == []
    wait_for(lambda: settings(cluster, control)["usage"] == "consumed")
    assert settings(cluster, source)["usage"] == "new"


def test_time_that_was_only_stored_applies_after_it_has_changed(cluster, admin, name):
    admin.create_queue(name)
    duramen(cluster, f'queue alter {name} --set label.servicebus.properties={{"AutoDeleteOnIdle":"PT1H"}}', node=1)
    admin.update_queue(admin.get_queue(name), max_delivery_count=3)
    assert (admin.get_queue(name).auto_delete_on_idle, settings(cluster, name)["idle.timeout"]) == (HOUR, "none")
    admin.update_queue(admin.get_queue(name), auto_delete_on_idle=2 * HOUR)
    assert settings(cluster, name)["idle.timeout"] == "7200s"


def test_update_of_another_property_keeps_a_native_lifetime(cluster, admin, name):
    admin.create_topic(name)
    admin.create_subscription(name, "s")
    native = {"idle.timeout": "1h", "idle.sends": "count"}
    change(cluster, f"{name}/subscriptions/s", native)
    admin.update_subscription(name, admin.get_subscription(name, "s"), max_delivery_count=3)
    assert settings(cluster, f"{name}/subscriptions/s").items() >= (native | {"max.deliveries": "3"}).items()


def test_invalid_lifetime_is_rejected(cluster, sender, name):
    sender.queue_declare(name)
    invalid = [("auto.delete", "perhaps"), ("idle.timeout", "0s"), ("idle.timeout", "60"), ("idle.sends", "all"), ("usage", "old"), ("used.at", "noon")]
    for key, value in invalid:
        with pytest.raises(subprocess.CalledProcessError) as caught:
            change(cluster, name, {key: value})
        assert key in caught.value.stderr
