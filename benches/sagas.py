"""usage: sagas.py PROGRAM [OPEN_SAGAS [PAIRS]]

Compares the steps of a saga with a plain worker on one cluster of three nodes. The Python SDK must be installed.
Both handle a backlog of messages with random keys, and send one output for each. A step also changes its state.
Each open saga has a pending timeout. The second round has ten times as many sagas, in four times as many partitions.
"""

import json
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable

import duramen
from duramen.sagas import Saga, Step

saga = Saga()


@saga.on("opened")
def opened(step: Step) -> None:
    step.state = {"customer": "ada@example.com", "items": 0}
    step.set_timeout("added", 86_400)


@saga.on("added")
def added(step: Step) -> None:
    step.state["items"] += 1
    step.send("outputs", "counted", step.message.value)


def plain(message: duramen.Message) -> duramen.Outcome:
    return duramen.Outcome.done([duramen.Output("outputs", message.value, key=message.key)])


def rate(client: duramen.Client, queue: str, kind: str, keys: Iterable[int], handler: Callable[[duramen.Message], duramen.Outcome]) -> float:
    """Produces a message for each key, and returns how many of them a worker handles in a second."""
    count = 0
    with client.producer(queue) as producer:
        for key in keys:
            producer.send(bytes(100), key=b"%d" % key, headers={"type": kind})
            count += 1
    start = time.perf_counter()
    with client.worker(queue, with_state=handler is saga, max_messages=count) as worker:
        counts = worker.run(handler)
    if counts.done != count:
        sys.exit(f"not all messages of {queue} were done: {counts}")
    return count / (time.perf_counter() - start)


def compare(client: duramen.Client, sagas: int, partitions: int, messages: int, pairs: int) -> None:
    for name, config in (f"plain-{sagas}", {}), (f"saga-{sagas}", {"sessions": "on"}):
        client.admin.create_topic(name, partitions=partitions)
        client.admin.create_queue(name, name, config=config)
    opening = rate(client, f"saga-{sagas}", "opened", range(sagas), saga)
    steps = []
    ratios = []
    for _ in range(pairs):
        keys = random.choices(range(sagas), k=messages)
        steps.append(rate(client, f"saga-{sagas}", "added", keys, saga))
        ratios.append(steps[-1] / rate(client, f"plain-{sagas}", "added", keys, plain))
    print(
        f"{sagas} sagas in {partitions} partitions: opened {opening:.0f}/s; {statistics.median(steps):.0f} steps/s, "
        f"{statistics.median(ratios):.2f} of a plain worker ({min(ratios):.2f} to {max(ratios):.2f})",
        flush=True,
    )


def main(program: str, open_sagas: str = "100000", pairs: str = "3") -> None:
    sagas = int(open_sagas)
    with subprocess.Popen([program, "dev", "--nodes", "3", "--port", "0", "--json"], stdout=subprocess.PIPE) as cluster:
        try:
            servers = []
            for event in map(json.loads, cluster.stdout or ()):
                if event["event"] == "ready":
                    break
                if event["event"] == "node":
                    servers.append(event["grpc"])
            with duramen.connect(",".join(servers)) as client:
                client.admin.create_topic("outputs", partitions=3)
                compare(client, sagas, 3, sagas // 2, int(pairs))
                compare(client, 10 * sagas, 12, sagas // 2, int(pairs))
        finally:
            cluster.terminate()


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
