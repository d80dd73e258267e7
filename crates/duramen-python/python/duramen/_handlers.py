"""Runs the handlers of a worker in threads."""

import sys
import threading
from collections.abc import Callable

from ._attempt import check_hanging, describe, fail, fail_if_caused_by_message, finish
from ._common import log
from ._lineage import handled
from ._native import Attempt, Message, Outcome, Worker
from ._wait import wait


class HandlerThreads:
    """A thread cannot be cancelled, so one whose handler is overdue is left behind and replaced."""

    def __init__(self, worker: Worker, handler: Callable[[Message], Outcome | None]) -> None:
        self._worker = worker
        self._handler = handler
        # By the number of the attempt. A thread whose entry is gone was replaced.
        self._running: dict[int, tuple[Attempt, threading.Thread]] = {}
        self._threads: set[threading.Thread] = set()
        self._failures: list[BaseException] = []

    def run(self) -> None:
        concurrency = self._worker.begin()
        try:
            if concurrency == 1:
                self._start(self._report_overdue)
                self._handle()
            else:
                for _ in range(concurrency):
                    self._start(self._handle)
                self._replace_overdue()
            for thread in self._threads:
                thread.join()
        finally:
            self._worker.stop()
        if self._failures:
            raise self._failures[0]

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except BaseException as failure:
                self._failures.append(failure)
                self._worker.stop()

        thread = threading.Thread(target=run, name="duramen-handler", daemon=True)
        thread.start()
        self._threads.add(thread)

    def _report_overdue(self) -> None:
        """The handler of a worker without concurrency need not be safe to run twice at once."""
        while (number := wait(self._worker.overdue())) is not None:
            if running := self._running.get(number):
                log.error("%s is overdue, and the worker handles no messages until it ends; with more concurrency, it would be replaced", describe(running[0]))

    def _replace_overdue(self) -> None:
        hanging: list[threading.Thread] = []
        while (number := wait(self._worker.overdue())) is not None:
            if not (running := self._running.pop(number, None)):
                continue
            attempt, thread = running
            log.warning("%s is overdue; its thread keeps running, but its result will be ignored", describe(attempt))
            self._threads.discard(thread)
            hanging = [other for other in [*hanging, thread] if other.is_alive()]
            check_hanging(len(hanging))
            self._start(self._handle)

    def _handle(self) -> None:
        thread = threading.current_thread()
        while attempt := wait(self._worker.next()):
            self._running[attempt.number] = (attempt, thread)
            try:
                self._call(attempt)
            finally:
                attempt.release()
                is_replaced = self._running.pop(attempt.number, None) is None
            if is_replaced:
                return

    def _call(self, attempt: Attempt) -> None:
        message = attempt.message()
        before = handled.set(message)
        try:
            outcome = self._handler(message)
        except _ordinary_errors() as error:
            fail(attempt, error)
        except BaseException as error:
            fail_if_caused_by_message(self._worker, attempt, error)
            raise
        else:
            finish(attempt, outcome)
        finally:
            handled.reset(before)


def _ordinary_errors() -> tuple[type[BaseException], ...]:
    """A handler may run its own event loop. Importing asyncio here would import `ssl` before gevent can patch it."""
    cancelled = getattr(sys.modules.get("asyncio"), "CancelledError", Exception)
    return Exception, BaseExceptionGroup, cancelled
