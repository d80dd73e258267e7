"""Sagas, and the conversations that their messages carry. The tests of the Rust SDK expect the same stored states."""

import itertools
import json
import os
import sqlite3
import subprocess

import pytest
from http_api import Api
from python_sdk import load
from secured import wait_for

duramen = load()
sagas = pytest.importorskip("duramen.sagas")
outboxes = pytest.importorskip("duramen.outbox")
pytestmark = pytest.mark.timeout(90)
OPEN = '{"state":30,"timeouts":{"late":{"due":61000,"offset":4}}}'
TRACE = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

checkout = sagas.Saga()
checkout.on("late")(lambda step: step.send("payments", "refund", str(step.state)))
checkout.on("packed")(lambda step: step.cancel_timeout("late"))
checkout.on("shipped")(sagas.Step.complete)
checkout.on("misspelled")(lambda step: step.set_timeout("alte", 1))
checkout.on("rejected")(lambda step: duramen.Outcome.reject("no"))


@checkout.on("charged")
def charged(step):
    step.state = json.loads(step.message.value)
    step.set_timeout("late", 60)


@pytest.fixture(scope="module")
def client(cluster):
    with duramen.connect(cluster.grpc) as connected:
        yield connected


def handle(headers, state=None):
    return checkout(duramen.Message("saga", "30", key="7", offset=4, headers=[tuple(pair.split("=")) for pair in headers.split()], state=state))


def lineage(record):
    return [dict(record.headers).get(name) for name in ["duramen-conversation", "duramen-cause", "traceparent"]]


def test_handler_is_tested_with_a_step_alone():
    step = sagas.Step(duramen.Message("saga", "30", key="7"))
    charged(step)
    assert (step.state, step.timeouts) == (30, {"late": 60})


def test_timeout_is_a_delayed_output_that_fires_once(monkeypatch):
    monkeypatch.setattr(sagas.time, "time", lambda: 1)
    outcome = handle("type=charged")
    (timeout,) = outcome.outputs
    assert outcome.state == OPEN.encode()
    assert (timeout.topic, dict(timeout.headers)["delay"], lineage(timeout)) == ("saga", b"60000", [b"7", b"saga/0/4", None])
    (due,) = checkout(duramen.Message("saga", None, key="7", headers=timeout.headers, state=OPEN)).outputs
    fired = checkout(duramen.Message("saga", None, key="7", headers=due.headers, state=OPEN))
    assert [(it.topic, it.key, it.value) for it in fired.outputs] == [("payments", b"7", b"30")]
    assert fired.state == b'{"state":30,"timeouts":{}}'


def test_canceled_replaced_and_completed_timeouts_change_nothing():
    assert handle("type=shipped", OPEN) == duramen.Outcome.step(None)
    # After a reset of the queue, the same offset sets a timeout at a later time.
    for state in [handle("type=packed", OPEN).state, OPEN.replace(":4", ":9"), OPEN.replace("61000", "62000"), None]:
        assert handle("type=late duramen-timeout=4/61000", state) == duramen.Outcome.done()


def test_copied_headers_do_not_make_a_timeout():
    step = sagas.Step(duramen.Message("saga", None, key="7", headers={"duramen-timeout": "4/61000", "tenant": "a"}))
    step.send("other", "told", headers=step.message.headers)
    assert step.outputs[0].headers == [("tenant", b"a"), ("type", b"told")]


def test_timeout_does_not_overtake_an_event_that_waits_for_a_worker(client, name):
    handled = []
    saga = sagas.Saga()
    saga.on("charged")(lambda step: step.set_timeout("late", 0.2))
    saga.on("shipped")(sagas.Step.complete)
    saga.on("late")(handled.append)
    client.admin.create_topic(name)
    client.admin.create_queue(name, name, config={"sessions": "on"})
    with client.producer(name) as producer, client.consumer(name) as consumer:
        producer.send_now(None, key="7", headers={"type": "charged"})
        with client.worker(name, with_state=True, max_messages=1) as worker:
            worker.run(saga)
        _, timeout = itertools.islice(consumer, 2)
        producer.send_now(None, key="7", headers={"type": "shipped"})
    # Listing makes the queue examine its records.
    wait_for(lambda: client.admin.list_sessions(name) and client.admin.explain_queue(name, timeout)[0].reason != "scheduled")
    with client.worker(name, with_state=True, max_messages=2) as worker:
        worker.run(saga)
    assert handled == [] and client.admin.session_state(name, "7") is None


