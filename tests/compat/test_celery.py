"""Runs Celery over the AMQP listener. DURAMEN_CELERY_TASKS sets the number of tasks."""

import os
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from celery_tasks import add, app, record
from secured import PATIENCE, wait_for

TASKS = int(os.environ.get("DURAMEN_CELERY_TASKS", "20"))
KILLS = min(20, max(1, TASKS // 100))
PROCESSES = 2
# Celery's default: four messages for each process.
PREFETCH = 4 * PROCESSES


class Worker:
    def __init__(self, number, url, home):
        self.name, self.log = f"worker{number}@test", home / f"worker{number}.log"
        command = f"-m celery -A celery_tasks worker -n {self.name} -c {PROCESSES} -l debug".split()
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(
                [sys.executable, *command],
                cwd=Path(__file__).parent,
                env={**os.environ, "CELERY_BROKER_URL": url},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def wait_for(self, text):
        wait_for(lambda: text in self.log.read_text(), self.log)

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def test_workers_cooperate_and_only_the_tasks_of_killed_workers_run_twice(cluster, tmp_path):
    urls = [f"amqp://{node['amqp']}" for node in cluster.nodes.values()]
    app.conf.broker_url = urls[0]
    workers, killed, path = [], set(), tmp_path / "runs"
    path.touch()

    def start():
        workers.append(Worker(len(workers), urls[-1 - len(workers) % len(urls)], tmp_path))
        workers[-1].wait_for(" ready.")

    def runs(event):
        found = defaultdict(list)
        for line in path.read_text().split("\n")[:-1]:
            if line.startswith(event):
                found[int(line.split()[1])].append(line.split()[2])
        return found

    try:
        start(), start()
        # Mingle, gossip, remote control and results use exclusive and auto-delete queues.
        workers[0].wait_for(f"sync with {workers[1].name}")
        workers[0].wait_for(f"{workers[1].name} joined the party")
        wait_for(lambda: len(app.control.ping(timeout=5, limit=2)) == 2)
        # A worker raises its prefetch count for each task with a countdown.
        results = [add.apply_async((it, 1), countdown=1) for it in range(20)]
        assert [result.get(PATIENCE) for result in results] == list(range(1, 21))

        for part in range(KILLS):
            numbers = range(TASKS * part // KILLS, TASKS * (part + 1) // KILLS)
            hanging = numbers[len(numbers) // 2]
            for number in numbers:
                record.delay(str(path), number, number == hanging)
            # The worker with the hanging task dies, with whatever else it holds.
            victim = wait_for(lambda: runs("started")[hanging])[0]
            next(it for it in workers if it.name == victim).kill()
            killed.add(victim)
            if part + 1 < KILLS:
                start()
        wait_for(lambda: len(runs("done")) == TASKS, "not all tasks are done", PATIENCE + TASKS / 20)
        repeated = {number: names for number, names in runs("started").items() if len(names) > 1}
        print(f"{TASKS} tasks, {KILLS} killed workers, {len(repeated)} tasks ran more than once")
        assert all(set(names[:-1]) <= killed for names in repeated.values()), repeated
        assert KILLS <= len(repeated) <= KILLS * PREFETCH
    finally:
        for worker in workers:
            worker.kill()
        app.close()
