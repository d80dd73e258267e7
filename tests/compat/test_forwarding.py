"""Rules and forwarding hold for the records of every protocol, and a send stores one record."""

import importlib
import json
import subprocess
import uuid
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from urllib.parse import quote
from urllib.request import urlopen

import grpc
import pytest
from azure.servicebus import ServiceBusMessage
from azure.servicebus.management import SqlRuleAction, SqlRuleFilter
from protocols import azure
from queue_helpers import settings
from secured import wait_for
from servicebus_helpers import admin_client, bus_client, peek, receive, send, subscribe, texts, without_client_pauses  # noqa: F401
from signing import collect, produce, run
from test_amqp import duramen
from test_grpc import call, stubs  # noqa: F401
from test_matrix import PROTOCOLS
from test_servicebus import DEAD, HOUR, start

pytestmark = pytest.mark.timeout(180)
RED = "color = 'red'"
MARK = "SET seen = 'yes'"


@pytest.fixture
def client(cluster):
    with bus_client(cluster.nodes[1]["servicebus"]) as opened:
        yield opened


@pytest.fixture
def admin(cluster):
    with admin_client(cluster.nodes[1]["servicebus"]) as opened:
        yield opened


@pytest.fixture
def name():
    """A name that every protocol accepts."""
    return f"f-{uuid.uuid4().hex[:8]}"


@pytest.fixture
def topic(admin, name):
    return admin.create_topic(name).name


@pytest.fixture
def end(admin, name):
    return admin.create_queue(f"{name}-end").name


def connect(cluster, protocol, name):
    return closing(importlib.import_module(f"protocols.{protocol}").Client(cluster.nodes[1][PROTOCOLS[protocol]], name))


def colored(*colors):
    return [ServiceBusMessage(it, application_properties={"color": it}) for it in colors]


def records(cluster, topic):
    return [json.loads(it) for it in run(cluster, f"consume {topic} --json").splitlines()]


def values_up_to(cluster, topic, last):
    """Waits for a value, and returns all values of the topic."""
    return wait_for(lambda: last in (values := run(cluster, f"consume {topic}").split()) and values, f"{last} did not reach {topic}")


def forward_of(cluster, queue):
    return {it["name"]: it["value"] for it in json.loads(run(cluster, f"queue describe {queue} --json"))["settings"]}["forward"]


@pytest.mark.usefixtures("stubs")
@pytest.mark.parametrize("producer", [*PROTOCOLS, "command"])
def test_filter_action_and_forwarding_hold_for_every_producer(cluster, admin, client, topic, end, producer):
    # Azure Storage Queue has no headers. Only a message without a color tests its filter.
    subscribe(admin, topic, "forwarding", f"{RED} OR color IS NULL", MARK, forward_to=end)
    kept = subscribe(admin, topic, "kept", RED, MARK)
    # Some protocols can send only to a queue.
    duramen(cluster, f"queue create {topic} --topic {topic}", node=1)
    colors = ["red"] if producer == "azure" else ["blue", "red"]
    if producer == "command":
        for it in colors:
            duramen(cluster, f"produce {topic} --header color={it}", it)
    else:
        with connect(cluster, producer, topic) as sender:
            sender.send([{"body": it.encode(), "key": None, "headers": {"color": it}} for it in colors])
    send(client, topic, "last", application_properties={"color": "red"})
    assert values_up_to(cluster, end, "last") == ["red", "last"]
    for queue, expected in [(end, ["red", "last"]), (kept, ["last"] if producer == "azure" else ["red", "last"])]:
        received = receive(client.get_queue_receiver(queue), len(expected))
        assert [(str(it), it.application_properties[b"seen"]) for it in received] == [(it, b"yes") for it in expected]
    assert values_up_to(cluster, topic, "last") == [*colors, "last"]


