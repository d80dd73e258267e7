"""Assembles and imports the Python SDK. DURAMEN_EXTENSION names the library that cargo has built."""

import importlib
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CRATE = ROOT / "crates/duramen-python"
SITE = ROOT / "target/compat/site"


def load():
    if "DURAMEN_EXTENSION" not in os.environ:
        pytest.skip("DURAMEN_EXTENSION is not set; `cargo xtask compat python` sets it", allow_module_level=True)
    if str(SITE) not in sys.path:
        shutil.rmtree(SITE, ignore_errors=True)
        shutil.copytree(CRATE / "python", SITE)
        shutil.copy(os.environ["DURAMEN_EXTENSION"], SITE / "duramen/_native.abi3.so")
        sys.path.insert(0, str(SITE))
    importlib.import_module("duramen.aio")
    return sys.modules["duramen"]


@contextmanager
def running(cluster, *arguments, python=None, program=sys.executable, **options):
    """Runs a program with the assembled package, or another interpreter with its own."""
    env = {"DURAMEN_SERVERS": cluster.grpc} | ({} if python else {"PYTHONPATH": str(SITE)})
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([python or program, *arguments], text=True, **({"env": env} | pipes | options)) as process:
        try:
            yield process
        finally:
            process.kill()
