"""The values of the Python SDK, and its features beyond reading and writing."""

import asyncio
import copy
import itertools
import json
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from confluent_kafka import Producer
from conftest import Cluster
from google.rpc.http_pb2 import HttpHeader
from python_sdk import load, running

duramen = load()
pytestmark = pytest.mark.timeout(90)
NOON = datetime(2026, 3, 4, 12, tzinfo=UTC)


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def topic(client, name):
    """Has five records in each of two partitions."""
    client.admin.create_topic(name, partitions=2)
    with client.producer(name) as producer:
        for number in range(10):
            producer.send(str(number), key="k", partition=number % 2, headers=[("a", "1"), ("a", None)], timestamp=NOON)
    return name


def places(records, count=None):
    return [(record.partition, record.offset) for record in itertools.islice(records, count)]


def test_values_can_be_pickled_copied_compared_and_hashed(client, topic):
    output = duramen.Output("t", "v", key="k", partition=1, timestamp=NOON, delay=5)
    values = [
        *itertools.islice(client.replay(topic), 2),
        duramen.Record("t", None, timestamp_ms=-(2**62)),
        duramen.Message("t", None, timestamp_ms=-(2**62)),
        duramen.Message("t", None, timestamp_ms=-(2**62), attempt=2),
        output,
        duramen.Outcome.done(),
        duramen.Outcome.done([output], reply=duramen.Reply(b"v", key=b"k")),
        duramen.Outcome.retry("busy", delay=1.5),
        duramen.Outcome.reject("busy"),
        duramen.Outcome.release(),
        client.admin.describe_topic(topic),
        client.metrics(),
    ]
    for value in values:
        for twin in [pickle.loads(pickle.dumps(value)), copy.copy(value), copy.deepcopy(value)]:
            assert (twin, type(twin), hash(twin)) == (value, type(value), hash(value))
    assert len(set(values)) == len(values) and values[0] != "text"


def test_handler_can_be_tested_without_a_cluster():
    def bill(message):
        return duramen.Outcome.done([duramen.Output("bills", message.value, key=message.header("user"))], reply="ok")

    outcome = bill(duramen.Message("orders", "a book", headers={"user": "ada"}, timestamp=NOON))
    assert (outcome.kind, outcome.outputs[0].key, outcome.reply.value, outcome.error) == ("done", b"ada", b"ok", None)
    assert repr(duramen.Outcome.retry("busy", delay=1)) == f"Outcome.retry(error='busy', delay={timedelta(seconds=1)!r})"


@pytest.mark.parametrize("in_group", [False, True])
def test_seek_pause_and_resume(client, topic, in_group):
    with client.group_consumer(topic, topic) if in_group else client.consumer(topic) as consumer:
        assert len(list(consumer.records(timeout=0))) == 10
        assert (consumer.assignment(), consumer.position(1)) == ([(topic, 0), (topic, 1)], 5)
        consumer.pause(0)
        consumer.seek(0, "earliest")
        consumer.seek(1, 3, topic=topic)
        assert places(consumer.records(timeout=0)) == [(1, 3), (1, 4)]
        consumer.resume(0)
        assert places(consumer, 2) == [(0, 0), (0, 1)]
        consumer.seek(0, 4)
        assert places(consumer.records(timeout=0)) == [(0, 4)]
        with pytest.raises(duramen.InvalidError, match="not assigned"):
            consumer.pause(0, topic="other")


def test_listener_acts_before_the_first_record_of_a_partition(cluster, client, topic):
    kinds = []

    def start_late(event):
        kinds.append(event.kind)
        if event.kind == "granted":
            consumer.seek(0, 3)
            consumer.pause(1)

    with client.group_consumer(topic, topic) as consumer:
        consumer.listen(start_late)
        assert places(consumer.records(timeout=0)) == [(0, 3), (0, 4)]
        consumer.resume(1)
        assert places(consumer.records(timeout=0)) == [(1, offset) for offset in range(5)]
    assert kinds == ["joined", "granted"]

    async def main():
        async def rewind(event):
            for name, partition in event.partitions:
                await consumer.seek(partition, 4, topic=name)

        async with duramen.aio.connect(cluster.grpc) as client, client.group_consumer(topic, re.compile(re.escape(topic))) as consumer:
            consumer.listen(rewind)
            assert sorted(places([record async for record in consumer.records(timeout=0)])) == [(0, 4), (1, 4)]

    asyncio.run(main())


