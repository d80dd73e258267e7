"""Stores the rows of an outbox in the cluster exactly once, during one term of a relay's lease.

A batch takes three steps: its rows get a number in the database, the cluster commits the records together with that number as a group's offset,
and the rows are deleted. After any doubt, a new term fences the previous producer, and reads the offset.

- Numbers are random, and a row is deleted only if it has the committed one. So a lost, old or foreign offset cannot skip a row.
- A term creates its only producer before it claims a batch, and a claim checks the lease. So the producer of a later term fences every claimed batch.
"""

import secrets
import time
from collections.abc import Sequence

from ._blocking import Client, TransactionalProducer
from ._common import log
from ._outbox_rows import to_message
from ._outbox_table import PREFIX, Holds, OutboxTable
from .errors import DeniedError, DuramenError, InvalidError, NotFoundError, RecordTooLargeError, RetryableError

_BATCH_ROWS = 500
_BATCH_BYTES = 4 << 20
# No topic accepts more, so the relay does not load such a row.
_ROW_BYTES = 64 << 20
# The partitions of the topic `PREFIX`, whose offsets hold the last batch and the start of the last term.
_BATCH = 0
_TERM = 1
# The code for a full queue. Its workers may make room at any moment, so the next attempt comes soon.
_FULL = "OVERLOADED"
_FULL_RETRY_SECONDS = 1.0


def _new_number() -> int:
    return 1 + secrets.randbits(52)


class Sender:
    def __init__(self, table: OutboxTable, producer: TransactionalProducer, name: str, label: str, retry_interval: float) -> None:
        self._table = table
        self._producer = producer
        self._name = name
        self._label = label
        self._retry_interval = retry_interval
        # For the rows of full queues, and for the others.
        self._retry_at = {True: 0.0, False: 0.0}
        self._limit = _BATCH_ROWS

    def begin_small(self) -> None:
        """A transaction that waits for one topic holds back the readers of all its topics. So the repetition of a failed batch must not mix them again."""
        self._limit = 1

    def recover(self, client: Client) -> None:
        """Settles the batch that the previous term may have left."""
        stored = self._last_stored(client)
        settled = self._table.settle(stored)
        if stored != settled.previous and not settled.deleted:
            log.error(
                "%s and the group %s disagree about the last batch: one of them was restored, copied or deleted. All rows of the outbox are sent, and may "
                "repeat messages with the same message-id. A restored cluster may lack messages that were sent earlier.",
                self._label,
                self._name,
            )
        elif settled.freed and not stored:
            log.warning("%s: the group %s has no batch, so the first one is sent again. It is a duplicate if the group was deleted.", self._label, self._name)

    def _last_stored(self, client: Client) -> int:
        """Returns the number of the last stored batch, or 0.

        A deposed coordinator may describe an old state of the group. A description with an offset that was just committed is current.
        """
        try:
            client.admin.describe_topic(PREFIX)
        except NotFoundError:
            client.admin.create_topic(PREFIX, partitions=2, exist_ok=True)
        term = _new_number()
        with self._producer.begin() as transaction:
            transaction.add_offsets(self._name, PREFIX, {_TERM: term})
        group = client.admin.describe_group(self._name)
        offsets = {it.partition: it.committed for it in group.partitions if it.topic == PREFIX}
        if offsets.get(_TERM) != term:
            raise RetryableError(f"the group {self._name} does not show the offset that was just committed")
        return offsets.get(_BATCH) or 0

    def step(self) -> bool:
        """Sends a batch, and retries a failed row if that is due. Returns `False` if there was nothing to do."""
        is_busy = self._retry(is_full=True) | self._retry(is_full=False)
        rows = _within_bytes(self._table.ready(self._limit))
        if not rows:
            return is_busy
        # The cluster does not name the record that it rejects. Smaller batches isolate it.
        if self._send(rows):
            self._limit = min(self._limit * 2, _BATCH_ROWS)
        else:
            self._limit = max(len(rows) // 2, 1)
        return True

    def _retry(self, *, is_full: bool) -> bool:
        """Tries one failed row, so that any number of them leaves time for the others. After a success, the next one is due at once."""
        if time.monotonic() < self._retry_at[is_full]:
            return False
        rows = self._table.oldest_failure(is_full=is_full)
        if rows and self._send(rows):
            return True
        interval = min(self._retry_interval, _FULL_RETRY_SECONDS) if is_full else self._retry_interval
        self._retry_at[is_full] = time.monotonic() + interval
        return False

    def _send(self, rows: Sequence[tuple[int, int]]) -> bool:
        """Returns `False` if the batch was rejected."""
        first_id, first_bytes = rows[0]
        batch = _new_number()
        rejection: DuramenError | None
        if first_bytes > _ROW_BYTES:
            rejection = RecordTooLargeError(f"the row has {first_bytes} bytes, and no topic accepts more than {_ROW_BYTES}")
        else:
            self._table.claim(batch, [row_id for row_id, _ in rows])
            rejection = self._commit(batch)
        if rejection is None:
            self._table.settle(batch)
        elif len(rows) > 1:
            self._table.free()
        else:
            self._fail(first_id, rejection)
        return rejection is None

    def _fail(self, row_id: int, rejection: DuramenError) -> None:
        holds: Holds = "key"
        if rejection.code == _FULL:
            holds = "full topic"
        elif isinstance(rejection, DeniedError) or rejection.code == "UNKNOWN_TOPIC":
            holds = "topic"
        # `repr` escapes the characters that a database would reject.
        cause = repr(rejection)[:1000]
        self._table.fail(row_id, cause, holds)
        log.error("%s: row %d cannot be sent, and holds back the later rows of its %s: %s", self._label, row_id, holds, cause)

    def _commit(self, batch: int) -> DuramenError | None:
        """Returns the error if a record was rejected; the batch is then certainly not stored. Raises all other errors."""
        try:
            messages = [to_message(row) for row in self._table.read(batch)]
        except InvalidError as error:
            return error
        with self._producer.begin(wait_for_room=False) as transaction:
            transaction.add_offsets(self._name, PREFIX, {_BATCH: batch})
            try:
                for it in messages:
                    transaction.send(it.topic, it.value, key=it.key, headers=it.headers, partition=it.partition, timestamp=it.timestamp)
                transaction.commit()
            except DuramenError as error:
                if not isinstance(error, InvalidError | NotFoundError | DeniedError) and error.code != _FULL:
                    log.warning("%s: a batch for the topics %r has failed", self._label, sorted({it.topic for it in messages}))
                    raise
                if transaction.abort() == "aborted":
                    return error
        return None


def _within_bytes(rows: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Returns the first rows that fit into a batch, and at least one."""
    total = 0
    for count, (_, size) in enumerate(rows):
        total += size
        if count > 0 and total > _BATCH_BYTES:
            return rows[:count]
    return rows
