"""The API for asyncio. It has the same names and arguments as the blocking one."""

import asyncio
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from datetime import datetime
from typing import Any, Unpack

from . import _native
from ._common import AsyncLoops, ClientBase, Data, GroupConsumerBase, Handle, Headers, Seconds, SendOptions, SessionBase, WorkerBase
from ._handlers_async import HandlerTasks
from ._native import Delivery, Message, Outcome, Record
from ._unflushed import ProducerBase
from ._values import GroupEvent, WorkCounts
from ._wait_async import Resource, constructor, eager_method, method, opener, wait
from .errors import DuramenError

__all__ = [
    "Admin",
    "Appender",
    "Client",
    "Consumer",
    "GroupConsumer",
    "MultiProducer",
    "Pipeline",
    "Producer",
    "Security",
    "Session",
    "Transaction",
    "TransactionalProducer",
    "Worker",
    "connect",
]

# A loop that never has to wait lets other tasks run after this many records.
_TURN = 256


class _Sender(Resource[_native.Producer], ProducerBase):
    _sent = 0

    wait = method(_native.Producer.wait)
    flush = method(_native.Producer.flush)

    async def close(self, *, timeout: Seconds | None = None) -> None:
        """Waits for all records. After `timeout`, gives them up and raises `UnknownOutcomeError`."""
        await wait(self._native.close(timeout))

    async def __aexit__(self, *exception: object) -> None:
        if not isinstance(exception[1], KeyboardInterrupt | asyncio.CancelledError):
            return await self.close()
        with self._interrupted() as flush:
            await wait(flush)


class Producer(_Sender):
    """Writes to one topic. Tasks may share it. Closing it flushes, and raises if a record has failed."""

    async def send(
        self,
        value: Data | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp: datetime | None = None,
        **options: Unpack[SendOptions],
    ) -> Delivery:
        """Adds a record to its batch. Waits only while the buffer is full. After a cancellation, the record may be stored."""
        sent = self._native.send((value, key, headers, partition, timestamp), options)
        if not isinstance(sent, Delivery):
            return await wait(sent)
        self._sent += 1
        if self._sent % _TURN == 0:
            await asyncio.sleep(0)
        return sent

    send_now = method(_native.Producer.send_now)


class MultiProducer(_Sender):
    """Writes to any topics. Tasks may share it. Closing it flushes, and raises if a record has failed."""

    async def send(
        self,
        topic: str,
        value: Data | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp: datetime | None = None,
        **options: Unpack[SendOptions],
    ) -> Delivery:
        """Adds a record to its batch. Waits while the buffer is full, or a new topic is looked up. After a cancellation, the record may be stored."""
        sent = self._native.send_to(topic, (value, key, headers, partition, timestamp), options)
        if not isinstance(sent, Delivery):
            return await wait(sent)
        self._sent += 1
        if self._sent % _TURN == 0:
            await asyncio.sleep(0)
        return sent

    send_now = method(_native.Producer.send_now_to)


class Appender(Resource[_native.Appender]):
    """Appends to the partitions of one topic, if they end where the caller expects. Keep it for further calls."""

    end = method(_native.Appender.end)
    append = method(_native.Appender.append)


class _Loop[T](AsyncIterator[T]):
    """Unlike a generator, it can continue after a cancelled step."""

    def __init__(self, consumer: Consumer, take: Callable[[int], T | None], size: int, timeout: Seconds | None) -> None:
        self._number = consumer._native.begin(size, timeout)
        self._consumer, self._take, self._size, self._taken = consumer, take, size, 0

    async def __anext__(self) -> T:
        self._taken += self._size
        if self._taken >= _TURN:
            self._taken = 0
            await asyncio.sleep(0)
        while (item := self._take(self._number)) is None:
            native, listener = self._consumer._native, self._consumer._listener
            if listener and (event := native.take_event()):
                if inspect.isawaitable(result := listener(event)):
                    await result
            elif not await wait(native.ready(self._number)):
                raise StopAsyncIteration
        return item


