"""The blocking API."""

import inspect
import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime

from . import _native
from ._common import Data, GroupConsumerBase, Handle, Headers, Loops, ProducerBase, Seconds, T, WorkerBase, retry
from ._native import Delivery, Message, Outcome, Record, WorkCounts
from ._wait import Resource, constructor, method, opener, wait


class Producer(Resource[_native.Producer], ProducerBase):
    """Writes to one topic. Threads may share it. Closing it flushes, and raises if a record has failed."""

    def send(
        self, value: Data | None, *, key: Data | None = None, headers: Headers | None = None, partition: int | None = None, timestamp: datetime | None = None
    ) -> Delivery:
        """Adds a record to its batch. Waits only while the buffer is full."""
        sent = self._native.send(value, key, headers, partition, timestamp)
        return sent if isinstance(sent, Delivery) else wait(sent)

    send_now = method(_native.Producer.send_now)
    wait = method(_native.Producer.wait)
    flush = method(_native.Producer.flush)


class Consumer(Resource[_native.Consumer]):
    """Returns the records of each partition in order, to one loop at a time. Closing it ends the loop."""

    def __iter__(self) -> Iterator[Record]:
        return iter(self.records())

    def records(self, *, timeout: Seconds | None = None) -> Iterable[Record]:
        """Iterates until no record has arrived for `timeout`."""
        return Loops(lambda: self._loop(self._native.next, self._native.begin(1, timeout)))

    def batches(self, max_records: int = 500, *, timeout: Seconds | None = None) -> Iterable[list[Record]]:
        """Like `records`, with lists of the records that are available at once."""
        return Loops(lambda: self._loop(self._native.next_batch, self._native.begin(max_records, timeout)))

    def _loop(self, take: Callable[[int], T | None], number: int) -> Iterator[T]:
        while True:
            if (item := take(number)) is not None:
                yield item
            elif not wait(self._native.ready(number)):
                return


class GroupConsumer(Consumer, GroupConsumerBase):
    """A member of a group. A record counts as processed when its loop asks for the next one."""

    commit = method(_native.Consumer.commit)


class Pipeline(Resource[_native.Pipeline]):
    """A member of a group that returns batches. Call `commit` with each batch and its outputs."""

    def __iter__(self) -> Iterator[list[Record]]:
        return self.batches()

    def batches(self, *, timeout: Seconds | None = None) -> Iterator[list[Record]]:
        """Iterates until no record has arrived for `timeout`."""
        self._native.begin()
        while batch := wait(self._native.next(timeout)):
            yield batch

    commit = method(_native.Pipeline.commit)


class Worker(Resource[_native.Worker], WorkerBase):
    """Leases the messages of a queue, and extends the leases while handlers run."""

    def run(self, handler: Callable[[Message], Outcome | None]) -> WorkCounts:
        """Handles messages until the worker stops, in this thread and `concurrency` - 1 others. An exception retries its message."""
        if not callable(handler) or inspect.iscoroutinefunction(handler):
            raise TypeError("handler must be a blocking function; duramen.aio runs async functions")
        failures: list[BaseException] = []

        def assist() -> None:
            try:
                self._handle(handler)
            except BaseException as failure:
                failures.append(failure)
                self.stop()

        threads = [threading.Thread(target=assist, name="duramen-handler", daemon=True) for _ in range(self._native.begin() - 1)]
        try:
            for thread in threads:
                thread.start()
            self._handle(handler)
            for thread in threads:
                thread.join()
        finally:
            self.stop()
        if failures:
            raise failures[0]
        return wait(self._native.finished())

    def _handle(self, handler: Callable[[Message], Outcome | None]) -> None:
        while attempt := wait(self._native.next()):
            try:
                outcome = handler(attempt.message())
            except Exception as error:
                retry(attempt, error)
            else:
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
