"""The Python SDK reports outages, skipped records and impossible requests, and ends without losing records."""

import asyncio
import itertools
import logging
import os
import signal
import subprocess
import time
from datetime import UTC, datetime, timedelta

import pytest
from conftest import Cluster
from python_sdk import load, running

duramen = load()
pytestmark = pytest.mark.timeout(90)


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def doomed():
    """A cluster with the topic and queue "t", which the test stops."""
    cluster = Cluster(1)
    admin = duramen.connect(cluster.grpc).admin
    admin.create_topic("t")
    admin.create_queue("t", "t")
    yield cluster
    cluster.stop()


def fill(client, topic, *counts):
    """Creates a topic whose partitions have this many numbers."""
    client.admin.create_topic(topic, partitions=len(counts))
    with client.producer(topic) as producer:
        for partition, count in enumerate(counts):
            for number in range(count):
                producer.send(str(number), partition=partition)
    return topic


def places(records):
    return sorted((record.partition, record.offset) for record in records)


def warnings_of(caplog):
    return "\n".join(record.getMessage() for record in caplog.records if record.name == "duramen" and record.levelno >= logging.WARNING)


def test_skipped_records_are_logged(cluster, client, name, caplog):
    fill(client, name, 100)
    client.admin.reset_group(name, name, 10)
    command = [os.environ["DURAMEN"], "topic", "delete-records", name, "--partition", "0", "--before", "90", "--yes", "--servers", cluster.grpc]
    subprocess.run(command, check=True)
    with client.group_consumer(name, name) as consumer:
        assert next(iter(consumer)).offset == 90
    assert f"{name}-0 has no offset 10; continuing at 90" in warnings_of(caplog)


def test_skipping_can_be_an_error(client, name):
    fill(client, name, 100)
    client.admin.reset_group(name, name, 10)
    assert client.admin.delete_records(name, 0, 90) == 90
    for start in [client.group_consumer, client.pipeline]:
        with pytest.raises(duramen.OffsetOutOfRangeError, match="starts at 90 and ends at 100"), start(name, name, out_of_range="error") as member:
            next(iter(member))


@pytest.mark.parametrize("kind", ["consumer", "group_consumer", "pipeline"])
def test_outage_is_not_an_idle_topic(doomed, kind):
    client = duramen.connect(doomed.grpc, request_timeout=3)
    reader = client.consumer("t") if kind == "consumer" else getattr(client, kind)("g", "t")
    if kind == "group_consumer":
        # Each retry is an event.
        reader.listen(repr)
    doomed.stop()
    with pytest.raises(duramen.RetryableError, match="could not check for more records"):
        list(reader.batches(timeout=0.1))


@pytest.mark.parametrize(
    "wait", ["list(client.consumer('t'))", "list(client.group_consumer('g', 't'))", "client.worker('t').run(print)", "asyncio.run(read())"]
)
def test_outage_is_logged_during_a_wait(doomed, wait):
    script = f"""if True:
        import asyncio, duramen, duramen.aio, sys
        async def read():
            async for _ in opened(await (await duramen.aio.connect()).consumer('t')): pass
        def opened(it):
            print("open", flush=True)
            return it
        class Client:
            def __getattr__(self, name): return lambda *names: opened(getattr(duramen.connect(), name)(*names))
        client = Client()
        {wait}"""
    with running(doomed, "-c", script) as process:
        assert process.stdout.readline() == "open\n"
        doomed.stop()
        assert "still trying to" in process.stderr.readline()


def test_misspelled_names_are_logged(client, name, caplog):
    fill(client, name, 1)
    with client.group_consumer(name, f"{name}.typo") as consumer:
        while f'topic "{name}.typo" does not exist' not in warnings_of(caplog):
            assert list(consumer.records(timeout=0.1)) == []
    client.admin.reset_group(f"{name}.typo", name, 0)
    client.admin.create_queue(name, name, config={"start": "earliest"})
    with client.worker(name, max_messages=1) as worker:
        assert worker.run(lambda message: duramen.Outcome.done([duramen.Output("no-such-output", "x")])).retried == 1
    assert "no-such-output" in warnings_of(caplog) and "the reset has created it" in warnings_of(caplog)