class Consumer(Resource[_native.Consumer]):
    """Returns the records of each partition in order, to one loop at a time. Closing it ends the loop."""

    _listener: Callable[[GroupEvent], object] | None = None

    seek = method(_native.Consumer.seek)
    pause = method(_native.Consumer.pause)
    resume = method(_native.Consumer.resume)
    position = method(_native.Consumer.position)
    assignment = method(_native.Consumer.assignment)

    def __aiter__(self) -> AsyncIterator[Record]:
        return aiter(self.records())

    def records(self, *, timeout: Seconds | None = None) -> AsyncIterable[Record]:
        """Iterates until no record has arrived for `timeout`, and the cluster confirms that there is none."""
        return AsyncLoops(lambda: _Loop(self, self._native.next, 1, timeout))

    def batches(self, max_records: int = 500, *, timeout: Seconds | None = None) -> AsyncIterable[list[Record]]:
        """Like `records`, with lists of the records that are available at once."""
        return AsyncLoops(lambda: _Loop(self, self._native.next_batch, max_records, timeout))


class GroupConsumer(Consumer, GroupConsumerBase):
    """A member of a group. A record counts as processed when its loop asks for the next one."""

    commit = method(_native.Consumer.commit)

    def listen(self, listener: Callable[[GroupEvent], object]) -> None:
        """Makes the loop call `listener` with each event since the join, between two records. It may be an async function."""
        self._listener = listener
        self._native.listen()


class Pipeline(Resource[_native.Pipeline]):
    """A member of a group that returns batches. Call `commit` with each batch and its outputs."""

    def __aiter__(self) -> AsyncIterator[list[Record]]:
        return self.batches()

    async def batches(self, *, timeout: Seconds | None = None) -> AsyncIterator[list[Record]]:
        """Iterates until no record has arrived for `timeout`, and the cluster confirms that there is none."""
        self._native.begin()
        while batch := await wait(self._native.next(timeout)):
            yield batch

    commit = method(_native.Pipeline.commit)


class Transaction(Resource[_native.Transaction]):
    """Records and offsets that take effect together. An `async with` block commits at its end, and aborts after an exception."""

    send = eager_method(_native.Transaction.send)
    add_offsets = eager_method(_native.Transaction.add_offsets)
    commit = method(_native.Transaction.commit)
    abort = method(_native.Transaction.abort)

    def commit_with(self, pipeline: Pipeline, batch: list[Record]) -> Coroutine[Any, Any, bool]:
        """Like `commit`, together with a pipeline's batch. Returns `False` if the member has lost a partition; the batch is then read again."""
        return wait(self._native.commit_with(getattr(pipeline, "_native", pipeline), batch))

    async def close(self) -> None:
        """Aborts the transaction in the background, unless it has committed."""
        await wait(self._native.close())

    async def __aexit__(self, *exception: object) -> None:
        try:
            if exception[1] is None and not self._native.is_ending():
                await self.commit()
        finally:
            await self.close()


class TransactionalProducer(Resource[_native.TransactionalProducer]):
    """Runs the transactions of one transactional id. Tasks may share it, and take turns."""

    begin = opener(_native.TransactionalProducer.begin, Transaction)

    async def close(self, *, timeout: Seconds | None = None) -> None:
        """Waits until the last transaction has ended, so that it holds back no reader. Aborts an open one, and raises then."""
        await wait(self._native.close(timeout))

    async def __aexit__(self, *exception: object) -> None:
        if exception[1] is None:
            return await self.close()
        # The cluster ends the transaction after its timeout. The first error says more.
        with suppress(DuramenError):
            await self.close(timeout=1)


class Worker(Resource[_native.Worker], WorkerBase):
    """Leases the messages of a queue, and extends the leases while handlers run."""

    async def run(self, handler: Callable[[Message], Awaitable[Outcome | None]]) -> WorkCounts:
        """Handles messages until the worker stops, in `concurrency` tasks. An exception retries its message."""
        if not callable(handler):
            raise TypeError("handler must be an async function")
        await HandlerTasks(self._native, handler).run()
        return await wait(self._native.finished())