def test_seek_at_a_grant_does_not_race_with_the_start_of_its_partition(client, topic):
    def start_late(event):
        for _, partition in event.partitions if event.kind == "granted" else []:
            consumer.seek(partition, 4)

    for number in range(100):
        with client.group_consumer(f"{topic}.{number}", topic) as consumer:
            consumer.listen(start_late)
            assert sorted(places(consumer.records(timeout=0))) == [(0, 4), (1, 4)]


def test_pause_holds_back_an_unfinished_batch(client, topic):
    with client.group_consumer(topic, topic) as consumer:
        paused = next(iter(consumer.batches()))[0].partition
        consumer.pause(paused)
        assert places(consumer.records(timeout=0)) == [(1 - paused, offset) for offset in range(5)]
        consumer.resume(paused)
        next(iter(consumer.batches()))
        seen = []
        for record in consumer.records(timeout=0):
            seen.append(record.offset)
            consumer.pause(paused)
            consumer.resume(paused)
        assert seen == list(range(5))


def test_no_record_follows_the_revocation_of_its_partition(client, topic):
    owned, others = set(), []

    def track(event):
        if event.kind == "granted" and not others:
            others.append(client.group_consumer(topic, topic))
            while len(consumer.assignment()) == 2:
                pass
        (owned.update if event.kind == "granted" else owned.difference_update)(event.partitions)

    with client.group_consumer(topic, topic) as consumer:
        while len(consumer.assignment()) < 2 or None in [consumer.position(0), consumer.position(1)]:
            pass
        consumer.listen(track)
        assert all((topic, record.partition) in owned for record in itertools.islice(consumer, 5))
    others[0].close()


def test_static_member_keeps_its_partitions(client, topic):
    for start in [client.group_consumer, client.pipeline]:
        start(topic, topic, instance_id="a", session=60).close()
        (member,) = client.admin.describe_group(topic).members
    client.admin.remove_member(topic, member)
    assert client.admin.describe_group(topic).members == []


def test_manual_commits(client, topic):
    with client.group_consumer(topic, topic, auto_commit=False) as consumer:
        assert len(list(consumer.records(timeout=0))) == 10
    assert client.admin.describe_group(topic).lag == 10


def test_reply_has_key_and_headers(client, name):
    client.admin.create_topic(name)
    client.admin.create_queue(name, name)
    reply = duramen.Reply(b"pong", key=b"k", headers=[("a", b"1")])
    with ThreadPoolExecutor() as pool:
        pool.submit(client.worker(name, max_messages=1).run, lambda message: duramen.Outcome.done(reply=reply))
        assert client.request_reply(name, "ping") == reply


def test_request_fails_at_once_if_no_reply_can_come(client, name):
    client.admin.create_topic(name)
    with pytest.raises(duramen.UnknownOutcomeError, match="no queue reads"):
        client.request(name, "ping", timeout=60)
    client.admin.create_queue(name, name, config={"max.deliveries": 1})
    client.admin.create_queue(f"{name}.second", name, config={"max.deliveries": 1})
    reject, fail, answer = duramen.Outcome.reject("no such product"), duramen.Outcome.retry("secret"), duramen.Outcome.done(reply="pong")
    with ThreadPoolExecutor() as pool:

        def ask(first, second):
            reply = pool.submit(client.request, name, "ping", timeout=60)
            client.worker(name, max_messages=1).run(lambda message: first)
            client.worker(f"{name}.second", max_messages=1).run(lambda message: second)
            return reply

        assert ask(reject, answer).result() == b"pong"
        assert str(ask(fail, reject).exception()).endswith("a worker has rejected the request: no such product")
        assert str(ask(reject, fail).exception()).endswith("all attempts at the request have failed")


def test_session_keeps_its_order_and_its_state(client, name):
    client.admin.create_topic(name)
    client.admin.create_queue(name, name, config={"order": "key", "sessions": "on", "max.deliveries": 3})
    with client.producer(name) as producer:
        for value in "abc":
            producer.send(value, key="ada")
    with client.session(name) as session:
        assert (session.key, session.state(), client.admin.list_sessions(name)) == (b"ada", None, [b"ada"])
        with pytest.raises(duramen.RetryableError, match="another worker"):
            client.session(name, key="ada")
        first, _ = session.receive(max_messages=2, timeout=30)
        session.set_state(first.value)
        with pytest.raises(duramen.InvalidError, match="not be a copy"):
            session.settle(copy.copy(first))
        session.settle(first)
    with client.session(name, key="ada") as session:
        assert (session.state(), [message.value for message in session.receive(max_messages=9, timeout=30)]) == (b"a", [b"b", b"c"])


