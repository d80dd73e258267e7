"""The API for asyncio. It has the same names and arguments as the blocking one."""

import asyncio
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from datetime import datetime

from . import _native
from ._common import AsyncLoops, Data, GroupConsumerBase, Handle, Headers, ProducerBase, Seconds, T, WorkerBase, retry
from ._native import Delivery, Message, Outcome, Record, WorkCounts
from ._wait_async import Resource, constructor, method, opener, wait

__all__ = ["Admin", "Client", "Consumer", "GroupConsumer", "Pipeline", "Producer", "Worker", "connect"]

# A loop that never has to wait lets other tasks run after this many records.
_TURN = 256


class Producer(Resource[_native.Producer], ProducerBase):
    """Writes to one topic. Tasks may share it. Closing it flushes, and raises if a record has failed."""

    _sent = 0

    async def send(
        self, value: Data | None, *, key: Data | None = None, headers: Headers | None = None, partition: int | None = None, timestamp: datetime | None = None
    ) -> Delivery:
        """Adds a record to its batch. Waits only while the buffer is full. After a cancellation, the record may be stored."""
        sent = self._native.send(value, key, headers, partition, timestamp)
        if not isinstance(sent, Delivery):
            return await wait(sent)
        self._sent += 1
        if self._sent % _TURN == 0:
            await asyncio.sleep(0)
        return sent

    send_now = method(_native.Producer.send_now)
    wait = method(_native.Producer.wait)
    flush = method(_native.Producer.flush)


class _Loop(AsyncIterator[T]):
    """Unlike a generator, it can continue after a cancelled step."""

    def __init__(self, consumer: _native.Consumer, take: Callable[[int], T | None], size: int, timeout: Seconds | None) -> None:
        self._number = consumer.begin(size, timeout)
        self._ready, self._take, self._size, self._taken = consumer.ready, take, size, 0

    async def __anext__(self) -> T:
        self._taken += self._size
        if self._taken >= _TURN:
            self._taken = 0
            await asyncio.sleep(0)
        while (item := self._take(self._number)) is None:
            if not await wait(self._ready(self._number)):
                raise StopAsyncIteration
        return item


class Consumer(Resource[_native.Consumer]):
    """Returns the records of each partition in order, to one loop at a time. Closing it ends the loop."""

    def __aiter__(self) -> AsyncIterator[Record]:
        return aiter(self.records())

    def records(self, *, timeout: Seconds | None = None) -> AsyncIterable[Record]:
        """Iterates until no record has arrived for `timeout`."""
        return AsyncLoops(lambda: _Loop(self._native, self._native.next, 1, timeout))

    def batches(self, max_records: int = 500, *, timeout: Seconds | None = None) -> AsyncIterable[list[Record]]:
        """Like `records`, with lists of the records that are available at once."""
        return AsyncLoops(lambda: _Loop(self._native, self._native.next_batch, max_records, timeout))


class GroupConsumer(Consumer, GroupConsumerBase):
    """A member of a group. A record counts as processed when its loop asks for the next one."""

    commit = method(_native.Consumer.commit)


class Pipeline(Resource[_native.Pipeline]):
    """A member of a group that returns batches. Call `commit` with each batch and its outputs."""

    def __aiter__(self) -> AsyncIterator[list[Record]]:
        return self.batches()

    async def batches(self, *, timeout: Seconds | None = None) -> AsyncIterator[list[Record]]:
        """Iterates until no record has arrived for `timeout`."""
        self._native.begin()
        while batch := await wait(self._native.next(timeout)):
            yield batch

    commit = method(_native.Pipeline.commit)


class Worker(Resource[_native.Worker], WorkerBase):
    """Leases the messages of a queue, and extends the leases while handlers run."""

    async def run(self, handler: Callable[[Message], Awaitable[Outcome | None]]) -> WorkCounts:
        """Handles messages until the worker stops, in `concurrency` tasks. An exception retries its message."""
        if not callable(handler):
            raise TypeError("handler must be an async function")
        tasks = [asyncio.create_task(self._handle(handler)) for _ in range(self._native.begin())]
        try:
            await asyncio.gather(*tasks)
        finally:
            self.stop()
            for task in tasks:
                if not task.cancelling():
                    task.cancel()
            await asyncio.wait(tasks)
        return await wait(self._native.finished())

    async def _handle(self, handler: Callable[[Message], Awaitable[Outcome | None]]) -> None:
        while attempt := await wait(self._native.next()):
            try:
                pending = handler(attempt.message())
                is_async = inspect.isawaitable(pending)
                outcome = await pending if is_async else None
            except Exception as error:
                retry(attempt, error)
            else:
                if not is_async:
                    raise TypeError("handler must be an async function")
                attempt.settle(outcome)
            finally:
                attempt.release()


class Admin(Handle[_native.Admin]):
    """Manages topics, groups and queues."""

    create_topic = method(_native.Admin.create_topic)
    list_topics = method(_native.Admin.list_topics)
    describe_topic = method(_native.Admin.describe_topic)
    alter_topic = method(_native.Admin.alter_topic)
    add_partitions = method(_native.Admin.add_partitions)
    delete_topic = method(_native.Admin.delete_topic)
    list_groups = method(_native.Admin.list_groups)
    describe_group = method(_native.Admin.describe_group)
    reset_group = method(_native.Admin.reset_group)
    delete_group = method(_native.Admin.delete_group)
    create_queue = method(_native.Admin.create_queue)
    list_queues = method(_native.Admin.list_queues)
    describe_queue = method(_native.Admin.describe_queue)
    alter_queue = method(_native.Admin.alter_queue)
    redrive_queue = method(_native.Admin.redrive_queue)
    delete_queue = method(_native.Admin.delete_queue)


class Client(Resource[_native.Client]):
    """A client of one cluster. One per process is enough. Closing it does not close the objects that it has opened."""

    producer = opener(_native.Client.producer, Producer)
    consumer = opener(_native.Client.consumer, Consumer)
    replay = opener(_native.Client.replay, Consumer)
    group_consumer = opener(_native.Client.group_consumer, GroupConsumer)
    pipeline = opener(_native.Client.pipeline, Pipeline)
    worker = opener(_native.Client.worker, Worker)
    request = method(_native.Client.request)
    copy = method(_native.Client.copy)

    @property
    def admin(self) -> Admin:
        return Admin(self._native.admin())


connect = constructor(_native.connect, Client)