@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize("kind", ["group_consumer", "pipeline"])
def test_restarted_job_waits_for_the_partitions_of_its_previous_run(cluster, client, name, kind, partitions):
    fill(client, name, *[50] * partitions)
    script = f"import duramen; job = duramen.connect().group_consumer({name!r}, {name!r}, session=3); next(iter(job)); print(flush=True); input()"
    with running(cluster, "-c", script) as process:
        assert process.stdout.readline() == "\n"
    count = 0
    with getattr(client, kind)(name, name) as member:
        for batch in member.batches(timeout=0.2):
            count += len(batch)
            assert kind == "group_consumer" or member.commit(batch, [])
    assert count == 50 * partitions


def test_spare_member_is_idle(client, name):
    fill(client, name, 5)
    with client.group_consumer(name, name, session=3) as busy:
        next(iter(busy))
        with client.group_consumer(name, name) as spare:
            assert list(spare.records(timeout=0.1)) == []


def test_short_timeout_returns_all_existing_records(client, name):
    fill(client, name, 20, 0, 30)
    assert len(list(client.consumer(name).records(timeout=0))) == 50


def test_loop_reads_a_backlog_that_follows_an_idle_period(client, name):
    consumer = client.consumer(fill(client, name, 0), buffer_bytes=65_536)
    assert list(consumer.records(timeout=0)) == []
    with client.producer(name, batch_bytes=10_000) as producer:
        for _ in range(2000):
            producer.send(bytes(1000))
    next(iter(consumer))
    assert len(list(consumer.records(timeout=0))) == 1999


def test_concurrent_sends_keep_their_order_while_a_header_is_checked(cluster, client, name):
    async def main():
        async with (await duramen.aio.connect(cluster.grpc)).producer(fill(client, name, 0)) as producer:
            await asyncio.gather(*(producer.send(str(number), headers={"ttl": "1h"} if number % 3 else None) for number in range(200)))

    asyncio.run(main())
    assert [int(record.value) for record in client.replay(name)] == list(range(200))


@pytest.mark.parametrize(("preloaded", "message", "stored"), [([], "was not flushed", 1), (["__main__"], "created before a fork", 0)])
def test_producer_of_an_imported_module_in_the_child_of_a_fork_server(cluster, client, name, tmp_path, preloaded, message, stored):
    """If the child imports the module, its producer is flushed. If the server does, which is Python's default, the send is refused."""
    (tmp_path / "job.py").write_text(f"""import duramen, multiprocessing
producer = duramen.connect().producer({fill(client, name, 0)!r}, linger=100)
def send(): producer.send("x")
multiprocessing.set_forkserver_preload({preloaded})
if __name__ == "__main__": multiprocessing.get_context("forkserver").Process(target=send).start()
""")
    with running(cluster, tmp_path / "job.py") as process:
        assert message in process.communicate(timeout=60)[1]
    assert len(list(client.replay(name))) == stored


def test_each_wait_of_a_producer_has_a_timeout(doomed):
    producer = duramen.connect(doomed.grpc).producer("t", in_flight_bytes=1000)
    doomed.stop()
    delivery = producer.send(bytes(600))
    with pytest.raises(duramen.RetryableError, match="could not buffer the record"):
        producer.send(bytes(600), timeout=0.05)
    for wait in [lambda **it: producer.wait(delivery, **it), lambda **it: producer.send_now("x", **it), producer.flush, producer.close]:
        with pytest.raises(duramen.UnknownOutcomeError):
            wait(timeout=0.05)
    assert producer.close(timeout=10) is None


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_one_ctrl_c_ends_a_producer_during_an_outage(doomed, api):
    script = f"""if True:
        import asyncio, duramen, duramen.aio, signal, time
        signal.signal(signal.SIGINT, signal.default_int_handler)
        def blocking():
            with duramen.connect().producer("t") as producer:
                input("open\\n")
                producer.send("x")
                print("sent", flush=True)
                # Python misses a signal that comes just before a call that blocks for good, such as `input`.
                while True:
                    time.sleep(0.05)
        async def main():
            async with (await duramen.aio.connect()).producer("t") as producer:
                input("open\\n")
                await producer.send("x")
                print("sent", flush=True)
                await asyncio.Future()
        {"blocking()" if api == "blocking" else "asyncio.run(main())"}"""
    with running(doomed, "-c", script) as process:
        assert process.stdout.readline() == "open\n"
        doomed.stop()
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "sent\n"
        process.send_signal(signal.SIGINT)
        # Far below the delivery timeout.
        process.wait(timeout=30)
        errors = process.stderr.read()
    assert "records may be lost" in errors and "KeyboardInterrupt" in errors


