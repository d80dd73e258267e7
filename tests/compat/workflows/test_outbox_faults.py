"""Each message is stored once and in order while relays, nodes and PostgreSQL fail."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from outbox_helpers import Outbox, duramen, query, relaying, values, wait_for_rows, write
from python_sdk import running
from secured import wait_for

from .relay import STEPS

pytestmark = pytest.mark.timeout(240)
RELAY = Path(__file__).with_name("relay.py")
KEYS = 20


@pytest.fixture
def topic(client, name):
    return client.admin.create_topic(name, partitions=3).name


def read_until(process, *texts):
    assert any(text in line for line in process.stdout for text in texts), process.stderr.read()


@pytest.mark.parametrize("step", STEPS)
def test_relay_is_killed(cluster, client, database, topic, caplog, step):
    write(database, topic, "1", "2", key="ada")
    with running(cluster, RELAY, database, "SIGKILL", step) as relay:
        assert relay.wait(timeout=60) == -signal.SIGKILL
    write(database, topic, "3", key="ada")
    with relaying(client, database, lease=1):
        wait_for_rows(database)
    assert values(client, topic) == ["1", "2", "3"] and "disagree" not in caplog.text


@pytest.mark.parametrize("step", STEPS)
def test_frozen_relay_wakes_up_after_another_has_taken_over(cluster, client, database, topic, caplog, step):
    write(database, topic, "1", "2", key="ada")
    with running(cluster, RELAY, database, "SIGSTOP", step) as frozen:
        assert os.WIFSTOPPED(os.waitpid(frozen.pid, os.WUNTRACED)[1])
        with relaying(client, database, lease=1):
            write(database, topic, "3", key="ada")
            wait_for_rows(database)
            frozen.send_signal(signal.SIGCONT)
            read_until(frozen, "another relay has taken over", "the relay has failed")
            write(database, topic, "4", key="ada")
            wait_for_rows(database)
        write(database, topic, "5", key="ada")
        wait_for_rows(database)
        frozen.terminate()
        assert frozen.wait(timeout=60) == 0 and "disagree" not in frozen.stdout.read() + caplog.text
    assert values(client, topic) == ["1", "2", "3", "4", "5"]


def test_standby_does_not_fence_a_slow_relay(client, database, topic, caplog, monkeypatch):
    commit = duramen.Transaction.commit

    def slow_commit(transaction):
        time.sleep(2.5)
        commit(transaction)

    monkeypatch.setattr(duramen.Transaction, "commit", slow_commit)
    caplog.set_level("INFO", "duramen")
    write(database, topic, "1")
    with relaying(client, database, lease=2), relaying(client, database, lease=2):
        wait_for_rows(database)
        assert caplog.text.count("this relay is active") == 1
    assert values(client, topic) == ["1"]


def count_up(database, topic, first_key, transactions):
    """Sends the next number of a key in each transaction. The outbox alone decides the order of two writers."""
    outbox = Outbox(database)
    with psycopg.connect(database) as connection:
        for number in range(first_key, first_key + transactions):
            key = number % KEYS
            outbox.send(connection, topic, "next", key=str(key))
            [(count,)] = connection.execute("UPDATE counters SET count = count + 1 WHERE key = %s RETURNING count", [key])
            outbox.send(connection, topic, str(count), key=str(key))
            if number % 10 == first_key % 7:
                connection.rollback()
            connection.commit()


def test_counts_and_order_are_exact_while_everything_fails(cluster, client, postgres, database, topic):
    query(database, "CREATE TABLE counters AS SELECT generate_series(0, ?) AS key, 0 AS count", KEYS - 1)
    Outbox(database)

    def count():
        return query(database, "SELECT sum(count) FROM counters")[0][0]

    with ExitStack() as stack, ThreadPoolExecutor(4) as pool:

        def start_relay():
            return stack.enter_context(running(cluster, RELAY, database, stdout=None, stderr=None))

        relays = [start_relay(), start_relay()]
        for fault in ["relay", "node", "relay", "postgres", "relay", "node"]:
            wait_for(lambda: all(len(it.replicas) == 3 and it.leader for it in client.admin.describe_topic(topic).partitions))
            wait_for_rows(database)
            before = count()
            writers = [pool.submit(count_up, database, topic, first_key, 150) for first_key in range(4)]
            wait_for(lambda: count() > before + 50)
            if fault == "relay":
                relays.pop(0).kill()
                relays.append(start_relay())
            elif fault == "node":
                os.kill(cluster.nodes[client.admin.describe_topic(topic).partitions[0].leader]["pid"], signal.SIGKILL)
            for writer in writers:
                writer.result()
            if fault == "postgres":
                write(database, topic, *["filler"] * 2000)
                postgres.crash()
                postgres.start()
        wait_for_rows(database)
        assert [relay.poll() for relay in relays] == [None, None]
    found = {}
    for record in client.replay(topic):
        found.setdefault(record.key, []).append(record.value.decode())
    assert found.pop(None) == ["filler"] * 2000 and count() == 6 * 4 * 135
    for key, total in query(database, "SELECT key, count FROM counters"):
        assert found[b"%d" % key] == [value for number in range(1, total + 1) for value in ["next", str(number)]]
