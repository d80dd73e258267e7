"""Access to PostgreSQL and SQLite for the outbox and the inbox. Statements mark their parameters with `?`."""

import importlib
import inspect
import os
import re
import sqlite3
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from typing import Any, Protocol

from ._common import Seconds
from .errors import InvalidError

type Location = str | os.PathLike[str]

_WAIT_SECONDS = 30
# These apply unless the connection string sets them. They end the wait for a server that is gone.
_NETWORK_OPTIONS = {"connect_timeout": 10, "keepalives_idle": 10, "keepalives_interval": 5, "keepalives_count": 4, "tcp_user_timeout": 30_000}
# The transaction status of libpq outside a transaction.
_IDLE = 0


class Connection(Protocol):
    """A `psycopg.Connection` or a `sqlite3.Connection`."""

    def execute(self, statement: Any, parameters: Any, /) -> Any: ...


class AsyncConnection(Protocol):
    """A `psycopg.AsyncConnection`."""

    def execute(self, statement: Any, parameters: Any, /) -> Awaitable[Any]: ...


def checked_table(table: str) -> str:
    """Returns the name if it is safe between double quotes, and short enough for the suffixes of its indexes."""
    if not re.fullmatch(r"[a-z_][a-z0-9_]{0,49}", table):
        raise InvalidError("table must be a name of at most 50 lowercase letters, digits and underscores")
    return table


def checked_seconds(name: str, duration: Seconds) -> float:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 < seconds < float("inf"):
        raise InvalidError(f"{name} must be a positive duration")
    return seconds


class Database:
    """Where a database is, and what differs between the two kinds."""

    def __init__(self, location: Location) -> None:
        self.is_postgres = isinstance(location, str) and ("://" in location or "=" in location)
        self.driver: Any = sqlite3
        self.location = os.path.abspath(location)
        # The SQL for the seconds since 1970.
        self.now = "((julianday('now') - 2440587.5) * 86400)"
        if self.is_postgres:
            self.driver = _psycopg()
            self.location = os.fspath(location)
            self.now = "date_part('epoch', statement_timestamp())"

    def translate(self, statement: str) -> str:
        return statement.replace("?", "%s") if self.is_postgres else statement

    def connect(self) -> Any:
        """Opens a connection that begins no transaction by itself."""
        if self.is_postgres:
            options = _NETWORK_OPTIONS | self.driver.conninfo.conninfo_to_dict(self.location)
            return self.driver.connect(**options, autocommit=True, prepare_threshold=None)
        connection = sqlite3.connect(self.location, timeout=_WAIT_SECONDS, isolation_level=None)
        # Without it, a power cut can undo the last commit in the default journal mode, and so repeat a batch.
        connection.execute("PRAGMA synchronous = EXTRA")
        # Invalid text in one row must not fail the query for its whole batch.
        connection.text_factory = lambda text: text.decode(errors="surrogateescape")
        return connection

    def create(self, table: str, statements: Sequence[str]) -> None:
        """Runs the statements unless the table exists. Several processes may do so at once."""
        with closing(Link(self)) as link, link.transaction():
            if self.is_postgres:
                link.execute("SELECT pg_advisory_xact_lock(hashtextextended(?, 0))", table)
                found = link.execute("SELECT 1 FROM pg_class WHERE relname = ? AND pg_table_is_visible(oid)", table)
            else:
                found = link.execute("SELECT 1 FROM sqlite_master WHERE name = ?", table)
            if not found:
                for statement in statements:
                    link.execute(statement)

    def execute_in(self, connection: Connection, statement: str, parameters: Sequence[object]) -> Any:
        """Runs a statement in the application's transaction, and returns the cursor."""
        if inspect.iscoroutinefunction(connection.execute):
            raise TypeError("an AsyncConnection needs the method whose name ends in _async")
        self._check_transaction(connection)
        return connection.execute(self.translate(statement), parameters)

    async def execute_in_async(self, connection: AsyncConnection, statement: str, parameters: Sequence[object]) -> Any:
        if not inspect.iscoroutinefunction(connection.execute):
            raise TypeError("connection must be a psycopg.AsyncConnection")
        self._check_transaction(connection)
        return await connection.execute(self.translate(statement), parameters)

    def _check_transaction(self, connection: Any) -> None:
        """Rejects a connection that would commit the statement without the application's changes."""
        if self.is_postgres and isinstance(connection, self.driver.BaseConnection):
            commits = connection.autocommit and connection.info.transaction_status == _IDLE
        elif not self.is_postgres and isinstance(connection, sqlite3.Connection):
            autocommit = connection.isolation_level is None or getattr(connection, "autocommit", None) is True
            commits = autocommit and not connection.in_transaction
        else:
            raise TypeError(f"connection must be a connection of {self.driver.__name__}, not {type(connection).__name__}")
        if commits:
            raise InvalidError("the connection is in autocommit mode; begin a transaction first")


class Link:
    """A connection of the SDK, for one thread. It connects again at its next use after `close`."""

    def __init__(self, database: Database, idle_timeout: float = _WAIT_SECONDS) -> None:
        self._database = database
        self._idle_timeout = idle_timeout
        self._connection: Any = None

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        if self._connection is None:
            self._connection = self._database.connect()
        cursor = self._connection.execute(self._database.translate(statement), parameters)
        return list(cursor.fetchall()) if cursor.description else []

    @contextmanager
    def transaction(self, *, writes: bool = True) -> Iterator[None]:
        """Commits at the end of the block. After an exception, closes the connection, which rolls back."""
        try:
            if self._database.is_postgres:
                self._begin_in_postgres()
            else:
                self.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
            yield
            self.execute("COMMIT")
        except BaseException:
            self.close()
            raise

    def _begin_in_postgres(self) -> None:
        """The idle timeout frees the locks of a frozen process. The settings are local, so that they work behind a pooler."""
        idle_millis = min(max(int(self._idle_timeout * 1000), 1000), _WAIT_SECONDS * 1000)
        self.execute(
            "BEGIN ISOLATION LEVEL READ COMMITTED;"
            f"SET LOCAL statement_timeout = {_WAIT_SECONDS * 1000};"
            f"SET LOCAL idle_in_transaction_session_timeout = {idle_millis};"
            "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"
        )

    def close(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.close()


def _psycopg() -> Any:
    try:
        return importlib.import_module("psycopg")
    except ImportError as error:
        raise ImportError("PostgreSQL needs psycopg 3: install duramen-client with the extra `postgres`") from error
