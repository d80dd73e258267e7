"""The administration API and the rules of Service Bus, with the official Python client."""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection

import pytest
from azure.core.exceptions import HttpResponseError, ResourceExistsError, ResourceNotFoundError
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.management import AuthorizationRule, CorrelationRuleFilter, FalseRuleFilter, SqlRuleAction, SqlRuleFilter
from conftest import Cluster
from secured import wait_for
from servicebus_helpers import PlainTransport, admin_client, peek, receive, send, subscribe, texts
from signing import produce, run


@pytest.fixture(scope="module")
def admin(cluster):
    with admin_client(cluster.nodes[1]["servicebus"]) as client:
        yield client


@pytest.fixture
def bus(cluster):
    with ServiceBusClient.from_connection_string(cluster.nodes[1]["servicebus"]) as client:
        yield client


def names(entities):
    return [it.name for it in entities]


def test_queue_is_created_updated_and_deleted(admin):
    given = {
        "lock_duration": timedelta(seconds=90),
        "max_delivery_count": 2**31 - 1,
        "requires_session": True,
        "requires_duplicate_detection": True,
        "default_message_time_to_live": timedelta(days=14),
        "dead_lettering_on_message_expiration": True,
        "enable_partitioning": True,
        "user_metadata": '<a href="ü">&',
    }
    admin.update_queue(admin.create_queue("Orders", **given), status="SendDisabled")
    queue = admin.get_queue("ORDERS")
    assert {key: queue[key] for key in given} == given
    assert queue.status == "SendDisabled"
    listed = names(admin.list_queues()) + names(admin.list_topics())
    assert [it for it in listed if "orders" in it.lower()] == ["Orders"]
    with pytest.raises(HttpResponseError, match="RequiresSession"):
        admin.update_queue(queue, requires_session=False)
    for create in (admin.create_queue, admin.create_topic):
        with pytest.raises(ResourceExistsError):
            create("orders")
    admin.delete_queue("orders")
    for call in (admin.get_queue, admin.delete_queue):
        with pytest.raises(ResourceNotFoundError):
            call("orders")
    admin.create_topic("orders")


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ({"max_message_size_in_kilobytes": 1025}, "MaxMessageSizeInKilobytes"),
        ({"authorization_rules": [AuthorizationRule(key_name="k", rights=["Own"])]}, "AuthorizationRules"),
        ({"authorization_rules": [AuthorizationRule(key_name=str(it)) for it in range(13)]}, "12 rules"),
        ({"user_metadata": "x" * 1025}, "UserMetadata"),
        ({"user_metadata": "x" * 65536}, "65536 bytes"),
        ({"forward_to": "nowhere"}, "nowhere"),
        ({"requires_duplicate_detection": True, "duplicate_detection_history_time_window": timedelta(days=8)}, "PT168H"),
    ],
)
def test_rejected_property_is_named(admin, given, cause):
    with pytest.raises(HttpResponseError, match=cause):
        admin.create_queue("rejected", **given)


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_authorization_rules_are_stored_without_their_keys(cluster, admin, name, kind):
    create, update, get = (getattr(admin, f"{it}_{kind}") for it in ["create", "update", "get"])
    rule = AuthorizationRule(type="SharedAccessAuthorizationRule", key_name="<k>", rights=["Send", "Listen"], primary_key="s3cret")
    update(create(name, authorization_rules=[rule]), user_metadata="changed")
    (stored,) = get(name).authorization_rules
    assert (stored.key_name, stored.rights, len(stored.primary_key)) == ("<k>", ["Send", "Listen"], 44)
    assert "s3cret" not in run(cluster, f"{kind} describe {name} --json")
    update(get(name), authorization_rules=[])
    assert not get(name).authorization_rules


def test_api_of_2017_has_no_message_size(cluster, name):
    with admin_client(cluster.nodes[1]["servicebus"], api_version="2017-04", transport=PlainTransport(use_env_settings=False)) as old:
        with pytest.raises(HttpResponseError, match="2021-05"):
            old.create_queue(name, max_message_size_in_kilobytes=1024)
        assert old.create_queue(name).max_message_size_in_kilobytes is None


