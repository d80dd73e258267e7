#!/usr/bin/env python3
"""Measures the README's two commands in a fresh clone of the last commit, and prints the table of docs/operate/costs.md.

The clone's target/cargo-timings then has the time of each crate.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# With --help, cargo builds the same program, and it exits by itself.
STEPS = {
    "the first start": "cargo run --timings -- dev --help",
    "building the tests": "cargo test --timings --no-run",
    "running the tests": "cargo test --no-fail-fast",
}


def measure(command: str, clone: Path) -> tuple[float, float]:
    """Returns the CPU minutes and the elapsed minutes of a command."""
    variables = os.environ | {"CARGO_TARGET_DIR": str(clone / "target")}
    before = os.times()
    subprocess.run(command.split(), cwd=clone, env=variables, stdout=sys.stderr, check=True)
    after = os.times()
    cpu = after.children_user + after.children_system - before.children_user - before.children_system
    return cpu / 60, (after.elapsed - before.elapsed) / 60


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clone", type=Path, help="a new directory for the clone, with 10 GB free")
    clone = parser.parse_args().clone.resolve()
    try:
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        subprocess.run(["cargo", "fetch", "--locked"], cwd=clone, check=True)
        print("| step | CPU minutes | minutes |\n|---|--:|--:|")
        for name, command in STEPS.items():
            cpu, elapsed = measure(command, clone)
            print(f"| {name} | {cpu:.1f} | {elapsed:.1f} |", flush=True)
    except subprocess.CalledProcessError as error:
        sys.exit(f"error: {error.cmd[0]} {error.cmd[1]} has failed")


if __name__ == "__main__":
    main()
