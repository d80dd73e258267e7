"""Turns the calls of the extension module into awaitables with the same signatures."""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from functools import update_wrapper
from typing import Any, Concatenate, Self
from weakref import WeakKeyDictionary

from ._common import Closable, Handle, forward_log
from ._native import Call, Wakeups


class _Waiters:
    """The waiting calls of one event loop, which share a socket."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakeups = Wakeups()
        self.futures: dict[int, asyncio.Future[None]] = {}
        self._is_ticking = False
        loop.add_reader(self.wakeups.fileno(), self._wake)

    def keep_logging(self) -> None:
        """Forwards the log for as long as calls wait."""
        if self.futures and not self._is_ticking:
            self._is_ticking = True
            asyncio.get_running_loop().call_later(0.2, self._tick)

    def _tick(self) -> None:
        self._is_ticking = False
        self.keep_logging()
        forward_log()

    def _wake(self) -> None:
        for token in self.wakeups.take():
            if (future := self.futures.get(token)) and not future.done():
                future.set_result(None)


_loops: WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters] = WeakKeyDictionary()


async def wait[T](call: Call[T]) -> T:
    loop, token = asyncio.get_running_loop(), id(call)
    waiters = _loops.get(loop)
    if waiters is None or waiters.wakeups.is_inherited():
        waiters = _loops[loop] = _Waiters(loop)
    try:
        forward_log()
        while (result := call.poll(waiters.wakeups, token)) is None:
            waiters.futures[token] = loop.create_future()
            waiters.keep_logging()
            await waiters.futures[token]
        return result[0]
    finally:
        call.cancel()
        waiters.futures.pop(token, None)


class Resource[C: Closable](Handle[C]):
    async def close(self) -> None:
        """Finishes the pending work and closes the object, as the end of an `async with` block does."""
        await wait(self._native.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class Opening[R: Resource[Any]]:
    """Opens an object, either with `await` or with `async with`."""

    def __init__[C: Closable](self, start: Callable[[], Call[C]], wrap: Callable[[C], R]) -> None:
        self._start, self._wrap = start, wrap

    def __await__(self) -> Generator[Any, None, R]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> R:
        self._opened = self._wrap(await wait(self._start()))
        return self._opened

    async def __aexit__(self, *exception: object) -> None:
        await self._opened.__aexit__(*exception)


def method[N, **P, T](start: Callable[Concatenate[N, P], Call[T]]) -> Callable[Concatenate[Handle[N], P], Coroutine[Any, Any, T]]:
    async def call(self: Handle[N], /, *args: P.args, **options: P.kwargs) -> T:
        return await wait(start(self._native, *args, **options))

    return update_wrapper(call, start)


def eager_method[N, **P, T](start: Callable[Concatenate[N, P], Call[T]]) -> Callable[Concatenate[Handle[N], P], Coroutine[Any, Any, T]]:
    """Like `method`, but the call begins before it is awaited. So it cannot vanish with a task that is cancelled before its first step."""
    return update_wrapper(lambda self, /, *args, **options: wait(start(self._native, *args, **options)), start)


def opener[N, **P, C: Closable, R: Resource[Any]](
    start: Callable[Concatenate[N, P], Call[C]], wrap: Callable[[C], R]
) -> Callable[Concatenate[Handle[N], P], Opening[R]]:
    return update_wrapper(lambda self, /, *args, **options: Opening(lambda: start(self._native, *args, **options), wrap), start)


def constructor[**P, C: Closable, R: Resource[Any]](start: Callable[P, Call[C]], wrap: Callable[[C], R]) -> Callable[P, Opening[R]]:
    return update_wrapper(lambda *args, **options: Opening(lambda: start(*args, **options), wrap), start)
