"""Makes OpenTelemetry spans, and passes their context on in the header `traceparent`. It needs the extra `opentelemetry`."""

import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import cast

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import _lineage
from ._native import Message, Outcome, Record

__all__ = ["processing", "sending", "traced"]

_Result = Outcome | None
_PROPAGATOR = TraceContextTextMapPropagator()


def traced[Handler: Callable[[Message], _Result | Awaitable[_Result]]](handler: Handler, tracer: trace.Tracer | None = None) -> Handler:
    """Wraps the handler of a worker, or a saga. Each attempt runs in a span, which is the parent of its outputs, its reply and its rows in an outbox."""

    def run(message: Message) -> _Result:
        with processing(message, tracer) as span:
            return _finish(span, message, cast(_Result, handler(message)))

    async def run_async(message: Message) -> _Result:
        with processing(message, tracer) as span:
            return _finish(span, message, await cast(Awaitable[_Result], handler(message)))

    is_async = inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)
    return cast(Handler, run_async if is_async else run)


@contextmanager
def processing(record: Record, tracer: trace.Tracer | None = None) -> Iterator[trace.Span]:
    """Runs a block in a span for the processing of a record, as a child of that record's context."""
    attributes = _attributes("process", record.topic)
    attributes["messaging.destination.partition.id"] = str(record.partition)
    attributes["messaging.message.id"] = _lineage.place(record)
    if (conversation := record.header(_lineage.CONVERSATION)) is not None:
        attributes["messaging.message.conversation_id"] = conversation.decode(errors="replace")
    received = {name: value.decode(errors="replace") for name, value in _lineage.trace_of(record)}
    parent = _PROPAGATOR.extract(received, Context())
    with _tracer(tracer).start_as_current_span(f"process {record.topic}", parent, trace.SpanKind.CONSUMER, attributes) as span, _passing_on(span):
        yield span


@contextmanager
def sending(topic: str, tracer: trace.Tracer | None = None) -> Iterator[dict[str, str]]:
    """Runs a block in a span for the sending of records, as a child of the current one.

    Give a producer's records the headers that it yields; an outbox adds them itself.
    """
    with _tracer(tracer).start_as_current_span(f"send {topic}", kind=trace.SpanKind.PRODUCER, attributes=_attributes("send", topic)) as span, _passing_on(span):
        yield _headers(span)


@contextmanager
def _passing_on(span: trace.Span) -> Iterator[None]:
    before = _lineage.span_headers.set([(name, value.encode()) for name, value in _headers(span).items()])
    try:
        yield
    finally:
        _lineage.span_headers.reset(before)


def _tracer(chosen: trace.Tracer | None) -> trace.Tracer:
    return chosen or trace.get_tracer("duramen")


def _attributes(operation: str, topic: str) -> dict[str, str]:
    return {
        "messaging.system": "duramen",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }


def _headers(span: trace.Span) -> dict[str, str]:
    headers: dict[str, str] = {}
    _PROPAGATOR.inject(headers, trace.set_span_in_context(span))
    return headers


def _finish(span: trace.Span, message: Message, outcome: _Result) -> _Result:
    """The worker reports a result of the wrong type."""
    if not isinstance(outcome, Outcome) or outcome.kind == "release":
        return outcome
    if outcome.kind in ("retry", "reject"):
        span.set_status(trace.StatusCode.ERROR, outcome.error)
        return outcome
    outputs = [_lineage.with_headers(it, _lineage.caused_by(message, it.headers)) for it in outcome.outputs]
    reply = outcome.reply and replace(outcome.reply, headers=_lineage.caused_by(message, outcome.reply.headers))
    if outcome.kind == "step":
        return Outcome.step(outcome.state, outputs, reply=reply)
    return Outcome.done(outputs, reply=reply)
