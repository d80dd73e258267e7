"""The Python SDK, blocking and with asyncio. The suite python-sdk installs it and kills processes."""

import asyncio
import itertools
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from conftest import Cluster
from python_sdk import CRATE, ROOT, load, running
from secured import GRPC, Servers

duramen = load()
DAY = datetime.now(UTC).replace(microsecond=123_000) - timedelta(days=1)


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def topic(client, name):
    """Has the numbers 0 to 9 in the first of two partitions, and a queue of the same name."""
    client.admin.create_topic(name, partitions=2)
    with client.producer(name) as producer:
        for number in range(10):
            producer.send(str(number), partition=0, timestamp=DAY + timedelta(seconds=number))
    client.admin.create_queue(name, name, config={"start": "earliest", "retry": "none"})
    return name


@pytest.fixture
def empty(client, name):
    return client.admin.create_topic(f"{name}.empty").name


def numbers(records, count=None):
    return [int(record.value) for record in itertools.islice(records, count)]


def committed(client, group):
    return sum(partition.committed or 0 for partition in client.admin.describe_group(group).partitions)


@pytest.mark.parametrize("compression", ["none", "gzip", "lz4", "snappy", "zstd"])
def test_record_keeps_its_fields(client, empty, compression):
    with client.producer(empty, compression=compression) as producer:
        delivery = producer.send("é", key=memoryview(b"k"), headers={"a": b"1", "b": None}, timestamp=DAY)
        assert (producer.send_now(None).offset, producer.wait(delivery).offset) == (1, 0)
    full, null = client.replay(empty)
    assert (full.key, full.value, full.headers, full.timestamp) == (b"k", "é".encode(), [("a", b"1"), ("b", None)], DAY)
    assert repr(null) == f"Record(topic='{empty}', partition=0, offset=1, key=None, value=None)"


def test_full_buffer_keeps_the_order(client, empty):
    with client.producer(empty, in_flight_bytes=2000) as producer:
        for number in range(1000):
            producer.send(str(number))
    assert numbers(client.replay(empty)) == list(range(1000))


def test_close_raises_an_ignored_failure(client, name):
    client.admin.create_topic(name, partitions=2, config={"max.message.bytes": "2000"})
    with pytest.raises(duramen.RecordTooLargeError), client.producer(name) as producer:
        producer.send(bytes(5000), partition=0)
        offsets = [producer.send_now("x", partition=1).offset for _ in range(20)]
    assert offsets == list(range(20))


def test_replay_ends_at_offsets_and_times(client, topic):
    for since, until, expected in [(2, 5, [2, 3, 4]), (8, 99, [8, 9]), (10, None, []), (DAY + timedelta(seconds=1), DAY + timedelta(seconds=3), [1, 2])]:
        assert numbers(client.replay(topic, since=since, until=until)) == expected
    assert numbers(client.consumer(topic, starts={0: 7}), 3) == [7, 8, 9]
    assert numbers(client.consumer(topic, start="latest").records(timeout=0.05)) == []
    client.admin.create_topic(f"{topic}.copy", partitions=2)
    assert client.copy(topic, topic, f"{topic}.copy", since=DAY + timedelta(seconds=6)) == 4


def test_group_commits_only_finished_records(client, topic):
    with pytest.raises(ZeroDivisionError), client.group_consumer(topic, topic) as consumer:
        for record in consumer:
            divmod(1, record.offset - 3)
    assert committed(client, topic) == 3
    with client.group_consumer(topic, topic) as consumer:
        earlier = iter(consumer)
        assert numbers(earlier, 2) == [3, 4]
        assert numbers(next(iter(consumer.batches(2))))[0] == 4
        with pytest.raises(duramen.ClosedError, match="earlier loop"):
            next(earlier)
        assert numbers(consumer, 2) == [4, 5]
        consumer.commit()
        assert committed(client, topic) == 5
        consumer.done()
    assert committed(client, topic) == 6


def test_group_commits_only_finished_batches(client, topic):
    with client.group_consumer(topic, topic) as consumer:
        finished, unfinished = map(numbers, itertools.islice(consumer.batches(4), 2))
        assert numbers(consumer, len(unfinished)) == unfinished
    assert len(finished) <= committed(client, topic) <= unfinished[-1]
    with client.group_consumer(topic, topic) as consumer:
        next(batch for batch in consumer.batches(4) if batch[-1].offset == 9)
        consumer.done()
    assert committed(client, topic) == 10


