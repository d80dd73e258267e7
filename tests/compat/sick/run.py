"""Measures how a cluster copes with slow, hung and returning nodes.

In tests/compat: DURAMEN=PROGRAM python -m sick.run [CASE...]

The Python SDK must be installed, or DURAMEN_EXTENSION must name its library.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import python_sdk

if "DURAMEN_EXTENSION" in os.environ:
    python_sdk.load()

from . import network
from .cases import CASES
from .nodes import IDS
from .trial import Trial

# Each case has its own network and process ids. When its first process ends, the kernel ends all others.
ISOLATE = "setpriv --pdeathsig KILL unshare --map-root-user --net --pid --mount-proc --kill-child".split()


def parse():
    cases = "\n".join(f"  {name:15}{case.__doc__}" for name, case in CASES.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"cases:\n{cases}", formatter_class=argparse.RawDescriptionHelpFormatter)

    def option(name, kind, default, text):
        parser.add_argument(name, type=kind, default=default, metavar="FACTOR" if kind is float else "N", help=f"{text} [default: {default}]")

    parser.add_argument("cases", nargs="*", default=list(CASES), metavar="CASE", help="[default: all]")
    option("--partitions", int, 200, "partitions of the main topic")
    option("--pace", int, 20, "records per second of each steady producer")
    option("--bytes", float, 1, "scales the backlog, the number of segments, and the clients' buffers in an overload")
    option("--rates", float, 1, "scales the bytes per second of links and producers")
    option("--seconds", float, 1, "scales the durations that are not targets")
    option("--memory", int, 512, "budget of each node in MiB")
    option("--timeout", int, 900, "seconds after which a case is ended")
    parser.add_argument("--victim", type=int, choices=IDS, default=3, help="the node that is sick or returns [default: 3]")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the nodes' logs in DIR/CASE; RUST_LOG sets their filter")
    parser.add_argument("--isolated", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    return options


def run_isolated(options, name, data):
    logs = options.logs / name if options.logs else data
    logs.mkdir(parents=True, exist_ok=True)
    subprocess.check_call(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", data / "syncs.so", Path(__file__).with_name("syncs.c")])
    network.start()
    trial = Trial(options, data, logs)
    try:
        CASES[name](trial)
        trial.finish()
    except Exception:
        traceback.print_exc()
        trial.has_passed = False
    trial.check_memory()
    # An ordinary exit would wait for clients that may be stuck.
    os._exit(0 if trial.has_passed else 1)


def passes(options, name):
    print(f"{name}: {CASES[name].__doc__}", flush=True)
    with tempfile.TemporaryDirectory(prefix="duramen-sick-", ignore_cleanup_errors=True) as data:
        try:
            return subprocess.call([*ISOLATE, sys.executable, "-m", "sick.run", *sys.argv[1:], "--isolated", name, data], timeout=options.timeout) == 0
        except subprocess.TimeoutExpired:
            print(f"  MISSED the case did not end within {options.timeout} s")
            return False


def main():
    options = parse()
    if options.isolated:
        name, data = options.isolated
        run_isolated(options, name, Path(data))
    failed = [name for name in options.cases if not passes(options, name)]
    print(f"missed a target: {', '.join(failed)}" if failed else "all targets were met")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