@pytest.mark.usefixtures("stubs")
@pytest.mark.parametrize(("protocol", "forwards"), [*((it, True) for it in PROTOCOLS), ("native", False), ("amqp", False)])
def test_every_receiver_gets_the_result(cluster, admin, client, topic, end, protocol, forwards):
    subscription = subscribe(admin, topic, "s", RED, MARK, forward_to=end if forwards else None)
    for it in ["blue", "red"]:
        duramen(cluster, f"produce {topic} --header color={it}", it)
    send(client, topic, "last", application_properties={"color": "red"})
    received = []
    with connect(cluster, protocol, end if forwards else subscription) as receiver:
        wait_for(lambda: received.extend(receiver.receive(10)) or any(it["body"] == b"last" for it in received), received)
    seen = None if protocol == "azure" else "yes"
    assert [(it["body"], it["headers"].get("seen")) for it in received] == [(b"red", seen), (b"last", seen)]


def test_native_setting_replaces_the_declared_destination(cluster, admin, client, name, end):
    admin.create_queue(name, forward_to=end)
    other = admin.create_queue(f"{name}-other").name
    assert forward_of(cluster, name) == end
    duramen(cluster, f"queue alter {name} --set forward={other}", node=1)
    assert forward_of(cluster, name) == other
    assert admin.get_queue(name).forward_to.endswith(f"/{other}")
    send(client, name, "moved")
    assert values_up_to(cluster, other, "moved") == ["moved"]
    duramen(cluster, f"queue alter {name} --reset forward", node=1)
    assert not admin.get_queue(name).forward_to
    send(client, name, "kept")
    assert texts(receive(client.get_queue_receiver(name))) == ["kept"]
    assert records(cluster, end) == []


def test_send_writes_one_unchanged_record(cluster, admin, client, topic, end):
    plain, acting = subscribe(admin, topic, "plain", RED), subscribe(admin, topic, "acting", RED, MARK)
    subscribe(admin, topic, "forwarding", RED, MARK, forward_to=end)
    send(client, topic, *colored("red"))
    seen = [receive(client.get_queue_receiver(it))[0].application_properties.get(b"seen") for it in [plain, acting, end]]
    assert seen == [None, b"yes", b"yes"]
    (record,) = records(cluster, topic)
    assert not {"seen", "servicebus-routed"} & {it[0] for it in record["headers"]}


def subscribe_twice(admin, topic):
    subscription = subscribe(admin, topic, "s", RED, MARK)
    admin.create_rule(topic, "s", "again", filter=SqlRuleFilter(RED), action=SqlRuleAction("SET seen = 'again'"))
    return subscription


def check_two_copies(client, subscription):
    with client.get_queue_receiver(subscription) as receiver:
        received = receive(receiver, 2)
        assert sorted(it.application_properties[b"seen"] for it in received) == [b"again", b"yes"]
        for it in received:
            receiver.complete_message(it)
        assert peek(receiver) == []


def test_further_copies_reach_only_their_subscription(cluster, admin, client, topic):
    subscription = subscribe_twice(admin, topic)
    duramen(cluster, f"queue create {topic} --topic {topic}", node=1)
    send(client, topic, *colored("red"))
    check_two_copies(client, subscription)
    duramen(cluster, f"queue reset {subscription} --to earliest --yes", node=1)
    check_two_copies(client, subscription)
    send(client, topic, "last")
    assert values_up_to(cluster, topic, "last") == ["red", "last"]
    for protocol in ["kafka", "amqp"]:
        with connect(cluster, protocol, topic) as reader:
            assert [it["body"] for it in collect(lambda reader=reader: reader.receive(10), 2)] == [b"red", b"last"]


@pytest.mark.usefixtures("stubs")
def test_only_backups_fetch_further_copies_and_no_client_writes_them(cluster, admin, client, topic):
    subscription = subscribe_twice(admin, topic)
    send(client, topic, *colored("red"))
    peek(client.get_queue_receiver(subscription), at_least=2)
    for node in cluster.nodes.values():
        fetch = partial(call, node["grpc"], "Log", "Fetch", topic=topic, position={"offset": 1}, format="FETCH_FORMAT_BATCHES")
        assert b"color" not in fetch().batches
        private = fetch(for_backup=True).batches
        assert b"color" in private
        with pytest.raises(grpc.RpcError, match="private batches are not accepted"):
            call(node["grpc"], "Log", "Produce", topic=topic, batches=private)


