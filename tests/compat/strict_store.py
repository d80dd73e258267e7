"""A bucket in memory that counts its requests, lists in small pages, and demands checksums as Object Lock does."""

import re
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

from simple_store import BUCKET, SimpleStore

PAGE_OBJECTS = 5
TOKEN = "session-token-of-the-test"
OPERATIONS = {"PUT": "put", "GET": "get", "HEAD": "size", "DELETE": "delete", "POST": "delete"}


class Request(NamedTuple):
    operation: str
    # For a listing, the prefix. It is empty for the deletion of a batch.
    key: str


class StrictStore(SimpleStore):
    """`refuse` returns the status and the code of an error, or None."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__()
        self.RequestHandlerClass = Handler
        self.lock = threading.Lock()
        self.requests: list[Request] = []
        self.needs_checksums = False
        # The error for an upload that has a checksum or unsigned content.
        self.checksum_error: tuple[int, str] | None = None
        self.refuse: Callable[[Request], tuple[int, str] | None] = lambda _: None

    def keys(self, pattern: str) -> list[str]:
        with self.lock:
            return sorted(key for key in self.objects if re.search(pattern, key))


class Handler(BaseHTTPRequestHandler):
    server: StrictStore

    def serve(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(OPERATIONS[self.command], unquote(url.path)[len(BUCKET) :])
        if "list-type" in query:
            request = Request("list", query.get("prefix", ""))
        with self.server.lock:
            self.server.requests.append(request)
            if error := self.server.refuse(request):
                self.fail(*error)
            elif request.operation == "list":
                self.list(request.key, query)
            elif request.operation == "put":
                self.put(request.key, body)
            elif request.operation == "delete":
                for key in [request.key, *re.findall("<Key>(.*?)</Key>", body.decode())]:
                    self.server.objects.pop(key, None)
                self.answer(200, b"<DeleteResult><Deleted><Key>any</Key></Deleted></DeleteResult>")
            else:
                self.get(request.key)

    do_PUT = do_GET = do_HEAD = do_DELETE = do_POST = serve

    def put(self, key: str, body: bytes) -> None:
        has_checksum = any(name.startswith("x-amz-checksum-") for name in self.headers)
        if self.server.checksum_error and (has_checksum or self.headers["x-amz-content-sha256"] == "UNSIGNED-PAYLOAD"):
            self.fail(*self.server.checksum_error)
        elif self.server.needs_checksums and not has_checksum:
            self.fail(400, "InvalidRequest")
        elif self.headers["If-None-Match"] and key in self.server.objects:
            self.fail(412, "PreconditionFailed")
        else:
            self.server.objects[key] = body
            self.answer(200, b"")

    def get(self, key: str) -> None:
        content = self.server.objects.get(key)
        if content is None:
            self.fail(404, "NoSuchKey")
        elif self.headers["Range"]:
            first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
            self.answer(206, content[first : last + 1], f"bytes {first}-{last}/{len(content)}")
        else:
            self.answer(200, content)

    def list(self, prefix: str, query: dict[str, str]) -> None:
        objects = self.server.objects
        keys = sorted(key for key in objects if key.startswith(prefix) and key >= query.get("continuation-token", ""))
        if "delimiter" in query:
            folders = {prefix + key.removeprefix(prefix).split("/")[0] for key in keys}
            text = "".join(f"<CommonPrefixes><Prefix>{it}/</Prefix></CommonPrefixes>" for it in folders)
        else:
            text = "".join(
                f"<Contents><Key>{key}</Key><Size>{len(objects[key])}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for key in keys[:PAGE_OBJECTS]
            )
            if len(keys) > PAGE_OBJECTS:
                text += f"<NextContinuationToken>{keys[PAGE_OBJECTS]}</NextContinuationToken>"
        self.answer(200, f"<ListBucketResult>{text}</ListBucketResult>".encode())

    def fail(self, status: int, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code><Token-0>{TOKEN}</Token-0></Error>".encode())

    def answer(self, status: int, body: bytes, content_range: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
