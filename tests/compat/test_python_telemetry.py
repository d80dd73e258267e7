"""The spans of the Python SDK, with OpenTelemetry's own implementation."""

import asyncio
import json
import sqlite3

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import NoOpTracer, SpanKind, StatusCode
from python_sdk import load

duramen = load()
telemetry = pytest.importorskip("duramen.telemetry")
sagas = pytest.importorskip("duramen.sagas")
outboxes = pytest.importorskip("duramen.outbox")
pytestmark = pytest.mark.timeout(90)
FOREIGN = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@pytest.fixture
def spans():
    return InMemorySpanExporter()


@pytest.fixture
def tracer(spans):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    return provider.get_tracer("test")


def parent(headers):
    (value,) = [value for name, value in headers if name == "traceparent"]
    return int(value.split(b"-")[2], 16)


def test_spans_connect_a_send_with_its_attempts_and_their_outputs(cluster, name, tracer, spans, tmp_path):
    out = f"{name}-out"
    outbox = outboxes.Outbox(tmp_path / "db")
    db = sqlite3.connect(tmp_path / "db")

    def handle(message):
        if message.attempt == 1:
            raise ValueError("not yet")
        outbox.send(db, out, "row")
        headers = [None, message.headers, {"traceparent": FOREIGN}]
        return duramen.Outcome.done([duramen.Output(out, None, headers=it) for it in headers], reply="reply")

    with duramen.connect(cluster.grpc) as client:
        client.admin.create_topic(name)
        client.admin.create_topic(out)
        client.admin.create_queue(name, name, config={"retry": "none"})
        with client.producer(name) as producer, telemetry.sending(name, tracer) as headers:
            producer.send_now("book", headers={**headers, "reply-to": out})
        with client.worker(name, max_messages=2) as worker:
            worker.run(telemetry.traced(handle, tracer))
        with client.consumer(out) as consumer:
            outputs = [record for _, record in zip(range(4), consumer, strict=False)]

    send, failed, done = spans.get_finished_spans()
    assert (send.name, send.kind, done.name, done.kind) == (f"send {name}", SpanKind.PRODUCER, f"process {name}", SpanKind.CONSUMER)
    assert failed.parent.span_id == done.parent.span_id == send.context.span_id
    assert (failed.status.status_code, done.status.status_code) == (StatusCode.ERROR, StatusCode.UNSET)
    own = done.context.span_id
    assert {it.header("duramen-cause") for it in outputs} == {f"{name}/0/0".encode()}
    assert [parent(it.headers) for it in outputs] == [own, own, 0xB7AD6B7169203331, own]
    with telemetry.sending(out, tracer):
        outbox.send(db, out, "outside a handler")
    rows = [[(name, value.encode()) for name, value in json.loads(row)] for (row,) in db.execute("SELECT headers FROM duramen_outbox")]
    assert [parent(it) for it in rows] == [own, spans.get_finished_spans()[-1].context.span_id]


def test_step_of_a_saga_keeps_its_state_and_its_timeout(tracer, spans, monkeypatch):
    monkeypatch.setattr(sagas.time, "time", lambda: 1)
    saga = sagas.Saga()
    saga.on("late")(lambda step: step.set_timeout("late", 60))
    message = duramen.Message("saga", None, key="7", headers={"type": "late", "traceparent": FOREIGN})
    plain, traced = saga(message), telemetry.traced(saga, tracer)(message)
    (span,) = spans.get_finished_spans()
    assert parent(traced.outputs[0].headers) == span.context.span_id
    assert (traced.state, dict(traced.outputs[0].headers)["delay"]) == (plain.state, b"60000")
    assert dict(telemetry.traced(saga, NoOpTracer())(message).outputs[0].headers) == dict(plain.outputs[0].headers)


def test_async_handler_with_a_damaged_context_begins_a_trace(tracer, spans):
    async def handle(message):
        await asyncio.sleep(0)
        return duramen.Outcome.reject("no")

    message = duramen.Message("t", None, headers={"traceparent": b"00-\xff"})
    assert asyncio.run(telemetry.traced(handle, tracer)(message)).kind == "reject"
    (span,) = spans.get_finished_spans()
    assert (span.parent, span.status.description) == (None, "no")