@pytest.mark.usefixtures("stubs")
def test_backup_of_a_release_fails_instead_of_losing_copies(request):
    node = start(request, 1).nodes[1]
    with admin_client(node["servicebus"]) as admin:
        admin.create_topic("news")
        plain = subscribe(admin, "news", "plain", RED)
        twice = subscribe_twice(admin, "news")
    export = partial(call, node["grpc"], "Backup", "ExportLedger", partition={"topic": "news"})
    assert export(queue=plain).page
    assert export(queue=twice, fetches_for_backup=True).page
    with pytest.raises(grpc.RpcError, match="use a newer one"):
        export(queue=twice)


def test_duplicates_are_removed_before_forwarding(cluster, admin, client, name, end):
    admin.create_topic(name, requires_duplicate_detection=True)
    admin.create_subscription(name, "s", forward_to=end)
    send(client, name, *"abc", ServiceBusMessage("last"), message_id="same")
    assert values_up_to(cluster, end, "last") == ["a", "last"]


def test_scheduled_message_is_cancelled_in_all_forwarding_subscriptions(cluster, admin, client, topic):
    ends = {it: admin.create_queue(f"{topic}-{it}").name for it in "ab"}
    for subscription, end in ends.items():
        admin.create_subscription(topic, subscription, forward_to=end)
    sender = client.get_topic_sender(topic)
    cancelled, _ = sender.schedule_messages(colored("cancelled", "kept"), datetime.now(UTC) + HOUR)
    sender.cancel_scheduled_messages(cancelled)
    sender.schedule_messages(ServiceBusMessage("soon"), datetime.now(UTC) + timedelta(seconds=1))
    for subscription, end in ends.items():
        assert values_up_to(cluster, end, "soon") == ["soon"]
        assert texts(peek(client.get_subscription_receiver(topic, subscription))) == ["kept"]


def change_rule_behind_backlog(cluster, admin, topic):
    """Returns a subscription whose unread backlog is "red" with the action, and "blue" without it."""
    subscription = subscribe(admin, topic, "s", RED, MARK)
    for it in ["blue", "red"]:
        duramen(cluster, f"produce {topic} --header color={it}", it)
    admin.delete_rule(topic, "s", "r")
    admin.create_rule(topic, "s", "r", filter=SqlRuleFilter("color = 'blue'"))
    for it in ["red", "blue"]:
        duramen(cluster, f"produce {topic} --header color={it}", it)
    return subscription


def check_backlog(client, subscription):
    received = receive(client.get_queue_receiver(subscription), 2)
    assert [(str(it), it.application_properties.get(b"seen")) for it in received] == [("red", b"yes"), ("blue", None)]


def test_changed_rule_spares_the_backlog(cluster, admin, client, topic):
    check_backlog(client, change_rule_behind_backlog(cluster, admin, topic))


def test_action_keeps_a_binary_key_and_headers(cluster, admin, topic, end):
    subscribe(admin, topic, "s", RED, MARK, forward_to=end)
    produce(cluster, topic, b"\xfe\0", key=b"\xff\0", headers=[("color", b"red"), ("raw", b"\x80\0"), ("null", None), ("twice", b"1"), ("twice", b"2")])
    (sent,) = records(cluster, topic)
    (copy,) = wait_for(lambda: records(cluster, end), "nothing was forwarded")
    assert all(copy[it] == sent[it] for it in ["key", "key_encoding", "value", "value_encoding"])
    assert [it for it in copy["headers"] if it in sent["headers"]] == sent["headers"]
    assert ["seen", "yes"] in copy["headers"]


def test_partitioned_destination_detects_duplicates_by_id_and_key(admin, client, name):
    end = admin.create_queue(f"{name}-end", requires_duplicate_detection=True, enable_partitioning=True).name
    admin.create_queue(name, forward_to=end)
    send(client, end, "direct", message_id="1", partition_key="a")
    send(client, name, *(ServiceBusMessage(it, message_id="1", partition_key=it) for it in "abbc"))
    received = receive(client.get_queue_receiver(end), 3)
    assert [(str(it), it.message_id, it.partition_key) for it in received] == [("direct", "1", "a"), ("b", "1", "b"), ("c", "1", "c")]