@pytest.mark.parametrize(
    ("headers", "state", "expected"),
    [
        ("", None, "no header `type`"),
        ("type=lost", None, "no handler for 'lost'"),
        ("type=misspelled", None, "no handler for 'alte'"),
        ("type=shipped", "paid", "not that of a saga"),
        ("type=rejected", None, "return None"),
    ],
)
def test_what_no_handler_can_take_is_a_failure(headers, state, expected):
    with pytest.raises((duramen.InvalidError, TypeError), match=expected):
        handle(headers, state)


def test_command_and_api_show_states_and_timeouts(cluster, client, name):
    def command(*arguments):
        return subprocess.run([os.environ["DURAMEN"], "queue", "sessions", name, "--servers", cluster.grpc, *arguments], capture_output=True, text=True)

    keys = sorted(f"order-{number}" for number in range(45))
    client.admin.create_topic(name, partitions=3)
    client.admin.create_queue(name, name, config={"sessions": "on"})
    with client.producer(name) as producer:
        for key in keys:
            producer.send("30", key=key, headers={"type": "charged"})
    with client.worker(name, with_state=True, max_messages=45) as worker:
        worker.run(checkout)

    assert json.loads(client.admin.session_state(name, "order-7"))["state"] == 30
    assert command().stdout.split() == keys
    assert command("order-7").stdout.startswith("state: 30\ntimeout late: due at 20")
    assert "has no state" in command("order-99").stderr
    purge = [os.environ["DURAMEN"], "queue", "purge", name, "--dry-run", "--servers", cluster.grpc]
    assert "states of sessions remain" in subprocess.run(purge, capture_output=True, text=True, check=True).stderr
    api = Api(cluster.nodes[1]["http"].removeprefix("http://"))
    path = f"/v1/queues/{name}/sessions"
    assert api.get(path, key="order-7")["sessions"] == [json.loads(command("order-7", "--json").stdout)]
    pages = [api.get(path, after=after) for after in [0, 20, 40]]
    assert [page["next"] for page in pages] == ["20", "40", None]
    assert sorted(it["key"] for page in pages for it in page["sessions"]) == keys


def test_outputs_replies_and_the_outbox_inherit_a_conversation(client, name, tmp_path):
    out = f"{name}-out"
    client.admin.create_topic(name)
    client.admin.create_topic(out)
    client.admin.create_queue(name, name)
    outbox = outboxes.Outbox(tmp_path / "db")
    db = sqlite3.connect(tmp_path / "db")
    with client.producer(name) as producer:
        producer.send("alone", key="k", headers={"traceparent": TRACE})
        producer.send("followed", headers={"duramen-conversation": "c", "duramen-cause": "old", "traceparent": TRACE, "reply-to": out})

    def copy(message):
        outbox.send(db, out, message.value, key=message.key)
        return duramen.Outcome.done([duramen.Output(out, message.value), duramen.Output(out, "copied", headers=message.headers)], reply="reply")

    with client.worker(name, max_messages=2) as worker:
        worker.run(copy)
    outbox.send(db, out, "first", key="new")

    inherited = [b"c", f"{name}/0/1".encode(), TRACE]
    with client.consumer(out) as consumer:
        found = [lineage(record) for _, record in zip(range(5), consumer, strict=False)]
    assert found == [[None] * 3, [None, None, TRACE], inherited, inherited, inherited]
    rows = [duramen.Output(out, None, headers=[tuple(pair) for pair in json.loads(row[0])]) for row in db.execute("SELECT headers FROM duramen_outbox")]
    assert [lineage(row) for row in rows] == [[b"k", f"{name}/0/0".encode(), TRACE], inherited, [b"new", None, None]]
