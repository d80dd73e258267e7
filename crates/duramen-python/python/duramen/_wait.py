"""Turns the calls of the extension module into blocking functions with the same signatures."""

import os
import select
from collections.abc import Callable
from functools import update_wrapper
from typing import Concatenate, Self

from ._common import C, Handle, N, P, T
from ._native import Call, Wakeups

# Each wait has its own socket, because a signal handler may wait while its thread already does.
_idle: list[Wakeups] = []
os.register_at_fork(after_in_child=_idle.clear)


def wait(call: Call[T]) -> T:
    try:
        wakeups = _idle.pop()
    except IndexError:
        wakeups = Wakeups()
    try:
        poller = select.poll()
        poller.register(wakeups, select.POLLIN)
        while (result := call.poll(wakeups, 0)) is None:
            # A signal that reaches another thread does not interrupt the wait.
            poller.poll(200)
            wakeups.take()
        return result[0]
    finally:
        call.cancel()
        _idle.append(wakeups)


class Resource(Handle[C]):
    def close(self) -> None:
        """Finishes the pending work and closes the object, as the end of a `with` block does."""
        wait(self._native.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def method(start: Callable[Concatenate[N, P], Call[T]]) -> Callable[Concatenate[Handle[N], P], T]:
    return update_wrapper(lambda self, /, *args, **options: wait(start(self._native, *args, **options)), start)


def opener(start: Callable[Concatenate[N, P], Call[C]], wrap: Callable[[C], T]) -> Callable[Concatenate[Handle[N], P], T]:
    return update_wrapper(lambda self, /, *args, **options: wrap(wait(start(self._native, *args, **options))), start)


def constructor(start: Callable[P, Call[C]], wrap: Callable[[C], T]) -> Callable[P, T]:
    return update_wrapper(lambda *args, **options: wrap(wait(start(*args, **options))), start)
