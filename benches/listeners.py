"""Measures one listener with its official Python client: sends messages, then receives and acknowledges them.

    python benches/listeners.py amqp 127.0.0.1:5672

The address may also be that of RabbitMQ, moto or another emulator. The clients are those of
tests/compat/requirements.txt. One client process rarely saturates a server, so --pid also reports
the CPU time of the server's processes.
"""

import argparse
import importlib
import os
import sys
import time
import uuid
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/compat"))


def cpu_seconds(pids):
    fields = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("protocol", choices=["amqp", "sqs", "pubsub", "azure"])
    parser.add_argument("address", help="HOST:PORT")
    parser.add_argument("--messages", type=int, default=5000)
    parser.add_argument("--batch", type=int, default=100, help="messages per call, if the protocol allows as many")
    parser.add_argument("--pid", type=int, action="append", default=[], help="a process of the server")
    options = parser.parse_args()
    client = importlib.import_module(f"protocols.{options.protocol}").Client
    client = client(options.address, f"bench-{uuid.uuid4().hex[:8]}")
    client.create()
    batch = [{"body": b"x" * 1000, "key": None, "headers": {}}] * options.batch
    cpu, started, sent, received = cpu_seconds(options.pid), time.monotonic(), 0, 0
    while sent < options.messages:
        sent += len(client.send(batch))
    filled = time.monotonic()
    while received < sent:
        received += len(client.receive(options.batch))
    ended, cpu = time.monotonic(), cpu_seconds(options.pid) - cpu
    client.close()
    rates = f"send {sent / (filled - started):.0f}/s, receive {sent / (ended - filled):.0f}/s"
    print(rates + (f", server CPU {cpu / sent * 1e6:.0f} µs per message" if options.pid else ""))


if __name__ == "__main__":
    main()
