"""Tests and measures tiered storage with real servers.

Needs the Python SDK, confluent-kafka, Go, unshare, ip, and SeaweedFS (conda-forge's seaweedfs). A run has its own mounts, processes and network, so it
reaches only loopback and leaves nothing running. The exit code is 1 if a step fails; a figure that misses its goal is only printed.
The command `queues` also needs Java and grpcio-tools.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tier_endure import endure
from tier_queues import queues
from tier_speed import produce, replay
from tier_steps import FAILURES, step

AWS = {
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": "dummy",
    "AWS_REGION": "us-east-1",
    "AWS_ALLOW_HTTP": "true",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def program(name: str) -> str:
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"there is no program {name}")
    return os.path.abspath(path)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    for run, gigabytes, limit in [(endure, 10, 480), (produce, 1.5, 150), (replay, 1.5, 300), (queues, 2, 1200)]:
        command = commands.add_parser(run.__name__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
        command.set_defaults(run=run)
        add = command.add_argument
        add("program", type=program, help="an optimized duramen")
        add("--gigabytes", type=float, default=gigabytes, help="size of all records")
        add("--limit", type=float, default=limit, help="seconds after which the run is ended")
        add("--dir", help="parent of the temporary directory")
        add("--rehearse", action="store_true", help="run all nodes without a tier, to check the harness")
        add("--inside", help=argparse.SUPPRESS)
        if run is produce:
            add("--pairs", type=int, default=3, help="runs with and without a tier")
            add("--partitions", type=int, default=1, help="partitions of the topic")
        else:
            add("--weed", type=program, default=os.environ.get("WEED", "weed"), help="the program of SeaweedFS; also WEED")
        if run is endure:
            add("--first-gigabytes", type=float, default=1, help="history at the first replacement and restore")
            add("--disk-gigabytes", type=float, default=1, help="size of each node's tmpfs")
            add("--outage", type=int, default=60, help="seconds without the store")
            add("--source", default="{tier}/{cluster}", help="argument of duramen restore")
        if run is queues:
            add("--disk-gigabytes", type=float, default=0.3, help="size of each node's tmpfs")
            add("--jars", type=os.path.abspath, required=True, help="directory with the jars of kafka-clients and slf4j-api")
        if run is replay:
            add("--pairs", type=int, default=5, help="replays and downloads in each setting")
            add("--delay-ms", type=int, default=50, help="time added to each request")
            add("--readers", type=int, default=100, help="simultaneous cold readers")
    return parser.parse_args()


def isolate(options: argparse.Namespace) -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    variables = {name: text for name, text in os.environ.items() if not name.startswith(("AWS_", "DURAMEN_")) and not name.lower().endswith("_proxy")}
    unshare = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
    with tempfile.TemporaryDirectory(prefix="duramen-tier-", dir=options.dir) as directory:
        with step("the run"):
            subprocess.run([*unshare, sys.executable, *sys.argv, "--inside", directory], env=variables | AWS, timeout=options.limit, check=True)
            return 0
        for log in sorted(Path(directory).glob("*.log")):
            print(f"The end of {log.name}:", *(line[:300] for line in log.read_text(errors="replace").splitlines()[-8:]), sep="\n  ", file=sys.stderr)
        return 1


def main() -> int:
    options = parse()
    if not options.inside:
        return isolate(options)
    os.chdir(options.inside)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    options.run(options)
    return 1 if FAILURES else 0


if __name__ == "__main__":
    sys.exit(main())
