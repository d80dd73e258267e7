"""The statements of a relay. Each change checks the relay's lease in the same transaction."""

import secrets
from collections.abc import Sequence
from typing import Literal, NamedTuple

from ._database import Database, Link
from ._outbox_rows import Row

# The topic for the numbers of batches has this name, and the groups and transactional ids begin with it.
PREFIX = "duramen-outbox"
# What a failed row holds back: the later rows of its key, or all rows of a topic that is refused or full.
type Holds = Literal["key", "topic", "full topic"]


class LeaseLostError(Exception):
    """Another relay has taken over."""


class Settled(NamedTuple):
    """The number that the database had for the last stored batch, and the counts of deleted and freed rows."""

    previous: int
    deleted: int
    freed: int


class OutboxTable:
    """An outbox as one owner of its lease sees it, in one thread."""

    def __init__(self, database: Database, table: str, owner: str, lease: float) -> None:
        self._link = Link(database, idle_timeout=lease)
        self._now = database.now
        self._rows = f'"{table}"'
        self._state = f'"{table}_relay"'
        self._owner = owner
        self._lease = lease
        # A column of SQLite can hold text or bytes, which would compare as different.
        self._bytes = "{}" if database.is_postgres else "CAST({} AS BLOB)"
        self._length = "octet_length({})" if database.is_postgres else "length(CAST({} AS BLOB))"

    def close(self) -> None:
        self._link.close()

    def acquire(self) -> str | None:
        """Takes the lease if it is free, and then returns the name of the outbox in the cluster."""
        with self._link.transaction():
            taken = self._link.execute(
                f"INSERT INTO {self._state} AS state (id, name, owner, expires_at) VALUES (1, ?, ?, {self._now} + ?)"
                f" ON CONFLICT (id) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at WHERE state.expires_at < {self._now}"
                " RETURNING name",
                f"{PREFIX}-{secrets.token_hex(16)}",
                self._owner,
                self._lease,
            )
        return str(taken[0][0]) if taken else None

    def renew(self) -> None:
        with self._link.transaction():
            self._hold()

    def release(self) -> None:
        with self._link.transaction():
            self._link.execute(f"UPDATE {self._state} SET owner = '', expires_at = 0 WHERE owner = ?", self._owner)

    def _hold(self) -> int:
        """Extends the lease, and locks it until the end of the transaction. Returns the number of the last stored batch."""
        held = self._link.execute(f"UPDATE {self._state} SET expires_at = {self._now} + ? WHERE owner = ? RETURNING last_batch", self._lease, self._owner)
        if not held:
            raise LeaseLostError
        return int(held[0][0])

    def ready(self, limit: int) -> list[tuple[int, int]]:
        """Returns the ids and sizes of the oldest rows that no failed row holds back."""
        same_key = f"failed.topic = message.topic AND {self._bytes.format('failed.key')} = {self._bytes.format('message.key')}"
        is_held = f"EXISTS (SELECT 1 FROM {self._rows} AS failed WHERE failed.error IS NOT NULL AND {same_key} AND failed.id < message.id)"
        held_topics = f"SELECT topic FROM {self._rows} WHERE error IS NOT NULL AND holds <> 'key'"
        return self._sizes(f"error IS NULL AND topic NOT IN ({held_topics}) AND NOT {is_held} ORDER BY id LIMIT {limit}")

    def oldest_failure(self, *, is_full: bool) -> list[tuple[int, int]]:
        """Returns the id and size of the failed row that was not tried for the longest time. It is the first row of its key."""
        comparison = "=" if is_full else "<>"
        return self._sizes(f"error IS NOT NULL AND coalesce(holds, 'key') {comparison} 'full topic' ORDER BY failed_at LIMIT 1")

    def _sizes(self, condition: str) -> list[tuple[int, int]]:
        size = " + ".join(f"coalesce(CAST({self._length.format(column)} AS bigint), 0)" for column in ["key", "value", "headers"])
        with self._link.transaction(writes=False):
            return self._link.execute(f"SELECT id, {size} FROM {self._rows} AS message WHERE {condition}")

    def claim(self, batch: int, ids: Sequence[int]) -> None:
        """Stores the number of a batch in its rows."""
        places = ", ".join("?" * len(ids))
        with self._link.transaction():
            self._hold()
            self._link.execute(f"UPDATE {self._rows} SET batch = ? WHERE id IN ({places})", batch, *ids)

    def read(self, batch: int) -> list[Row]:
        """Takes no lock, because PostgreSQL's timeouts do not end the sending of a large result to a frozen relay."""
        columns = f"topic, {self._bytes.format('key')}, {self._bytes.format('value')}, headers, partition, timestamp_ms, default_message_id"
        with self._link.transaction(writes=False):
            found = self._link.execute(f"SELECT {columns} FROM {self._rows} WHERE batch = ? ORDER BY id", batch)
        return [Row(*row) for row in found]

    def settle(self, stored: int) -> Settled:
        """Deletes the rows of the batch that the cluster has stored last, and frees those of any other."""
        with self._link.transaction():
            previous = self._hold()
            deleted = self._link.execute(f"DELETE FROM {self._rows} WHERE batch = ? RETURNING id", stored)
            freed = self._free()
            self._link.execute(f"UPDATE {self._state} SET last_batch = ?", stored)
        return Settled(previous, len(deleted), freed)

    def free(self) -> None:
        """Frees the rows of a batch that was certainly not stored."""
        with self._link.transaction():
            self._hold()
            self._free()

    def fail(self, row_id: int, error: str, holds: Holds) -> None:
        """Marks a row that was certainly not stored, so that it holds back others."""
        with self._link.transaction():
            self._hold()
            self._link.execute(f"UPDATE {self._rows} SET batch = NULL, error = ?, holds = ?, failed_at = {self._now} WHERE id = ?", error, holds, row_id)

    def _free(self) -> int:
        return len(self._link.execute(f"UPDATE {self._rows} SET batch = NULL WHERE batch IS NOT NULL RETURNING id"))