def test_second_loop_over_the_same_records_repeats_the_unfinished_one(cluster, client, topic):
    with client.group_consumer(topic, topic) as consumer:
        records = consumer.records()
        assert numbers(records, 1) == numbers(records, 1) == [0]

    async def main():
        async with duramen.aio.connect(cluster.grpc) as client, client.group_consumer(topic, topic) as consumer:
            batches = consumer.batches(1)
            assert [numbers(await anext(aiter(batches))) for _ in range(2)] == [[0], [0]]

    asyncio.run(main())
    assert committed(client, topic) == 0


def test_close_from_another_thread_ends_the_loop(client, topic):
    with ThreadPoolExecutor() as pool, client.group_consumer(topic, topic) as consumer:
        records = iter(consumer)
        assert len(numbers(records, 10)) == 10
        rest = pool.submit(list, records)
        consumer.commit()
    assert rest.result() == []


def test_pipeline_repeats_an_uncommitted_batch(client, topic, empty):
    with client.pipeline(topic, topic, max_records=3) as pipeline:
        with pytest.raises(duramen.InvalidError, match="must be committed"):
            list(pipeline)
        for batch in pipeline:
            assert pipeline.commit(batch, (duramen.Output(empty, record.value) for record in batch))
            if batch[-1].offset == 9:
                break
    assert numbers(client.consumer(empty), 10) == list(range(10))
    assert committed(client, topic) == 10


def test_pipeline_rejects_the_batch_of_an_earlier_loop(client, topic):
    with client.pipeline(topic, topic, max_records=1) as pipeline:
        stale, batches = next(iter(pipeline)), iter(pipeline)
        assert pipeline.commit(next(batches), [])
        current = next(batches)
        with pytest.raises(duramen.InvalidError, match="batch must be"):
            pipeline.commit(stale, [])
        assert committed(client, topic) == 1
        assert pipeline.commit(current, [])


def test_worker_retries_rejects_and_stores_outputs(client, topic, empty, caplog):
    together = threading.Barrier(2, timeout=30)

    def handle(message):
        if message.offset < 2:
            together.wait()
        if (message.offset, message.attempt) == (3, 1):
            raise KeyError("missing")
        return duramen.Outcome.reject("nine") if message.offset == 9 else duramen.Outcome.done([duramen.Output(empty, message.value)])

    with client.worker(topic, concurrency=3, max_messages=11) as worker:
        counts = worker.run(handle)
    assert (counts.done, counts.retried, counts.rejected) == (9, 1, 1)
    assert "KeyError: 'missing'" in caplog.text
    assert sorted(numbers(client.consumer(empty), 9)) == list(range(9))
    assert client.admin.describe_queue(topic).dead == client.admin.redrive_queue(topic) == 1


def test_slow_handler_fails_only_its_own_attempt(client, topic):
    attempts = {}

    def handle(message):
        if (message.offset, message.attempt) == (0, 1):
            time.sleep(2)
            return
        attempts[message.offset] = message.attempt
        if len(attempts) == 10:
            worker.stop()

    with client.worker(topic, handler_timeout=0.5) as worker:
        worker.run(handle)
    assert attempts == dict.fromkeys(range(10), 1) | {0: 2}


def test_stopped_worker_releases_its_messages(client, topic):
    with pytest.raises(KeyboardInterrupt), client.worker(topic) as worker:
        worker.run(lambda message: signal.default_int_handler(signal.SIGINT, None))
    with client.worker(topic) as worker:
        assert worker.run(lambda message: worker.stop()).done == 1
    attempts = []
    client.worker(topic, max_messages=9).run(lambda message: attempts.append(message.attempt))
    assert attempts == [1] * 9


def test_admin_changes_and_deletes(client, topic):
    admin = client.admin
    with pytest.raises(duramen.AlreadyExistsError) as raised:
        admin.create_topic(topic)
    assert raised.value.code == "TOPIC_EXISTS"
    assert admin.describe_topic(topic).partitions[0].high_watermark == 10
    assert admin.reset_group(topic, topic, 4) == {0: 4, 1: 0}
    assert admin.alter_topic(topic, {"max.message.bytes": "5000"}).config["max.message.bytes"] == "5000"
    assert len(admin.add_partitions(topic, 3).partitions) == 3
    admin.alter_queue(topic, {"retry": None})
    assert admin.describe_queue(topic).config["retry"].startswith("exponential")
    for names, delete in [(admin.list_groups, admin.delete_group), (admin.list_queues, admin.delete_queue), (admin.list_topics, admin.delete_topic)]:
        assert topic in names()
        delete(topic)
        assert topic not in names()
    for use in [client.producer, client.replay, lambda queue: client.worker(queue).run(print)]:
        with pytest.raises(duramen.NotFoundError):
            use(topic)


