"""Keeps a Kafka application and a native one running on the host."""

import subprocess
from collections import defaultdict

from applications import Kafka, Native
from secured import PROGRAM, wait_for
from shell import run


class Load:
    """Checks at its end that every record was stored once and in order, and that no client failed."""

    def __init__(self, variables, settings):
        self.variables, self.settings = variables, settings
        self.applications = [Kafka(self), Native(self)]

    def kafka(self, _user):
        return {"reconnect.backoff.max.ms": 500, "log_level": 0, **self.settings}

    def spawn(self, line, **pipes):
        return subprocess.Popen([PROGRAM, *line.split()], env=self.variables, text=True, **pipes)

    def __enter__(self):
        for application in self.applications:
            run(f"{PROGRAM} topic create {application.name} --partitions 6 --replicas 3", env=self.variables)
            # The variables and settings already contain the login.
            application.start(is_secured=False)
        self.continues("start")
        return self

    def continues(self, step):
        """Waits until new records have been written and read."""
        for application in self.applications:
            expected = set(range(application.sent + 20))
            wait_for(lambda: expected <= application.read, application)
            print(f"{step}, {application.name}: longest delay {application.longest_delay:.1f} s")
            application.longest_delay = 0

    def __exit__(self, failure, *_):
        for application in self.applications:
            if failure:
                application.close()
            else:
                application.stop()
                self.check_topic(application)

    def check_topic(self, application):
        partitions = defaultdict(list)
        lines = run(f"{PROGRAM} consume {application.name} --template", "{partition} {value}", env=self.variables)
        for partition, number in map(str.split, lines.splitlines()):
            partitions[partition].append(int(number))
        assert all(numbers == sorted(numbers) for numbers in partitions.values())
        assert sorted(sum(partitions.values(), [])) == list(range(application.sent))
