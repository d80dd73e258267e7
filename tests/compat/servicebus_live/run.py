"""Runs the live tests in the source package of azure-servicebus, in a network namespace that has only two clusters.

These are the tests of the synchronous client that need no Azure account. exceptions.txt says why a test may fail.
"""

import argparse
import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from conftest import Cluster
from servicebus_samples.exceptions import exception_of
from servicebus_samples.run import PACKAGE, unpack
from signing import create_key

HERE = Path(__file__).resolve().parent
CACHE = HERE.parents[2] / "target/compat/servicebus-live-source"
TESTS = CACHE / PACKAGE / "tests"
# The files, and the number of their processes. The tests of messages mostly sleep, and the others delete all entities.
SUITES = {
    "messages": ([f"test_{it}.py" for it in ["queues", "sessions", "list_sessions", "topic", "subscriptions"]], 12),
    "administration": (
        [f"mgmt_tests/test_{it}.py" for it in "mgmt_namespaces mgmt_queues mgmt_topics mgmt_subscriptions mgmt_rules topic_filter_counts_live".split()],
        1,
    ),
}
SECONDS = 600


def start_server(cleanup, is_secure):
    """Returns the variables with which the plugin reaches it."""
    cluster = Cluster(1, "--no-auto-create-topics", *["--secure"] * is_secure)
    cleanup.callback(cluster.stop)
    connection = cluster.nodes[1]["servicebus"]
    if not is_secure:
        return {"SERVICEBUS": connection}
    name, key = create_key(cluster, "admin", Path(cleanup.enter_context(TemporaryDirectory())) / "key")
    return {
        "SERVICEBUS": f"{connection.split(';')[0]};SharedAccessKeyName={name};SharedAccessKey={key}",
        "REQUESTS_CA_BUNDLE": cluster.ready["ca"],
        "TOKEN": Path(cluster.ready["token_file"]).read_text().strip(),
    }


def start(suite, only, cleanup):
    """Returns each process of a suite with the file of its results."""
    files, count = SUITES[suite]
    server = start_server(cleanup, is_secure=suite == "administration")
    started = []
    for place in range(count):
        report = CACHE / f"{suite}-{place}.xml"
        report.unlink(missing_ok=True)
        options = ["-q", "--noconftest", "-c", os.devnull, "--rootdir=.", "-p", "servicebus_live.plugin", f"--timeout={SECONDS}", "--show-capture=no"]
        environment = server | {"SHARE": f"{place}/{count}", "PYTHONPATH": f"{HERE.parent}:{TESTS}"}
        log = cleanup.enter_context(report.with_suffix(".log").open("w"))
        command = [sys.executable, "-m", "pytest", *options, f"--junitxml={report}", "-k", only, *files]
        process = subprocess.Popen(command, cwd=TESTS, env=environment, stdout=log, stderr=log)
        cleanup.callback(process.kill)
        started.append((process, report))
    return started


def judge(case):
    if case.find("skipped") is not None:
        return "skipped or marked as failing by Microsoft"
    failure = next(iter(case.findall("failure") + case.findall("error")), None)
    if failure is None:
        return "passed"
    name = case.get("name").split("[")[0]
    reason = exception_of(HERE, name)
    print(f"{name}: {reason or 'FAILED: ' + failure.get('message')[:500]}", flush=True)
    return "excepted" if reason else "failed"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="an expression for pytest's option -k")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        unpack("tests", CACHE)
        return subprocess.call(["unshare", "--map-root-user", "--net", sys.executable, "-m", "servicebus_live.run", "--isolated", "--only", args.only])
    subprocess.run("ip link set lo up".split(), check=True)
    total = Counter()
    with ExitStack() as cleanup:
        for suite, started in {it: start(it, args.only, cleanup) for it in SUITES}.items():
            counts = Counter()
            for process, report in started:
                process.wait()
                counts.update(map(judge, ElementTree.parse(report).iter("testcase")))
            print(f"{suite}: {', '.join(f'{count} {result}' for result, count in counts.most_common())}", flush=True)
            total += counts
    return total["failed"] > 0 or total["passed"] == 0


if __name__ == "__main__":
    sys.exit(main())
