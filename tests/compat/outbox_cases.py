"""Tests of the outbox and the inbox that hold for both databases. They need the fixtures `database` and `client`."""

import re
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from outbox_helpers import Inbox, Outbox, connect, drain, duramen, query, relaying, transaction, values, wait_for_rows, write
from python_sdk import ROOT
from secured import wait_for

PAGE = ROOT / "docs/use/outbox.md"


def interrupt(client, database, monkeypatch, method):
    """Ends a relay when it calls a method of its table with a claimed batch."""
    table = duramen._outbox_table.OutboxTable
    original = getattr(table, method)

    def interrupted(*arguments):
        if query(database, "SELECT id FROM duramen_outbox WHERE batch IS NOT NULL"):
            raise KeyboardInterrupt
        return original(*arguments)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(table, method, interrupted)
        Outbox(database).relay(client).run()


def accepts(inbox, database, *messages):
    with transaction(database) as connection:
        return [inbox.accept(connection, message) for message in messages]


class OutboxCases:
    @pytest.fixture
    def topic(self, client, name):
        return client.admin.create_topic(name).name

    def test_committed_messages_arrive_as_from_a_producer(self, client, database, topic):
        time = datetime(2031, 2, 3, 4, 5, 6, 789_000, UTC)
        headers = [("traceparent", "00-é\0"), ("twice", b"\xff\0"), ("twice", None), ("", ""), ("duramen-conversation", "c")]
        options = {"key": b"\0\xff", "headers": headers, "partition": 0, "timestamp": time, "delay": 2, "deliver_at": time, "ttl": 60, "message_id": "m"}
        outbox = Outbox(database)
        with closing(connect(database)) as connection:
            outbox.send(connection, topic, "rolled back")
            connection.rollback()
            outbox.send(connection, topic, b"\xfe", **options)
            outbox.send(connection, topic, None)
            outbox.send(connection, topic, b"", key=b"")
            connection.commit()
        drain(client, database)
        with client.producer(topic) as producer:
            producer.send(b"\xfe", **options)
        full, null, empty, expected = client.replay(topic)
        assert (full.key, full.value, full.headers, full.timestamp) == (expected.key, expected.value, expected.headers, time)
        assert [(null.key, null.value), (empty.key, empty.value)] == [(None, None), (b"", b"")]
        assert len({null.header("message-id"), empty.header("message-id"), None}) == 3

    def test_batches_are_bounded_by_rows_and_bytes(self, client, database, topic, monkeypatch):
        sizes = []
        table = duramen._outbox_table.OutboxTable
        claim = table.claim
        monkeypatch.setattr(table, "claim", lambda self, batch, ids: sizes.append(len(ids)) or claim(self, batch, ids))
        monkeypatch.setattr(duramen._outbox_sender, "_BATCH_BYTES", 100_000)
        written = [*map(str, range(500)), "a" * 90_000, "b" * 60_000, "c" * 200_000]
        write(database, topic, *written, key="ada")
        drain(client, database)
        assert sizes == [500, 1, 1, 1] and values(client, topic) == written

    def test_relay_begins_with_one_row_after_a_failure(self, client, database, topic, monkeypatch, caplog):
        """A transaction that waits for one topic holds back the readers of all its topics."""
        sizes = []
        sender = duramen._outbox_sender.Sender
        send = sender._send

        def failing_once(self, rows):
            sizes.append(len(rows))
            if len(sizes) == 1:
                raise duramen.RetryableError("there is no leader")
            return send(self, rows)

        monkeypatch.setattr(sender, "_send", failing_once)
        write(database, topic, *"abcdefg")
        drain(client, database)
        assert sizes == [7, 1, 2, 4] and values(client, topic) == list("abcdefg")

    def test_full_queue_holds_back_only_its_topic(self, client, database, topic):
        full = client.admin.create_topic(f"{topic}.full").name
        client.admin.create_queue(full, full, config={"max.length": 1})
        write(database, full, "1")
        drain(client, database)
        write(database, topic, "before")
        write(database, f"{topic}.unknown", "its retries must not delay the others")
        write(database, full, "2", "3")
        write(database, topic, "after")
        with relaying(client, database, retry_interval=3600):
            wait_for_rows(database, 3)
            [(error,)] = query(database, "SELECT error FROM duramen_outbox WHERE holds = 'full topic'")
            assert "full" in error and values(client, topic) == ["before", "after"]
            client.admin.delete_queue(full)
            wait_for_rows(database, 1)
        assert values(client, full) == ["1", "2", "3"]

    def test_unknown_topic_costs_one_failure_for_all_its_keys(self, client, database, topic):
        waiting = [str(number) for number in range(40)]
        for key in waiting:
            write(database, f"{topic}.late", key, key=key)
        write(database, topic, "good")
        with relaying(client, database):
            wait_for_rows(database, 40)
            assert len(query(database, "SELECT id FROM duramen_outbox WHERE error IS NOT NULL")) == 1
            client.admin.create_topic(f"{topic}.late")
            wait_for_rows(database)
        assert values(client, f"{topic}.late") == waiting

    def test_rejected_row_holds_back_only_its_key_until_it_can_be_sent(self, client, database, topic, caplog):
        client.admin.alter_topic(topic, {"max.message.bytes": 2000})
        large = "x" * 3000
        write(database, topic, "ada 1", large, "ada 3", key="ada")
        write(database, f"{topic}.late", "late 1", "late 2", key="bob")
        write(database, topic, "bob 1", "bob 2", key="bob")
        with relaying(client, database):
            wait_for_rows(database, 4)
            assert values(client, topic) == ["ada 1", "bob 1", "bob 2"]
            assert "RecordTooLargeError" in caplog.text and "NotFoundError" in caplog.text
            assert len(query(database, "SELECT id FROM duramen_outbox WHERE error IS NOT NULL")) == 2
            client.admin.create_topic(f"{topic}.late")
            client.admin.alter_topic(topic, {"max.message.bytes": 10_000})
            wait_for_rows(database)
        assert values(client, topic)[3:] == [large, "ada 3"] and values(client, f"{topic}.late") == ["late 1", "late 2"]

    def test_malformed_rows_of_other_programs_stay_until_they_are_repaired(self, client, database, topic, caplog):
        Outbox(database)
        malformed = ["{", '["ab"]', '{"a": 1}', "[[1, null]]", '{"a": {"base64": "!"}}', '{"a": "\\ud800"}', "[" * 5000]
        for headers in malformed:
            query(database, "INSERT INTO duramen_outbox (topic, headers) VALUES (?, ?)", topic, headers)
        query(database, "INSERT INTO duramen_outbox (topic, partition) VALUES (?, -1), (?, 7), ('no name', 0)", topic, topic)
        query(database, "INSERT INTO duramen_outbox (topic, key, value, timestamp_ms) VALUES (?, 'ada', 'first', ?)", topic, 2**62)
        write(database, topic, "second", key="ada")
        query(database, "INSERT INTO duramen_outbox (topic, value, headers) VALUES (?, 'good', ?)", topic, '{"a": "b", "c": {"base64": "/w=="}}')
        with relaying(client, database):
            wait_for_rows(database, len(malformed) + 5)
            assert [record.headers[:2] for record in client.replay(topic)] == [[("a", b"b"), ("c", b"\xff")]]
            query(database, "UPDATE duramen_outbox SET timestamp_ms = NULL, error = NULL WHERE timestamp_ms IS NOT NULL")
            wait_for_rows(database, len(malformed) + 3)
        assert values(client, topic) == ["good", "first", "second"] and "headers must be JSON" in caplog.text

    @pytest.mark.parametrize("method", ["read", "settle"])
    def test_batch_is_stored_once_after_an_interruption(self, client, database, topic, monkeypatch, caplog, method):
        write(database, topic, "1")
        drain(client, database)
        write(database, topic, "2", "3")
        interrupt(client, database, monkeypatch, method)
        drain(client, database)
        assert values(client, topic) == ["1", "2", "3"] and "outbox" not in caplog.text

    @pytest.mark.parametrize("loss", ["group", "topic", "offset"])
    def test_lost_batch_number_repeats_the_batch_with_its_ids_and_an_error(self, client, database, topic, monkeypatch, caplog, loss):
        write(database, topic, "1")
        drain(client, database)
        write(database, topic, "2")
        interrupt(client, database, monkeypatch, "settle")
        [(group,)] = query(database, "SELECT name FROM duramen_outbox_relay")
        if loss == "group":
            client.admin.delete_group(group)
        elif loss == "topic":
            client.admin.delete_topic("duramen-outbox")
        else:
            with client.transactional_producer(group) as producer, producer.begin() as copy:
                copy.add_offsets(group, "duramen-outbox", {0: 2**60})
        drain(client, database)
        assert values(client, topic) == ["1", "2", "2"] and "disagree about the last batch" in caplog.text
        assert accepts(Inbox(database, "billing"), database, *client.replay(topic)) == [True, True, False]

    def test_inbox_accepts_a_message_once_for_each_consumer(self, database):
        inbox = Inbox(database, "billing")
        first = duramen.Message("orders", "a", offset=3, timestamp_ms=1)
        with closing(connect(database)) as connection:
            assert inbox.accept(connection, first)
            connection.rollback()
        redelivered = duramen.Message("orders", "a", offset=3, timestamp_ms=1, attempt=2)
        repeated = duramen.Record("orders", "a", offset=4, timestamp_ms=1)
        recreated = [duramen.Record("orders", "a", offset=3, timestamp_ms=2), duramen.Record("orders", "b", offset=3, timestamp_ms=1)]
        assert accepts(inbox, database, first, redelivered, repeated, *recreated) == [True, False, True, True, True]
        with_ids = [duramen.Record(topic, "a", offset=offset, headers={"message-id": b"\0\xff"}) for offset, topic in enumerate(["a", "a", "b"])]
        assert accepts(inbox, database, *with_ids) == [True, False, True]
        assert accepts(Inbox(database, "shipping"), database, first) == [True]

    def test_inbox_deletes_only_expired_rows(self, database):
        records = [duramen.Record("orders", "a", offset=offset) for offset in range(101)]
        inbox = Inbox(database, "billing")
        accepts(inbox, database, *records[:100])
        query(database, "UPDATE duramen_inbox SET expires_at = expires_at - 36 * 86400 WHERE message < 'orders/0/9'")
        accepts(inbox, database, records[100])
        assert query(database, "SELECT count(*) FROM duramen_inbox") == [(12,)]

    def test_autocommit_outside_a_transaction_is_rejected(self, database):
        outbox = Outbox(database)
        with closing(connect(database)) as connection:
            if isinstance(database, Path):
                connection.isolation_level = None
            else:
                connection.autocommit = True
            with pytest.raises(duramen.InvalidError, match="autocommit"):
                outbox.send(connection, "orders", "a")
            with pytest.raises(duramen.InvalidError, match="autocommit"):
                Inbox(database, "billing").accept(connection, duramen.Record("orders", "a"))
            connection.execute("BEGIN")
            outbox.send(connection, "orders", "a")
            connection.execute("COMMIT")
        wait_for_rows(database, 1)

    def test_table_names_are_identifiers(self, client, database, topic):
        for table in ['a"; DROP TABLE b; --', "a.b", "a\n", "", "a" * 51]:
            with pytest.raises(duramen.InvalidError, match="table must be"):
                Outbox(database, table=table)
            with pytest.raises(duramen.InvalidError, match="table must be"):
                Inbox(database, "billing", table=table)
        with transaction(database) as connection:
            outbox = Outbox(database, table="order")
            assert Inbox(database, "billing", table="group").accept(connection, duramen.Record("orders", "a"))
            outbox.send(connection, topic, "a")
        with relaying(client, database, table="order"):
            wait_for(lambda: values(client, topic) == ["a"])

    def test_manual_has_the_definitions_of_the_tables(self, database):
        Outbox(database)
        statements = duramen._outbox_schema.statements("duramen_outbox", not isinstance(database, Path))
        statements += [statement.format(table="duramen_inbox") for statement in duramen.inbox._SCHEMA]
        page = "".join(PAGE.read_text().split())
        assert [it for it in statements if re.sub(r'[\s"]', "", it) not in page] == []
