"""A relay that sends itself a signal at one step: `relay.py DATABASE [SIGNAL STEP]`. It prints a line before it does so."""

import logging
import os
import signal
import sys

import duramen
from duramen._database import Link
from duramen._outbox_table import OutboxTable
from duramen.outbox import Outbox

# A step comes before a call. With a third item, it is the first such call after that statement of a batch.
STEPS = {
    "before-fencing": (duramen.Client, "transactional_producer", ""),
    "before-reading-the-offset": (duramen.Admin, "describe_group", ""),
    "before-recovering": (OutboxTable, "settle", ""),
    "before-claiming": (OutboxTable, "claim", ""),
    "while-claiming": (Link, "execute", "SET batch = ?"),
    "after-claiming": (OutboxTable, "read", ""),
    "before-adding": (duramen.Transaction, "add_offsets", "SELECT topic"),
    "before-committing": (duramen.Transaction, "commit", "SELECT topic"),
    "after-committing": (OutboxTable, "settle", "SELECT topic"),
    "while-deleting": (Link, "execute", "DELETE"),
}


def plant(number, owner, method, statement):
    seen = []
    execute = Link.execute

    def recording(self, text, *parameters):
        if "SELECT topic" in text or "SELECT topic" in "".join(seen) or "SET batch = ?" in text:
            seen.append(text)
        return execute(self, text, *parameters)

    Link.execute = recording
    original = getattr(owner, method)

    def signalling(*arguments, **options):
        if statement in "".join(seen):
            setattr(owner, method, original)
            print("signal", flush=True)
            os.kill(os.getpid(), number)
        return original(*arguments, **options)

    setattr(owner, method, signalling)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, stream=sys.stdout)
    if len(sys.argv) > 2:
        plant(signal.Signals[sys.argv[2]], *STEPS[sys.argv[3]])
    relay = Outbox(sys.argv[1]).relay(duramen.connect(), poll_interval=0.01, lease=1)
    signal.signal(signal.SIGTERM, lambda *_: relay.stop())
    relay.run()