@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.parametrize("scope", ["global producer", "pass"])
def test_child_process_that_forgets_to_flush_stores_its_records(cluster, client, name, tmp_path, method, scope):
    client.admin.create_topic(name)
    (tmp_path / "job.py").write_text(f"""import duramen, multiprocessing
def send():
    {scope}
    producer = duramen.connect().producer({name!r}, linger=100)
    for number in range(100): producer.send(str(number))
if __name__ == "__main__":
    duramen.connect().producer({name!r}).close()
    multiprocessing.get_context({method!r}).Process(target=send).start()
""")
    with running(cluster, tmp_path / "job.py") as process:
        errors = process.communicate(timeout=60)[1]
    assert len(list(client.replay(name))) == 100
    assert errors.count("RuntimeWarning: a Duramen producer was not flushed") == 1 and "Traceback" not in errors


def test_fork_without_the_hooks_of_python(cluster, client, name):
    """uWSGI forks like this. The suite python-sdk runs the real one."""
    client.admin.create_topic(name)
    script = f"""if True:
        import ctypes, duramen, os, signal
        duramen.connect().close()
        if ctypes.PyDLL(None).fork() == 0:
            signal.alarm(20)
            print(duramen.connect().producer({name!r}).send_now("x").offset, flush=True)
            os._exit(0)
        os.wait()"""
    with running(cluster, "-c", script) as process:
        assert process.communicate(timeout=60) == ("0\n", "")


def test_reported_failure_is_not_raised_again(client, name):
    client.admin.create_topic(name, config={"max.message.bytes": "2000"})
    with client.producer(name) as producer, pytest.raises(duramen.RecordTooLargeError):
        producer.send_now(bytes(5000))


def test_unreported_failure_in_the_batch_of_a_send_now_is_raised(cluster, client, name):
    client.admin.create_topic(name, config={"max.message.bytes": "2000"})

    async def main():
        producer = await (await duramen.aio.connect(cluster.grpc)).producer(name)
        await asyncio.gather(producer.send_now(bytes(5000)), producer.send(bytes(5000)), return_exceptions=True)
        with pytest.raises(duramen.RecordTooLargeError):
            await producer.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    "headers",
    [{"delay": "3600000.0"}, {"delay": "1h"}, {"ttl": "1h"}, {"deliver-at": "1800000000"}, {"deliver-at": "1.8e12"}, {"deliver-at": "2030-01-01T00:00:00Z"}],
)
def test_unreadable_time_is_refused_only_where_a_queue_would_ignore_it(client, name, headers):
    fill(client, name, 0)
    with client.producer(name) as producer:
        producer.send("the program's own header", headers=headers)
    client.admin.create_queue(name, name, config={"start": "earliest"})
    with client.producer(name) as producer, client.pipeline(name, name) as pipeline:
        for send in [
            lambda: producer.send("x", headers=headers),
            lambda: producer.send_now("x", headers=headers),
            lambda: client.request(name, "x", headers=headers, timeout=1),
            lambda: pipeline.commit(next(iter(pipeline)), [duramen.Output(name, "x", headers=headers)]),
        ]:
            with pytest.raises(duramen.InvalidError, match=f"`{[*headers][0]}` must be whole milliseconds"):
                send()
    with client.worker(name, max_messages=1) as worker:
        assert worker.run(lambda message: duramen.Outcome.done([duramen.Output(name, "x", headers=headers)])).retried == 1
    assert len(list(client.replay(name))) == 1