def test_error_names_the_bad_argument(client, topic):
    send = client.producer(topic).send
    for call, argument, invalid, mistyped in [
        (send, "timestamp", [datetime.now(), datetime.min.replace(tzinfo=UTC)], [5]),
        (send, "partition", [-1, 10**30], [1.0, True]),
        (send, "key", [], [1, [1]]),
        (send, "headers", [], ["ab", {"a": 1}, 5]),
        (client.producer, "linger", [-1, 1e18, 10**400, float("nan"), timedelta(-1), timedelta.max], ["1s"]),
        (client.producer, "in_flight_bytes", [0, 2**63], []),
        (client.producer, "compression", ["zip"], [1]),
        (client.producer, "lingre", [], [1]),
        (client.replay, "since", [-1, 2**64, "yesterday", datetime.now()], [1.5]),
        (client.replay, "partitions", [[], [-1]], [0]),
        (client.worker, "concurrency", [0, 2**31], []),
        (client.admin.create_topic, "partitions", [0, 2**40], ["3"]),
    ]:
        for error, values in [(duramen.InvalidError, invalid), (TypeError, mistyped)]:
            for value in values:
                with pytest.raises(error, match=argument):
                    call(topic, **{argument: value})
    with pytest.raises(duramen.InvalidError, match="host:port"):
        duramen.connect("")


def test_closed_objects_raise(cluster, topic):
    client = duramen.connect(cluster.grpc)
    for opened, use in [
        (client.producer(topic), lambda producer: producer.send("x")),
        (client.consumer(topic), list),
        (client.pipeline(topic, topic), list),
        (client.worker(topic), lambda worker: worker.run(print)),
        (client, lambda client: client.admin.list_topics()),
    ]:
        assert opened.close() is opened.close() is None
        with pytest.raises(duramen.ClosedError):
            use(opened)


def test_tls_and_logins():
    cluster = Cluster(1, "--secure")
    try:
        ca, password, token = (Path(cluster.ready[file]) for file in ["ca", "password_file", "token_file"])
        for login in [{"user": "admin", "password": password.read_text().strip()}, {"token": token.read_text()}, {"token_file": token}]:
            assert duramen.connect(cluster.grpc, tls_ca=ca, **login).admin.create_topic("secret", exist_ok=True).name == "secret"
        with pytest.raises(duramen.UnauthenticatedError):
            duramen.connect(cluster.grpc, tls_ca=ca, user="admin", password="wrong")
        with pytest.raises(duramen.TlsError):
            duramen.connect(cluster.grpc, token_file=token)
    finally:
        cluster.stop()


def test_login_by_certificate(tmp_path):
    with Servers(tmp_path, 1) as servers:
        servers.start_secured()
        servers.run("certs create --client billing", login="")
        servers.json("acl add --for billing --allow all --topic bills")
        files = tmp_path / "certs/client-billing"
        admin = duramen.connect(servers.addresses(GRPC), tls_ca=tmp_path / "ca.pem", tls_cert=files / "client.pem", tls_key=files / "client.key").admin
        assert admin.create_topic("bills").name == "bills"
        with pytest.raises(duramen.DeniedError):
            admin.create_topic("wages")


def test_cancelled_reads_lose_no_record(cluster, empty):
    async def main():
        async with duramen.aio.connect(cluster.grpc) as client, client.producer(empty) as producer, client.group_consumer(empty, empty) as consumer:
            records, seen, cancelled = aiter(consumer), [], 0
            for number in range(50):
                await producer.send(str(number))
                while len(seen) == number:
                    try:
                        async with asyncio.timeout(0):
                            seen.append(await anext(records))
                    except TimeoutError:
                        cancelled += 1
            assert numbers(seen) == list(range(50)) and cancelled > 0

    asyncio.run(main())


def test_cancelled_close_delivers(cluster, client, empty):
    async def main():
        producer = await (await duramen.aio.connect(cluster.grpc)).producer(empty, linger=60)
        await producer.send("1")
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await producer.close()
        assert numbers(client.consumer(empty).records(timeout=30), 1) == [1]

    asyncio.run(main())


