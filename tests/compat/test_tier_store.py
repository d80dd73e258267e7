"""The requests of uploads, catalogs and backups, and what operators see when they fail."""

import json
import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
import xxhash
from secured import GRPC, HOST, HTTP, PATIENCE, PROGRAM, Servers, wait_for
from strict_store import TOKEN, StrictStore

TIERED = "--partitions 1 -c remote.storage.enable=true -c local.retention.ms=1 -c segment.ms=1000"
OBJECT = r"/0/0-\d{20}-"


class Nodes(Servers):
    """Nodes and commands that use the store."""

    def __init__(self, home, count, store):
        super().__init__(home, count)
        self.env = {"DURAMEN_SERVERS": self.addresses(GRPC), **store.variables()}

    def spawn(self, line, program=PROGRAM, **options):
        return subprocess.Popen([program, *line.split()], cwd=self.home, env=self.env, text=True, **options)

    def __call__(self, line, stdin="", codes=(0,)):
        options = {"cwd": self.home, "env": self.env, "input": stdin, "text": True, "timeout": PATIENCE}
        done = subprocess.run([PROGRAM, *line.split()], capture_output=True, check=False, **options)
        assert done.returncode in codes, done.stdout + done.stderr
        return done.stdout or done.stderr

    def start_on(self, prefix, nodes=None, options=""):
        options += f" --tier s3://backups/{prefix} --tier-interval 300ms --tier-grace 0s"
        self.start(nodes or self.ids, mode="off", options=lambda _: options)

    def tier(self, topic="history"):
        return next(iter(json.loads(self(f"topic describe {topic} --json"))["tier"]["partitions"]), {})

    def write_cold(self, values, options=""):
        self(f"topic create history {TIERED} {options}")
        self("produce history", "".join(f"{it}\n" for it in values))
        wait_for(lambda: self.tier().get("local_start_offset") == len(values))

    def get(self, path, node=1):
        try:
            with urlopen(f"http://{HOST}:{self.port(node, HTTP)}{path}", timeout=PATIENCE) as response:
                return response.read().decode()
        except HTTPError as error:
            return error.read().decode()

    def metric(self, name, node=1):
        return sum(map(float, re.findall(rf"(?m)^duramen_{name} (.*)", self.get("/metrics", node))))

    def has_findings(self, *expected):
        """Whether doctor and the console both find exactly these problems of the tier."""
        reports = self("doctor --json", codes=(0, 1)), self.get("/v1/problems")
        return all({*re.findall(r'"check": ?"((?:tier|catalog)-\w+)', it)} == {*expected} for it in reports)


@pytest.fixture
def store():
    with StrictStore() as store:
        yield store
        store.shutdown()


@pytest.fixture
def node(tmp_path, store):
    with Nodes(tmp_path, 1, store) as node:
        yield node


@pytest.fixture
def plain(node):
    """A node without a tier, and with one record."""
    node.start([1], mode="off")
    node("topic create events --partitions 1")
    node("produce events", "one\n")
    return node


def test_metric_equals_the_count_of_the_store(node, store):
    store.refuse = lambda _: (503, "SlowDown") if len(store.requests) % 20 == 0 else None
    node.start_on("tier")
    node("topic create other --partitions 12")
    for partition in range(12):
        node(f"produce other --partition {partition}", "one\n")
    node(f"topic create history {TIERED}")
    node("produce history", "one\n")
    wait_for(lambda: store.keys(OBJECT) and any(it.operation == "delete" for it in store.requests))
    node("topic delete history --yes")

    def counted():
        series = re.findall(r'duramen_store_requests_total{operation="(\w+)"} (\d+)', node.get("/metrics"))
        return Counter({operation: int(count) for operation, count in series})

    wait_for(lambda: counted() == Counter(it.operation for it in store.requests))
    assert len(counted()) == 5


def test_deletion_lists_only_the_oldest_objects_and_takes_one_request(node, store):
    node.start_on("tier", options="--tier-object-bytes 1")
    node(f"topic create history {TIERED}")
    for _ in range(20):
        node("produce history", "one\n")
    wait_for(lambda: node.tier().get("local_start_offset") == 20)
    objects = store.keys(OBJECT)
    folder = os.path.dirname(objects[0])
    # The restart ends the search for orphans, which lists the whole folder.
    node.stop([1])
    node.start_on("tier")
    store.requests.clear()
    node("topic delete-records history --partition 0 --before 3 --yes")
    wait_for(lambda: store.keys(OBJECT) == objects[3:])
    operations = [it.operation for it in store.requests if it.key.startswith(folder)]
    assert (operations.count("list"), operations.count("delete")) == (1, 0)


def test_backup_has_the_checksums_that_object_lock_needs(plain, store):
    store.needs_checksums = True
    plain("backup s3://backups/copy")
    assert store.keys("manifests")


