"""Caps the memory and the work that a node may spend on a hostile input, while another user calls it.

    with capped(pid, lambda: other.get("/v1/topics")):
        assert send(hostile) == 422

Work is the node's CPU time, which a busy machine hardly changes. Memory is its peak resident size, because a control
group needs privileges.
"""

import os
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

# Between two calls of the other user, the node works this long. So a slow machine causes no more calls.
CPU_SECONDS_BETWEEN_CALLS = 0.2
SAMPLE_SECONDS = 0.02


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mib(pid):
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found, "the node has ended"
    return int(found[1]) // 1024


@contextmanager
def capped(pid, other_call, mib=512, seconds=5, stall_seconds=1):
    """Kills the node and fails if it exceeds `mib` of memory or `seconds` of CPU time within the block.

    `other_call` runs before the block, and repeatedly during it on another thread. It must not raise, and the node may
    work for at most `stall_seconds` while it waits.
    """
    other_call()
    # This resets the peak.
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    start = cpu_seconds(pid)
    ended = threading.Event()

    def check():
        memory = peak_mib(pid)
        work = cpu_seconds(pid) - start
        if memory > mib or work > seconds:
            os.kill(pid, signal.SIGKILL)
            raise AssertionError(f"the node took {memory} MiB of {mib}, and {work:.1f} CPU seconds of {seconds}")

    def watch():
        while not ended.wait(SAMPLE_SECONDS):
            check()
        check()

    def call():
        before = cpu_seconds(pid)
        other_call()
        after = cpu_seconds(pid)
        assert after - before <= stall_seconds, f"another user waited for {after - before:.1f} CPU seconds"
        return after

    def keep_calling():
        last = start
        while not ended.wait(SAMPLE_SECONDS):
            if cpu_seconds(pid) - last >= CPU_SECONDS_BETWEEN_CALLS:
                last = call()
        call()

    with ThreadPoolExecutor(2) as threads:
        watcher = threads.submit(watch)
        caller = threads.submit(keep_calling)
        try:
            yield
        finally:
            ended.set()
            watcher.result()
        caller.result()
