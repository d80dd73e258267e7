"""Runs the tests of librdkafka or of the crate rdkafka, each against a new cluster.

The tests that docs/internals/client-tests.md lists as exceptions do not run.
"""

import argparse
import os
import re
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import build

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
import signing  # noqa: E402
from conftest import Cluster  # noqa: E402

LOGS = build.HOME / "logs"
TIMEOUT_SECONDS = 900

# The first failure ends a test. These tests have exceptions, or take many minutes, so each of their
# subtests runs in a process of its own.
SPLIT = ["0011", "0081", "0113", "0137", "0171", "0173", "0174", "0177", "0180", "0181"]

# These tests expect members that start together to join the same first rebalance.
DELAYED = ["0089", "0102", "0113", "0118"]

# These tests keep two cores busy, and stop their consumers after two minutes, so nothing runs beside them.
ALONE = ("0174",)

# These tests wait just over a session. A coordinator that has moved starts all sessions again, as in Kafka.
UNBALANCED = {"0081-do_test_DescribeConsumerGroups"}

# These tests run as the administrator of a secured cluster.
SECURED = re.compile(r"0135|0081-do_test_(\w+Acls|UserScramCredentials)")


@dataclass
class Case:
    name: str
    command: list
    variables: dict
    # Options of `duramen dev`.
    options: list
    nodes: int = 3
    port: int = 0


def exceptions():
    """Returns the names in the first column of the tables of exceptions."""
    page = (HERE.parents[2] / "docs/internals/client-tests.md").read_text().split("## Exceptions")[1]
    cells = re.findall(r"^\|(.*?)\|", page, re.MULTILINE)
    return {name for cell in cells for name in re.findall("`(.*?)`", cell)}


def subtests(number):
    """Returns the functions of a test that are subtests."""
    [source] = (build.C / "tests").glob(f"{number}-*.c*")
    functions = [it for it in source.read_text().split("\n}\n") if "SUB_TEST" in it]
    return [re.findall(r"^(?:\w[\w ]* )?(\w+)\(", it, re.MULTILINE)[-1] for it in functions]


def librdkafka_cases(protocol):
    """Returns the tests that need a broker. The runner selects tests by number and scenario."""
    table = (build.C / "tests/test.c").read_text().split("struct test tests[] =")[1]
    entries = table.split("{NULL}")[0].split("_TEST(")[1:]
    # Tests named "_mock" talk only to librdkafka's own mock, but not all of them are marked as local.
    entries = [it for it in entries if not re.search("TEST_F_(LOCAL|MANUAL)|_mock,", it)]
    for number, creates in sorted({(it[:4], "noautocreate" not in it) for it in entries}):
        options = ["--default-partitions=4"] + ([] if creates else ["--no-auto-create-topics"])
        options += ["--group-initial-delay-ms=3000"] if number in DELAYED else []
        command = ["./test-runner", "-p1", "-L"]
        variables = {
            "TESTS": number,
            "TEST_SCENARIO": "default" if creates else "noautocreate",
            "TEST_CONSUMER_GROUP_PROTOCOL": protocol,
        }
        if number not in SPLIT:
            yield Case(number if creates else f"{number}-noautocreate", command, variables, options)
            continue
        for name in subtests(number):
            yield Case(f"{number}-{name}", command, {**variables, "SUBTESTS": f"{name}:"}, options)


def rdkafka_cases():
    """Returns the tests of the crate. They expect one node whose Kafka listener has port 9092."""
    cluster = {"options": ["--default-partitions=3"], "nodes": 1, "port": 9089}
    for program in build.rdkafka():
        listed = build.output_of(build.RUST, program, "--list", LD_LIBRARY_PATH=build.LIBRARIES)
        file = Path(program).name.split("-")[0].removeprefix("test_")
        for name in re.findall(r"^(\w+): test$", listed, re.MULTILINE):
            yield Case(f"{file}-{name}", [program, "--exact", name], {}, **cluster)


def run(case, logs):
    """Runs a test, and prints and returns its result."""
    started, secure = time.monotonic(), ["--secure"] if SECURED.fullmatch(case.name) else []
    cluster = Cluster(case.nodes, *case.options, *secure, port=case.port)
    if case.name in UNBALANCED:
        signing.run(cluster, "cluster balance --pause")
    log, settings = logs / f"{case.name}.log", logs / f"{case.name}.conf"
    client = f"bootstrap.servers={cluster.kafka}\n"
    if secure:
        client = Path(cluster.ready["password_file"]).with_name("librdkafka.properties").read_text()
    settings.write_text(f"{client}test.timeout.multiplier=3\n")
    env = {
        **os.environ,
        **case.variables,
        "BROKERS": cluster.kafka,
        # Turns the suite's limits for durations into warnings.
        "CI": "true",
        "KAFKA_HOST": cluster.kafka,
        "KAFKA_PATH": HERE,
        "KAFKA_VERSION": "4.2.0",
        "LD_LIBRARY_PATH": build.LIBRARIES,
        "PYTHON": sys.executable,
        "RDKAFKA_TEST_CONF": settings,
    }
    try:
        with open(log, "w") as output:
            options = {"cwd": build.C / "tests", "env": env, "stdout": output, "stderr": output}
            subprocess.run(case.command, check=True, timeout=TIMEOUT_SECONDS, **options)
        has_run = re.search(r" \d{4}_\w+ *\| +PASSED|ok\. 1 passed", log.read_text("latin-1"))
        result = "passed" if has_run else "skipped by the suite"
    except subprocess.SubprocessError:
        result = "FAILED"
    finally:
        cluster.stop()
    print(f"{case.name}: {result}, {time.monotonic() - started:.0f} s", flush=True)
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", choices=["librdkafka", "rdkafka"])
    parser.add_argument("--only", default="", help="a regular expression for the names of tests")
    parser.add_argument("--jobs", type=int, default=4, help="parallel tests of librdkafka")
    parser.add_argument("--protocol", choices=["classic", "consumer"], default="classic")
    parser.add_argument("--exceptions", action="store_true", help="run the exceptions too")
    args = parser.parse_args()
    build.librdkafka()
    cases = librdkafka_cases(args.protocol) if args.suite == "librdkafka" else rdkafka_cases()
    cases = [case for case in cases if re.search(args.only, case.name)]
    excepted = set() if args.exceptions else exceptions()
    chosen = [it for it in cases if excepted.isdisjoint([it.name, f"{it.name}/{args.protocol}"])]
    logs = LOGS / args.protocol
    logs.mkdir(parents=True, exist_ok=True)
    with ThreadPoolExecutor(args.jobs if args.suite == "librdkafka" else 1) as pool:
        results = Counter(pool.map(lambda case: run(case, logs), [it for it in chosen if not it.name.startswith(ALONE)]))
    results.update(run(it, logs) for it in chosen if it.name.startswith(ALONE))
    counts = ", ".join(f"{count} {result}" for result, count in results.most_common())
    print(f"{args.suite}: {counts}, {len(cases) - len(chosen)} exceptions; logs in {logs}")
    return 1 if results["FAILED"] or not chosen else 0


if __name__ == "__main__":
    sys.exit(main())