def test_rules_select_and_change_messages(admin, bus):
    admin.create_topic("news")
    subscription = admin.create_subscription("news", "S")
    at = ("news", "s")
    admin.update_rule(*at, admin.get_rule(*at, "$Default"), filter=FalseRuleFilter())
    admin.create_rule(*at, "a", filter=CorrelationRuleFilter(properties={"n": 1}))
    admin.create_rule(*at, "b", filter=SqlRuleFilter("n > @n", parameters={"@n": 2.5}), action=SqlRuleAction("SET n = n * 10"))
    with pytest.raises(HttpResponseError, match="expected"):
        admin.create_rule(*at, "c", filter=SqlRuleFilter("n >"))
    with pytest.raises(ResourceExistsError):
        admin.create_rule(*at, "A")
    admin.update_subscription("news", subscription, max_delivery_count=3)
    assert names(admin.list_rules(*at, max_page_size=2)) == ["$Default", "a", "b"]
    assert admin.get_rule(*at, "b").filter.parameters == {"@n": 2.5}
    with bus.get_topic_sender("news") as sender:
        sender.send_messages([ServiceBusMessage("m", application_properties={"n": n}) for n in (1, 2, 3)])
    admin.delete_rule(*at, "a")
    with bus.get_subscription_receiver(*at) as receiver:
        got = [it.application_properties for it in receiver.peek_messages(5)]
    assert got == [{b"n": 1}, {b"n": 30, b"RuleName": b"b"}]
    assert names(admin.list_subscriptions("news")) == ["S"]
    assert admin.get_topic_runtime_properties("news").subscription_count == 1
    admin.delete_topic("news")
    with pytest.raises(ResourceNotFoundError):
        admin.get_subscription(*at)


def test_forwarded_messages_are_counted(admin, bus):
    admin.create_queue("end")
    assert admin.create_queue("start", forward_to="end").forward_to.endswith("/end")
    with bus.get_queue_sender("start") as sender:
        sender.send_messages([ServiceBusMessage(it) for it in "abc"])
        sender.schedule_messages(ServiceBusMessage("d"), datetime.now(UTC) + timedelta(hours=1))
    with bus.get_queue_receiver("end", max_wait_time=10) as receiver:
        peek(receiver, 3)
        receiver.defer_message(receiver.receive_messages()[0])
        receiver.dead_letter_message(receiver.receive_messages()[0])
    with bus.get_queue_receiver("end", sub_queue="deadletter") as receiver:
        assert receiver.receive_messages(max_wait_time=10)
    counts = admin.get_queue_runtime_properties("end")
    assert (counts.active_message_count, counts.scheduled_message_count) == (2, 0)
    assert (counts.dead_letter_message_count, counts.total_message_count) == (1, 3)
    # A scheduled message is forwarded when it is due.
    counts = admin.get_queue_runtime_properties("start")
    assert (counts.active_message_count, counts.scheduled_message_count, counts.total_message_count) == (0, 1, 1)


def test_new_forwarding_takes_the_backlog(admin, bus):
    admin.create_queue("drain")
    clogged = admin.create_queue("clogged")
    send(bus, "clogged", "a", "b")
    admin.update_queue(clogged, forward_to="drain")
    send(bus, "clogged", "c")
    assert texts(peek(bus.get_queue_receiver("drain"), 3)) == ["a", "b", "c"]


def test_dead_letters_pass_the_rules_and_the_forwarding_of_their_target(admin, bus):
    admin.create_queue("desk")
    admin.create_topic("Faults")
    subscribe(admin, "Faults", "urgent", "DeadLetterReason = 'urgent'", forward_to="desk")
    admin.create_queue("relay", forward_to="Faults")
    for source, target in {"direct": "Faults", "relayed": "relay"}.items():
        assert admin.create_queue(source, forward_dead_lettered_messages_to=target).forward_dead_lettered_messages_to.endswith(target)
        send(bus, source, "minor", "urgent")
        with bus.get_queue_receiver(source) as receiver:
            for message in receive(receiver, 2):
                receiver.dead_letter_message(message, reason=str(message))
    assert texts(peek(bus.get_queue_receiver("desk"), 2)) == ["urgent", "urgent"]


