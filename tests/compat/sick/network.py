"""Faults of the links between nodes. They change the loopback device of the campaign's own network namespace."""

import re
import socket
import subprocess
import threading
from contextlib import contextmanager, suppress

# A node connects from its own address, and clients from 127.0.0.1. So no fault affects a client's connection.
ALL_NODES = "127.0.1.0/24"
QUEUE_SECONDS = 0.05
# Loopback's usual packets of 64 KiB would fill the queue of a slow link at once.
MTU = 9000


def host(node):
    return f"127.0.1.{node}"


def start():
    assert not subprocess.check_output("ip link show up".split()), "the campaign needs a new network namespace"
    subprocess.check_call(f"ip link set lo up mtu {MTU}".split())


def tc(line):
    return subprocess.check_output(["tc", *line.split()], text=True)


@contextmanager
def queued(source, destination, bytes_per_second, queue_bytes):
    tc("qdisc add dev lo root handle 1: htb")
    tc(f"class add dev lo parent 1: classid 1:1 htb rate {bytes_per_second:.0f}bps burst 128k cburst 128k quantum 65536")
    tc(f"qdisc add dev lo parent 1:1 bfifo limit {queue_bytes:.0f}")
    tc(f"filter add dev lo parent 1: protocol ip u32 match ip src {source} match ip dst {destination} flowid 1:1")
    yield
    tc("qdisc del dev lo root")


def limited(node, bytes_per_second):
    """Limits what a node receives from all others together."""
    return queued(ALL_NODES, host(node), bytes_per_second, max(bytes_per_second * QUEUE_SECONDS, 256 * 1024))


def dropped(source, destination):
    """Drops all packets, because none fits into the queue."""
    return queued(source, destination, bytes_per_second=1e6, queue_bytes=1)


def sent_bytes():
    """Returns the bytes that have passed the limited link, including the headers of packets."""
    return int(re.search(r"Sent (\d+) bytes", tc("-s class show dev lo"))[1])


class Proxy:
    """A port that passes connections on, or refuses them."""

    def __init__(self, address, target):
        self.address = address
        self.target = target
        self._listen()

    def _listen(self):
        self.listener = socket.create_server(self.address)
        self.connections = []
        self.accepting = threading.Thread(target=self._accept, daemon=True)
        self.accepting.start()

    def _accept(self):
        with self.listener, suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                try:
                    far = socket.create_connection(self.target)
                except OSError:
                    near.close()
                    continue
                self.connections += [near, far]
                for ends in (near, far), (far, near):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def refusing(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.accepting.join()
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        yield
        self._listen()
