"""Sessions in many partitions, and steps: a settlement, a state and outputs in one write."""

import itertools
import pickle

import pytest
from python_sdk import load

duramen = load()
pytestmark = pytest.mark.timeout(90)
KEYS = [f"key-{number}" for number in range(12)]


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def queue(client, name):
    """Has two messages for each key, in four partitions."""
    client.admin.create_topic(name, partitions=4)
    client.admin.create_topic(f"{name}-out")
    client.admin.create_queue(name, [name], config={"sessions": "on", "retry": "none", "max.deliveries": 2})
    with client.producer(name) as producer:
        for value in "ab":
            for key in KEYS:
                producer.send(value, key=key)
    return name


def test_rule_that_names_a_session_of_another_partition_says_so(cluster, name):
    queue = f"{name}/subscriptions/s"
    with duramen.connect(cluster.grpc) as client:
        client.admin.create_topic(name, partitions=2)
        client.admin.create_queue(queue, name, config={"sessions": "on", "rule.a": "1=1; SET sys.SessionId = 'ann'"})
        with client.producer(name) as producer:
            for partition in 0, 1:
                producer.send(None, key="order", partition=partition)
        client.admin.list_sessions(queue)
        errors = sorted(it.error or "" for it in client.admin.peek_queue(queue))
    assert errors == ["", "a rule that sets the session id needs a topic with one partition"]


def test_worker_gets_and_stores_the_state_of_each_key(client, queue):
    def append(message):
        state = (message.state or b"") + message.value
        return duramen.Outcome.step(state, [duramen.Output(f"{queue}-out", state, key=message.key)])

    with client.worker(queue, with_state=True, concurrency=4, max_messages=24) as worker:
        assert worker.run(append).done == 24
    with client.consumer(f"{queue}-out") as consumer:
        outputs = list(itertools.islice(consumer, 24))
    for key in KEYS:
        assert [it.value for it in outputs if it.key == key.encode()] == [b"a", b"ab"]
        with client.session(queue, key=key) as session:
            assert session.state() == b"ab"


def test_sessions_of_all_partitions_are_listed_and_locked_once(client, queue):
    assert sorted(client.admin.list_sessions(queue)) == sorted(key.encode() for key in KEYS)
    sessions = [client.session(queue) for _ in KEYS]
    assert sorted(session.key for session in sessions) == sorted(key.encode() for key in KEYS)
    for key in [*KEYS, None]:
        with pytest.raises(duramen.RetryableError):
            client.session(queue, key=key, timeout=0)
    for session in sessions:
        with session:
            (message,) = session.receive(timeout=10)
            session.settle(message, duramen.Outcome.step("seen"))
            assert session.state() == b"seen"


def test_record_in_the_wrong_partition_is_redriven_to_its_session(client, name):
    client.admin.create_topic(name, partitions=2)
    client.admin.create_queue(name, [name], config={"sessions": "on"})
    with client.producer(name) as producer:
        home = producer.send_now("right", key="ada").partition
        producer.send_now("wrong", key="ada", partition=1 - home)
    assert client.admin.list_sessions(name) == [b"ada"]
    (dead,) = client.admin.list_dead_letters(name)
    assert f"is in partition {home}" in dead.error
    client.admin.redrive_queue(name, to_topic=name)
    seen = []
    with client.worker(name, with_state=True, max_messages=2) as worker:
        worker.run(lambda message: seen.append((message.partition, message.value)))
    assert seen == [(home, b"right"), (home, b"wrong")]


def test_invalid_state_fails_only_its_own_message(client, queue):
    def store(message):
        return duramen.Outcome.step(bytes(300_000) if message.key == b"key-0" else b"small")

    with client.worker(queue, with_state=True, max_messages=24) as worker:
        counts = worker.run(store)
    assert (counts.done, counts.retried) == (22, 2)
    assert "at most 262144 bytes" in client.admin.list_dead_letters(queue)[0].error


def test_state_needs_a_queue_with_sessions(client, name):
    client.admin.create_topic(name)
    client.admin.create_queue(name, [name])
    with pytest.raises(duramen.InvalidError, match="sessions=on"), client.worker(name, with_state=True) as worker:
        worker.run(print)


def test_steps_and_their_messages_are_values():
    for value in [duramen.Message("t", "v", state="s"), duramen.Outcome.step("s", [duramen.Output("t", "v")])]:
        assert (pickle.loads(pickle.dumps(value)), value.state) == (value, b"s")
    assert duramen.Message("t", "v", state="s") != duramen.Message("t", "v")
