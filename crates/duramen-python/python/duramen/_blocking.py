"""The blocking API."""

import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Unpack

from . import _native
from ._common import ClientBase, Data, GroupConsumerBase, Handle, Headers, Loops, Seconds, SendOptions, SessionBase, WorkerBase
from ._handlers import HandlerThreads
from ._native import Delivery, Message, Outcome, Record
from ._unflushed import ProducerBase
from ._values import GroupEvent, WorkCounts
from ._wait import Resource, constructor, method, opener, wait
from .errors import DuramenError


class _Sender(Resource[_native.Producer], ProducerBase):
    wait = method(_native.Producer.wait)
    flush = method(_native.Producer.flush)

    def close(self, *, timeout: Seconds | None = None) -> None:
        """Waits for all records. After `timeout`, gives them up and raises `UnknownOutcomeError`."""
        wait(self._native.close(timeout))

    def __exit__(self, *exception: object) -> None:
        if not isinstance(exception[1], KeyboardInterrupt):
            return self.close()
        with self._interrupted() as flush:
            wait(flush)


class Producer(_Sender):
    """Writes to one topic. Threads may share it. Closing it flushes, and raises if a record has failed."""

    def send(
        self,
        value: Data | None,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp: datetime | None = None,
        **options: Unpack[SendOptions],
    ) -> Delivery:
        """Adds a record to its batch. Waits only while the buffer is full."""
        sent = self._native.send((value, key, headers, partition, timestamp), options)
        return sent if isinstance(sent, Delivery) else wait(sent)

    send_now = method(_native.Producer.send_now)


class MultiProducer(_Sender):
    """Writes to any topics. Threads may share it. Closing it flushes, and raises if a record has failed."""

    def send(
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
        """Adds a record to its batch. Waits while the buffer is full, or a new topic is looked up."""
        sent = self._native.send_to(topic, (value, key, headers, partition, timestamp), options)
        return sent if isinstance(sent, Delivery) else wait(sent)

    send_now = method(_native.Producer.send_now_to)


class Appender(Resource[_native.Appender]):
    """Appends to the partitions of one topic, if they end where the caller expects. Keep it for further calls."""

    end = method(_native.Appender.end)
    append = method(_native.Appender.append)


class Consumer(Resource[_native.Consumer]):
    """Returns the records of each partition in order, to one loop at a time. Closing it ends the loop."""

    _listener: Callable[[GroupEvent], object] | None = None

    seek = method(_native.Consumer.seek)
    pause = method(_native.Consumer.pause)
    resume = method(_native.Consumer.resume)
    position = method(_native.Consumer.position)
    assignment = method(_native.Consumer.assignment)

    def __iter__(self) -> Iterator[Record]:
        return iter(self.records())

    def records(self, *, timeout: Seconds | None = None) -> Iterable[Record]:
        """Iterates until no record has arrived for `timeout`, and the cluster confirms that there is none."""
        return Loops(lambda: self._loop(self._native.next, self._native.begin(1, timeout)))

    def batches(self, max_records: int = 500, *, timeout: Seconds | None = None) -> Iterable[list[Record]]:
        """Like `records`, with lists of the records that are available at once."""
        return Loops(lambda: self._loop(self._native.next_batch, self._native.begin(max_records, timeout)))

    def _loop[T](self, take: Callable[[int], T | None], number: int) -> Iterator[T]:
        while True:
            if (item := take(number)) is not None:
                yield item
            elif self._listener and (event := self._native.take_event()):
                self._listener(event)
            elif not wait(self._native.ready(number)):
                return


class GroupConsumer(Consumer, GroupConsumerBase):
    """A member of a group. A record counts as processed when its loop asks for the next one."""

    commit = method(_native.Consumer.commit)

    def listen(self, listener: Callable[[GroupEvent], object]) -> None:
        """Makes the loop call `listener` with each event since the join, between two records."""
        self._listener = listener
        self._native.listen()


class Pipeline(Resource[_native.Pipeline]):
    """A member of a group that returns batches. Call `commit` with each batch and its outputs."""

    def __iter__(self) -> Iterator[list[Record]]:
        return self.batches()

    def batches(self, *, timeout: Seconds | None = None) -> Iterator[list[Record]]:
        """Iterates until no record has arrived for `timeout`, and the cluster confirms that there is none."""
        self._native.begin()
        while batch := wait(self._native.next(timeout)):
            yield batch

    commit = method(_native.Pipeline.commit)


class Transaction(Resource[_native.Transaction]):
    """Records and offsets that take effect together. A `with` block commits at its end, and aborts after an exception."""

    send = method(_native.Transaction.send)
    add_offsets = method(_native.Transaction.add_offsets)
    commit = method(_native.Transaction.commit)
    abort = method(_native.Transaction.abort)

    def commit_with(self, pipeline: Pipeline, batch: list[Record]) -> bool:
        """Like `commit`, together with a pipeline's batch. Returns `False` if the member has lost a partition; the batch is then read again."""
        return wait(self._native.commit_with(getattr(pipeline, "_native", pipeline), batch))

    def close(self) -> None:
        """Aborts the transaction in the background, unless it has committed."""
        wait(self._native.close())

    def __exit__(self, *exception: object) -> None:
        try:
            if exception[1] is None and not self._native.is_ending():
                self.commit()
        finally:
            self.close()


class TransactionalProducer(Resource[_native.TransactionalProducer]):
    """Runs the transactions of one transactional id. Threads may share it, and take turns."""

    begin = opener(_native.TransactionalProducer.begin, Transaction)

    def close(self, *, timeout: Seconds | None = None) -> None:
        """Waits until the last transaction has ended, so that it holds back no reader. Aborts an open one, and raises then."""
        wait(self._native.close(timeout))

    def __exit__(self, *exception: object) -> None:
        if exception[1] is None:
            return self.close()
        # The cluster ends the transaction after its timeout. The first error says more.
        with suppress(DuramenError):
            self.close(timeout=1)


class Worker(Resource[_native.Worker], WorkerBase):
    """Leases the messages of a queue, and extends the leases while handlers run."""

    def run(self, handler: Callable[[Message], Outcome | None]) -> WorkCounts:
        """Handles messages until the worker stops, in this thread, or else in `concurrency` others. An exception retries its message."""
        if not callable(handler) or inspect.iscoroutinefunction(handler):
            raise TypeError("handler must be a blocking function; duramen.aio runs async functions")
        HandlerThreads(self._native, handler).run()
        return wait(self._native.finished())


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
