"""Runs the sender of an outbox while it has the lease, and starts again after a failure.

The lease only keeps two relays from fencing each other. No message depends on its timing.
"""

import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from ._blocking import Client
from ._common import log
from ._database import Database
from ._outbox_sender import Sender
from ._outbox_table import LeaseLostError, OutboxTable
from .errors import ClosedError, DuramenError

_FIRST_PAUSE_SECONDS = 0.25
_LAST_PAUSE_SECONDS = 5.0
# A pause checks this often for `stop`. An event would need a lock, which a signal handler must not take.
_TICK_SECONDS = 0.05


class Relay:
    """Moves the rows of an outbox to the cluster. Of several relays, one works and the others stand by."""

    def __init__(self, client: Client, database: Database, table: str, *, poll_interval: float, retry_interval: float, lease: float) -> None:
        self._client = client
        self._database = database
        self._table = table
        self._label = f"the outbox {table}"
        self._poll_interval = poll_interval
        self._retry_interval = retry_interval
        self._lease = lease
        self._pause_seconds = _FIRST_PAUSE_SECONDS
        self._is_stopped = False
        self._has_failed = False

    def run(self) -> None:
        """Relays until `stop` or Ctrl-C. Logs the failures of the database and the cluster, and retries."""
        while not self._is_stopped:
            try:
                self._run_term()
            except LeaseLostError:
                log.warning("%s: another relay has taken over", self._label)
            except ClosedError:
                raise
            except (DuramenError, self._database.driver.Error) as error:
                log.warning("%s: the relay has failed, and retries: %r", self._label, error)
                self._has_failed = True
                self._pause(self._pause_seconds)
                self._pause_seconds = min(self._pause_seconds * 2, _LAST_PAUSE_SECONDS)

    def stop(self) -> None:
        """Makes `run` return after the current batch. Signal handlers and other threads may call it."""
        self._is_stopped = True

    def _run_term(self) -> None:
        owner = secrets.token_hex(16)
        with closing(OutboxTable(self._database, self._table, owner, self._lease)) as table:
            name = self._stand_by(table)
            if name is None:
                return
            with self._holding(table, owner), self._client.transactional_producer(name) as producer:
                sender = Sender(table, producer, name, self._label, self._retry_interval)
                if self._has_failed:
                    sender.begin_small()
                sender.recover(self._client)
                log.info("%s: this relay is active, as %s", self._label, name)
                while not self._is_stopped:
                    if not sender.step():
                        self._pause(self._poll_interval)
                    self._pause_seconds = _FIRST_PAUSE_SECONDS

    def _stand_by(self, table: OutboxTable) -> str | None:
        """Waits for the lease, and returns the name of the outbox. Returns `None` after `stop`."""
        while not self._is_stopped:
            name = table.acquire()
            if name is not None:
                return name
            self._pause(self._lease / 10)
        return None

    @contextmanager
    def _holding(self, table: OutboxTable, owner: str) -> Iterator[None]:
        """Renews the lease in a thread, so that a slow batch keeps it. Releases it at the end, because another relay may still reach the cluster."""
        ended = threading.Event()
        thread = threading.Thread(target=self._renew, args=[owner, ended], name="duramen-outbox-lease", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            with suppress(self._database.driver.Error):
                table.release()
            thread.join(timeout=1)

    def _renew(self, owner: str, ended: threading.Event) -> None:
        with closing(OutboxTable(self._database, self._table, owner, self._lease)) as table:
            while not ended.wait(self._lease / 3):
                try:
                    table.renew()
                except LeaseLostError:
                    return
                except self._database.driver.Error as error:
                    log.warning("%s: the relay cannot renew its lease: %r", self._label, error)

    def _pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while not self._is_stopped and time.monotonic() < end:
            time.sleep(min(seconds, _TICK_SECONDS))