def test_catalogs_have_the_checksums_and_the_prefix_of_uploads(node, store):
    store.needs_checksums = True
    node.start_on("café~1")
    node(f"topic create history {TIERED}")
    wait_for(lambda: store.keys("^café~1/.*/catalog/manifests/"))
    node("backup s3://backups/copy")
    node.stop([1])
    assert '"tier":"s3://backups/café~1"' in node.read("1.log")
    # Earlier versions escaped the prefix of catalogs.
    for key in store.keys("/catalog/"):
        store.objects[key.replace("é~", "%C3%A9%7E")] = store.objects.pop(key)
    assert json.loads(node("verify s3://backups/café~1 --json"))["sound"]


@pytest.mark.parametrize("error", [(501, "NotImplemented"), (403, "AccessDenied")])
def test_store_that_rejects_checksums_gets_signed_content(node, store, error):
    store.checksum_error = error
    node.start_on("tier")
    node(f"topic create history {TIERED}")
    node("produce history", "one\n")
    node("backup s3://backups/copy")
    wait_for(lambda: store.keys(OBJECT) and store.keys("/catalog/manifests/"))
    puts = Counter(it.key for it in store.requests if it.operation == "put")
    assert {puts[key] for key in store.keys(f"^copy/|{OBJECT}")} == {1}


def test_backups_below_an_escaped_prefix_are_continued(plain, store):
    plain("backup s3://backups/a-b")
    store.objects = {key.replace("a-b", "a%7Eb", 1): content for key, content in store.objects.items()}
    assert json.loads(plain("backup s3://backups/a~b --json"))["copied_bytes"] == 0
    assert len(json.loads(plain("verify s3://backups/a~b --json"))["backups"]) == 2


def test_backups_are_pruned_in_batches(plain, store):
    for _ in range(6):
        plain("produce events", "more\n")
        plain("backup s3://backups/copy")
    plain("topic delete events --yes")
    plain("backup s3://backups/copy --keep 1")
    assert store.keys("") == ["copy/manifests/00000007"]
    assert sum(it.operation == "delete" for it in store.requests) == 2


def test_backup_outlasts_throttling(plain, store):
    store.refuse = lambda _: (503, "SlowDown") if len(store.requests) <= 11 else None
    plain("backup s3://backups/copy")
    assert store.keys("manifests")


def test_backup_fails_if_retries_cannot_help(plain, store):
    store.refuse = lambda _: (501, "NotImplemented")
    assert "NotImplemented" in plain("backup s3://backups/copy", codes=[1])
    assert len(store.requests) == 1
    store.refuse = lambda _: None
    store.needs_checksums = True
    plain.env["AWS_CHECKSUM_ALGORITHM"] = "none"
    assert "InvalidRequest" in plain("backup s3://backups/copy", codes=[1])
    plain.env["AWS_ENDPOINT_URL"] = f"http://{HOST}:{plain.port(2, GRPC)}"
    assert "refused" in plain("backup s3://backups/copy", codes=[1])


def test_only_a_store_with_tls_needs_cas(plain, store, tmp_path):
    plain.env |= {"SSL_CERT_FILE": str(tmp_path / "none"), "SSL_CERT_DIR": str(tmp_path / "none")}
    plain.stop([1])
    plain.start_on("tier")
    plain("backup s3://backups/copy")
    plain.env["AWS_ENDPOINT_URL"] = f"https://{HOST}:{store.server_port}"
    assert "SSL_CERT_FILE" in plain("backup s3://backups/copy", codes=[1])


def test_errors_show_neither_tokens_nor_addresses(node, store):
    store.refuse = lambda _: (400, "ExpiredToken")
    node.start_on("tier")
    node(f"topic create history {TIERED}")
    node("produce history", "one\n")
    error = wait_for(lambda: node.tier().get("last_error"))
    for text in error, node("backup s3://backups/copy", codes=[1]), node("doctor", codes=[1]), node.read("1.log"):
        assert "ExpiredToken" in text
        assert TOKEN not in text
        assert f"{HOST}:{store.server_port}" not in text


def test_failing_catalogs_are_reported(node, store):
    store.refuse = lambda it: (403, "AccessDenied") if "/catalog/" in it.key else None
    node.start_on("tier")
    node(f"topic create history {TIERED}")
    wait_for(lambda: node.has_findings("catalog-behind") and node.metric("tier_catalog_failing") == 1)
    store.refuse = lambda _: None
    wait_for(node.has_findings)


def test_new_writer_knows_that_the_newest_catalog_is_overdue(node, store):
    node.start_on("tier")
    node(f"topic create history {TIERED}")
    wait_for(lambda: store.keys("/manifests/"))
    store.refuse = lambda it: (403, "AccessDenied") if it.operation == "put" and "/catalog/" in it.key else None
    node.stop([1])
    newest = store.keys("/manifests/")[-1]
    manifest = json.dumps({**json.loads(store.objects[newest].splitlines()[1]), "time": 1000}).encode()
    store.objects[newest] = f"duramen-backup 1 {xxhash.xxh3_64_hexdigest(manifest)}\n".encode() + manifest
    node.start_on("tier")
    wait_for(lambda: node.metric("tier_catalog_overdue") == node.metric("tier_catalog_timestamp_seconds") == 1)