def test_dead_letter_returns_to_the_entity_that_names_itself(admin, bus):
    admin.update_queue(admin.create_queue("retrying"), forward_dead_lettered_messages_to="retrying")
    send(bus, "retrying", "again")
    with bus.get_queue_receiver("retrying") as receiver:
        receiver.dead_letter_message(receive(receiver)[0], reason="later")
        assert [(str(it), it.dead_letter_reason) for it in receive(receiver)] == [("again", "later")]
    admin.delete_queue("retrying")


def test_returning_dead_letter_passes_the_rules_although_an_earlier_action_has_made_it(admin, bus, name):
    admin.create_topic(name)
    admin.create_subscription(name, "other")
    subscribe(admin, name, "s", "n = 1", "SET n = 2")
    send(bus, name, "again", application_properties={"n": 1})
    with bus.get_subscription_receiver(name, "s") as receiver, bus.get_subscription_receiver(name, "other") as other:
        (message,) = receive(receiver)
        admin.delete_rule(name, "s", "r")
        admin.update_subscription(name, admin.get_subscription(name, "s"), forward_dead_lettered_messages_to=name)
        receiver.dead_letter_message(message)
        assert [it.application_properties[b"n"] for it in peek(other, 2)] == [1, 2]
        assert peek(receiver) == []


def test_dead_letter_on_its_way_is_no_transfer_dead_letter(admin, bus, name):
    admin.create_queue(name)
    with bus.get_queue_receiver(name) as receiver:
        for count in range(1, 21):
            send(bus, name, "bad")
            receiver.dead_letter_message(*receive(receiver))
            # The client does not wait for its settlement.
            answers = (admin.get_queue_runtime_properties(name) for _ in range(10_000))
            counts = next(it for it in answers if it.active_message_count == 0)
            assert (counts.dead_letter_message_count, counts.transfer_dead_letter_message_count) == (count, 0)


def test_message_that_circles_without_a_receiver_is_kept_as_one_dead_letter(cluster, admin, bus):
    admin.update_queue(admin.create_queue("circle"), forward_to="circle", forward_dead_lettered_messages_to="circle")
    send(bus, "circle", "dizzy")

    def offsets():
        return [it["offset"] for it in map(json.loads, run(cluster, "dlq list circle --json").splitlines())]

    # The record 0 is followed by four hops, and by one copy of a dead letter.
    wait_for(lambda: offsets() == [5], "no rest")
    with pytest.raises(AssertionError, match="reads this topic"):
        run(cluster, "queue alter circle --reset label.servicebus.name")
    admin.update_queue(admin.get_queue("circle"), forward_to=None, forward_dead_lettered_messages_to=None)
    counts = admin.get_queue_runtime_properties("circle")
    assert (counts.active_message_count, counts.transfer_dead_letter_message_count, counts.total_message_count) == (0, 1, 1)


@pytest.mark.parametrize("field", ["forward_to", "forward_dead_lettered_messages_to"])
def test_entity_that_would_drop_its_returning_messages_is_refused(admin, name, field):
    detecting = admin.create_queue(f"{name}-d", requires_duplicate_detection=True)
    with pytest.raises(HttpResponseError, match="duplicates"):
        admin.update_queue(detecting, **{field: detecting.name})
    admin.update_queue(admin.create_queue(name), **{field: name})
    with pytest.raises(HttpResponseError, match="duplicates"):
        admin.update_queue(admin.get_queue(name), requires_duplicate_detection=True)


@pytest.mark.parametrize("field", ["forward_to", "forward_dead_lettered_messages_to"])
def test_refused_subscription_leaves_nothing_behind(cluster, admin, name, field):
    admin.create_topic(name, requires_duplicate_detection=True)
    with pytest.raises(HttpResponseError, match="duplicates"):
        admin.create_subscription(name, "s", **{field: name})
    admin.delete_topic(name)
    assert name not in run(cluster, "queue list --json") + run(cluster, "topic list --json")


@pytest.mark.parametrize("field", ["forward_to", "forward_dead_lettered_messages_to"])
def test_subscription_that_returns_to_its_topic_refuses_its_window_for_all(cluster, admin, name, field):
    topic = admin.create_topic(name)
    admin.create_subscription(name, "a")
    admin.create_subscription(name, "z", **{field: name})
    with pytest.raises(HttpResponseError, match="Subscriptions/z.*duplicates"):
        admin.update_topic(topic, requires_duplicate_detection=True)
    settings = json.loads(run(cluster, f"queue describe {name}/subscriptions/a --json"))["settings"]
    assert [it["value"] for it in settings if it["name"] == "dedup.window"] == ["off"]


