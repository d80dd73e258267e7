"""Counts the requests of restores and catalogs, and restores histories that have lost objects."""

import contextlib
import subprocess
import threading

import pytest
from made_tier import CLUSTER, key, make_tier
from secured import PROGRAM, Servers, wait_for
from simple_store import Handler, SimpleStore
from test_backup_contents import Node, numbers

SOURCE = f"s3://backups/{CLUSTER}/catalog"


class CountingHandler(Handler):
    """Also serves the ranges and sizes that nodes ask for."""

    def log_request(self, *_):
        self.server.requests.append(self.path)

    def do_HEAD(self):
        body = self.server.objects.get(self.key)
        self.send_response(404 if body is None else 200)
        self.send_header("Content-Length", str(len(body or b"")))
        self.end_headers()

    def do_GET(self):
        body = self.server.objects.get(self.key)
        if body is None or "Range" not in self.headers:
            return super().do_GET()
        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        part = body[first : last + 1]
        self.send_response(206)
        self.send_header("Content-Range", f"bytes {first}-{first + len(part) - 1}/{len(body)}")
        self.send_header("Content-Length", str(len(part)))
        self.end_headers()
        self.wfile.write(part)


@contextlib.contextmanager
def node_with(home, objects, options=""):
    """Starts a store with these objects, and a node that uses it as its tier."""
    home.mkdir(exist_ok=True)
    with SimpleStore() as store, Servers(home, 1, f"--tier s3://backups {options}") as servers:
        store.RequestHandlerClass, store.objects, store.requests = CountingHandler, objects, []
        servers.spawn = lambda line, _, **streams: subprocess.Popen([PROGRAM, *line.split()], cwd=home, env=store.variables(), **streams)
        try:
            servers.start([1], mode="off")
            yield Node(servers, home, store), store
        finally:
            store.shutdown()


def test_requests_of_a_restore_do_not_follow_the_history(tmp_path):
    requests = {}
    for count in (100, 10_000):
        with node_with(tmp_path / str(count), make_tier(count)) as (node, store):
            assert node.json(f"restore {SOURCE}")["records"] == count
            # The new cluster writes its markers and catalogs in the background.
            requests[count] = sum(str(CLUSTER) in it for it in store.requests)
            assert 0 < requests[count] <= 2 * requests[100] <= 40
            for offset in (0, count // 2, count - 1):
                assert node(f"consume events --offset {offset} --count 1") == [str(offset)]


def objects(start, end):
    return [key(it, it + 1) for it in range(start, end)]


FIRST_PAGE = key(32, 32)


@pytest.mark.parametrize(
    "lost, start, unreadable, readable",
    [
        pytest.param([*objects(0, 40), FIRST_PAGE], 40, [], (40, 100), id="oldest objects and their page"),
        pytest.param(objects(0, 2) + objects(3, 90), 2, [], (2, 3), id="one object before a long hole"),
        pytest.param([*objects(0, 2), FIRST_PAGE], 0, [(0, 32)], (32, 100), id="page of existing objects"),
        pytest.param(objects(99, 100), 0, [(99, 100)], (0, 99), id="newest object"),
        pytest.param(objects(0, 100), 100, [], (100, 101), id="all objects"),
    ],
)
def test_restore_starts_at_the_first_object_that_exists(tmp_path, lost, start, unreadable, readable):
    with node_with(tmp_path, {name: it for name, it in make_tier(100).items() if name not in lost}) as (node, _):
        restored = node.json(f"restore {SOURCE}")
        assert restored["records"] == 100 - start
        assert (f"events-0 starts at offset {start} instead of 0" in node.notes) == (start > 0)
        assert [(it["start"], it["end"]) for it in restored.get("unreadable", [])] == unreadable
        assert (lost[-1] in node.notes) == bool(unreadable)
        node("produce events", ["100"])
        first, end = readable
        position = "" if first == start else f"--offset {first}"
        assert node(f"consume events {position} --count {end - first}") == numbers(first, end)


def test_restore_continues_after_the_only_object_although_it_is_damaged(tmp_path):
    stored = make_tier(1)
    stored[key(0, 1)] = bytes(len(stored[key(0, 1)]))
    with node_with(tmp_path, stored) as (node, _):
        restored = node.json(f"restore {SOURCE}")
        assert [(it["start"], it["end"]) for it in restored["unreadable"]] == [(0, 1)]
        node("produce events", ["1"])
        assert node("consume events --offset 1 --count 1") == ["1"]


def test_backup_of_a_damaged_object_does_not_blame_the_connection(tmp_path):
    stored = make_tier(3)
    stored[key(1, 2)] = bytes(len(stored[key(1, 2)]))
    with node_with(tmp_path, stored) as (node, _):
        node(f"restore {SOURCE}")
        node("backup copy --timeout 3s", code=1)
        assert f"{key(1, 2)} is damaged" in node.notes
        assert "try: `duramen doctor`" in node.notes


def test_restore_gives_the_reason_if_the_store_stalls_at_the_oldest_object(tmp_path):
    ended = threading.Event()

    class StallingHandler(CountingHandler):
        def do_GET(self):
            if self.key == key(0, 1) and self.headers["Range"] == "bytes=0-0":
                ended.wait()
            else:
                super().do_GET()

    stored = make_tier(2)
    stored[key(1, 2)] = bytes(len(stored[key(1, 2)]))
    with node_with(tmp_path, stored) as (node, store):
        store.RequestHandlerClass = StallingHandler
        try:
            node(f"restore {SOURCE}", code=1)
        finally:
            ended.set()
        assert "still being loaded" in node.notes


def test_uploads_continue_after_the_old_cluster_has_deleted_all_adopted_objects(tmp_path):
    with node_with(tmp_path, make_tier(2), "--tier-interval 300ms") as (node, store):
        node(f"restore {SOURCE}")
        wait_for(lambda: any("/nodes/" in it for it in list(store.objects)))
        node.servers.stop([1])
        store.objects = {name: it for name, it in store.objects.items() if str(CLUSTER) not in name}
        node.servers.start([1], mode="off")
        node("produce events", ["2"])
        wait_for(lambda: any(f"/0-{2:020}-" in it for it in list(store.objects)))


def test_catalog_writes_one_file_for_a_changed_partition_and_none_for_others(tmp_path):
    with node_with(tmp_path, {}, "--tier-interval 1s") as (node, store):
        node.create("busy", "idle")
        for topic in ("busy", "idle"):
            node(f"produce {topic}", ["first"])
        busy, uploads = node.json("topic describe busy")["id"], []

        def on_upload(name):
            if "/catalog/" in name and len(uploads) < 7:
                if busy in name:
                    node("produce busy", ["next"])
                uploads.append(name.split("/")[2])

        store.on_upload = on_upload
        node.create("tiered", options="--config remote.storage.enable=true")
        wait_for(lambda: len(uploads) == 7)
        assert uploads == ["batches"] + ["batches", "manifests"] * 3
