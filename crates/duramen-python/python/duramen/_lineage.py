"""Passes the conversation and the trace context of a message on to those that follow from it."""

from collections.abc import Sequence
from contextvars import ContextVar

from ._native import Output, Record

CONVERSATION = "duramen-conversation"
_CAUSE = "duramen-cause"
_PARENT = "traceparent"
_TRACE = (_PARENT, "tracestate")

_Headers = list[tuple[str, bytes | None]]

# The message of the handler that runs in this thread or task.
handled: ContextVar[Record | None] = ContextVar("handled", default=None)
# The trace context of the current span, if the SDK has made it.
span_headers: ContextVar[Sequence[tuple[str, bytes]]] = ContextVar("span_headers", default=())


def following(cause: Record | None, output: Output, default_conversation: bytes) -> Output:
    """An output keeps its own conversation."""
    headers = list(output.headers)
    if CONVERSATION not in dict(headers):
        inherited = cause.header(CONVERSATION) if cause else None
        headers.append((CONVERSATION, default_conversation if inherited is None else inherited))
    return with_headers(output, caused_by(cause, headers))


def with_headers(output: Output, headers: _Headers) -> Output:
    return Output(output.topic, output.value, key=output.key, headers=headers, partition=output.partition, timestamp=output.timestamp)


def caused_by(cause: Record | None, headers: _Headers) -> _Headers:
    """Replaces the cause. Adds the context of the current span, or else that of the cause, unless the headers name another parent."""
    headers = [header for header in headers if header[0] != _CAUSE]
    inherited = trace_of(cause) if cause else []
    context = span_headers.get() or inherited
    if context and dict(headers).get(_PARENT) in (None, dict(inherited).get(_PARENT)):
        headers = [*(header for header in headers if header[0] not in _TRACE), *context]
    if cause:
        headers.append((_CAUSE, place(cause).encode()))
    return headers


def trace_of(record: Record) -> list[tuple[str, bytes]]:
    return [(name, value) for name in _TRACE if (value := record.header(name)) is not None]


def place(record: Record) -> str:
    return f"{record.topic}/{record.partition}/{record.offset}"
