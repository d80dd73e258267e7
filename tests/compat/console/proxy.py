"""A reverse proxy that serves a node below a path prefix, and nothing outside of it."""

import contextlib
import socket
import socketserver
import ssl
import threading
from select import select

PREFIX = "/a/b/"


class Proxy(socketserver.ThreadingTCPServer):
    """Passes one request per connection. With a CA, it uses TLS towards the node."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, port, ca=None):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.node_port, self.ca = port, ca
        # The path and the size of the response of each request.
        self.requests = []
        self.url = f"http://127.0.0.1:{self.server_address[1]}{PREFIX}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def connect(self):
        node = socket.create_connection(("127.0.0.1", self.node_port))
        if self.ca:
            return ssl.create_default_context(cafile=self.ca).wrap_socket(node, server_hostname="127.0.0.1")
        return node


class Forwarder(socketserver.BaseRequestHandler):
    def handle(self):
        # Either side may close its connection at any time.
        with contextlib.suppress(OSError):
            self.forward(self.request)

    def forward(self, browser):
        start = b""
        while b"\r\n\r\n" not in start:
            if not (chunk := browser.recv(65536)):
                return
            start += chunk
        head, body = start.split(b"\r\n\r\n", 1)
        first, *headers = head.decode("latin-1").split("\r\n")
        method, path, version = first.split(" ")
        if not path.startswith(PREFIX):
            browser.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            return
        entry = {"path": path.removeprefix(PREFIX), "bytes": 0, "open": True}
        self.server.requests.append(entry)
        headers = [line for line in headers if not line.lower().startswith("connection:")]
        lines = [f"{method} /{entry['path']} {version}", *headers, "Connection: close", "", ""]
        try:
            with self.server.connect() as node:
                node.sendall("\r\n".join(lines).encode("latin-1") + body)
                copy(browser, node, entry)
        finally:
            entry["open"] = False


def copy(browser, node, entry):
    """Copies bytes in both directions until one side closes."""
    node.settimeout(0.05)
    while True:
        for source in select([browser, node], [], [])[0]:
            try:
                chunk = source.recv(65536)
            except TimeoutError:
                # A TLS record need not contain data.
                continue
            if not chunk:
                return
            if source is node:
                entry["bytes"] += len(chunk)
                browser.sendall(chunk)
            else:
                node.settimeout(None)
                node.sendall(chunk)
                node.settimeout(0.05)