def test_rules_of_the_next_topic_see_the_result(cluster, admin, client, topic):
    second = admin.create_topic(f"{topic}-second").name
    # With equal names, a leftover mark of the first subscription would bypass the second one's rule.
    subscription = subscribe(admin, second, "s", "seen = 'yes' AND color <> 'green'", "SET seen = 'twice'")
    subscribe(admin, topic, "s", "color <> 'blue'", MARK, forward_to=second)
    send(client, topic, *colored("blue", "green", "red"))
    (message,) = receive(client.get_queue_receiver(subscription))
    assert (str(message), message.application_properties[b"seen"]) == ("red", b"twice")
    assert [(it["value"], ["seen", "yes"] in it["headers"]) for it in records(cluster, second)] == [("green", True), ("red", True)]


def test_changed_dead_letter_reaches_the_subscriptions_of_another_topic(cluster, admin, client, topic):
    source = subscribe(admin, topic, "s", "1=1", "SET seen = 'yes'")
    copied, moved = (admin.create_topic(f"{topic}-{it}").name for it in ["copied", "moved"])
    ends = [subscribe(admin, it, "all", "1=1") for it in [copied, moved]]
    duramen(cluster, f"queue alter {source} --set dead.letters={copied} --set dead.retention=1d", node=1)
    send(client, topic, "m")
    with client.get_queue_receiver(source) as worker:
        worker.dead_letter_message(*receive(worker))
    assert texts(peek(client.get_queue_receiver(ends[0]), 1)) == ["m"]
    duramen(cluster, f"dlq redrive {source} --to {moved} --yes", node=1)
    assert texts(peek(client.get_queue_receiver(ends[1]), 1)) == ["m"]


def test_full_destination_delays_only_its_subscription(cluster, admin, client, topic, end):
    full = admin.create_queue(f"{topic}-full").name
    duramen(cluster, f"queue alter {full} --set max.length=2", node=1)
    for it in [full, end]:
        admin.create_subscription(topic, it, forward_to=it)
    send(client, full, *"ab")
    # The queue has then counted them.
    peek(client.get_queue_receiver(full), 2)
    send(client, topic, *"cdefg")
    assert values_up_to(cluster, end, "g") == [*"cdefg"]
    assert values_up_to(cluster, full, "b") == [*"ab"]
    with connect(cluster, "servicebus", full) as receiver:
        assert [it["body"].decode() for it in collect(lambda: receiver.receive(10), 7)] == [*"abcdefg"]
    assert values_up_to(cluster, full, "g") == [*"abcdefg"]


def test_cycle_ends_in_a_dead_letter(cluster, admin, client, name, end):
    admin.create_queue(name, forward_to=end)
    admin.update_queue(admin.get_queue(end), forward_to=name)
    send(client, name, "a")
    (dead,) = receive(client.get_queue_receiver(name, sub_queue=DEAD))
    assert str(dead) == "a"
    assert "forwarded 4 times" in f"{dead.dead_letter_reason} {dead.dead_letter_error_description}"
    assert [len(records(cluster, it)) for it in [name, end]] == [3, 2]


@pytest.mark.parametrize(("value", "cause"), [("", "the name of a topic"), ("nowhere", "nowhere"), ("a/b", "a/b"), ("{own}", "reads this topic")])
def test_invalid_destination_is_rejected(cluster, end, value, cause):
    for line in [f"queue alter {end}", f"queue create {end}-new --topic {end}"]:
        with pytest.raises(subprocess.CalledProcessError) as caught:
            duramen(cluster, f"{line} --set forward={value.format(own=end)}")
        assert cause in caught.value.stderr
    assert forward_of(cluster, end) == "none"


