"""The example of the manual stays exact while its nodes, its services and its relay are killed."""

import collections
import os
import signal
from contextlib import ExitStack

import psycopg
from python_sdk import CRATE, SITE, running
from secured import wait_for

SHOP = CRATE / "examples/shop.py"
SERVICES = ["relay", "checkout", "billing", "shipping"]
FAULTS = [*SERVICES, "node"] * 2
ORDERS_PER_FAULT = 500


def test_shop_is_short():
    assert len(SHOP.read_text().splitlines()) <= 90


def test_each_charge_parcel_and_refund_happens_once(cluster, client, database):
    env = {"DURAMEN_SERVERS": cluster.grpc, "PYTHONPATH": str(SITE), "DATABASE": database}

    def shop(*arguments):
        return running(cluster, SHOP, *arguments, env=env, stdout=None, stderr=None)

    def run(*arguments):
        with shop(*arguments) as process:
            assert process.wait() == 0

    def rows(table):
        with psycopg.connect(database) as db:
            return sorted(row[0].decode() for row in db.execute(f"SELECT id FROM {table}"))

    def is_healthy():
        return all(len(it.replicas) == 3 and it.leader for it in client.admin.describe_topic("checkout").partitions)

    run("setup")
    books = []
    unicorns = []
    with ExitStack() as stack:
        services = {name: stack.enter_context(shop(name)) for name in SERVICES}
        for number, fault in enumerate(FAULTS):
            orders = [f"order-{number}-{place}" for place in range(ORDERS_PER_FAULT)]
            charged_before = len(books) + len(unicorns)
            unicorns += orders[:25]
            books += orders[25:]
            run("order", "unicorn", *orders[:25])
            # A repeated order counts once.
            run("order", "book", *orders[24:])
            wait_for(lambda enough=charged_before + 100: len(rows("charges")) > enough, patience=180)
            if fault == "node":
                wait_for(is_healthy)
                os.kill(cluster.nodes[client.admin.describe_topic("checkout").partitions[number % 3].leader]["pid"], signal.SIGKILL)
            else:
                services[fault].kill()
                services[fault] = stack.enter_context(shop(fault))
        wait_for(lambda: len(rows("parcels")) + len(rows("refunds")) >= 5000, patience=180)
        wait_for(lambda: not client.admin.list_sessions("checkout", with_state=True))
        for queue in SERVICES[1:]:
            wait_for(lambda queue=queue: {it.reason for it in client.admin.explain_queue(queue)} == {"empty"})
            assert client.admin.list_dead_letters(queue) == []
        assert [process.poll() for process in services.values()] == [None] * 4

    assert (rows("charges"), rows("parcels"), rows("refunds")) == (sorted(books + unicorns), sorted(books), sorted(unicorns))
    # The inbox would hide a repeated command.
    commands = collections.Counter((it.key, it.header("type")) for topic in ["billing", "shipping"] for it in client.replay(topic))
    assert set(commands.values()) == {1}
    assert all(it.header("duramen-conversation") == it.key for it in client.replay("checkout"))