def test_subscription_cannot_have_both_actions_and_returning_dead_letters(admin, name):
    admin.create_topic(name)
    with pytest.raises(HttpResponseError, match="actions"):
        subscribe(admin, name, "s", "1 = 1", "SET n = 1", forward_dead_lettered_messages_to=name)


def test_target_of_dead_letters_is_deleted_only_after_its_source(admin):
    admin.create_queue("failures")
    admin.create_queue("failing", forward_dead_lettered_messages_to="failures")
    with pytest.raises(HttpResponseError, match="ForwardDeadLetteredMessagesTo"):
        admin.delete_queue("failures")
    admin.delete_queue("failing")
    admin.delete_queue("failures")


def test_topic_counts_the_filters_of_its_subscriptions(admin):
    admin.create_topic("filtered")
    for name in "ab":
        admin.create_subscription("filtered", name)
    admin.create_rule("filtered", "a", "r", filter=CorrelationRuleFilter(label="x"))
    counts = admin.get_topic_runtime_properties("filtered")
    assert (counts.sql_filter_count, counts.correlation_filter_count) == (2, 1)


def test_duplicate_window_may_last_a_week(admin, bus):
    week = timedelta(days=7)
    admin.create_queue("weekly", requires_duplicate_detection=True, duplicate_detection_history_time_window=week)
    assert admin.get_queue("weekly").duplicate_detection_history_time_window == week
    send(bus, "weekly", "first", "again", message_id="1")
    assert texts(peek(bus.get_queue_receiver("weekly"))) == ["first"]


def test_subscription_created_at_first_use_detects_duplicates(admin, bus):
    admin.create_topic("unique", requires_duplicate_detection=True)
    with bus.get_subscription_receiver("unique", "s", max_wait_time=10) as receiver, bus.get_topic_sender("unique") as sender:
        for it in "aab":
            sender.send_messages(ServiceBusMessage(it, message_id=it))
        assert [str(receiver.receive_messages()[0]) for _ in range(2)] == ["a", "b"]


def test_namespace_is_shown_except_to_browsers(admin, cluster):
    assert admin.get_namespace_properties().name == "duramen"
    for headers, status in [({}, 403), ({"Sec-Fetch-Mode": "cors"}, 200)]:
        with closing(HTTPConnection(cluster.nodes[1]["amqp"], timeout=10)) as connection:
            connection.request("GET", "/$namespaceinfo", headers={"Accept-Language": "*", **headers})
            assert connection.getresponse().status == status


def test_dev_creates_the_entities_of_the_emulators_file(tmp_path, capfd):
    rule = {"FilterType": "Correlation", "CorrelationFilter": {"Properties": {"k": "<v>"}}}
    subscription = {"Name": "s", "Rules": [{"Name": "r", "Properties": rule}]}
    queue = {"Name": "q", "Properties": {"MaxDeliveryCount": 3, "ForwardTo": "t"}}
    file = tmp_path / "Config.json"

    def start(**namespace):
        file.write_text("// Microsoft's own file has comments.\n" + json.dumps({"UserConfig": {"Namespaces": [namespace]}}))
        return Cluster(1, "--servicebus-config", str(file))

    with pytest.raises(RuntimeError):
        start(Queues=[queue])
    assert "q: cannot forward to 't'" in capfd.readouterr().err
    started = start(Queues=[queue], Topics=[{"Name": "t", "Subscriptions": [subscription]}])
    try:
        with admin_client(started.nodes[1]["servicebus"]) as admin:
            assert admin.get_queue("q").max_delivery_count == 3
            assert [it.filter.properties for it in admin.list_rules("t", "s")] == [{"k": "<v>"}]
    finally:
        started.stop()


def test_dev_names_a_misspelt_property_in_the_emulators_file(tmp_path, capfd):
    queue = {"Name": "q", "Properties": {"RequiresSesion": True, "RequiresSession": False}}
    file = tmp_path / "Config.json"
    file.write_text(json.dumps({"UserConfig": {"Namespaces": [{"Name": "dev", "Queues": [queue]}]}}))
    Cluster(1, "--servicebus-config", str(file)).stop()
    (warning,) = [line for line in capfd.readouterr().err.splitlines() if "is ignored" in line]
    assert warning.endswith('the key "RequiresSesion" of q is ignored; did you mean RequiresSession?')


