"""An S3-compatible store in memory that has only the calls for single objects, and lists."""

import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

BUCKET = "/backups/"


class SimpleStore(ThreadingHTTPServer):
    """Serves one bucket on loopback. `on_upload` runs before an upload is answered."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.objects: dict[str, bytes] = {}
        self.on_upload: Callable[[str], None] = lambda key: None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def variables(self) -> dict[str, str]:
        """Returns the environment of a command that uses the store."""
        return {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }


class Handler(BaseHTTPRequestHandler):
    """Answers one request. `BaseHTTPRequestHandler` rejects POST, and with it bulk deletions."""

    server: SimpleStore

    @property
    def key(self) -> str:
        return self.path.removeprefix(BUCKET)

    def answer(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["If-None-Match"] and self.key in self.server.objects:
            return self.answer(412)
        self.server.on_upload(self.key)
        self.server.objects[self.key] = body
        self.answer(200)

    def do_GET(self) -> None:
        objects, query = dict(self.server.objects), parse_qs(urlsplit(self.path).query)
        if "list-type" not in query:
            return self.answer(200, objects[self.key]) if self.key in objects else self.answer(404)
        entries = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(body)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key, body in sorted(objects.items())
            if key.startswith(query["prefix"][0])
        )
        self.answer(200, f"<ListBucketResult>{entries}</ListBucketResult>".encode())

    def do_DELETE(self) -> None:
        self.server.objects.pop(self.key, None)
        self.answer(204)

    def log_message(self, *_: object) -> None:
        pass
