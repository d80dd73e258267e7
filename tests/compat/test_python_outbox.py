"""The outbox and the inbox of the Python SDK with SQLite. The suite workflows tests PostgreSQL, and kills processes."""

import asyncio
import shutil
import signal
from pathlib import Path

import pytest
from conftest import Cluster
from outbox_cases import OutboxCases
from outbox_helpers import Outbox, drain, duramen, query, relaying, transaction, values, wait_for_rows, write
from python_sdk import running
from secured import wait_for

pytestmark = pytest.mark.timeout(90)


@pytest.fixture(scope="module")
def cluster():
    started = Cluster(1)
    yield started
    started.stop()


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


@pytest.fixture
def database(tmp_path):
    return tmp_path / "shop.db"


class TestSqlite(OutboxCases):
    def test_restored_database_skips_no_row(self, client, database, topic, tmp_path, caplog):
        write(database, topic, "1")
        shutil.copy(database, tmp_path / "backup")
        drain(client, database)
        [state] = query(database, "SELECT name, last_batch FROM duramen_outbox_relay")
        write(database, topic, "2")
        drain(client, database)
        shutil.copy(tmp_path / "backup", database)
        query(database, "INSERT INTO duramen_outbox_relay VALUES (1, ?, '', 0, ?)", *state)
        write(database, topic, "has the id of 2")
        drain(client, database)
        assert values(client, topic) == ["1", "2", "1", "has the id of 2"] and "disagree about the last batch" in caplog.text

    def test_two_databases_with_the_same_table_are_independent(self, client, database, topic, tmp_path, caplog):
        databases = [database, tmp_path / "other.db"]
        with relaying(client, databases[0]), relaying(client, databases[1]):
            for number in range(4):
                write(databases[number % 2], topic, str(number))
                wait_for_rows(databases[number % 2])
        assert values(client, topic) == ["0", "1", "2", "3"] and "outbox" not in caplog.text

    def test_invalid_text_and_types_fail_only_their_rows(self, client, database, topic):
        Outbox(database)
        query(database, "INSERT INTO duramen_outbox (topic, headers) VALUES (CAST(x'ff' AS TEXT), NULL), (?, CAST(x'ff' AS TEXT))", topic)
        query(database, "INSERT INTO duramen_outbox (topic, partition, timestamp_ms) VALUES (?, 'a', NULL), (?, NULL, 'a')", topic, topic)
        write(database, topic, "good")
        with relaying(client, database):
            wait_for_rows(database, 4)
        assert values(client, topic) == ["good"]

    def test_standby_takes_over_after_ctrl_c(self, cluster, client, database, topic):
        write(database, topic, "1")
        script = f"""import duramen, duramen.outbox, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
duramen.outbox.Outbox({str(database)!r}).relay(duramen.connect(), lease=600).run()"""
        with running(cluster, "-c", script) as first:
            wait_for_rows(database)
            with relaying(client, database, lease=1):
                first.send_signal(signal.SIGINT)
                assert first.communicate(timeout=30)[1].endswith("KeyboardInterrupt\n")
                write(database, topic, "2")
                wait_for_rows(database)
        assert values(client, topic) == ["1", "2"]


def test_wrong_connections_and_options_are_rejected(client, database):
    outbox = Outbox(database)
    with transaction(database) as connection:
        with pytest.raises(TypeError, match="not Cursor"):
            outbox.send(connection.cursor(), "orders", "a")
        with pytest.raises(TypeError, match="AsyncConnection"):
            asyncio.run(outbox.send_async(connection, "orders", "a"))
        with pytest.raises(TypeError, match="value must be"):
            outbox.send(connection, "orders", 1)
    with pytest.raises(duramen.InvalidError, match="lease must be"):
        outbox.relay(client, lease=0)


def test_relay_needs_only_the_documented_permissions(database, caplog):
    secured = Cluster(1, "--secure")
    try:
        ca = secured.ready["ca"]
        admin = duramen.connect(secured.grpc, tls_ca=ca, user="admin", password_file=Path(secured.ready["password_file"]))
        for topic in ["orders", "denied", "duramen-outbox"]:
            admin.admin.create_topic(topic, partitions=2)
        admin.security.create_user("shop")
        needed = [("read", "topic"), ("read", "group"), ("write", "transactional-id")]
        acls = [duramen.Acl(user="shop", operation=operation, kind=kind, name="duramen-outbox", prefixed=True) for operation, kind in needed]
        acls.append(duramen.Acl(user="shop", operation="write", kind="topic", name="orders"))
        acls.append(duramen.Acl(user="shop", operation="describe", kind="topic", name="denied"))
        admin.security.add_acls(acls)
        write(database, "denied", "1")
        write(database, "orders", "2")
        with duramen.connect(secured.grpc, tls_ca=ca, token=admin.security.create_key("shop").key) as shop, relaying(shop, database):
            wait_for(lambda: values(admin, "orders") == ["2"])
            wait_for_rows(database, 1)
        assert "row 1 cannot be sent" in caplog.text and "DeniedError" in caplog.text
    finally:
        secured.stop()
