"""Runs a PostgreSQL server that listens only on a Unix socket in a temporary directory."""

import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from pathlib import Path

import psycopg
from secured import wait_for


def programs():
    """Returns the directory of the server's programs. Debian keeps them outside the PATH."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    found = shutil.which("initdb") or (debian and debian[-1])
    if not found:
        raise RuntimeError("initdb is missing: install the package postgresql")
    return Path(found).resolve().parent


class Postgres:
    def __init__(self):
        # The path of a socket must be short, and pytest's directories are closed to other users.
        self.home = Path(tempfile.mkdtemp(prefix="postgres-"))
        self.options = {"cwd": self.home}
        # The server refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(self.home, "nobody")
            self.options["user"] = "nobody"
        command = [programs() / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "data"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **self.options)
        self.start()

    def address(self):
        return f"host={self.home} port=5432 user=postgres dbname=postgres"

    def start(self):
        command = [programs() / "postgres", "-D", "data", "-k", self.home, "-p", "5432", "-c", "listen_addresses="]
        self.process = subprocess.Popen(command, **self.options)
        wait_for(lambda: psycopg.pq.PGconn.ping(self.address().encode()) == psycopg.pq.Ping.OK, "PostgreSQL should start")

    def crash(self):
        """Ends the server without a checkpoint, so that its next start recovers."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait(timeout=60)

    def create_schema(self):
        """Returns the connection string of a new schema. A database would add hundreds of files."""
        name = f"shop_{uuid.uuid4().hex}"
        with psycopg.connect(self.address(), autocommit=True) as connection:
            connection.execute(f"CREATE SCHEMA {name}")
        return f"{self.address()} options=-csearch_path={name}"

    def remove(self):
        self.crash()
        shutil.rmtree(self.home)
