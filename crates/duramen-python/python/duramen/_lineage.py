"""Passes the conversation and the trace context of a message on to those that follow from it."""

from contextvars import ContextVar

from ._native import Output, Record

_CONVERSATION = "duramen-conversation"
_CAUSE = "duramen-cause"
_TRACE = ("traceparent", "tracestate")

# The message of the handler that runs in this thread or task.
handled: ContextVar[Record | None] = ContextVar("handled", default=None)


def following(cause: Record | None, output: Output, default_conversation: bytes) -> Output:
    """An output keeps its own conversation and trace context. Its own cause can only be a copied one."""
    headers = [header for header in output.headers if header[0] != _CAUSE]
    names = {name for name, _ in headers}
    if _CONVERSATION not in names:
        inherited = cause.header(_CONVERSATION) if cause else None
        headers.append((_CONVERSATION, default_conversation if inherited is None else inherited))
    if cause:
        if _TRACE[0] not in names:
            headers += [(name, value) for name in _TRACE if (value := cause.header(name)) is not None]
        headers.append((_CAUSE, f"{cause.topic}/{cause.partition}/{cause.offset}".encode()))
    return Output(output.topic, output.value, key=output.key, headers=headers, partition=output.partition, timestamp=output.timestamp)
