"""Restores temporary AMQP queues while the reaper cleans up."""

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from secured import HOST, PATIENCE, PROGRAM, Servers, free_ports, wait_for
from simple_store import Handler
from test_amqp import Consumer, connect, drain, exists
from test_amqp_upgrade import old_cluster
from test_backup_contents import S3, Node, store  # noqa: F401

IDLE_SECONDS = 20
DECLARATIONS = {
    "exclusive": {"exclusive": True},
    "consumed": {"auto_delete": True},
    "expiring": {"arguments": {"x-expires": IDLE_SECONDS * 1000}},
}
TOPICS = " ".join(f"--topic {it}" for it in DECLARATIONS)


def test_restore_is_not_disturbed_by_the_deletion_of_temporary_queues(store, tmp_path, monkeypatch):  # noqa: F811
    # In the old cluster, the lifetimes are labels, and an exclusive queue has a topic. The connection keeps the queues.
    (tmp_path / "old").mkdir()
    with old_cluster(tmp_path / "old") as old, connect(old.address("amqp")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name, declaration in DECLARATIONS.items():
            channel.queue_declare(name, **declaration)
            channel.basic_publish("", name, "kept")
        Consumer(channel, "consumed")
        Consumer(channel, "expiring")
        env = {"DURAMEN_SERVERS": old.address("grpc"), **store.variables()}
        subprocess.run([PROGRAM, "backup", S3], env=env, check=True, timeout=PATIENCE)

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
        restored = pool.submit(new, f"restore {S3} {TOPICS}")
        assert filling.wait(PATIENCE)
        # When this queue expires, the restored ones have also been idle for longer than their timeout.
        new.create("z-last")
        new(f"queue create z-last --topic z-last --set idle.timeout={IDLE_SECONDS}s")
        wait_for(lambda: "z-last" not in "".join(new("queue list --json")))
        may_fill.set()
        restored.result()
        wait_for(lambda: not exists(channel, "exclusive") and not exists(channel, "consumed"))
        assert drain(channel, "expiring") == ["kept"]