def test_one_producer_for_many_topics(cluster, client, name):
    small, large = client.admin.create_topic(f"{name}.small", config={"max.message.bytes": 2000}).name, client.admin.create_topic(name).name
    with pytest.raises(duramen.RecordTooLargeError, match=f"records for {small} have failed"), client.multi_producer() as producer:
        assert producer.send_now(small, "a").offset == 0
        with pytest.raises(duramen.NotFoundError):
            producer.send(f"{name}.typo", "x")
        for topic in [large, small]:
            producer.send(topic, bytes(5000))

    async def main():
        async with duramen.aio.connect(cluster.grpc) as client, client.multi_producer() as producer:
            for topic in [large, small]:
                await producer.send(topic, "b")

    asyncio.run(main())
    assert [[record.value for record in client.replay(topic)] for topic in [small, large]] == [[b"a", b"b"], [bytes(5000), b"b"]]


def test_conditional_append(client, topic):
    with client.appender(topic) as appender:
        events = [duramen.Output(topic, "a"), duramen.Output(topic, "b")]
        assert appender.append(events, expected_offset=appender.end(partition=1), partition=1) == 7
        with pytest.raises(duramen.ConflictError, match="ends at 7, not at 5") as raised:
            appender.append(events, expected_offset=5, partition=1)
        assert pickle.loads(pickle.dumps(raised.value)).end == 7
        with pytest.raises(duramen.OffsetOutOfRangeError):
            appender.append(events, expected_offset=6)
        with pytest.raises(duramen.InvalidError, match="records must be for the topic"):
            appender.append([duramen.Output("other", "a")], expected_offset=5)
    assert client.admin.list_offsets(topic, "latest") == {0: 5, 1: 7}


def test_replay_up_to_a_conflict_waits_for_an_open_transaction(cluster, client, topic):
    transaction = Producer({"bootstrap.servers": cluster.kafka, "transactional.id": topic})
    transaction.init_transactions()
    transaction.begin_transaction()
    transaction.produce(topic, "open", partition=0)
    transaction.flush()
    appender = client.appender(topic)
    assert appender.append([duramen.Output(topic, "rival")], expected_offset=6) == 7
    with pytest.raises(duramen.ConflictError) as conflict:
        appender.append([duramen.Output(topic, "late")], expected_offset=5)
    missed, rival = client.replay(topic, since={0: 5}, until={0: conflict.value.end}), client.replay(topic, since=6, until=7)
    assert places(client.replay(topic, since=5, until=99)) == []
    transaction.commit_transaction()
    assert [[record.value for record in replay] for replay in [missed, rival]] == [[b"open", b"rival"], [b"rival"]]


def test_replay_behind_an_open_transaction_is_not_idle(cluster, client, topic):
    transaction = Producer({"bootstrap.servers": cluster.kafka, "transactional.id": topic})
    transaction.init_transactions()
    transaction.begin_transaction()
    transaction.produce(topic, "open", partition=0)
    transaction.flush()
    with ThreadPoolExecutor() as pool, client.replay(topic, until={0: 6}) as replay:
        reading = pool.submit(lambda: places(replay.records(timeout=0.1)))
        with pytest.raises(TimeoutError):
            reading.result(timeout=2)
        transaction.commit_transaction()
        assert reading.result() == [(0, offset) for offset in range(6)]


def test_administration_of_queues_and_nodes(cluster, client, topic):
    admin = client.admin
    admin.create_queue(topic, topic, config={"start": "earliest"})
    first = admin.peek_queue(topic, max_messages=1)[0].record
    assert admin.explain_queue(topic, first)[0].offset == 0
    client.worker(topic, max_messages=1).run(lambda message: duramen.Outcome.retry("later", delay=3600))
    (waiting,) = admin.peek_queue(topic, state="waiting")
    assert waiting.error == "later" and waiting.time > datetime.now(UTC)
    assert admin.cancel_message(topic, waiting.record)
    assert admin.reset_queue(topic, "latest") == 9
    assert admin.stop_queue_job(topic) is None
    assert admin.set_replication_factor(topic, 1).replication_factor == 1
    assert {node.address for node in admin.describe_cluster().nodes} == set(cluster.grpc.split(","))