@pytest.mark.parametrize("rule", ["junk", '{"if":{"sql":["a==(",{}]}}'])
def test_invalid_rule_is_rejected(cluster, end, rule):
    with pytest.raises(subprocess.CalledProcessError) as caught:
        duramen(cluster, f"queue create {end}/subscriptions/s --topic {end} --set label.servicebus.rule.broken={rule}")
    assert '"broken"' in caught.value.stderr


def test_doctor_reports_a_disabled_destination(cluster, admin, name, end):
    admin.create_queue(name, forward_to=end)
    admin.update_queue(admin.get_queue(end), status="SendDisabled")
    wait_for(lambda: f"{name}: forward={end}: the destination is disabled" in run(cluster, "doctor --json", check=False))


def test_status_is_shown_and_checked(cluster, admin, end, topic):
    admin.update_queue(admin.get_queue(end), status="SendDisabled")
    wait_for(lambda: settings(cluster, end).get("label.servicebus.status") == "SendDisabled")
    for line in f"queue alter {end} --set", f"topic alter {topic} --config":
        with pytest.raises(subprocess.CalledProcessError) as caught:
            duramen(cluster, f"{line} label.servicebus.status=Disabld", node=1)
        assert "must be Active" in caught.value.stderr


def test_doctor_reports_a_missing_topic_for_dead_letters(cluster, name):
    duramen(cluster, f"topic create {name}-dead", node=1)
    duramen(cluster, f"queue create {name} --set dead.letters={name}-dead", node=1)
    duramen(cluster, f"topic delete {name}-dead --yes", node=1)
    wait_for(lambda: f"queue {name}: dead.letters, because" in run(cluster, "doctor --json", check=False))


def test_queue_cannot_begin_to_read_its_destination(cluster, admin, name, end):
    admin.create_queue(name, forward_to=end)
    with pytest.raises(subprocess.CalledProcessError) as caught:
        duramen(cluster, f"queue alter {name} --topic {end}")
    assert "reads this topic" in caught.value.stderr


def test_rules_are_settings_for_the_command_and_the_console(cluster, client, end):
    queue, rule = f"{end}/subscriptions/s", "color='red';SET[seen]='yes'"
    duramen(cluster, f"queue create {queue} --topic {end} --set rule.red={rule}", node=1)
    assert settings(cluster, queue)["rule.red"] == "color='red'; SET[seen]='yes'"
    with urlopen(f"http://{cluster.nodes[1]['http']}/v1/queues/{quote(queue, safe='')}") as page:
        assert {it["name"]: it["value"] for it in json.load(page)["settings"]} == settings(cluster, queue)
    send(client, end, *colored("blue", "red"))
    duramen(cluster, f"queue alter {queue} --set rule.blue=color='blue' --reset rule.red", node=1)
    send(client, end, *colored("red", "blue"))
    received = receive(client.get_queue_receiver(queue), 2)
    assert [(str(it), it.application_properties.get(b"seen")) for it in received] == [("red", b"yes"), ("blue", None)]


@pytest.mark.parametrize(
    ("suffix", "setting", "cause"),
    [("", "rule.a=b=1", "only a queue named"), ("/subscriptions/s", "rule.a=b=", "expected"), ("/subscriptions/s", "rule.=b=1", "name has 1 to")],
)
def test_invalid_setting_of_a_rule_names_its_cause(cluster, end, suffix, setting, cause):
    with pytest.raises(subprocess.CalledProcessError) as failed:
        duramen(cluster, f"queue create {end}-new{suffix} --topic {end} --set {setting}")
    assert cause in failed.value.stderr


def test_rules_that_no_node_could_keep_parsed_are_rejected(cluster, end):
    rules = [f"--set rule.{it}=a={'+'.join('1' * 400)}" for it in range(30)]
    with pytest.raises(subprocess.CalledProcessError) as failed:
        duramen(cluster, f"queue create {end}/subscriptions/s --topic {end} {' '.join(rules)}")
    assert "20000 names" in failed.value.stderr


