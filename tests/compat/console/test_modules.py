"""Checks the modules of the console: their unit tests, their types and their layout."""

import subprocess

import pytest

from .conftest import HERE


def test_unit_tests_pass(page):
    page.open("none")
    source = (HERE / "units.js").read_text()
    results = page.run(f"{source}; return runUnitTests((file) => import(new URL(file, document.baseURI)))")
    assert results
    assert {name: result for name, result in results.items() if result != "passed"} == {}


@pytest.mark.parametrize("check", ["types", "layout"])
def test_static_check_passes(tools, check):
    """`npm run format` corrects the layout."""
    done = subprocess.run(["npm", "run", "--silent", check], cwd=tools, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
