"""usage: conversation.py PROGRAM [RECORDS [PAIRS]]

Compares `duramen trace` with reading the same ten topics, on one cluster of three nodes. The Python SDK must be installed.
Each record has 200 bytes and a conversation. One order passes through all topics, and is a dead letter in the last.
The reader is `duramen consume`, for all topics at once and without output.
"""

import json
import os
import statistics
import subprocess
import sys
import time

import duramen

TOPICS = [f"step-{number}" for number in range(10)]
STUCK = "order-stuck"


def fill(client: duramen.Client, records: int) -> None:
    for topic in TOPICS:
        client.admin.create_topic(topic, partitions=3)
        client.admin.create_queue(topic, topic)
    each = records // len(TOPICS)
    for topic, following in zip(TOPICS, [*TOPICS[1:], None], strict=True):
        with client.producer(topic) as producer:
            if topic == TOPICS[0]:
                producer.send_now(None, key=STUCK, headers={"duramen-conversation": STUCK})
            for number in range(each - 1):
                producer.send(os.urandom(100).hex(), key=f"order-{number}", headers={"duramen-conversation": f"order-{number}"})

        def handle(message: duramen.Message, following: str | None = following) -> duramen.Outcome:
            if message.key != STUCK.encode():
                return duramen.Outcome.done()
            if following is None:
                return duramen.Outcome.reject("card declined")
            return duramen.Outcome.done([duramen.Output(following, None, key=STUCK)])

        with client.worker(topic, max_messages=each) as worker:
            worker.run(handle)


def trace(command: list[str]) -> float:
    start = time.perf_counter()
    found = json.loads(subprocess.check_output([command[0], "trace", STUCK, "--json", *command[1:]]))
    seconds = time.perf_counter() - start
    if not found["is_complete"] or found["summary"] != "10 messages, 1 dead letter" or found["messages"][-1]["depth"] != 9:
        sys.exit(f"the trace is wrong: {found}")
    return seconds


def read(command: list[str]) -> float:
    start = time.perf_counter()
    readers = [subprocess.Popen([command[0], "consume", topic, *command[1:]], stdout=subprocess.DEVNULL) for topic in TOPICS]
    codes = [reader.wait() for reader in readers]
    if any(codes):
        sys.exit("a reader has failed")
    return time.perf_counter() - start


def main(program: str, records: str = "1000000", pairs: str = "5") -> None:
    with subprocess.Popen([program, "dev", "--nodes", "3", "--port", "0", "--json"], stdout=subprocess.PIPE) as cluster:
        try:
            servers = []
            for event in map(json.loads, cluster.stdout or ()):
                if event["event"] == "ready":
                    break
                if event["event"] == "node":
                    servers.append(event["grpc"])
            with duramen.connect(",".join(servers)) as client:
                fill(client, int(records))
            command = [program, "--servers", ",".join(servers)]
            times = [(trace(command), read(command)) for _ in range(int(pairs))]
        finally:
            cluster.terminate()
    ratios = [traced / reading for traced, reading in times]
    print(
        f"{records} records: trace {statistics.median(it[0] for it in times):.2f} s, reading {statistics.median(it[1] for it in times):.2f} s; "
        f"{statistics.median(ratios):.2f} of its time ({min(ratios):.2f} to {max(ratios):.2f})"
    )


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
