"""What the recorded answers of RabbitMQ cannot show about policies: other protocols, permissions, failures and backups."""

import json

import pytest
from http_api import Api
from pika import BasicProperties
from secured import HTTP, password_login, wait_for
from test_amqp import addresses, drain, duramen, fresh, refused, sender  # noqa: F401
from test_amqp_management import api, call  # noqa: F401
from test_amqp_management import sender as open_channel
from test_amqp_sizes import single_node
from test_dead_exchange import arrived, reject_next
from test_guards import dead_letters_to, node  # noqa: F401

# Imported fixtures are the parameters of the tests.
# ruff: noqa: F811


def policy(pattern, **definition):
    return {"pattern": pattern, "definition": {key.replace("_", "-"): value for key, value in definition.items()}}


def setting(cluster, queue, key):
    return next(it["value"] for it in json.loads(duramen(cluster, f"queue describe {queue} --json"))["settings"] if it["name"] == key)


def test_policy_spares_the_queues_of_other_protocols(cluster, api, sender, name):
    duramen(cluster, f"queue create {name}.native")
    sender.queue_declare(f"{name}.declared")
    assert call(api, "PUT", f"policies/%2F/{name}", policy(name, max_length=1)) == 201
    assert [setting(cluster, f"{name}.{it}", "max.length") for it in ["native", "declared"]] == ["unlimited", "1"]
    assert [call(api, "GET", f"queues/%2F/{name}.{it}")["policy"] for it in ["native", "declared"]] == [None, name]


def test_queue_that_has_missed_its_policy_gets_it_without_a_call(cluster, api, sender, name):
    sender.queue_declare(name)
    call(api, "PUT", f"policies/%2F/{name}", policy(name, max_length=1))
    duramen(cluster, f"queue alter {name} --reset label.amqp.x-max-length --reset label.amqp.declared.max-length")
    wait_for(lambda: setting(cluster, name, "max.length") == "1")


