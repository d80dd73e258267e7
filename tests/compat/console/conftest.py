"""One browser and one cluster for all tests of the console. The browser uses a proxy at /a/b/."""

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from secured import HTTP

from .browser import Browser, programs
from .nodes import Nodes
from .proxy import Proxy

HERE = Path(__file__).parent
HOUR_MS = 3_600_000


def require(is_present, what):
    if not is_present:
        (pytest.fail if os.environ.get("DURAMEN_REQUIRE_BROWSER") else pytest.skip)(f"the test needs {what}")


@pytest.fixture(scope="package")
def tools():
    """The directory with TypeScript, Prettier and axe-core."""
    require(shutil.which("npm"), "npm")
    installed = HERE / "node_modules/.package-lock.json"
    if not installed.exists() or installed.stat().st_mtime < (HERE / "package-lock.json").stat().st_mtime:
        subprocess.run(["npm", "ci", "--prefer-offline", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True)
    return HERE


@pytest.fixture(scope="package")
def browser():
    require(all(programs()), "chromium and chromedriver on PATH")
    with Browser() as started:
        yield started


@pytest.fixture(scope="package")
def nodes(browser, tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("console")) as started:
        yield started


@pytest.fixture(scope="package")
def proxy(nodes):
    with Proxy(nodes.port(1, HTTP)) as started:
        yield started


@pytest.fixture
def page(browser, nodes, proxy):
    """The browser. An error or a CSP violation in its log fails the test."""
    browser.url, browser.expected = proxy.url, []
    yield browser
    errors = browser.errors()
    nodes.stop_clients()
    if not browser.driver.current_url.startswith(proxy.url):
        browser.driver.get("about:blank")
    browser.run("location.hash = '/none'")
    browser.resize(1280, 800)
    browser.errors()
    assert errors == []


@pytest.fixture(scope="package")
def orders(nodes):
    """A topic with 120 records in two partitions. There is one for each of the last 120 hours, at half past."""
    now = int(time.time() * 1000)
    records = [
        {
            "partition": number % 2,
            "timestamp": now - (119 - number) * HOUR_MS - HOUR_MS // 2,
            "key": f"order-{number}",
            "headers": [["type", "refund" if number % 10 == 0 else "order"]],
            "value": f'{{"number":{number}}}',
        }
        for number in range(120)
    ]
    nodes.topic("orders", 2, records)
    return "orders"


@pytest.fixture
def group(nodes, orders, name):
    """A group without members that has 10 records left in each partition of `orders`."""
    nodes.command(f"group reset {name} --topic orders --to-offset 50")
    return name


@pytest.fixture
def queue(nodes, name):
    """A queue with three dead letters, whose keys are a, b and c."""
    nodes.command(f"queue create {name}")
    nodes.produce(name, [{"key": key, "value": f"letter {key}"} for key in "abc"])
    nodes.command(f"queue work {name} --count 3 -- sh -c 'echo no such mailbox >&2; exit 1'")
    return name


@pytest.fixture
def audit(page, tools):
    """Checks the current page with axe-core in both themes, and at the width of a phone."""
    source = (tools / "node_modules/axe-core/axe.min.js").read_text()
    problems = """return axe.run(document, {...arguments[0], preload: false, resultTypes: ['violations']}).then(({violations}) =>
        violations.map(({id, nodes}) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`))"""

    def check():
        page.settle()
        if not page.run("return Boolean(window.axe)"):
            page.driver.execute_script(source)
        # The themes differ only in their colors.
        for theme, options in ("dark", {"runOnly": ["color-contrast", "link-in-text-block"]}), ("light", {}):
            page.set_theme(theme)
            assert page.run(problems, options) == [], f"{page.driver.current_url} in the {theme} theme"
        page.resize(375, 700)
        page.until(
            lambda: page.run(
                "return document.documentElement.scrollWidth <= 375 && scope.scrollWidth <= scope.clientWidth"
            )
        )
        page.resize(1280, 800)

    return check
