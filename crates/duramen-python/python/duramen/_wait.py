"""Turns the calls of the extension module into blocking functions with the same signatures."""

import select
from collections.abc import Callable
from functools import update_wrapper
from typing import Concatenate, Self

from ._common import Closable, Handle, forward_log
from ._native import Call, Wakeups

# Each wait has its own socket, because a signal handler may wait while its thread already does.
_idle: list[Wakeups] = []
# A signal that reaches another thread does not interrupt a wait, and neither does a line for the log.
_TICK_SECONDS = 0.2


def wait[T](call: Call[T]) -> T:
    wakeups = _take_wakeups()
    try:
        while True:
            forward_log()
            if (result := call.poll(wakeups, 0)) is not None:
                return result[0]
            _sleep(wakeups)
            wakeups.take()
    finally:
        call.cancel()
        _idle.append(wakeups)


def _take_wakeups() -> Wakeups:
    while True:
        try:
            wakeups = _idle.pop()
        except IndexError:
            return Wakeups()
        if not wakeups.is_inherited():
            return wakeups


def _sleep(wakeups: Wakeups) -> None:
    """gevent and eventlet replace the functions of `select`, so that other green threads run meanwhile."""
    # eventlet removes `poll`, which is otherwise better: `select` fails if a process has over 1,024 files.
    if not hasattr(select, "poll"):
        select.select([wakeups], [], [], _TICK_SECONDS)
        return
    poller = select.poll()
    poller.register(wakeups, select.POLLIN)
    poller.poll(_TICK_SECONDS * 1000)


class Resource[C: Closable](Handle[C]):
    def close(self) -> None:
        """Finishes the pending work and closes the object, as the end of a `with` block does."""
        wait(self._native.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def method[N, **P, T](start: Callable[Concatenate[N, P], Call[T]]) -> Callable[Concatenate[Handle[N], P], T]:
    return update_wrapper(lambda self, /, *args, **options: wait(start(self._native, *args, **options)), start)


def opener[N, **P, C: Closable, T](start: Callable[Concatenate[N, P], Call[C]], wrap: Callable[[C], T]) -> Callable[Concatenate[Handle[N], P], T]:
    return update_wrapper(lambda self, /, *args, **options: wrap(wait(start(self._native, *args, **options))), start)


def constructor[**P, C: Closable, T](start: Callable[P, Call[C]], wrap: Callable[[C], T]) -> Callable[P, T]:
    return update_wrapper(lambda *args, **options: wrap(wait(start(*args, **options))), start)
