"""Decides when a JVM is warm: its compiler is quiet, and it gets no faster."""

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

# The cores that the compiler threads of all JVMs may use together.
QUIET_CORES = 0.03
# A round may be this much faster than all before it.
STEADY_GAIN = 1.1
# The last rounds that must be quiet and steady.
CALM_ROUNDS = 2
# Linux cuts the names of threads after 15 bytes.
COMPILER_THREADS = ("C1 CompilerThre", "C2 CompilerThre")


@dataclass(frozen=True)
class Round:
    """One run of a workload."""

    compiler_cores: float
    # Records for each second of the servers' CPU time, which also grows at a fixed rate of records.
    speed: float


def compiler_seconds(pids: Iterable[int]) -> float:
    """Returns the CPU time of the compiler threads. A JVM must keep them, or their time is lost."""
    ticks = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            try:
                name, rest = (thread / "stat").read_text().split("(", 1)[1].rsplit(")", 1)
            except (FileNotFoundError, ProcessLookupError):
                continue
            if name in COMPILER_THREADS:
                fields = rest.split()
                ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def is_warm(rounds: Sequence[Round]) -> bool:
    earlier, last = rounds[:-CALM_ROUNDS], rounds[-CALM_ROUNDS:]
    if not earlier:
        return False
    best = max(it.speed for it in earlier)
    return all(it.compiler_cores <= QUIET_CORES and it.speed <= STEADY_GAIN * best for it in last)
