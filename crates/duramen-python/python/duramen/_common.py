"""The types and the methods that the blocking API and the one for asyncio share."""

import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, Literal, Protocol, TypedDict

from . import _native
from ._values import Metrics

type Data = bytes | bytearray | memoryview | str
type Headers = Mapping[str, Data | None] | Iterable[tuple[str, Data | None]]
type Position = Literal["earliest", "latest"] | int | datetime
type Seconds = float | timedelta


class Closable(Protocol):
    def close(self) -> _native.Call[None]: ...


log = logging.getLogger("duramen")


class SendOptions(TypedDict, total=False):
    """The arguments of `send` that few records have."""

    delay: Seconds | None
    deliver_at: datetime | None
    ttl: Seconds | None
    message_id: Data | None
    timeout: Seconds | None


def forward_log() -> None:
    """Passes the lines of the Rust client to `logging`."""
    for level, text in _native.take_log():
        log.log(level, "%s", text)


def make_outcome(kind: str, arguments: Mapping[str, Any]) -> _native.Outcome:
    """Restores a pickled outcome."""
    outcome: _native.Outcome = getattr(_native.Outcome, kind)(**arguments)
    return outcome


class Handle[N]:
    """Wraps an object of the extension module."""

    def __init__(self, native: N) -> None:
        if type(native).__module__ != _native.__name__:
            raise TypeError(f"{type(self).__name__} cannot be created directly; start with connect()")
        self._native = native


class Loops[T]:
    """Begins a loop for each `for`. Resuming an iterator after an exception would count the failed record as processed."""

    def __init__(self, begin: Callable[[], Iterator[T]]) -> None:
        self._begin = begin

    def __iter__(self) -> Iterator[T]:
        return self._begin()


class AsyncLoops[T]:
    """Like `Loops`, for `async for`."""

    def __init__(self, begin: Callable[[], AsyncIterator[T]]) -> None:
        self._begin = begin

    def __aiter__(self) -> AsyncIterator[T]:
        return self._begin()


class GroupConsumerBase(Handle[_native.Consumer]):
    def done(self) -> None:
        """Marks the current record or batch as processed. Call it before `break` or `commit`."""
        self._native.done()


class WorkerBase(Handle[_native.Worker]):
    def stop(self) -> None:
        """Makes `run` return when the running handlers have finished. Handlers, signal handlers and other threads may call it."""
        self._native.stop()


class ClientBase(Handle[_native.Client]):
    def metrics(self) -> Metrics:
        """Returns the totals of the client and of all that it has opened."""
        return self._native.metrics()


class SessionBase(Handle[_native.Session]):
    @property
    def key(self) -> bytes:
        return self._native.key()
