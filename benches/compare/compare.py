#!/usr/bin/env python3
"""Runs the same workloads on Duramen and other systems on this machine."""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

import install
import measure
import startup
import systems
import tables
from rows import ROWS

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CACHE = Path.home() / ".cache" / "duramen-compare"
AMQP_ROWS = ["rpc", "churn", "bindings", "backlog", "queues"]
AMQP_SYSTEMS = ["duramen", "rabbitmq"]

EXAMPLES = """\
examples:
  compare.py install
  compare.py run --out results.json
  compare.py run --rows produce-r3,e2e-r3 --systems duramen-kafka,kafka --out results.json
  compare.py run --wait-quiet 60 --again 2 --out results.json
  compare.py run --baseline earlier/duramen --systems duramen-kafka,baseline-kafka
  compare.py startup
  compare.py table results.json
"""


def names(known):
    """Returns a parser for a comma-separated list of known names."""
    def parse(text):
        chosen = [name.strip() for name in text.split(",") if name.strip()]
        unknown = [name for name in chosen if name not in known]
        if unknown or not chosen:
            raise argparse.ArgumentTypeError(
                f"{', '.join(unknown) or 'nothing'} is not among {', '.join(known)}")
        return chosen
    return parse


def seconds(text):
    value = float(text)
    if not 0 <= value <= 3600:
        raise argparse.ArgumentTypeError("must be between 0 and 3600 seconds")
    return value


def count(text):
    value = int(text)
    if not 1 <= value <= 100:
        raise argparse.ArgumentTypeError("must be between 1 and 100")
    return value


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)

    def command(name, text):
        sub = commands.add_parser(
            name, help=text, description=text, epilog=EXAMPLES,
            formatter_class=argparse.RawDescriptionHelpFormatter)
        sub.add_argument("--cache", type=Path, default=CACHE, metavar="DIR",
                         help="where the systems and the client are installed "
                              "(default: %(default)s)")
        sub.add_argument("--java", default="java", metavar="PATH", help="the program that runs Kafka")
        sub.add_argument("--jvm", choices=systems.JVMS, default=systems.JVM,
                         help="its settings (default: %(default)s)")
        return sub

    sub = command("install", "Install the other systems and the load client (needs mvn, go, cargo)")
    sub.add_argument("--peers", type=names(install.PEERS), default=list(install.PEERS),
                     help="systems to install: %s (default: all)" % ", ".join(install.PEERS))

    sub = command("run", "Run the measurements")
    sub.add_argument("--rows", type=names(ROWS), default=list(ROWS),
                     help="workloads to measure: %s (default: all)" % ", ".join(ROWS))
    sub.add_argument("--systems", type=names(systems.SYSTEMS),
                     help="systems to measure: %s (default: %s)"
                          % (", ".join(systems.SYSTEMS), ", ".join(measure.DEFAULT_SYSTEMS)))
    sub.add_argument("--baseline", type=Path, metavar="PATH",
                     help="another program of Duramen, such as an earlier release")
    sub.add_argument("--repeat", type=count, default=5, metavar="N",
                     help="number of repetitions; tables show medians (default: %(default)s)")
    sub.add_argument("--seconds", type=seconds, default=6,
                     help="duration of a measurement (default: %(default)s)")
    sub.add_argument("--warmup", type=seconds, default=2,
                     help="duration of the warm-up (default: %(default)s)")
    sub.add_argument("--warmup-kafka", type=seconds, default=900, metavar="SECONDS",
                     help="how long Kafka may take to become warm for a workload "
                          "(default: %(default)s)")
    sub.add_argument("--wait-quiet", type=seconds, default=0, metavar="SECONDS",
                     help="maximum time to wait for an idle machine before each measurement")
    sub.add_argument("--again", type=int, choices=range(0, 11), default=0, metavar="N",
                     help="maximum number of retries if other processes disturb a measurement; "
                          "the least disturbed one counts (default: %(default)s)")
    sub.add_argument("--duramen", type=Path, default=ROOT / "target" / "release" / "duramen",
                     metavar="PATH", help="the Duramen program (default: %(default)s)")
    sub.add_argument("--dir", type=Path, metavar="DIR",
                     help="data directory of the servers, on a disk (default: data in --cache)")
    sub.add_argument("--out", type=Path, default=Path("results.json"), metavar="FILE",
                     help="written after every measurement (default: %(default)s)")
    sub.add_argument("--page", type=Path, metavar="FILE", help="write the performance page at the end")
    sub.add_argument("--append", action="store_true", help="keep the existing results in FILE")

    sub = command("startup", "Measure the time from starting Duramen or Kafka to the first "
                             "consumed record (needs the Python package confluent-kafka)")
    sub.add_argument("--repeat", type=count, default=3, metavar="N",
                     help="number of repetitions; the table shows medians (default: %(default)s)")
    sub.add_argument("--duramen", type=Path, default=ROOT / "target" / "release" / "duramen",
                     metavar="PATH", help="the Duramen program (default: %(default)s)")

    sub = command("amqp", "Measure Duramen and RabbitMQ with many clients, queues and bindings")
    sub.add_argument("--rows", type=names(AMQP_ROWS), default=AMQP_ROWS, help=", ".join(AMQP_ROWS))
    sub.add_argument("--systems", type=names(AMQP_SYSTEMS), default=AMQP_SYSTEMS)
    sub.add_argument("--duramen", type=Path, default=ROOT / "target" / "release" / "duramen",
                     metavar="PATH", help="the Duramen program (default: %(default)s)")

    sub = command("table", "Print results as the performance page")
    sub.add_argument("results", type=Path)
    return parser.parse_args()


def run_amqp(args):
    for name in args.systems:
        with tempfile.TemporaryDirectory() as data:
            with systems.KINDS[name](systems.SYSTEMS[name], 3, Path(data), args) as cluster:
                print(name, flush=True)
                for row in args.rows:
                    command = [install.amqp_program(args.cache), row, ",".join(cluster.amqp_addresses)]
                    subprocess.run(command, check=True)


def main():
    args = arguments()
    if args.command == "install":
        install.install(args.cache, HERE, args.peers)
    elif args.command == "run":
        return measure.run(args)
    elif args.command == "startup":
        startup.run(args)
    elif args.command == "amqp":
        run_amqp(args)
    else:
        print(tables.render(json.loads(args.results.read_text())), end="")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
    except (OSError, RuntimeError, ValueError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")
