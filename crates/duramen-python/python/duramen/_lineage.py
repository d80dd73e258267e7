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
# The trace context of the span in which it runs, if the SDK has made one.
span_headers: ContextVar[Sequence[tuple[str, bytes]]] = ContextVar("span_headers", default=())


def following(cause: Record | None, output: Output, default_conversation: bytes) -> Output:
    """An output keeps its own conversation. Its own cause can only be a copied one."""
    headers = [header for header in output.headers if header[0] != _CAUSE]
    if CONVERSATION not in dict(headers):
        inherited = cause.header(CONVERSATION) if cause else None
        headers.append((CONVERSATION, default_conversation if inherited is None else inherited))
    headers = with_trace(cause, headers)
    if cause:
        headers.append((_CAUSE, place(cause).encode()))
    return Output(output.topic, output.value, key=output.key, headers=headers, partition=output.partition, timestamp=output.timestamp)


def with_trace(cause: Record | None, headers: _Headers) -> _Headers:
    """Adds the context of the handler's span, or else that of the cause, unless the headers name another parent."""
    inherited = trace_of(cause) if cause else []
    context = span_headers.get() or inherited
    if not context or dict(headers).get(_PARENT) not in (None, dict(inherited).get(_PARENT)):
        return headers
    return [*(header for header in headers if header[0] not in _TRACE), *context]


def trace_of(record: Record) -> list[tuple[str, bytes]]:
    return [(name, value) for name in _TRACE if (value := record.header(name)) is not None]


def place(record: Record) -> str:
    return f"{record.topic}/{record.partition}/{record.offset}"
