"""Runs the handlers of a worker in tasks of asyncio."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable

from ._attempt import check_hanging, describe, fail, fail_if_caused_by_message, finish
from ._common import log
from ._lineage import handled
from ._native import Attempt, Message, Outcome, Worker
from ._wait_async import wait

# How long a cancelled handler may clean up before another one takes its place.
_CLEANUP_SECONDS = 2


class HandlerTasks:
    """A task whose handler is overdue is cancelled and replaced."""

    def __init__(self, worker: Worker, handler: Callable[[Message], Awaitable[Outcome | None]]) -> None:
        self._worker = worker
        self._handler = handler
        # By the number of the attempt. A task whose entry is gone was replaced.
        self._running: dict[int, tuple[Attempt, asyncio.Task[object]]] = {}
        self._tasks: set[asyncio.Task[object]] = set()
        self._cancelled: set[asyncio.Task[object]] = set()
        self._failures: list[BaseException] = []
        self._owner = _current_task()
        self._earlier_cancellations = self._owner.cancelling()
        self._is_ending = False

    async def run(self) -> None:
        for _ in range(self._worker.begin()):
            self._start(None)
        try:
            await self._replace_overdue()
        finally:
            self._is_ending = True
            self._worker.stop()
            for task in self._tasks:
                if not task.cancelling():
                    task.cancel()
            await asyncio.wait(self._tasks)
        if self._cancelled:
            await asyncio.wait(self._cancelled, timeout=_CLEANUP_SECONDS)
        if self._failures:
            raise self._failures[0]

    def _start(self, predecessor: asyncio.Task[object] | None) -> None:
        task = asyncio.create_task(self._handle(predecessor))
        task.add_done_callback(self._ended)
        self._tasks.add(task)

    def _ended(self, task: asyncio.Task[object]) -> None:
        self._cancelled.discard(task)
        if task.cancelled():
            # A handler may leave a timer behind that cancels its task between two messages.
            if task in self._tasks and not self._is_over():
                self._tasks.discard(task)
                self._start(None)
        elif failure := task.exception():
            self._failures.append(failure)
            self._worker.stop()

    async def _replace_overdue(self) -> None:
        while (number := await wait(self._worker.overdue())) is not None:
            if not (running := self._running.pop(number, None)):
                continue
            attempt, task = running
            log.warning("%s is overdue, and is cancelled", describe(attempt))
            task.cancel()
            self._tasks.discard(task)
            self._cancelled.add(task)
            self._start(task)
            check_hanging(len(self._cancelled))

    async def _handle(self, predecessor: asyncio.Task[object] | None) -> None:
        if predecessor:
            await asyncio.wait([predecessor], timeout=_CLEANUP_SECONDS)
        task = _current_task()
        while attempt := await wait(self._worker.next()):
            self._running[attempt.number] = (attempt, task)
            try:
                await self._call(attempt, task)
            finally:
                attempt.release()
                is_replaced = self._running.pop(attempt.number, None) is None
            if is_replaced:
                return

    async def _call(self, attempt: Attempt, task: asyncio.Task[object]) -> None:
        message = attempt.message()
        # The task runs only handlers, so the next one replaces this value.
        handled.set(message)
        try:
            pending = self._handler(message)
            is_async = inspect.isawaitable(pending)
            outcome = await pending if is_async else None
        except (Exception, BaseExceptionGroup) as error:
            fail(attempt, error)
        except asyncio.CancelledError as error:
            if self._is_over() or attempt.number not in self._running:
                raise
            # The handler has awaited a cancelled task, or has cancelled its own.
            while task.cancelling():
                task.uncancel()
            fail(attempt, error)
        except BaseException as error:
            fail_if_caused_by_message(self._worker, attempt, error)
            raise
        else:
            if not is_async:
                raise TypeError("handler must be an async function")
            finish(attempt, outcome)

    def _is_over(self) -> bool:
        """Whether `run` is ending, or was cancelled."""
        return self._is_ending or self._owner.cancelling() > self._earlier_cancellations


def _current_task() -> asyncio.Task[object]:
    task = asyncio.current_task()
    assert task
    return task