def test_async_pipeline_and_worker(cluster, topic, empty):
    async def main():
        started = asyncio.Barrier(4)

        async def hang(message):
            await started.wait()
            await asyncio.Future()

        async def answer(message):
            assert message.attempt == 2
            return duramen.Outcome.done(reply="pong") if message.value == b"ping" else None

        client = await duramen.aio.connect(cluster.grpc)
        async with client.pipeline(topic, topic) as pipeline:
            batch = await anext(aiter(pipeline))
            assert await pipeline.commit(batch, [duramen.Output(empty, batch[0].value)])
        assert numbers(await anext(aiter((await client.consumer(empty)).batches()))) == [0]
        async with client.worker(topic, concurrency=3) as worker:
            task = asyncio.create_task(worker.run(hang))
            await started.wait()
            task.cancel()
        async with client.worker(topic, concurrency=3, max_messages=22) as worker:
            counts, reply = await asyncio.gather(worker.run(answer), client.request(topic, "ping"))
        assert (counts.done, counts.retried, reply) == (11, 11, b"pong")

    asyncio.run(main())


@pytest.mark.parametrize("wait", ["list(consumer)", "list(pipeline)", "worker.run(print)", "client.request(topic, '')", "producer.wait(producer.send(''))"])
def test_ctrl_c_interrupts_a_wait(cluster, empty, wait):
    # The second thread can only see the wait if that releases the GIL.
    script = f"""if True:
        import duramen, signal, sys, threading
        def report():
            while sys._current_frames()[threading.main_thread().ident].f_code is not duramen._wait._sleep.__code__: pass
            print("waiting", flush=True)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        client, topic = duramen.connect(), {empty!r}
        client.admin.create_queue(topic, topic)
        consumer, pipeline, worker, producer = client.consumer(topic), client.pipeline(topic, topic), client.worker(topic), client.producer(topic, linger=100)
        reporter = threading.Thread(target=report)
        reporter.start()
        {wait}"""
    with running(cluster, "-c", script) as process:
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in process.communicate(timeout=20)[1]


def test_fork_and_exit_with_open_objects(cluster, topic):
    script = f"""if True:
        import duramen, os, sys, threading
        client, topic = duramen.connect(), {topic!r}
        producer, consumer, worker = client.producer(topic, linger=100), client.group_consumer(topic, topic), client.worker(topic)
        if os.fork() == 0:
            try: producer.send("x")
            except duramen.ClosedError as error: print(error)
            print(duramen.connect().producer(topic).send_now("x", partition=0).offset)
            sys.exit()
        print(os.wait()[1], producer.send_now("x", partition=0).offset)
        threading.Thread(target=list, args=[consumer], daemon=True).start()
        threading.Thread(target=worker.run, args=[lambda message: None], daemon=True).start()
        producer.send("unflushed")"""
    with running(cluster, "-c", script) as process:
        printed, errors = process.communicate(timeout=60)
    assert (process.returncode, printed) == (0, "this object was created before a fork; connect again in the child process\n10\n0 11\n"), errors
    assert "was not flushed" in errors and "Traceback" not in errors


def test_examples_of_the_page_run(cluster, client):
    for name in ["produce", "consume", "replay", "work"]:
        example = CRATE / f"examples/{name}.py"
        assert f"```python\n{example.read_text()}```" in (ROOT / "docs/use/python.md").read_text()
        assert len(example.read_text().splitlines()) <= 15
        with running(cluster, example) as process:
            if name == "produce":
                assert process.communicate("ada:a book\n") == ("", "")
            else:
                assert process.stdout.readline() == "b'ada' b'a book'\n"
    pipeline = (ROOT / "docs/use/python.md").read_text().split("```python")[-1].split("```")[0]
    with running(cluster, "-c", f"{pipeline}            break\nimport asyncio; asyncio.run(write_invoices())") as process:
        assert process.communicate(timeout=60) == ("", "")
    assert [record.value for record in itertools.islice(client.consumer("invoices").records(timeout=30), 1)] == [b"a book"]


def test_generated_code_is_found_after_the_path_has_changed(cluster, tmp_path):
    (tmp_path / "stubs/duramen/v1").mkdir(parents=True)
    (tmp_path / "stubs/duramen/v1/queue_pb2.py").touch()
    with running(cluster, "-c", "import duramen, sys; sys.path.append('stubs'); import duramen.v1.queue_pb2", cwd=tmp_path) as process:
        assert process.communicate() == ("", "")


def test_generated_code_imports_beside_the_package(cluster, tmp_path):
    (tmp_path / "duramen/v1").mkdir(parents=True)
    (tmp_path / "duramen/v1/queue_pb2.py").touch()
    with running(cluster, "-c", "from duramen.v1 import queue_pb2; from duramen import connect", cwd=tmp_path) as process:
        assert process.communicate() == ("", "")


def test_stubs_match_the_extension(cluster, tmp_path):
    with running(cluster, "-m", "mypy.stubtest", "duramen._native", cwd=tmp_path) as process:
        printed = process.communicate()
    assert process.returncode == 0, "".join(printed)
