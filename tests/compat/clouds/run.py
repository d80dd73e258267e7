"""Runs the tests in the source packages of Google's Pub/Sub client, moto and Azure's queue client.

They expect their clouds, so they run in a network namespace that has only a cluster. A plugin for each
suite supplies the address and the account. exceptions.txt says why a test is not run or must fail.
"""

import argparse
import importlib
import os
import subprocess
import sys
from collections import Counter
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from conftest import Cluster

HERE = Path(__file__).parent
CACHE = HERE.parents[2] / "target/compat/clouds"
# The package, its directory in which pytest runs, and the arguments.
SUITES = {
    "pubsub": ("google_cloud_pubsub-2.44.1", ".", "tests/system.py --no-flaky-report"),
    "sqs": ("moto-5.2.7", ".", "tests/test_sqs/test_sqs.py tests/test_sqs/test_sqs_message_attributes.py"),
    "sns": ("moto-5.2.7", ".", " ".join(f"tests/test_sns/test_{it}.py" for it in ["publishing", "publish_batch", "subscriptions", "topics"])),
    # The files that are ignored test how the client parses the host names of Azure, and call no server.
    "azure": ("azure_storage_queue-12.18.2", "tests", ". --asyncio-mode=auto --ignore=perfstress_tests --ignore-glob=*_client*"),
}


def install(package):
    if not (CACHE / package).exists():
        name, version = package.split("-")
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "download", "--no-deps"]
        subprocess.run([*pip, f"--no-binary={name}", f"{name}=={version}", "--dest", CACHE], check=True)
        subprocess.run(["tar", "xf", f"{package}.tar.gz", "--no-same-owner", f"{package}/tests"], cwd=CACHE, check=True)


class Exceptions:
    """Applies the paragraphs of a suite in exceptions.txt."""

    def __init__(self, suite):
        paragraphs = [it.splitlines() for it in (HERE / "exceptions.txt").read_text().split("\n\n") if it.startswith(suite)]
        self.reasons = {pattern: reason for reason, *patterns in paragraphs for pattern in patterns}
        self.counts = Counter()

    def pytest_collection_modifyitems(self, items):
        for item in items:
            if reason := next((it for pattern, it in self.reasons.items() if fnmatchcase(item.name, pattern)), None):
                item.add_marker(pytest.mark.xfail(reason=reason, strict=True, run="not run:" not in reason))
                self.counts[reason] += 1

    def pytest_terminal_summary(self, terminalreporter):
        for reason, count in self.counts.items():
            terminalreporter.write_line(f"{count:4} {reason}")


def run(suite, arguments):
    package, directory, tests = SUITES[suite]
    subprocess.run("ip link set lo up".split(), check=True)
    cluster = Cluster(3, *["--secure"] * (suite == "azure"))
    try:
        plugin = importlib.import_module(f"clouds.for_{suite}")
        plugin.prepare(cluster)
        os.chdir(CACHE / package / directory)
        options = "-q -rfEs --tb=short --show-capture=no --disable-warnings --noconftest --timeout=180 -p no:cacheprovider"
        return pytest.main([*options.split(), *tests.split(), *arguments], [plugin, Exceptions(suite)])
    finally:
        cluster.stop()


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="Further options are passed to pytest.")
    parser.add_argument("--only", choices=SUITES)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args, further = parser.parse_known_args()
    if args.isolated:
        return run(args.only, further)
    codes = []
    for suite in [args.only] if args.only else SUITES:
        install(SUITES[suite][0])
        own = [sys.executable, "-m", "clouds.run", "--isolated", "--only", suite, *further]
        codes.append(subprocess.call(["unshare", "--map-root-user", "--net", *own]))
    return any(codes)


if __name__ == "__main__":
    sys.exit(main())
