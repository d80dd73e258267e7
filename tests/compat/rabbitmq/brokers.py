"""Starts RabbitMQ or Duramen at the usual ports, which the clients' own tests expect."""

import os
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

from secured import HOST, HTTP, Servers, wait_for

AMQP, MANAGEMENT = 5672, 15672
INSTALLED = Path(__file__).parents[3] / "target/compat/rabbitmq-4.2.5"


def install_rabbitmq():
    if not INSTALLED.exists():
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", INSTALLED, "-c", "conda-forge", "rabbitmq-server=4.2.5"], check=True)


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextmanager
def rabbitmq(home):
    """One node of conda-forge's package."""
    (home / "plugins").write_text("[rabbitmq_management,rabbitmq_consistent_hash_exchange].")
    files = {"ENABLED_PLUGINS_FILE": "plugins", "CONFIG_FILE": "none.conf", "CONF_ENV_FILE": "none", "MNESIA_BASE": "data", "LOG_BASE": "logs"}
    env = {f"RABBITMQ_{name}": home / file for name, file in files.items()}
    # With the last variable, the script replaces itself with the server.
    env |= {"PATH": f"{INSTALLED}/bin:{os.environ['PATH']}", "HOME": home, "RABBITMQ_NODENAME": "rabbit@localhost", "RUNNING_UNDER_SYSTEMD": "true"}
    processes = [subprocess.Popen([it], env=env, stdout=subprocess.DEVNULL) for it in [INSTALLED / "bin/epmd", INSTALLED / "lib/rabbitmq/sbin/rabbitmq-server"]]
    try:
        wait_for(lambda: is_open(AMQP) and is_open(MANAGEMENT), "RabbitMQ has not started", 180)
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()


@contextmanager
def duramen(home):
    """Three nodes, with neighboring ports for AMQP."""
    with Servers(home, 3) as servers:
        servers.first_port = MANAGEMENT - HTTP
        servers.start(servers.ids, "off", options=lambda node: f"--amqp-listen {HOST}:{AMQP + node - 1}")
        yield