def test_uploads_continue_after_a_loss_but_not_into_an_outdated_copy(tmp_path, store):
    with Nodes(tmp_path, 2, store) as nodes:
        nodes.start_on("tier")
        nodes.write_cold(["lost"], "--replicas 1")
        [leader] = json.loads(nodes("topic describe history --json"))["partitions"][0]["replicas"]
        [lost] = store.keys(OBJECT)
        nodes.stop([leader])
        with store.lock:
            store.objects |= {key.replace("tier", "copy", 1): it for key, it in store.objects.items() if key != lost}
        nodes.start_on("copy", [leader])
        nodes("produce history", "new\n")
        wait_for(lambda: "lacks the uploaded object" in (nodes.tier().get("last_error") or ""))
        assert store.keys(OBJECT) == [lost]

        nodes.stop([leader])
        with store.lock:
            del store.objects[lost]
        nodes.start_on("tier", [leader])
        wait_for(lambda: nodes.tier().get("tier_end_offset") == 2)
        assert "has lost an object" in nodes.read(f"{leader}.log")
        assert os.path.basename(lost) in nodes("doctor", codes=[1])


def test_local_retention_below_a_segment_has_a_note(node):
    node.start_on("tier")
    for name, options, has_note in [("large", "", True), ("small", "-c segment.bytes=1MiB", False)]:
        node.printed = ""
        node.run(f"topic create {name} -c remote.storage.enable=true -c local.retention.bytes=1MiB {options}", login="")
        assert ("whole segments of up to 256MiB" in node.printed) == has_note


def test_denied_writes_fail_the_check(node, store):
    node.start_on("tier")
    node(f"topic create history {TIERED}")
    wait_for(lambda: store.keys("/catalog/manifests/"))
    store.refuse = lambda it: (403, "AccessDenied") if it.operation == "put" else None
    node("produce history", "one\n")
    wait_for(lambda: node.metric("tier_store_failing") == 1)


def test_cluster_that_restarts_on_a_wrong_prefix_writes_nothing_there(tmp_path, store):
    with Nodes(tmp_path, 3, store) as nodes:
        nodes.start_on("tier")
        # Two nodes, and so a majority, have no replica with objects.
        nodes.write_cold(["old"], "--replicas 1")
        nodes.stop(nodes.ids)
        nodes.start_on("typo")
        nodes(f"topic create fresh {TIERED}")
        for topic in ["fresh", "history"]:
            nodes(f"produce {topic}", "new\n")
            wait_for(lambda topic=topic: nodes.tier(topic).get("last_error") or store.keys(f"^typo/.*{OBJECT}"))
        assert store.keys("^typo/") == []
        wait_for(lambda: nodes.has_findings("tier-store", "tier-stalled", "catalog-behind"))
        wait_for(lambda: all(nodes.metric("tier_store_failing", it) == 1 for it in nodes.ids))


def test_node_with_a_wrong_prefix_leaves_uploads_and_catalogs_to_the_others(tmp_path, store):
    with Nodes(tmp_path, 3, store) as nodes:
        prefixes = {1: "typo", 2: "tier", 3: "tier"}
        nodes.start(nodes.ids, mode="off", options=lambda it: f"--tier s3://backups/{prefixes[it]} --tier-interval 1s")
        nodes("topic create history --partitions 3 -c remote.storage.enable=true")
        for partition in range(3):
            nodes(f"produce history --partition {partition}", "one\n")
        wait_for(lambda: all(store.keys(f"^tier/.*/{it}") for it in ["0/0-0", "1/0-0", "2/0-0", "manifests/"]))
        wait_for(lambda: nodes.has_findings("tier-store"))
        # Doctor reads the last check. The gauge takes it over once a second.
        wait_for(lambda: [nodes.metric("tier_store_failing", it) for it in nodes.ids] == [1, 0, 0])


def test_unreadable_history_is_an_error_at_every_node(tmp_path, store):
    with Nodes(tmp_path, 2, store) as nodes, ThreadPoolExecutor(6) as pool:
        nodes.start_on("tier")
        nodes.write_cold(["old"], "--replicas 1")
        nodes("produce history", "new\n")
        wait_for(lambda: nodes.tier().get("tier_end_offset") == 2)
        oldest = store.keys(OBJECT)[0]
        store.refuse = lambda it: (403, "InvalidObjectState") if it.key == oldest else None
        # A catalog may have loaded the record into the cache.
        nodes.stop(nodes.ids)
        nodes.start_on("tier")
        queries = ["", "since=1h", "partition=0&offset=0&follow=true"]
        reads = [pool.submit(nodes.get, f"/v1/topics/history/records?{query}", it) for query in queries for it in nodes.ids]
        try:
            for read in reads:
                assert "InvalidObjectState" in read.result(PATIENCE)
            assert nodes.has_findings("tier-reads")
            assert sum(nodes.metric("tier_read_failures_total", it) for it in nodes.ids) > 1
            store.refuse = lambda _: None
            assert nodes("consume history") == "old\nnew\n"
            assert nodes.has_findings()
        finally:
            # This ends the tails.
            nodes.__exit__()