def test_queue_with_which_nservicebus_checks_its_permissions_is_missing(admin):
    with pytest.raises(ResourceNotFoundError):
        admin.get_queue("$nservicebus-verification-queue")
    with pytest.raises(HttpResponseError, match="letters"):
        admin.create_queue("$nservicebus-verification-queue")


def test_copies_of_rules_are_no_duplicates_of_each_other(admin, bus):
    admin.create_topic("copied", requires_duplicate_detection=True)
    admin.create_subscription("copied", "all")
    admin.create_rule("copied", "all", "marked", action=SqlRuleAction("SET seen = 1"))
    with bus.get_topic_sender("copied") as sender, bus.get_subscription_receiver("copied", "all") as receiver:
        sender.send_messages([ServiceBusMessage("a", message_id="once") for _ in range(2)])
        assert [it.message_id for it in peek(receiver, 2)] == ["once", "once"]


def test_sql_action_needs_an_expression(admin):
    admin.create_topic("acting")
    admin.create_subscription("acting", "s")
    assert admin.create_rule("acting", "s", "plain").action is None
    for expression in (None, " "):
        with pytest.raises(HttpResponseError, match="needs a SqlExpression"):
            admin.create_rule("acting", "s", "empty", action=SqlRuleAction(expression))


def test_dev_does_not_restore_a_deleted_rule(tmp_path):
    rules = [{"Name": it, "Properties": {"FilterType": "Sql", "SqlFilter": {"SqlExpression": "n = 1"}}} for it in "ab"]
    topic = {"Name": "t", "Subscriptions": [{"Name": "s", "Rules": rules}]}
    file = tmp_path / "Config.json"
    file.write_text(json.dumps({"UserConfig": {"Namespaces": [{"Topics": [topic]}]}}))
    for left in (["a", "b"], ["b"]):
        started = Cluster(1, "--servicebus-config", str(file), "--dir", str(tmp_path / "data"))
        try:
            with admin_client(started.nodes[1]["servicebus"]) as admin:
                assert names(admin.list_rules("t", "s")) == left
                admin.delete_rule("t", "s", left[0])
        finally:
            started.stop()


def test_dead_letters_that_expire_in_subscriptions_stop_multiplying(cluster, bus, admin, name):
    topics = [f"{name}-p", f"{name}-q"]
    for topic in topics:
        admin.create_topic(topic)
    expiring = {"default_message_time_to_live": timedelta(seconds=1), "dead_lettering_on_message_expiration": True}
    for topic, other in topics, topics[::-1]:
        for subscription in "s", "t":
            admin.create_subscription(topic, subscription, forward_dead_lettered_messages_to=other, **expiring)
    with bus.get_topic_sender(topics[0]) as sender:
        sender.send_messages(ServiceBusMessage("again"))

    def first_partition(line):
        return json.loads(run(cluster, f"{line} --json"))["partitions"][0]

    def counts():
        records = [first_partition(f"topic describe {it}")["high_watermark"] for it in topics]
        return records, first_partition(f"queue describe {topics[1]}/subscriptions/s")["dead"]

    wait_for(lambda: counts() == ([1 + 4 + 16, 2 + 8 + 32], 32))


def test_dead_letters_that_expire_in_native_queues_stop_multiplying(cluster, name):
    for topic in "p", "q":
        run(cluster, f"topic create {name}-{topic} --partitions 1")
    for topic, other in "pq", "qp":
        for queue in "s", "t":
            settings = f"--set ttl=1s --set expired=bury --set dead.letters={name}-{other}"
            run(cluster, f"queue create {name}-{topic}{queue} --topic {name}-{topic} {settings}")
    produce(cluster, f"{name}-p", "again")
    wait_for(lambda: json.loads(run(cluster, f"queue describe {name}-qs --json"))["partitions"][0]["dead"] == 2 + 8 + 32)
    ends = [json.loads(run(cluster, f"topic describe {name}-{it} --json"))["partitions"][0]["high_watermark"] for it in "pq"]
    assert ends == [1 + 4 + 16, 2 + 8 + 32]
