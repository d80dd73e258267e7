"""Sagas: handlers by message type on top of steps, with a state and timeouts for each key.

A timeout is a delayed output to the saga's own topic. It counts only while the stored state names it.
When it is due, it goes to the end of the topic once more, so that it overtakes no event that waits for a worker.
The Rust SDK, the command and the console read the same stored states.
"""

import inspect
import json
import time
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any

from ._common import Data, Headers, Seconds
from ._lineage import following
from ._native import Message, Outcome, Output, Record
from .errors import InvalidError
from .serializers import Json

__all__ = ["Saga", "Step"]

_TYPE = "type"
# In a timeout: the offset of the message that has set it, and its time. A replay repeats only the offset.
_TIMEOUT = "duramen-timeout"


class Step:
    """One message of a saga, with the state of its key. All changes take effect together after the handler has returned.

    To test a handler, create a step, call the handler with it, and check the attributes.
    """

    def __init__(self, message: Record, state: Any = None) -> None:
        self.message = message
        # Anything that JSON can hold. It is None before the saga has started and after it has completed.
        self.state = state
        self.outputs: list[Output] = []
        # The timeouts that this step sets, or cancels with None.
        self.timeouts: dict[str, Seconds | None] = {}
        self.is_complete = False

    def send(self, topic: str, kind: str, value: Data | None = None, *, key: Data | None = None, headers: Headers = (), delay: Seconds | None = None) -> None:
        """Sends a record with the header `type`. Without a key, it gets that of the saga."""
        given = headers.items() if isinstance(headers, Mapping) else headers
        # A saga would ignore the message, as a canceled timeout.
        pairs = [pair for pair in given if pair[0] != _TIMEOUT]
        if key is None:
            key = self.message.key
        self.outputs.append(Output(topic, value, key=key, headers=[*pairs, (_TYPE, kind)], delay=delay))

    def set_timeout(self, name: str, delay: Seconds) -> None:
        """Calls the handler `name` after a delay. It replaces a pending timeout with that name."""
        if delay is None:
            raise TypeError("delay must be seconds or a timedelta")
        self.timeouts[name] = delay

    def cancel_timeout(self, name: str) -> None:
        self.timeouts[name] = None

    def complete(self) -> None:
        """Frees the state and cancels all timeouts. The outputs are still sent."""
        self.state = None
        self.timeouts.clear()
        self.is_complete = True


type _Handler = Callable[[Step], None]


class Saga:
    """A workflow with a state for each key. It is the handler of a worker `with_state`.

    Its own handlers may run several times for a message, but their changes to the step take effect exactly once.
    """

    def __init__(self) -> None:
        self._handlers: dict[str, _Handler] = {}

    def on[H: _Handler](self, kind: str) -> Callable[[H], H]:
        """Decorates the handler for the messages with this header `type`, and for the timeout with this name."""
        if not isinstance(kind, str):
            raise TypeError('write @saga.on("TYPE")')

        def register(handler: H) -> H:
            if inspect.iscoroutinefunction(handler):
                raise TypeError("the handler of a saga must not be async; to call a service, send it a message")
            if kind in self._handlers:
                raise InvalidError(f"the saga already has a handler for {kind!r}")
            self._handlers[kind] = handler
            return handler

        return register

    def __call__(self, message: Message) -> Outcome:
        state, timeouts = _parse(message.state)
        header = message.header(_TYPE)
        if header is None:
            raise InvalidError("the message has no header `type`")
        kind = header.decode(errors="replace")
        if (mark := message.header(_TIMEOUT)) is not None:
            pending = timeouts.pop(kind, None)
            if pending is None or _mark(pending) != mark:
                return Outcome.done()
            if message.header("delay") is not None:
                return Outcome.done([Output(message.topic, None, key=message.key, headers=[it for it in message.headers if it[0] != "delay"])])

        step = Step(message, state)
        # An outcome that a handler returns, such as a rejection, must not pass for a success.
        returned: object = self._handler(kind)(step)
        if returned is not None:
            raise TypeError("the handler of a saga must change its step, and return None")

        if step.is_complete:
            timeouts.clear()
        outputs = list(step.outputs)
        for name, delay in step.timeouts.items():
            if delay is None:
                timeouts.pop(name, None)
                continue
            # A timeout without a handler must fail now, not when it is due.
            self._handler(name)
            seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
            timeouts[name] = {"due": int((time.time() + seconds) * 1000), "offset": message.offset}
            outputs.append(Output(message.topic, None, key=message.key, headers={_TYPE: name.encode(), _TIMEOUT: _mark(timeouts[name])}, delay=delay))
        return Outcome.step(_encode(step.state, timeouts), [following(message, output, message.key or b"") for output in outputs])

    def _handler(self, kind: str) -> Callable[[Step], object]:
        if kind not in self._handlers:
            raise InvalidError(f"the saga has no handler for {kind!r}")
        return self._handlers[kind]


def _mark(pending: dict[str, int]) -> bytes:
    return b"%d/%d" % (pending["offset"], pending["due"])


def _parse(stored: bytes | None) -> tuple[Any, dict[str, Any]]:
    if stored is None:
        return None, {}
    try:
        parsed = json.loads(stored)
    except ValueError:
        parsed = None
    if not isinstance(parsed, dict) or parsed.keys() != {"state", "timeouts"}:
        raise InvalidError("the stored state is not that of a saga")
    return parsed["state"], parsed["timeouts"]


def _encode(state: object, timeouts: dict[str, Any]) -> bytes | None:
    """Returns None if there is nothing to keep."""
    if state is None and not timeouts:
        return None
    return Json().encode({"state": state, "timeouts": timeouts})
