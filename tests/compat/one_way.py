"""A relay before a node's peer port, so that the node can call the others while they cannot call it."""

import socket
import threading
from contextlib import suppress


class Relay:
    def __init__(self, target):
        host, port = target.split(":")
        self.target = (host, int(port))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.connections = []
        self.accepting = threading.Thread(target=self.accept, daemon=True)
        self.accepting.start()

    def accept(self):
        with self.listener, suppress(OSError):
            while True:
                self.connect(self.listener.accept()[0])

    def connect(self, caller):
        try:
            node = socket.create_connection(self.target)
        except OSError:
            caller.close()
            return
        self.connections += [caller, node]
        for pair in (caller, node), (node, caller):
            threading.Thread(target=copy, args=pair, daemon=True).start()

    def close(self):
        shut_down(self.listener)
        self.accepting.join()
        for connection in self.connections:
            shut_down(connection)
            connection.close()


def copy(source, sink):
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65_536):
            sink.sendall(data)
    shut_down(sink)


def shut_down(connection):
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
