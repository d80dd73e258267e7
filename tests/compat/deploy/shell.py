"""Runs the commands of these tests."""

import shlex
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"
TIMEOUT = 300


def attempt(line, *arguments, input="", **options):
    command = [*shlex.split(line), *arguments]
    return subprocess.run(command, input=input, capture_output=True, text=True, timeout=TIMEOUT, **options)


def succeeds(line):
    return attempt(line).returncode == 0


def run(line, *arguments, **options):
    """Returns the output of a command that must succeed."""
    result = attempt(line, *arguments, **options)
    assert result.returncode == 0, f"{line}: {result.stdout}{result.stderr}"
    return result.stdout.strip()
