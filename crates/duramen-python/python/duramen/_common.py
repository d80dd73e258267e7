"""The types and the methods that the blocking API and the one for asyncio share."""

import logging
import os
import warnings
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Generic, Literal, ParamSpec, Protocol, TypeAlias, TypeVar

from . import _native

Data: TypeAlias = bytes | bytearray | memoryview | str
Headers: TypeAlias = Mapping[str, Data | None] | Iterable[tuple[str, Data | None]]
Position: TypeAlias = Literal["earliest", "latest"] | int | datetime
Seconds: TypeAlias = float | timedelta


class Closable(Protocol):
    def close(self) -> _native.Call[None]: ...


P = ParamSpec("P")
T = TypeVar("T")
N = TypeVar("N")
C = TypeVar("C", bound=Closable)

os.register_at_fork(after_in_child=_native.after_fork)


class Handle(Generic[N]):
    """Wraps an object of the extension module."""

    def __init__(self, native: N) -> None:
        if type(native).__module__ != _native.__name__:
            raise TypeError(f"{type(self).__name__} cannot be created directly; start with connect()")
        self._native = native


class Loops(Generic[T]):
    """Begins a loop for each `for`. Resuming an iterator after an exception would count the failed record as processed."""

    def __init__(self, begin: Callable[[], Iterator[T]]) -> None:
        self._begin = begin

    def __iter__(self) -> Iterator[T]:
        return self._begin()


class AsyncLoops(Generic[T]):
    """Like `Loops`, for `async for`."""

    def __init__(self, begin: Callable[[], AsyncIterator[T]]) -> None:
        self._begin = begin

    def __aiter__(self) -> AsyncIterator[T]:
        return self._begin()


class ProducerBase(Handle[_native.Producer]):
    def __init__(self, native: _native.Producer) -> None:
        super().__init__(native)
        weakref.finalize(self, _warn_unless_flushed, native)


def _warn_unless_flushed(producer: _native.Producer) -> None:
    if producer.needs_flush():
        warnings.warn("a Duramen producer was not flushed, so records may be lost; use `with` or close()", RuntimeWarning, stacklevel=1)


class GroupConsumerBase(Handle[_native.Consumer]):
    def done(self) -> None:
        """Marks the current record or batch as processed. Call it before `break` or `commit`."""
        self._native.done()


class WorkerBase(Handle[_native.Worker]):
    def stop(self) -> None:
        """Makes `run` return when the running handlers have finished. Handlers, signal handlers and other threads may call it."""
        self._native.stop()


def retry(attempt: _native.Attempt, error: Exception) -> None:
    """Logs a handler's exception, and reports the attempt as failed."""
    message = attempt.message()
    place = f"{message.topic}-{message.partition} at {message.offset}"
    logging.getLogger("duramen").warning("attempt %d to handle %s failed", message.attempt, place, exc_info=error)
    attempt.settle(_native.Outcome.retry(f"{type(error).__name__}: {error}"))
