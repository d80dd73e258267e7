"""No message stops a worker of the Python SDK for good."""

import asyncio
import contextlib
import signal
import sys
import threading

import pytest
from python_sdk import load

duramen = load()
pytestmark = pytest.mark.timeout(90)
HEALTHY = list(range(1, 11))


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def queue(client, name):
    """Has the offsets 0 to 10, and gives each message two attempts."""
    client.admin.create_topic(name)
    client.admin.create_queue(name, name, config={"max.deliveries": "2", "retry": "none"})
    with client.producer(name) as producer:
        for _ in range(11):
            producer.send("x")
    return name


def run_async(cluster, queue, handler, **options):
    async def main():
        async with duramen.aio.connect(cluster.grpc) as client, client.worker(queue, **options) as worker:
            return await worker.run(handler)

    return asyncio.run(main())


async def await_cancelled_task():
    task = asyncio.create_task(asyncio.Event().wait())
    task.cancel()
    await task


async def cancel_own_task():
    asyncio.current_task().cancel()
    await asyncio.Event().wait()


async def return_false():
    return False


async def raise_unprintable():
    class Unprintable(Exception):
        def __str__(self):
            raise ValueError

    raise Unprintable


@pytest.mark.parametrize("poison", [await_cancelled_task, cancel_own_task, return_false, raise_unprintable])
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_poison_becomes_a_dead_letter(cluster, client, queue, api, poison):
    handled = []

    async def handle(message):
        return handled.append(message.offset) if message.offset else await poison()

    if api == "asyncio":
        counts = run_async(cluster, queue, handle, max_messages=12)
    else:
        counts = client.worker(queue, max_messages=12).run(lambda message: asyncio.run(handle(message)))
    assert (sorted(handled), counts.retried, client.admin.describe_queue(queue).dead) == (HEALTHY, 2, 1)


def test_message_that_ends_the_program_does_not_end_each_run(client, queue):
    for _ in range(2):
        with pytest.raises(SystemExit), client.worker(queue, prefetch=0) as worker:
            worker.run(lambda message: None if message.offset else sys.exit(1))
    assert client.admin.describe_queue(queue).dead == 1


def test_exit_from_a_signal_is_no_failure(client, queue):
    previous = signal.signal(signal.SIGUSR1, lambda *_: sys.exit(1))
    try:
        with pytest.raises(SystemExit), client.worker(queue, max_messages=1) as worker:
            worker.run(lambda message: signal.raise_signal(signal.SIGUSR1))
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert client.admin.peek_queue(queue, max_messages=1)[0].failures == 0


def test_task_that_is_cancelled_between_messages_is_replaced(cluster, queue):
    async def handle(message):
        if message.offset == 0:
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)

    assert run_async(cluster, queue, handle, max_messages=11).done >= 10


def test_dead_letter_has_its_traceback(client, queue):
    def price(order, depth):
        return price(order, depth - 1) if depth else order["currency"]

    client.worker(queue, max_messages=12).run(lambda message: None if message.offset else price({}, 50))
    (dead,) = client.admin.list_dead_letters(queue)
    assert (dead.record.offset, dead.state, dead.cause, dead.failures) == (0, "dead", "failed", 2)
    assert dead.error.startswith("KeyError: 'currency'\n") and 'order["currency"]' in dead.error
    assert client.admin.list_dead_letters(queue, after=dead.record) == []
    assert client.admin.redrive_queue(queue, message=dead.record, dry_run=True) == client.admin.drop_dead_letters(queue) == 1


@pytest.mark.parametrize("is_stubborn", [False, True])
def test_hanging_async_handler_is_cancelled(cluster, client, queue, caplog, is_stubborn):
    handled, cancelled = [], []

    async def handle(message):
        if message.offset:
            return handled.append(message.offset)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            cancelled.append(message.attempt)
            if not is_stubborn:
                raise
        await asyncio.Event().wait()

    async def main():
        async with duramen.aio.connect(cluster.grpc) as client, client.worker(queue, handler_timeout=0.5, prefetch=0) as worker:
            task = asyncio.create_task(worker.run(handle))
            while len(handled) < 10 or len(cancelled) < 2:
                await client.admin.describe_queue(queue)
            worker.stop()
            await task

    asyncio.run(main())
    assert (sorted(handled), cancelled, client.admin.describe_queue(queue).dead) == (HEALTHY, [1, 2], 1)
    assert "is overdue" in caplog.text


def test_hanging_threads_are_replaced(client, queue, caplog):
    released, handled = threading.Event(), []

    def handle(message):
        if message.offset < 2:
            released.wait()
        else:
            handled.append(message.offset)

    try:
        counts = client.worker(queue, concurrency=2, handler_timeout=1, max_messages=13).run(handle)
        assert (sorted(handled), counts.retried, client.admin.describe_queue(queue).dead) == (HEALTHY[1:], 4, 2)
        assert caplog.text.count("is overdue") == 4
    finally:
        released.set()


def test_only_handler_never_runs_twice_at_once(client, queue, caplog):
    threads = set()

    def handle(message):
        threads.add(threading.current_thread())
        while (message.offset, message.attempt) == (0, 1) and "handles no messages until it ends" not in caplog.text:
            threading.Event().wait(0.01)
        worker.stop()

    with client.worker(queue, handler_timeout=0.2) as worker:
        assert worker.run(handle).retried == 1
    assert threads == {threading.main_thread()}


def test_stop_ends_the_run_after_the_grace(cluster, client, queue):
    released = threading.Event()
    with contextlib.ExitStack() as stack:
        stack.callback(released.set)
        worker = client.worker(queue, concurrency=2, grace=0.2, max_messages=1)
        assert worker.run(lambda message: worker.stop() or released.wait()).retried == 1

    async def main():
        async def hang(message):
            worker.stop()
            await asyncio.Event().wait()

        worker = await (await duramen.aio.connect(cluster.grpc)).worker(queue, grace=0.2, max_messages=1)
        assert (await worker.run(hang)).retried == 1

    asyncio.run(main())


def test_worker_stops_after_its_time(client, name):
    client.admin.create_topic(name)
    client.admin.create_queue(name, name)
    assert client.worker(name, max_time=0.1).run(print).done == 0
