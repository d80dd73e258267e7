"""Sends messages as a part of a transaction of PostgreSQL or SQLite."""

import secrets
from datetime import datetime
from typing import TypedDict, Unpack

from . import _outbox_schema
from ._blocking import Client
from ._common import Data, Headers, Seconds
from ._database import AsyncConnection, Connection, Database, Location, checked_seconds, checked_table
from ._lineage import following, handled
from ._native import Output, Record
from ._outbox_relay import Relay
from ._outbox_rows import to_columns

__all__ = ["Outbox", "Relay"]


class _Options(TypedDict, total=False):
    key: Data | None
    headers: Headers | None
    partition: int | None
    timestamp: datetime | None
    delay: Seconds | None
    deliver_at: datetime | None
    ttl: Seconds | None
    message_id: Data | None


class Outbox:
    """A table of messages that wait for a relay. Threads and tasks may share it.

    `database` is a connection string of PostgreSQL, or the path of an SQLite file. With `create`, the constructor connects and creates missing tables.
    """

    def __init__(self, database: Location, *, table: str = "duramen_outbox", create: bool = True) -> None:
        self._table = checked_table(table)
        self._database = Database(database)
        self._insert = f'INSERT INTO "{table}" (topic, key, value, headers, partition, timestamp_ms) VALUES (?, ?, ?, ?, ?, ?)'
        if create:
            self._database.create(table, _outbox_schema.statements(table, self._database.is_postgres))

    def send(self, connection: Connection, topic: str, value: Data | None, *, cause: Record | None = None, **options: Unpack[_Options]) -> None:
        """Writes a message in the connection's transaction, with the options of `Producer.send`.

        It joins the conversation of `cause`, by default the message whose handler is running.
        In PostgreSQL, it waits for other open transactions that have written the same topic and key.
        """
        self._database.execute_in(connection, self._insert, _columns(cause, Output(topic, value, **options)))

    async def send_async(
        self, connection: AsyncConnection, topic: str, value: Data | None, *, cause: Record | None = None, **options: Unpack[_Options]
    ) -> None:
        """Like `send`, for a `psycopg.AsyncConnection`."""
        await self._database.execute_in_async(connection, self._insert, _columns(cause, Output(topic, value, **options)))

    def relay(self, client: Client, *, poll_interval: Seconds = 0.1, retry_interval: Seconds = 5, lease: Seconds = 10) -> Relay:
        """Returns a relay; call its `run`.

        It looks for new rows after `poll_interval`, and retries a failed row after `retry_interval`. If it dies, another one takes over after `lease`.
        """
        if not isinstance(client, Client):
            raise TypeError("client must come from duramen.connect; with asyncio, run the relay in a thread")
        return Relay(
            client,
            self._database,
            self._table,
            poll_interval=checked_seconds("poll_interval", poll_interval),
            retry_interval=checked_seconds("retry_interval", retry_interval),
            lease=checked_seconds("lease", lease),
        )


def _columns(cause: Record | None, message: Output) -> list[object]:
    conversation = message.key or secrets.token_hex(16).encode()
    return to_columns(following(cause or handled.get(), message, conversation))
