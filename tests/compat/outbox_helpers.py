"""What the tests of the outbox share for SQLite and PostgreSQL."""

import importlib
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from python_sdk import load
from secured import wait_for

duramen = load()
Inbox = importlib.import_module("duramen.inbox").Inbox
Outbox = importlib.import_module("duramen.outbox").Outbox


def connect(database):
    if isinstance(database, Path):
        return sqlite3.connect(database, timeout=30)
    return importlib.import_module("psycopg").connect(database)


@contextmanager
def transaction(database):
    with closing(connect(database)) as connection, connection:
        yield connection


def query(database, statement, *parameters):
    if not isinstance(database, Path):
        statement = statement.replace("?", "%s")
    with transaction(database) as connection:
        cursor = connection.execute(statement, parameters)
        return cursor.fetchall() if cursor.description else []


def write(database, topic, *values, **options):
    outbox = Outbox(database)
    with transaction(database) as connection:
        for value in values:
            outbox.send(connection, topic, value, **options)


def wait_for_rows(database, count=0):
    wait_for(lambda: query(database, "SELECT count(*) FROM duramen_outbox") == [(count,)], f"the outbox should have {count} rows")


def values(client, topic):
    with client.replay(topic) as records:
        return [record.value.decode() for record in records]


@contextmanager
def relaying(client, database, table="duramen_outbox", **options):
    """Runs a relay in a thread, and raises its exception."""
    relay = Outbox(database, table=table).relay(client, **{"poll_interval": 0.01, "retry_interval": 0.1} | options)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(relay.run)
        try:
            yield relay
        finally:
            relay.stop()
            running.result()


def drain(client, database):
    with relaying(client, database):
        wait_for_rows(database)