def test_typed_delay_expiry_and_id(client, name):
    fill(client, name, 0)
    client.admin.create_queue(name, name, config={"dedup.window": "1h"})
    with client.producer(name) as producer:
        producer.send("delayed", delay=timedelta(hours=1), headers={"delay": "0"})
        producer.send_now("scheduled", deliver_at=datetime.now(UTC) + timedelta(hours=1))
        for value in ["first", "duplicate"]:
            producer.send(value, message_id="a", ttl=3600.0)
        producer.send("last")
    seen = []
    client.worker(name, max_messages=2).run(lambda message: seen.append((message.value, message.header("ttl"))))
    assert seen == [(b"first", b"3600000"), (b"last", None)]
    assert client.admin.describe_queue(name).waiting == 2
    with pytest.raises(duramen.InvalidError, match="ttl"):
        duramen.Output(name, "x", ttl=0)


def test_impossible_range_is_an_error(client, name):
    fill(client, name, 20, 5)
    an_hour_ago = int(time.time()) - 3600
    for bounds, error, text in [
        ({"since": 999}, duramen.OffsetOutOfRangeError, "starts at 0 and ends at 20"),
        ({"since": 6, "partitions": [1]}, duramen.OffsetOutOfRangeError, "starts at 0 and ends at 5"),
        ({"since": {0: 6, 1: 6}}, duramen.OffsetOutOfRangeError, f"{name}-1"),
        ({"since": {0: 6}, "until": {0: 5}}, duramen.InvalidError, "must not end before it starts"),
        ({"since": {7: 0}}, duramen.NotFoundError, "no partition 7"),
        ({"since": an_hour_ago}, duramen.InvalidError, "pass a datetime"),
        ({"until": an_hour_ago}, duramen.InvalidError, "pass a datetime"),
        ({"until": an_hour_ago * 1000}, duramen.InvalidError, "pass a datetime"),
    ]:
        with pytest.raises(error, match=text):
            client.replay(name, **bounds)
    assert places(client.replay(name, since=18, until=2**62)) == [(0, 18), (0, 19)]


def test_deleted_start_is_an_error_unless_the_range_is_empty(client, name):
    fill(client, name, 20)
    client.admin.delete_records(name, 0, 15)
    with pytest.raises(duramen.OffsetOutOfRangeError, match="starts at 15 and ends at 20"):
        client.replay(name, since=14)
    with pytest.raises(duramen.OffsetOutOfRangeError, match="starts at 15 and ends at 20"):
        client.replay(name, until={0: 3})
    assert places(client.replay(name, since=3, until=3)) == places(client.replay(name, until=3)) == []


def test_replay_and_copy_take_offsets_for_each_partition(client, name):
    fill(client, name, 20, 5, 9)
    bounds = {"since": {0: 17, 1: 1}, "until": {1: 3}}
    assert places(client.replay(name, **bounds)) == [(0, 17), (0, 18), (0, 19), (1, 1), (1, 2)]
    copy = fill(client, f"{name}.copy", 0, 0, 0)
    assert client.copy(name, name, copy, **bounds) == client.copy(name, name, copy) == 5
    assert sorted((record.partition, int(record.value)) for record in client.replay(copy)) == places(client.replay(name, **bounds))
    assert client.copy(f"{name}.second", name, copy, since=8, until=10) == 3


def test_wrong_port_is_named(cluster):
    node = next(iter(cluster.nodes.values()))
    for address in [node["kafka"], node["schema_registry"].removeprefix("http://")]:
        with pytest.raises(duramen.DuramenError, match="port for gRPC"):
            duramen.connect(address, request_timeout=1)


def test_events_of_groups_reach_the_log(client, name, caplog):
    caplog.set_level(logging.INFO, "duramen")
    with client.group_consumer(name, fill(client, name, 1)) as consumer:
        assert len(list(itertools.islice(consumer, 1))) == 1
    assert f"granted {name}-0" in caplog.text
