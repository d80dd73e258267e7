"""Delivers the records of producers that were interrupted, dropped or left open, and says so if that fails."""

import atexit
import os
import sys
import time
import warnings
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from . import _native
from ._common import Handle, forward_log, log
from ._wait import wait
from .errors import DuramenError

# Longer than a change of leader.
_EXIT_SECONDS = 5.0
_INTERRUPT_SECONDS = 1.0

_open: set[_native.Producer] = set()
_dropped: set[_native.Producer] = set()
_process: int | None = None


class ProducerBase(Handle[_native.Producer]):
    def __init__(self, native: _native.Producer) -> None:
        super().__init__(native)
        _watch_exit()
        _open.add(native)
        weakref.finalize(self, _drop, native).atexit = False

    @contextmanager
    def _interrupted(self) -> Iterator[_native.Call[None]]:
        """Closes the producer in the background, and yields a short flush."""
        self._native.close()
        try:
            yield self._native.flush(timeout=_INTERRUPT_SECONDS)
        except DuramenError:
            if not self._native.is_sending():
                raise
            log.warning("a producer was interrupted with unacknowledged records; it keeps trying until the program ends")


def _watch_exit() -> None:
    """A child of `multiprocessing` ends without `atexit`."""
    global _process
    if _process == os.getpid():
        return
    _process = os.getpid()
    if util := sys.modules.get("multiprocessing.util"):
        # The child of a fork server imports the program first, and then discards its finalizers.
        util.register_after_fork(util, _finalize_in_child)
        if sys.modules["multiprocessing"].parent_process():
            _finalize_in_child(util)


def _finalize_in_child(util: ModuleType) -> None:
    util.Finalize(None, _flush_at_exit, exitpriority=0)


def _drop(producer: _native.Producer) -> None:
    _open.discard(producer)
    if not producer.needs_flush():
        return
    _dropped.difference_update([earlier for earlier in list(_dropped) if not earlier.is_sending()])
    _dropped.add(producer)
    producer.close()
    _warn()


def _warn() -> None:
    warnings.warn("a Duramen producer was not flushed, so records may be lost; use `with` or close()", RuntimeWarning, stacklevel=1)


@atexit.register
def _flush_at_exit() -> None:
    is_interrupted = getattr(sys, "last_type", None) is KeyboardInterrupt
    deadline = time.monotonic() + (_INTERRUPT_SECONDS if is_interrupted else _EXIT_SECONDS)
    unflushed = [producer for producer in [*_open, *_dropped] if producer.needs_flush()]
    were_open = _open.intersection(unflushed)
    # This function may run twice.
    _open.difference_update(unflushed)
    _dropped.clear()
    for producer in unflushed:
        try:
            wait(producer.flush(timeout=round(max(0.0, deadline - time.monotonic()), 1)))
        except DuramenError as error:
            log.error("the program ends, and records may be lost: %s", error)
    forward_log()
    if were_open:
        _warn()
