"""Runs the samples in the source package of azure-servicebus, in a network namespace that has only a cluster.

Each sample gets its own entities with some messages. exceptions.txt says why a sample is not run or does not end.
"""

import argparse
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

from azure.servicebus import parse_connection_string
from conftest import Cluster
from secured import wait_for
from servicebus_helpers import admin_client, bus_client, peek, send

from .exceptions import exception_of

HERE = Path(__file__).resolve().parent
CACHE = HERE.parents[2] / "target/compat/servicebus-samples-source"
VERSION = version("azure-servicebus")
PACKAGE = f"azure_servicebus-{VERSION}"
# The samples of lock renewal sleep for up to eight minutes.
SECONDS = 600


def unpack(folder, cache):
    """Downloads one folder of the source package."""
    if not (cache / PACKAGE).exists():
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "download", "--no-deps"]
        subprocess.run([*pip, "--no-binary=azure-servicebus", f"azure-servicebus=={VERSION}", "--dest", cache], check=True)
        subprocess.run(["tar", "xf", f"{PACKAGE}.tar.gz", "--no-same-owner", f"{PACKAGE}/{folder}"], cwd=cache, check=True)


def prepare(connection, name):
    """Creates the entities of a sample, and returns its whole environment."""
    topic, sessions = f"{name}-topic", f"{name}-sessions"
    with admin_client(connection) as admin, bus_client(connection) as client:
        admin.create_queue(name)
        admin.create_queue(sessions, requires_session=True)
        admin.create_topic(topic)
        admin.create_subscription(topic, "all", requires_session=name.startswith("list_sessions"))
        if name.startswith(("receive_", "sample_code", "failure_")):
            send(client, topic if "subscription" in name else name, *"0123456789")
        if name.startswith("list_sessions"):
            for entity in [sessions, topic]:
                send(client, entity, "0", session_id="session")
    values = {"CONNECTION_STR": connection, "FULLY_QUALIFIED_NAMESPACE": parse_connection_string(connection).fully_qualified_namespace}
    values |= {"QUEUE_NAME": name, "SESSION_QUEUE_NAME": sessions, "SESSION_ID": "session", "TOPIC_NAME": topic, "SUBSCRIPTION_NAME": "all"}
    values |= {"SAS_POLICY": "dummy", "SAS_KEY": "dummy"}
    return {f"SERVICEBUS_{key}": value for key, value in values.items()}


def execute(connection, sample, log, is_endless):
    command = [sys.executable, "-u", "-m", "servicebus_samples.connected", sample]
    with log.open("w") as out, subprocess.Popen(command, cwd=HERE.parent, env=prepare(connection, sample.stem), stdout=out, stderr=out) as process:
        try:
            if is_endless:
                with bus_client(connection) as client, client.get_queue_receiver(sample.stem) as receiver:
                    wait_for(lambda: not peek(receiver), "messages remain")
            else:
                process.wait(SECONDS)
            assert not process.poll(), f"exit code {process.returncode}"
        finally:
            process.kill()


def check(connection, sample):
    reason, log = exception_of(HERE, sample.stem), CACHE / f"{sample.stem}.log"
    try:
        if not reason.startswith("not run"):
            execute(connection, sample, log, reason.startswith("endless"))
    except Exception as error:
        print(f"{sample.stem}: FAILED: {error!r}\n{log.read_text()[-2000:]}", flush=True)
        return False
    print(f"{sample.stem}: {reason or 'passed'}", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="*", help="a pattern for the names of samples")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        unpack("samples", CACHE)
        return subprocess.call(["unshare", "--map-root-user", "--net", sys.executable, "-m", "servicebus_samples.run", "--isolated", "--only", args.only])
    samples = sorted((CACHE / PACKAGE).glob(f"samples/*/{args.only}.py"), key=lambda it: it.name)
    if not samples:
        parser.error("no sample matches")
    subprocess.run("ip link set lo up".split(), check=True)
    cluster = Cluster(1, "--no-auto-create-topics")
    try:
        with ThreadPoolExecutor(6) as pool:
            results = list(pool.map(lambda it: check(cluster.nodes[1]["servicebus"], it), samples))
    finally:
        cluster.stop()
    print(f"{results.count(False)} of {len(results)} samples failed")
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