def test_subscription_has_a_rule_for_each_of_2000_event_types(request, tmp_path):
    def rule(number):
        return f"[NServiceBus.EnclosedMessageTypes]LIKE'%Shop.Orders.Contracts.Events.OrderEvent{number:04}%'"

    old, new = start(request, 1), start(request, 1)
    with admin_client(old.nodes[1]["servicebus"]) as admin:
        queue = subscribe(admin, admin.create_topic("news").name, "s", rule(0))
        for first in range(1, 1_901, 100):
            rules = [f"--set rule.Shop.Orders.Events.OrderEvent{it:04}={rule(it)}" for it in range(first, first + 100)]
            duramen(old, f"queue alter {queue} {' '.join(rules)}")
        for it in range(1_901, 2_000):
            admin.create_rule("news", "s", f"Shop.Orders.Events.OrderEvent{it}", filter=SqlRuleFilter(rule(it)))
    with bus_client(old.nodes[1]["servicebus"]) as client:
        for it in ["0000", "2000", "1999"]:
            event = f"Shop.Orders.Contracts.Events.OrderEvent{it}, Shop.Orders.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
            send(client, "news", it, application_properties={"NServiceBus.EnclosedMessageTypes": event})
    run(old, f"backup {tmp_path}/archive")
    run(new, f"restore {tmp_path}/archive")
    assert sum(it.startswith("rule.") for it in settings(new, queue)) == 2_000
    with bus_client(new.nodes[1]["servicebus"]) as client:
        assert texts(receive(client.get_queue_receiver(queue), 2)) == ["0000", "1999"]


def test_restore_keeps_the_rules_of_the_backlog(request, tmp_path):
    old, new = start(request, 1), start(request, 1)
    with admin_client(old.nodes[1]["servicebus"]) as admin:
        subscription = change_rule_behind_backlog(old, admin, admin.create_topic("news").name)
    run(old, f"backup {tmp_path}/archive")
    run(new, f"restore {tmp_path}/archive")
    with bus_client(new.nodes[1]["servicebus"]) as client:
        check_backlog(client, subscription)


def test_restore_keeps_further_copies_private(request, tmp_path):
    old, new = start(request, 1), start(request, 1)
    with admin_client(old.nodes[1]["servicebus"]) as admin, bus_client(old.nodes[1]["servicebus"]) as client:
        subscription = subscribe_twice(admin, admin.create_topic("news").name)
        send(client, "news", *colored("red"))
        peek(client.get_queue_receiver(subscription), at_least=2)
    run(old, f"backup {tmp_path}/archive")
    run(new, f"restore {tmp_path}/archive")
    with bus_client(new.nodes[1]["servicebus"]) as client:
        check_two_copies(client, subscription)
    assert len(records(new, "news")) == 1


def test_restored_queue_forwards_only_to_its_saved_destination(request, tmp_path):
    old, new = start(request, 1), start(request, 1)
    with admin_client(old.nodes[1]["servicebus"]) as admin:
        admin.create_topic("news")
        for it in ["saved", "unrelated"]:
            admin.create_subscription("news", it, forward_to=admin.create_queue(it).name)
    run(old, f"backup {tmp_path}/archive")
    run(new, "topic create unrelated")
    run(new, f"restore {tmp_path}/archive --topic news --topic saved")
    with bus_client(new.nodes[1]["servicebus"]) as client:
        send(client, "news", "a")
        assert values_up_to(new, "saved", "a") == ["a"]
        assert texts(receive(client.get_subscription_receiver("news", "unrelated"))) == ["a"]
    assert records(new, "unrelated") == []
    assert [forward_of(new, f"news/subscriptions/{it}") for it in ["saved", "unrelated"]] == ["saved", "none"]


def test_azure_shows_the_expiry_from_the_ttl_of_the_queue(cluster, name):
    queue = azure.connect(cluster.nodes[1]["azure"]).create_queue(name)
    duramen(cluster, f"queue alter {name} --set ttl=1h", node=1)
    for seconds in [600, 7200, -1]:
        queue.send_message("a", time_to_live=seconds)
    for messages in [queue.peek_messages(3), collect(queue.receive_messages, 3)]:
        assert [it.expires_on - it.inserted_on for it in messages] == [HOUR / 6, HOUR, HOUR]
