"""Converts between a message and the columns of its row in an outbox."""

import base64
import json
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from ._native import Output
from .errors import InvalidError

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


class Row(NamedTuple):
    """A row as any program may have written it."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: str | None
    partition: int | None
    timestamp_ms: int | None
    default_message_id: str


def to_columns(message: Output) -> list[object]:
    """Returns the columns of `Row`, without the last one."""
    headers = json.dumps([[name, _encode(value)] for name, value in message.headers])
    timestamp_ms = None
    if message.timestamp is not None:
        timestamp_ms = (message.timestamp - _EPOCH) // _MILLISECOND
    return [message.topic, message.key, message.value, headers, message.partition, timestamp_ms]


def to_message(row: Row) -> Output:
    """Raises `InvalidError` if the row is malformed."""
    try:
        headers = _parse_headers(row.headers)
        if not dict(headers).get("message-id"):
            headers.append(("message-id", row.default_message_id.encode()))
        timestamp = None
        if row.timestamp_ms is not None:
            timestamp = _EPOCH + row.timestamp_ms * _MILLISECOND
        return Output(row.topic, row.value, key=row.key, headers=headers, partition=row.partition, timestamp=timestamp)
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise InvalidError(f"the row is malformed: {error}") from error


def _parse_headers(text: str | None) -> list[tuple[str, bytes | None]]:
    if text is None:
        return []
    try:
        parsed = json.loads(text)
    except ValueError as error:
        raise ValueError(f"headers must be JSON: {error}") from error
    if isinstance(parsed, dict):
        return [(name, _decode(value)) for name, value in parsed.items()]
    if isinstance(parsed, list) and all(isinstance(pair, list) and len(pair) == 2 for pair in parsed):
        return [(name, _decode(value)) for name, value in parsed]
    raise ValueError("headers must be an object, or an array of pairs")


def _encode(value: bytes | None) -> object:
    if value is None:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def _decode(value: Any) -> bytes | None:
    if value is None:
        return None
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, dict) and list(value) == ["base64"]:
        return base64.b64decode(value["base64"], validate=True)
    raise ValueError('the values of headers must be strings, null or {"base64": string}')
