"""Checks Pub/Sub's projects, names, deleted topics and ids, also across an upgrade."""

import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from google.api_core.exceptions import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from protocols import azure, sqs
from secured import wait_for
from signing import produce, run
from test_amqp_upgrade import old_cluster
from test_pubsub import Api, bodies

pytestmark = pytest.mark.filterwarnings("ignore:The return_immediately flag")


def projects(cluster, name):
    nodes = list(cluster.nodes.values())
    return Api(nodes[0]["pubsub"], name, "projects/prod"), Api(nodes[-1]["pubsub"], name, "projects/staging")


def is_stored(cluster, topic):
    return json.dumps(topic) in run(cluster, "topic list --json")


def test_projects_share_nothing(cluster, name):
    prod, staging = projects(cluster, name)
    prod.create()
    for call in [lambda: staging.publisher.delete_topic(topic=staging.topic), lambda: staging.publish(b"x", ordering_key=""), staging.ready]:
        pytest.raises(NotFound, call)
    assert staging.create().topic == staging.topic and is_stored(cluster, name) and is_stored(cluster, f"{name}--staging")
    for api, project in [(prod, "projects/prod"), (staging, "projects/staging")]:
        api.publish(project.encode())
        api.subscriber.create_snapshot(name=api.snapshot, subscription=api.subscription)
        lists = [api.publisher.list_topics, api.subscriber.list_subscriptions, api.subscriber.list_snapshots]
        assert [it.name for call in lists for it in call(project=project) if name in it.name] == [api.topic, api.subscription, api.snapshot]
    assert bodies(staging.ready()) == [b"projects/staging"]
    staging.subscriber.delete_subscription(subscription=staging.subscription)
    staging.publisher.delete_topic(topic=staging.topic)
    assert bodies(prod.ready()) == [b"projects/prod"]
    staging.subscribe(topic=prod.topic)
    assert list(prod.publisher.list_topic_subscriptions(topic=prod.topic)) == [prod.subscription, staging.subscription]


def test_projects_create_one_name_at_once(cluster, name):
    apis = [Api(node["pubsub"], name, f"projects/p{id}") for id, node in cluster.nodes.items()]
    with ThreadPoolExecutor() as pool:
        assert [it.topic for it in pool.map(Api.create, apis)] == [it.topic for it in apis]


@pytest.mark.parametrize("name", ["a~b+c%d", "n" * 255], ids=["signs", "longest"])
def test_every_valid_name_works(cluster, name):
    api, _ = projects(cluster, name)
    assert api.create().name == api.subscription
    api.publish(b"x")
    assert bodies(api.ready()) == [b"x"] and api.subscribe(name="").name.startswith("projects/prod/subscriptions/")
    pytest.raises(AlreadyExists, api.create)
    pytest.raises(InvalidArgument, api.publisher.create_topic, name="projects/prod/topics/a b")


def test_deleted_topic_keeps_its_backlog_and_frees_its_name(cluster, name):
    old, _ = projects(cluster, name)
    old.create()
    old.publish(b"old")
    old.publisher.delete_topic(topic=old.topic)
    pytest.raises(NotFound, old.publish, b"x")
    assert old.subscriber.get_subscription(subscription=old.subscription).topic == "_deleted-topic_"
    new, _ = projects(cluster, name)
    described = run(cluster, f"topic describe {name}")
    assert "label.pubsub.deleted" in described and old.topic in described
    new.subscription += "-new"
    new.create()
    new.publish(b"new")
    assert (bodies(old.ready()), bodies(new.ready())) == ([b"old"], [b"new"])
    old.subscriber.delete_subscription(subscription=old.subscription)
    wait_for(lambda: not is_stored(cluster, name))


@pytest.mark.parametrize("has_backlog", [False, True])
def test_dead_letters_follow_their_topic_when_it_is_replaced(cluster, name, has_backlog):
    (api, _), (dead, foreign) = projects(cluster, name), projects(cluster, f"{name}-dead")
    dead.publisher.create_topic(name=dead.topic)
    api.create(dead_letter_policy={"dead_letter_topic": dead.topic})
    if has_backlog:
        dead.subscribe(name=f"{dead.subscription}-old")
        dead.publish(b"unread")
    dead.publisher.delete_topic(topic=dead.topic)
    foreign.create()
    dead.create()
    api.publish(b"poison")
    for _ in range(5):
        api.deadline(api.pull(1), 0)
    assert (bodies(dead.pull(1)), foreign.ready()) == ([b"poison"], [])


def test_restore_gives_no_messages_to_another_project(cluster, name, tmp_path):
    prod, staging = projects(cluster, name)
    prod.create()
    prod.publish(b"secret")
    run(cluster, f"backup {tmp_path}")
    prod.subscriber.delete_subscription(subscription=prod.subscription)
    prod.publisher.delete_topic(topic=prod.topic)
    staging.topic += "-other"
    staging.create()
    pytest.raises(AssertionError, run, cluster, f"restore {tmp_path} --topic {name}").match("queue .* exists")
    staging.subscriber.delete_subscription(subscription=staging.subscription)
    run(cluster, f"restore {tmp_path} --topic {name}")
    assert bodies(prod.pull(1)) == [b"secret"]


def test_record_has_one_id_in_all_protocols_and_projects(cluster):
    run(cluster, "queue create one-id")
    produce(cluster, "one-id", b"x")
    ids = [it.id for it in azure.Client(cluster.nodes[1]["azure"], "one-id").queue.peek_messages()]
    run(cluster, "queue alter one-id --set retry=none")
    for api in projects(cluster, "one-id"):
        api.deadline(received := api.pull(1), 0)
        ids.append(received[0].message.message_id)
    assert ids == [it["id"] for it in sqs.Client(cluster.nodes[1]["sqs"], "one-id").receive(1)] * 3


def test_names_and_ids_survive_the_upgrade(tmp_path):
    with old_cluster(tmp_path) as nodes:
        cluster = SimpleNamespace(nodes={1: {"pubsub": nodes.address("pubsub")}}, kafka=nodes.address("kafka"))
        prod, staging = projects(cluster, "kept")
        prod.create(enable_message_ordering=True)
        for fields in [{"enable_exactly_once_delivery": True}, {"push_config": {"push_endpoint": f"http://{nodes.address('http')}"}}]:
            pytest.raises(FailedPrecondition, prod.subscribe, **fields).match("level 10")
        for _ in range(3):
            produce(cluster, "kept", b"old", key="k")
        (first,) = prod.ready()
        prod.ack([first])
        nodes.run("cluster finalize")
        pytest.raises(AlreadyExists, staging.create)
        produce(cluster, "kept", b"new", key="k", timestamp=int(first.message.publish_time.timestamp() + 900) * 1000)
        *old, new = (it.message.message_id for it in [first, *staging.ready()])
        assert (old, len(new)) == (["kept/0/0", "kept/0/1", "kept/0/2"], 36)
