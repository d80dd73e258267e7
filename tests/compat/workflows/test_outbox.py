"""The outbox and the inbox with PostgreSQL's concurrent transactions."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from outbox_cases import OutboxCases
from outbox_helpers import Inbox, Outbox, drain, duramen, query, relaying, values, wait_for_rows, write
from secured import wait_for

pytestmark = pytest.mark.timeout(120)


def wait_for_a_blocked_statement(database):
    wait_for(lambda: query(database, "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"))


class TestPostgres(OutboxCases):
    def test_row_that_commits_after_a_higher_id_is_sent(self, client, database, topic):
        outbox = Outbox(database)
        with relaying(client, database), psycopg.connect(database) as slow:
            outbox.send(slow, topic, "slow", key="ada")
            write(database, topic, "fast", key="bob")
            wait_for_rows(database)
            assert values(client, topic) == ["fast"]
            slow.commit()
            wait_for_rows(database)
        assert values(client, topic) == ["fast", "slow"]

    def test_plain_insert_waits_for_the_transaction_that_has_its_key(self, client, database, topic):
        outbox = Outbox(database)
        with ThreadPoolExecutor(1) as pool, psycopg.connect(database) as first:
            outbox.send(first, topic, "1", key="ada")
            second = pool.submit(query, database, "INSERT INTO duramen_outbox (topic, key, value) VALUES (?, 'ada', '3')", topic)
            wait_for_a_blocked_statement(database)
            outbox.send(first, topic, "2", key="ada")
        second.result()
        drain(client, database)
        assert values(client, topic) == ["1", "2", "3"]

    def test_deadlock_of_two_keys_rolls_back_one_transaction(self, client, database, topic):
        outbox = Outbox(database)

        def finish(connection, key):
            try:
                outbox.send(connection, topic, key, key=key)
                connection.commit()
            except psycopg.errors.DeadlockDetected:
                connection.rollback()

        with psycopg.connect(database) as first, psycopg.connect(database) as second, ThreadPoolExecutor(2) as pool:
            outbox.send(first, topic, "ada", key="ada")
            outbox.send(second, topic, "bob", key="bob")
            list(pool.map(finish, [first, second], ["bob", "ada"]))
        drain(client, database)
        assert sorted(values(client, topic)) == ["ada", "bob"]

    def test_failed_row_may_have_a_long_key(self, client, database, topic):
        write(database, f"{topic}.missing", "1", "2", key=os.urandom(20_000))
        write(database, topic, "3")
        with relaying(client, database):
            wait_for_rows(database, 2)
        assert values(client, topic) == ["3"]

    def test_writer_needs_only_the_documented_privileges(self, client, database, topic):
        Outbox(database)
        [(schema,)] = query(database, "SELECT current_schema()")
        query(database, "CREATE ROLE writer LOGIN")
        for privilege in [f"USAGE ON SCHEMA {schema}", "INSERT ON duramen_outbox", "USAGE ON duramen_outbox_id_seq"]:
            query(database, f"GRANT {privilege} TO writer")
        write(f"{database} user=writer", topic, "1", key="ada")
        drain(client, database)
        assert values(client, topic) == ["1"]

    def test_asyncio_writes_to_the_outbox_and_the_inbox(self, client, database, topic):
        outbox = Outbox(database)
        inbox = Inbox(database, "billing")
        order = duramen.Message("orders", "a book")

        async def handle():
            async with await psycopg.AsyncConnection.connect(database, autocommit=True) as connection, connection.transaction():
                with pytest.raises(TypeError, match="_async"):
                    outbox.send(connection, topic, "never awaited")
                if await inbox.accept_async(connection, order):
                    await outbox.send_async(connection, topic, "charged", key="ada")

        async def deliver_three_times():
            await asyncio.gather(handle(), handle(), handle())

        asyncio.run(deliver_three_times())
        drain(client, database)
        assert values(client, topic) == ["charged"]


@pytest.mark.parametrize(("end", "is_new"), [("commit", False), ("rollback", True)])
def test_inbox_waits_for_the_other_handler_of_a_message(database, end, is_new):
    inbox = Inbox(database, "billing")
    order = duramen.Message("orders", "a book")
    with ThreadPoolExecutor(1) as pool, psycopg.connect(database) as second, psycopg.connect(database) as first:
        assert inbox.accept(first, order)
        accepted = pool.submit(inbox.accept, second, order)
        wait_for_a_blocked_statement(database)
        getattr(first, end)()
        assert accepted.result() is is_new


def test_services_create_the_tables_at_the_same_time(database):
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda _: (Outbox(database), Inbox(database, "billing")), range(6)))
    assert query(database, "SELECT count(*) FROM pg_tables WHERE schemaname = current_schema()") == [(3,)]
