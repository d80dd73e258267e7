"""Transactions in the Python SDK."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from python_sdk import load

duramen = load()
pytestmark = pytest.mark.timeout(90)


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def topics(client, name):
    return [client.admin.create_topic(f"{name}-{side}").name for side in ["debits", "credits"]]


def values(client, topic):
    return [record.value.decode() for record in client.replay(topic)]


def committed(client, group):
    return [partition.committed for partition in client.admin.describe_group(group).partitions]


def transfer(transaction, topics, value):
    for topic in topics:
        transaction.send(topic, value, key="ada")
    transaction.add_offsets(topics[0], topics[0], {0: len(value)})


def test_block_commits_at_its_end_and_aborts_after_an_exception(client, name, topics):
    with client.transactional_producer(name, compression="zstd") as producer:
        with producer.begin() as transaction:
            transfer(transaction, topics, "a")
        with pytest.raises(KeyError), producer.begin() as transaction:
            transfer(transaction, topics, "bb")
            raise KeyError
        with producer.begin() as transaction:
            transfer(transaction, topics, "ccc")
            assert transaction.abort() == "aborted"
        assert committed(client, topics[0]) == [1]
        with producer.begin() as transaction:
            transfer(transaction, topics, "dddd")
        assert transaction.abort() == "committed"
    assert [values(client, topic) for topic in topics] == [["a", "dddd"]] * 2
    assert committed(client, topics[0]) == [4]
    with pytest.raises(duramen.ClosedError):
        producer.begin()


def test_swallowed_error_still_fails_the_block(client, name, topics):
    with client.transactional_producer(name) as producer:
        with pytest.raises(duramen.NotFoundError), producer.begin() as transaction:
            transfer(transaction, topics, "a")
            with pytest.raises(duramen.NotFoundError):
                transaction.send("misspelled", "a")
        with pytest.raises(duramen.RetryableError, match="a call has failed"), producer.begin() as transaction:
            transfer(transaction, topics, "b")
            with pytest.raises(TypeError):
                transaction.send(topics[0], 5)
    assert values(client, topics[1]) == []


@pytest.mark.parametrize("has_started", [True, False])
def test_commit_never_lacks_a_cancelled_send(cluster, client, name, topics, has_started):
    async def transfer():
        async with duramen.aio.connect(cluster.grpc) as client, client.transactional_producer(name) as producer, producer.begin() as transaction:
            debit, credit = (asyncio.create_task(transaction.send(topic, "a")) for topic in topics)
            if has_started:
                await asyncio.sleep(0)
            credit.cancel()
            await debit

    try:
        asyncio.run(transfer())
        expected = ["a"]
    except duramen.RetryableError:
        expected = []
    assert [values(client, topic) for topic in topics] == [expected] * 2


def test_records_are_not_committed_without_their_batch(client, name, topics):
    with client.producer(topics[0]) as producer:
        producer.send("a")
    with client.transactional_producer(name) as producer, client.pipeline(name, topics[:1]) as pipeline:
        batch = next(iter(pipeline))
        with producer.begin() as transaction:
            transaction.send(topics[1], "a")
            pipeline.close()
            with pytest.raises(duramen.ClosedError):
                transaction.commit_with(pipeline, batch)
        for repeat in [transaction.commit, lambda: transaction.commit_with(pipeline, batch)]:
            with pytest.raises(duramen.RetryableError, match="aborted"):
                repeat()
        with pytest.raises(duramen.ClosedError):
            transaction.commit_with(pipeline, list(batch))
    assert values(client, topics[1]) == []


def test_rejected_argument_aborts_at_once(client, name, topics):
    with client.transactional_producer(name) as producer:
        transaction = producer.begin()
        transfer(transaction, topics, "a")
        with pytest.raises(TypeError):
            transaction.send(topics[0], 5)
        with producer.begin() as following:
            transfer(following, topics, "b")
    assert values(client, topics[0]) == ["b"]


def test_signal_handler_can_abort_while_a_send_waits(client, name, topics, monkeypatch):
    def handle_signal(_wakeups):
        monkeypatch.undo()
        outcomes.append(transaction.abort())

    outcomes = []
    with client.transactional_producer(name) as producer, producer.begin() as transaction:
        monkeypatch.setattr(duramen._wait, "_sleep", handle_signal)
        while not outcomes:
            transaction.send(topics[0], bytes(600_000))
    assert outcomes == ["aborted"]


def test_forgotten_commit_fails_the_close_of_its_producer(client, name, topics):
    with pytest.raises(duramen.RetryableError, match="closed before a commit"), client.transactional_producer(name) as producer:
        transaction = producer.begin()
        transfer(transaction, topics, "a")
    assert values(client, topics[0]) == []


def test_added_partition_can_be_used_at_once(client, name, topics):
    with client.transactional_producer(name) as producer, producer.begin() as transaction:
        transaction.send(topics[0], "a")
        client.admin.add_partitions(topics[0], 2)
        transaction.send(topics[0], "b", partition=1)
    assert sorted(values(client, topics[0])) == ["a", "b"]


def test_threads_take_turns(client, name, topics):
    def work(number):
        with producer.begin() as transaction:
            transfer(transaction, topics, str(number))

    with client.transactional_producer(name) as producer, ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(12)))
    assert values(client, topics[0]) == values(client, topics[1])
    assert sorted(map(int, values(client, topics[0]))) == list(range(12))


def test_kafka_clients_fence_a_producer_and_see_only_its_commits(cluster, client, name, topics):
    producer = client.transactional_producer(name)
    with producer.begin() as transaction:
        transfer(transaction, topics, "a")
    with pytest.raises(duramen.FencedError, match="a newer producer"), producer.begin() as transaction:
        for _ in range(3):
            transaction.send(topics[0], bytes(600_000))
        successor = Producer({"bootstrap.servers": cluster.kafka, "transactional.id": name})
        successor.init_transactions()
    successor.begin_transaction()
    successor.produce(topics[0], "b")
    successor.commit_transaction()
    reader = Consumer({"bootstrap.servers": cluster.kafka, "group.id": name, "isolation.level": "read_committed"})
    reader.assign([TopicPartition(topics[0], 0, 0)])
    assert [message.value() for message in reader.consume(2, 30)] == [b"a", b"b"]
    reader.close()


def test_asyncio_commits_the_batches_of_a_pipeline(cluster, client, name, topics):
    async def copy():
        async with (
            duramen.aio.connect(cluster.grpc) as client,
            client.pipeline(name, topics[:1], max_records=2) as pipeline,
            client.transactional_producer(name) as producer,
        ):
            outcomes = []
            async for batch in pipeline.batches(timeout=1):
                async with producer.begin() as transaction:
                    for record in batch:
                        await transaction.send(topics[1], record.value)
                    if len(outcomes) == 1:
                        await client.admin.reset_group(name, topics[0], batch[0].offset)
                    outcomes.append(await transaction.commit_with(pipeline, batch))
            return outcomes

    with client.producer(topics[0]) as producer:
        for value in "abcde":
            producer.send(value)
    outcomes = asyncio.run(copy())
    assert (outcomes[:3], all(outcomes[2:])) == ([True, False, True], True)
    assert (values(client, topics[1]), committed(client, name)) == (list("abcde"), [5])