def test_queue_of_an_earlier_version_gets_no_delivery_limit(cluster, api, sender, name):
    sender.queue_declare(name, durable=True)
    duramen(cluster, f"queue alter {name} --set label.amqp.x-queue-type=quorum")
    for queue in name, f"{name}.new":
        sender.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
    assert [call(api, "GET", f"queues/%2F/{it}")["delivery_limit"] for it in [name, f"{name}.new"]] == ["unlimited", 20]
    assert setting(cluster, name, "max.deliveries") == "1000"
    for priority in 0, 9:
        sender.basic_publish("", name, str(priority), BasicProperties(priority=priority))
    assert drain(sender, name) == ["0", "9"]
    exported = {it["name"]: it["arguments"].get("x-delivery-limit") for it in call(api, "GET", "definitions")["queues"]}
    assert (exported[name], exported[f"{name}.new"]) == (-1, None)
    with refused(406, "x-delivery-limit"):
        fresh(sender).queue_declare(f"{name}.new", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": -1})


@pytest.mark.parametrize("chosen", ["ttl=1h", "max.length=1000", "max.deliveries=7", "idle.timeout=1h", "dead.exchange=amq.fanout", "dead.letters=keep"])
def test_policy_spares_what_a_user_has_set(cluster, api, sender, name, chosen):
    def settings():
        described = json.loads(duramen(cluster, f"queue describe {name} --json"))["settings"]
        return {it["name"]: it["value"] for it in described if it["name"] != "used.at"}

    sender.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    duramen(cluster, f"queue alter {name} --set {chosen}")
    before, key = settings(), chosen.partition("=")[0]
    call(api, "PUT", f"policies/%2F/{name}", policy(name, message_ttl=5000, max_length=5, delivery_limit=2, expires=10**6, dead_letter_exchange="x"))
    assert settings()[key] == before[key]
    assert len(call(api, "GET", f"queues/%2F/{name}")["effective_policy_definition"]) == 4
    call(api, "DELETE", f"policies/%2F/{name}")
    assert settings() == before


@pytest.mark.parametrize("chosen", ["max.length.bytes=1000000", "overflow=reject"])
def test_length_goes_with_its_policy_although_a_user_has_set_another_limit(cluster, api, sender, name, chosen):
    sender.queue_declare(name)
    call(api, "PUT", f"policies/%2F/{name}", policy(name, max_length=5))
    duramen(cluster, f"queue alter {name} --set {chosen}")
    key = chosen.partition("=")[0]
    own = setting(cluster, name, key)
    call(api, "PUT", f"policies/%2F/{name}", policy(name, max_length=7))
    assert setting(cluster, name, "max.length") == "7"
    call(api, "DELETE", f"policies/%2F/{name}")
    assert [setting(cluster, name, it) for it in ["max.length", key]] == ["unlimited", own]


def test_new_queues_have_the_default_type_of_their_host(cluster, api, name):
    def types():
        return {it["name"]: it["type"] for it in call(api, "GET", "queues/detailed") if it["vhost"] == name}

    host = {"name": name, "metadata": {"default_queue_type": "quorum"}}
    call(api, "POST", "definitions", {"vhosts": [host], "queues": [{"name": "old", "vhost": name}]})
    assert call(api, "GET", f"vhosts/{name}")["default_queue_type"] == "quorum"
    channel = open_channel(addresses(cluster)[0], name)
    for queue in "old", "new", "new":
        channel.queue_declare(queue, durable=True)
    channel.queue_declare("temporary", durable=True, auto_delete=True)
    call(api, "POST", f"definitions/{name}", {"queues": [{"name": "exported", "type": "classic"}]})
    assert f"'{name}' must be classic or quorum" in call(api, "PUT", f"vhosts/{name}", {"default_queue_type": "stream"})["reason"]
    assert call(api, "PUT", f"vhosts/{name}", {"default_queue_type": "classic"}) == 204
    channel.queue_declare("later", durable=True)
    assert types() == {"old": "classic", "exported": "classic", "new": "quorum", "temporary": "classic", "later": "classic"}


def test_import_sets_all_policies_or_none(api, name):
    policies = [policy(name, max_length=1) | {"name": name, "vhost": host} for host in ["/", "missing"]]
    assert call(api, "POST", "definitions", {"policies": policies}) == 404
    assert call(api, "GET", f"policies/%2F/{name}") == 404


def test_expired_queue_takes_its_topic_along(cluster, api, sender, name):
    sender.queue_declare(name)
    call(api, "PUT", f"policies/%2F/{name}", policy(name, expires=100))
    wait_for(lambda: name not in duramen(cluster, "topic list"))


def test_only_the_exchange_of_a_policy_needs_no_permission(node):
    admin, shop = node.channel("admin"), node.tenant("shop")
    admin_api, shop_api = node.api("admin"), node.api("shop")
    for queue in "archive", "bank":
        admin.queue_declare(queue)
    rule = policy(r"^shop\.", dead_letter_exchange="", dead_letter_routing_key="archive")
    for kind in "policies", "operator-policies":
        assert [call(shop_api, method, f"{kind}/%2F/p", rule) for method in ["PUT", "GET", "DELETE"]] == [401] * 3
    assert call(admin_api, "PUT", "policies/%2F/p", rule) == 201
    assert call(shop_api, "GET", "policies") == call(shop_api, "GET", "definitions")["policies"] == []
    for queue, arguments in {"shop.own": dead_letters_to("bank"), "shop.half": {"x-dead-letter-exchange": ""}, "shop.plain": {}}.items():
        shop.queue_declare(queue, arguments=arguments)
        shop.basic_publish("", queue, queue)
        reject_next(shop, queue)
    assert arrived(admin, "archive") == ["shop.plain"]
    assert [node.json(f"queue describe shop.{it}")["partitions"][0]["dead"] for it in ["own", "half"]] == [1, 1]
    assert drain(admin, "bank") == []
    for forged in "dead-letter-routing-key=bank", "expires=100":
        assert "only a policy" in node.run(f"queue alter shop.plain --set label.amqp.declared.{forged}", password_login("shop"), code=1)


def test_policies_hosts_and_streams_need_exactly_their_permissions(node):
    channel, own = node.tenant("ops"), node.api("ops")
    node.json("topic create ops-log --partitions 1")
    node.json("acl add --for ops --allow all --queue ops-log")
    node.json("acl add --for ops --allow describe --topic ops-log")
    stream = {"durable": True, "arguments": {"x-queue-type": "stream"}}
    with refused(403, "ops-log"):
        fresh(channel).queue_declare("ops-log", **stream)
    node.json("acl add --for ops --allow alter-configs --topic ops-log")
    channel.queue_declare("ops-log", **stream)
    channel.queue_delete("ops-log")
    assert node.json("topic describe ops-log")["name"] == "ops-log"

    calls = [("policies/%2F/ops", policy("^ops$", max_length=1)), ("vhosts/%2F", {"default_queue_type": "classic"})]
    assert [call(own, "PUT", *it) for it in calls] == [401, 401]
    node.json("acl add --for ops --allow alter --cluster")
    assert [call(own, "PUT", *it) for it in calls] == [201, 204]
    assert call(own, "DELETE", calls[0][0]) == 204


def test_restore_has_policies_streams_and_hashes_but_limits_no_other_queue(tmp_path):
    with single_node(tmp_path / "old") as (old, old_address), single_node(tmp_path / "new") as (new, address):
        old.start([1], "off"), new.start([1], "off")
        before, after = (Api(it.addresses(HTTP)) for it in (old, new))
        for host in "/", "shop":
            path = host.replace("/", "%2F")
            call(before, "PUT", f"vhosts/{path}", {"default_queue_type": "quorum"})
            call(before, "PUT", f"policies/{path}/short", policy("jobs", max_length=1))
            channel = open_channel(old_address, host)
            channel.queue_declare("jobs", durable=True)
        channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})
        channel.exchange_declare("shards", "x-consistent-hash", arguments={"hash-header": "user"})
        channel.queue_bind("log", "shards", "1")
        channel.basic_publish("shards", "", "kept")
        open_channel(address, "/").queue_declare("other-jobs")
        old.run(f"backup {tmp_path}/backup", login="")
        new.run(f"restore {tmp_path}/backup", login="")
        assert call(after, "GET", "definitions/shop") == call(before, "GET", "definitions/shop")
        assert call(after, "GET", "queues/shop/log")["messages"] == 1
        assert [it["vhost"] for it in call(after, "GET", "policies")] == ["shop"]
        assert [it.get("default_queue_type") for it in call(after, "GET", "vhosts")] == [None, "quorum"]