class Session(Resource[_native.Session], SessionBase):
    """The locked session of one key. Its lock is renewed until it is closed. Unsettled messages then return without a failure."""

    receive = method(_native.Session.receive)
    settle = method(_native.Session.settle)
    state = method(_native.Session.state)
    set_state = method(_native.Session.set_state)


class Admin(Handle[_native.Admin]):
    """Manages topics, groups and queues."""

    describe_cluster = method(_native.Admin.describe_cluster)
    create_topic = method(_native.Admin.create_topic)
    list_topics = method(_native.Admin.list_topics)
    describe_topic = method(_native.Admin.describe_topic)
    alter_topic = method(_native.Admin.alter_topic)
    add_partitions = method(_native.Admin.add_partitions)
    set_replication_factor = method(_native.Admin.set_replication_factor)
    list_offsets = method(_native.Admin.list_offsets)
    delete_records = method(_native.Admin.delete_records)
    delete_topic = method(_native.Admin.delete_topic)
    list_groups = method(_native.Admin.list_groups)
    describe_group = method(_native.Admin.describe_group)
    reset_group = method(_native.Admin.reset_group)
    remove_member = method(_native.Admin.remove_member)
    delete_group = method(_native.Admin.delete_group)
    create_queue = method(_native.Admin.create_queue)
    list_queues = method(_native.Admin.list_queues)
    describe_queue = method(_native.Admin.describe_queue)
    alter_queue = method(_native.Admin.alter_queue)
    list_sessions = method(_native.Admin.list_sessions)
    session_state = method(_native.Admin.session_state)
    peek_queue = method(_native.Admin.peek_queue)
    list_dead_letters = method(_native.Admin.list_dead_letters)
    explain_queue = method(_native.Admin.explain_queue)
    cancel_message = method(_native.Admin.cancel_message)
    reset_queue = method(_native.Admin.reset_queue)
    redrive_queue = method(_native.Admin.redrive_queue)
    drop_dead_letters = method(_native.Admin.drop_dead_letters)
    stop_queue_job = method(_native.Admin.stop_queue_job)
    delete_queue = method(_native.Admin.delete_queue)


class Security(Handle[_native.Security]):
    """Manages users, API keys, ACLs and quotas."""

    who_am_i = method(_native.Security.who_am_i)
    create_user = method(_native.Security.create_user)
    set_password = method(_native.Security.set_password)
    delete_user = method(_native.Security.delete_user)
    list_users = method(_native.Security.list_users)
    create_key = method(_native.Security.create_key)
    delete_key = method(_native.Security.delete_key)
    add_acls = method(_native.Security.add_acls)
    remove_acls = method(_native.Security.remove_acls)
    list_acls = method(_native.Security.list_acls)
    set_quota = method(_native.Security.set_quota)
    list_quotas = method(_native.Security.list_quotas)


class Client(Resource[_native.Client], ClientBase):
    """A client of one cluster. One per process is enough. Closing it does not close the objects that it has opened."""

    producer = opener(_native.Client.producer, Producer)
    multi_producer = opener(_native.Client.multi_producer, MultiProducer)
    transactional_producer = opener(_native.Client.transactional_producer, TransactionalProducer)
    appender = opener(_native.Client.appender, Appender)
    consumer = opener(_native.Client.consumer, Consumer)
    replay = opener(_native.Client.replay, Consumer)
    group_consumer = opener(_native.Client.group_consumer, GroupConsumer)
    pipeline = opener(_native.Client.pipeline, Pipeline)
    worker = opener(_native.Client.worker, Worker)
    session = opener(_native.Client.session, Session)
    request = method(_native.Client.request)
    request_reply = method(_native.Client.request_reply)
    copy = method(_native.Client.copy)

    @property
    def admin(self) -> Admin:
        return Admin(self._native.admin())

    @property
    def security(self) -> Security:
        return Security(self._native.security())


connect = constructor(_native.connect, Client)
