"""Lets a message take effect only once in PostgreSQL or SQLite, however often it is delivered."""

import hashlib
import itertools
from datetime import timedelta

from ._common import Seconds
from ._database import AsyncConnection, Connection, Database, Location, checked_seconds, checked_table
from ._native import Record

__all__ = ["Inbox"]

_SCHEMA = [
    """CREATE TABLE "{table}" (
  consumer text NOT NULL,
  message text NOT NULL,
  expires_at double precision NOT NULL,
  PRIMARY KEY (consumer, message)
)""",
    'CREATE INDEX "{table}_expiry" ON "{table}" (expires_at)',
]
# One in so many new messages deletes expired rows, beginning with the first. It may delete more rows than were added since.
_PRUNE_EVERY = 100
_PRUNE_ROWS = 1000


class Inbox:
    """Remembers for the time `keep` which messages a consumer has handled. Threads and tasks may share it.

    `database` and `create` are as for `Outbox`. Each `consumer`, such as the name of a queue or a group, handles a message once.
    """

    def __init__(self, database: Location, consumer: str, *, keep: Seconds = timedelta(days=35), table: str = "duramen_inbox", create: bool = True) -> None:
        checked_table(table)
        self._database = Database(database)
        self._consumer = consumer
        self._keep = checked_seconds("keep", keep)
        self._accepted = itertools.count()
        now = self._database.now
        self._insert = f'INSERT INTO "{table}" (consumer, message, expires_at) VALUES (?, ?, {now} + ?) ON CONFLICT DO NOTHING RETURNING 1'
        expired = f'SELECT consumer, message FROM "{table}" WHERE expires_at < {now} ORDER BY expires_at LIMIT {_PRUNE_ROWS}'
        if self._database.is_postgres:
            expired += " FOR UPDATE SKIP LOCKED"
        self._prune = f'DELETE FROM "{table}" WHERE (consumer, message) IN ({expired})'
        if create:
            self._database.create(table, [statement.format(table=table) for statement in _SCHEMA])

    def accept(self, connection: Connection, message: Record) -> bool:
        """Marks a message as handled in the connection's transaction. Returns `False` if it was handled before.

        If another open transaction has accepted the message, it waits for the outcome.
        """
        cursor = self._database.execute_in(connection, self._insert, [self._consumer, _identity(message), self._keep])
        is_new = bool(cursor.fetchall())
        if is_new and self._is_prune_due():
            self._database.execute_in(connection, self._prune, [])
        return is_new

    async def accept_async(self, connection: AsyncConnection, message: Record) -> bool:
        """Like `accept`, for a `psycopg.AsyncConnection`."""
        cursor = await self._database.execute_in_async(connection, self._insert, [self._consumer, _identity(message), self._keep])
        is_new = bool(await cursor.fetchall())
        if is_new and self._is_prune_due():
            await self._database.execute_in_async(connection, self._prune, [])
        return is_new

    def _is_prune_due(self) -> bool:
        return next(self._accepted) % _PRUNE_EVERY == 0


def _identity(message: Record) -> str:
    """Identifies a message by its id, or else by its position. The time and the content tell it from a record of a re-created topic.

    Databases keep the result, so it must never change.
    """
    message_id = message.header("message-id")
    if message_id:
        return f"{message.topic}/id/{hashlib.sha256(message_id).hexdigest()}"
    key = message.key or b""
    content = hashlib.sha256(b"%d %d " % (message.timestamp_ms, len(key)))
    content.update(key)
    content.update(message.value or b"")
    return f"{message.topic}/{message.partition}/{message.offset}/{content.hexdigest()}"
