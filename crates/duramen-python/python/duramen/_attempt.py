"""How the end of a handler settles its message, with threads and with asyncio."""

import signal
import traceback

from ._common import log
from ._native import Attempt, Outcome, Worker
from .errors import DuramenError

# What a queue keeps of an error.
_ERROR_BYTES = 1024
# Handlers that continue to run after the worker has replaced them.
_HANGING_MAX = 100


def describe(attempt: Attempt) -> str:
    message = attempt.message()
    return f"attempt {message.attempt} to handle {message.topic}-{message.partition} at {message.offset}"


def finish(attempt: Attempt, outcome: Outcome | None) -> None:
    """Reports a handler's result. An invalid one is a failure."""
    try:
        attempt.settle(outcome)
    except TypeError as error:
        fail(attempt, error)


def fail(attempt: Attempt, error: BaseException) -> None:
    """Counts a failure, so that a message that always fails becomes a dead letter."""
    attempt.settle(Outcome.retry(_error_text(error)))
    log.warning("%s failed", describe(attempt), exc_info=error)


def fail_if_caused_by_message(worker: Worker, attempt: Attempt, error: BaseException) -> None:
    """Handles an exception that ends the program. If the message is its cause, it must not end each later run, too."""
    if worker.is_stopped() or isinstance(error, KeyboardInterrupt | GeneratorExit):
        return
    if isinstance(error, SystemExit) and not error.code:
        return
    signal_handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    if not any(frame.f_code in signal_handlers for frame, _ in traceback.walk_tb(error.__traceback__)):
        fail(attempt, error)


def check_hanging(count: int) -> None:
    if count > _HANGING_MAX:
        raise DuramenError(f"the worker has stopped, because {count} handlers hang")


def _error_text(error: BaseException) -> str:
    """Returns the error, followed by as many of its innermost frames as a queue keeps."""
    try:
        summary = f"{type(error).__name__}: {error}"
    except Exception:
        summary = type(error).__name__
    # The first frame is the worker's.
    frames = traceback.format_tb(error.__traceback__ and error.__traceback__.tb_next, limit=-20)
    while frames:
        text = f"{summary}\n{''.join(frames).rstrip()}"
        if len(text.encode(errors="replace")) <= _ERROR_BYTES:
            return text
        del frames[0]
    return summary
