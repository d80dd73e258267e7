"""Builds and runs the gRPC examples as their pages describe."""

import fcntl
import os
import re
import select
import shutil
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
NAMES = ["produce", "consume", "replay", "worker"]
FILES = {"go": "{name}/main.go", "java": "src/{Name}.java", "node": "{name}.js"}
PATIENCE = 120


def source(home, name):
    return home / FILES[home.name].format(name=name, Name=name.title())


def blocks(language, kind):
    return re.findall(rf"^```{kind}\n(.*?)^```", (ROOT / f"docs/use/{language}.md").read_text(), re.S | re.M)


class Examples:
    """A copy of the examples in one language."""

    def __init__(self, language):
        self.language, self.home = language, ROOT / "target/compat/generated/docs/examples" / language
        for original, copy in [(ROOT / "proto", self.home.parents[2] / "proto"), (ROOT / "docs/examples" / language, self.home)]:
            shutil.rmtree(copy, ignore_errors=True)
            shutil.copytree(original, copy, ignore=shutil.ignore_patterns("bin", "generated", "node_modules", "target"))
        for name, diff in zip(["secured", "several"], blocks(language, "diff"), strict=False):
            self._change_producer(name, diff)
        subprocess.run(["bash", "-ec", blocks(language, "bash")[0]], cwd=self.home, check=True)

    def _change_producer(self, name, diff):
        """Adds a program: the producer with a change that the page shows."""
        text = source(self.home, "produce").read_text().replace("class Produce", f"class {name.title()}")
        for hunk in diff.split("\n\n"):
            old, new = ("\n".join(line[1:] for line in hunk.splitlines() if line[0] != other) for other in "+-")
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        source(self.home, name).parent.mkdir(exist_ok=True)
        source(self.home, name).write_text(text)

    def command(self, name, server, *arguments):
        java = ["java", "-cp", "target/classes:target/dependency/*", name.title()]
        return [*{"go": [f"bin/{name}"], "java": java, "node": ["node", f"{name}.js"]}[self.language], server, *map(str, arguments)]

    def run(self, *arguments, **env):
        return subprocess.run(self.command(*arguments), cwd=self.home, env=os.environ | env, capture_output=True, text=True, timeout=PATIENCE)


class Running:
    """Programs that print into one pipe. It orders their lines, and keeps them from running far ahead of the test."""

    def __init__(self, examples, errors):
        self.examples, self.errors = examples, errors
        self.reader, self.writer = os.pipe()
        self.processes, self.lines, self.distinct, self.partial = [], [], set(), ""

    def blocking_value(self):
        """Returns a value that a program cannot finish printing until the test reads it."""
        return "x" * (fcntl.fcntl(self.writer, fcntl.F_SETPIPE_SZ, 4096) + 8192)

    def start(self, *arguments):
        with open(self.errors, "a") as errors:
            self.processes.append(subprocess.Popen(self.examples.command(*arguments), cwd=self.examples.home, stdout=self.writer, stderr=errors))

    def _read(self):
        """Returns whether there was any output."""
        if is_ready := bool(select.select([self.reader], [], [], 0.1)[0]):
            *lines, self.partial = (self.partial + os.read(self.reader, 4096).decode()).split("\n")
            self.lines += lines
            self.distinct.update(lines)
        return is_ready

    def read_until(self, condition):
        deadline = time.monotonic() + PATIENCE
        while not condition():
            has_failed = any(process.poll() for process in self.processes)
            assert not has_failed and time.monotonic() < deadline, f"after {len(self.distinct)} records: {self.errors.read_text()}"
            self._read()

    def reach(self, count):
        self.read_until(lambda: len(self.distinct) >= count)

    def drain(self):
        while self._read():
            pass

    def finish(self):
        self.read_until(lambda: all(process.poll() == 0 for process in self.processes))
        self.drain()

    def kill_oldest(self):
        process = self.processes.pop(0)
        process.kill()
        process.wait()

    def close(self):
        while self.processes:
            self.kill_oldest()
        os.close(self.reader)
        os.close(self.writer)
