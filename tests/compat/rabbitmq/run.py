"""Runs the integration tests in the packages of amqp091-go and kombu, and Celery 5.6.3.

They use fixed ports, so they and the broker run in a network namespace of their own. With
`--rabbitmq`, the broker is RabbitMQ, and `record` saves its answers to our own cases.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from secured import HOST

from . import brokers, cases, policies
from .stage import run as run_case

ROOT = Path(__file__).parents[3]
CACHE = ROOT / "target/compat/rabbitmq"
GO, KOMBU, CELERY = "github.com/rabbitmq/amqp091-go@v1.17.0", "5.7.0", "celery==5.6.3"


def install():
    if (CACHE / "go.test").exists():
        return
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "download", "--no-deps", "--no-binary=kombu", f"kombu=={KOMBU}", "--dest", CACHE], check=True)
    subprocess.run(["tar", "xf", f"kombu-{KOMBU}.tar.gz", "--no-same-owner"], cwd=CACHE, check=True)
    subprocess.run([*pip, "install", "--upgrade", CELERY, "--target", CACHE / "celery"], check=True)
    source = Path(json.loads(subprocess.check_output(["go", "mod", "download", "-json", GO], cwd=CACHE))["Dir"])
    texts = [text for file in sorted(source.glob("*_test.go")) if "go:build integration" in (text := file.read_text())]
    (CACHE / "go.names").write_text("\n".join(re.findall(r"(?m)^func (Test\w+)\(t ", "".join(texts))))
    subprocess.run(["go", "test", "-c", "-tags=integration", "-o", CACHE / "go.test"], cwd=source, check=True)


def output(command, **options):
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600, **options)
    if done.returncode:
        print(done.stdout[:3000], flush=True)
    return done.stdout


def go(_):
    """Each test has its own process, because a failure can end it."""

    def run(name):
        printed = output([CACHE / "go.test", "-test.v", "-test.timeout=90s", f"-test.run=^{name}$"])
        if "goleak: Errors" in printed:
            return name, "LEAK"
        return name, (re.findall(r"(?m)^--- (\w+)", printed) or ["FAIL"])[0]

    return dict(map(run, (CACHE / "go.names").read_text().split()))


def kombu(_):
    command = [sys.executable, "-m", "pytest", "-q", "-rA", "--tb=short", "--disable-warnings", "--timeout=90", "t/integration/test_py_amqp.py"]
    printed = output(command, cwd=CACHE / f"kombu-{KOMBU}")
    return {name: result for result, name in re.findall(r"(?m)^(PASS|FAIL|ERROR)\w* t/\S+?::(\S+)", printed)}


def celery(nodes):
    """While it waits for a result, this version reconnects every second, which deletes its reply queue."""
    envs = [os.environ | {"PYTHONPATH": str(CACHE / "celery"), "CELERY_BROKER_URL": f"amqp://{HOST}:{brokers.AMQP + it}"} for it in range(nodes)]
    worker = subprocess.Popen([sys.executable, *"-m celery -q -A celery_tasks worker -P threads".split()], env=envs[-1], stderr=subprocess.DEVNULL)

    def run(number):
        program = f"from celery_tasks import add; print(add.apply_async((1, 2), countdown={2 + number / 20}).get(30))"
        return f"result-{number}", "PASS" if output([sys.executable, "-c", program], env=envs[number % nodes]).endswith("3\n") else "FAIL"

    try:
        with ThreadPoolExecutor(2) as pool:
            return dict(pool.map(run, range(20)))
    finally:
        worker.kill()
        worker.wait()


def record(_):
    addresses = f"{HOST}:{brokers.AMQP}", f"{HOST}:{brokers.MANAGEMENT}"
    policies.EXPORT.write_text(run_case(policies.create_shop, addresses, False) + "\n")
    cases.RECORDED.write_text("\n".join(cases.answers(*addresses)) + "\n")
    return dict.fromkeys(cases.CASES, "PASS")


SUITES = {it.__name__: it for it in [go, kombu, celery, record]}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", nargs="*", default=["go", "kombu", "celery"], help=", ".join(SUITES))
    parser.add_argument("--rabbitmq", action="store_true", help="test RabbitMQ")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not set(args.suites) <= set(SUITES) or ("record" in args.suites and not args.rabbitmq):
        parser.error("the suites are go, kombu and celery, and with --rabbitmq also record")
    if not args.isolated:
        if args.rabbitmq:
            brokers.install_rabbitmq()
        if args.suites != ["record"]:
            install()
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, "-m", "rabbitmq.run", "--isolated", *sys.argv[1:]])
    subprocess.run("ip link set lo up".split(), check=True)
    exceptions, has_failed = (ROOT / "docs/internals/client-tests.md").read_text(), False
    with tempfile.TemporaryDirectory() as home, (brokers.rabbitmq if args.rabbitmq else brokers.duramen)(Path(home)):
        for suite in args.suites:
            results = SUITES[suite](1 if args.rabbitmq else 3)
            failed = [name for name, result in results.items() if result not in ("PASS", "SKIP")]
            print(f"{suite}: {dict(Counter(results.values()))} {failed}", flush=True)
            has_failed |= not results or any(results[name] != "LEAK" or f"`{name}`" not in exceptions for name in failed)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