def test_metrics_count_records(cluster, topic):
    client = duramen.connect(cluster.grpc)
    client.producer(topic).send_now("x")
    assert len(list(client.replay(topic))) == client.metrics().records_fetched == 11
    assert (client.metrics().records_delivered, all(client.metrics().nodes.values())) == (1, True)


def test_security_and_the_variables_of_the_command(cluster, tmp_path):
    secured = Cluster(1, "--secure")
    try:
        ca = secured.ready["ca"]
        security = duramen.connect(secured.grpc, tls_ca=ca, user="admin", password_file=Path(secured.ready["password_file"])).security
        security.create_user("shop", password="first secret word")
        security.set_password("shop", "second secret word")
        acl = duramen.Acl(user="shop", operation="all", kind="topic", name="shop.", prefixed=True)
        security.add_acls([acl])
        security.set_quota(user="shop", requests=1000)
        key = security.create_key("shop")
        assert key.key not in repr(key) and security.list_acls("shop") == [acl] and security.list_quotas()[0].requests == 1000
        (tmp_path / "password").write_text("second secret word\n")
        for login in [{"DURAMEN_USER": "shop", "DURAMEN_PASSWORD_FILE": str(tmp_path / "password")}, {"DURAMEN_TOKEN": key.key}]:
            script = f"""if True:
                import duramen, os
                os.environ.update({login!r}, DURAMEN_TLS_CA={ca!r})
                print(duramen.connect().security.who_am_i())
                duramen.connect({cluster.grpc!r}).admin.list_topics()"""
            with running(secured, "-c", script) as process:
                assert process.communicate(timeout=60) == ("shop\n", "")
        security.delete_key(key.id)
        assert security.remove_acls([acl]) == [acl]
        security.delete_user("shop")
        assert [user.name for user in security.list_users()] == ["admin"]
    finally:
        secured.stop()


def test_password_or_token_excludes_the_certificate_in_the_variables(monkeypatch):
    secured = Cluster(1, "--secure")
    try:
        monkeypatch.setenv("DURAMEN_SERVERS", secured.grpc)
        monkeypatch.setenv("DURAMEN_TLS_CA", secured.ready["ca"])
        monkeypatch.setenv("DURAMEN_TLS_CERT", "missing.pem")
        monkeypatch.setenv("DURAMEN_TLS_KEY", "missing.key")
        key = duramen.connect(user="admin", password_file=secured.ready["password_file"]).security.create_key("admin")
        assert duramen.connect(token=key.key).security.who_am_i() == "admin"
        with pytest.raises(FileNotFoundError, match="missing.pem"):
            duramen.connect()
    finally:
        secured.stop()


def test_user_in_the_variables_is_ignored_without_a_password(cluster, monkeypatch):
    monkeypatch.setenv("DURAMEN_SERVERS", cluster.grpc)
    monkeypatch.setenv("DURAMEN_USER", "shop")
    assert duramen.connect().admin.describe_cluster().nodes
    with pytest.raises(duramen.InvalidError, match="needs a password"):
        duramen.connect(user="shop")
    with pytest.raises(FileNotFoundError, match="could not read missing"):
        duramen.connect(password_file="missing")


def test_serializers_return_what_they_got(cluster, client, name):
    from duramen.serializers import Avro, Json, JsonSchema, Protobuf

    registry = next(iter(cluster.nodes.values()))["schema_registry"]
    avro = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "item", "type": "string"}]})
    schema = json.dumps({"title": "Order", "type": "object", "required": ["item"]})
    for topic, serializer, value, invalid in [
        (f"{name}.json", Json(), {"item": "é"}, float("nan")),
        (f"{name}.avro", Avro(registry, f"{name}.avro", avro), {"item": "é"}, {"item": 1}),
        (f"{name}.schema", JsonSchema({"url": registry}, f"{name}.schema", schema), {"item": "é"}, {}),
        (f"{name}.proto", Protobuf(registry, f"{name}.proto", HttpHeader), HttpHeader(key="é"), "text"),
    ]:
        client.admin.create_topic(topic)
        with client.producer(topic) as producer:
            producer.send(serializer.encode(value))
            producer.send(None)
        assert [serializer.decode(record) for record in client.replay(topic)] == [value, None]
        with pytest.raises(Exception, match="JSON compliant|string|required|must be of type"):
            serializer.encode(invalid)
