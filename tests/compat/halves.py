"""A plugin that runs the half of the tests that DURAMEN_HALF names. They mostly wait, so CI runs both halves at once."""

import os
from pathlib import Path

HALF = os.environ.get("DURAMEN_HALF")
# A server's ports are free while it is down, so the halves must not share any.
PORTS = {None: range(20_000, 32_000), "first": range(20_000, 25_900), "second": range(26_000, 32_000)}[HALF]


def pytest_ignore_collect(collection_path):
    # A directory stays in one half, because its tests share a cluster and installed tools.
    if collection_path.parent == Path(__file__).parent:
        half = "first" if collection_path.name < "test_o" else "second"
        if half != HALF:
            return True
    return None
