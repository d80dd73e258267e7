"""Restores temporary AMQP queues while the listener cleans up."""

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from secured import HOST, PATIENCE, PROGRAM, Servers, free_ports, wait_for
from simple_store import Handler
from test_amqp import connect, drain, exists
from test_backup_contents import S3, Node, old, store  # noqa: F401

LABELS = {
    "exclusive": {"owner": "1 7"},
    "consumed": {"auto-delete": "true", "consumed": "true"},
    "expiring": {"x-expires": "3600000", "used-at": "1"},
}


def test_restore_is_not_disturbed_by_the_deletion_of_temporary_queues(old, store, tmp_path, monkeypatch):  # noqa: F811
    # The old node has no AMQP listener, so it keeps the queues.
    for name, labels in LABELS.items():
        old.create(name, options=f"--partitions 1 -c label.amqp.temporary=true -c label.created-for-queue={name}")
        old(f"produce {name}", ["kept"])
        settings = [f"--set=label.amqp.{key}={value}" for key, value in {"id": "1", **labels}.items()]
        command = [PROGRAM, "queue", "create", name, "--topic", name, "--set=start=earliest", *settings]
        subprocess.run(command, env=old.env, check=True, timeout=PATIENCE)
    old(f"backup {S3}")

    filling, may_fill, get = threading.Event(), threading.Event(), Handler.do_GET

    def held_get(request):
        if request.key.startswith("cluster/batches/"):
            filling.set()
            may_fill.wait(PATIENCE)
        get(request)

    monkeypatch.setattr(Handler, "do_GET", held_get)
    address = f"{HOST}:{wait_for(lambda: free_ports(1))}"
    (tmp_path / "new").mkdir()
    with Servers(tmp_path / "new", 1, f"--amqp-listen {address}") as servers, ThreadPoolExecutor(1) as pool:
        servers.start([1], "off")
        new, channel = Node(servers, tmp_path, store), connect(address).channel()
        restored = pool.submit(new, f"restore {S3}")
        assert filling.wait(PATIENCE)
        # A sweep handles the queues in the order of their names.
        new.create("z-last")
        new("queue create z-last --topic z-last --set label.amqp.id=1 --set label.amqp.consumed=true")
        wait_for(lambda: "z-last" not in "".join(new("queue list --json")))
        may_fill.set()
        restored.result()
        wait_for(lambda: not exists(channel, "exclusive") and not exists(channel, "consumed"))
        assert drain(channel, "expiring") == ["kept"]
