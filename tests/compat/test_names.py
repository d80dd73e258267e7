"""Names that clients choose reach neither the operator's shell nor the terminal as anything but text."""

import json
import os
import pty
import subprocess
from urllib.request import urlopen

import pytest
from http_api import Api
from protocols.sqs import connect
from secured import PATIENCE, PROGRAM, wait_for

HIDDEN = "\x1b[2J\x9b\u202e"


@pytest.fixture
def run(cluster):
    def run(*words, stdin=b"", stdout=subprocess.PIPE, code=0):
        env = {"DURAMEN_SERVERS": cluster.grpc}
        done = subprocess.run(
            [PROGRAM, *words], env=env, input=stdin, stdout=stdout, stderr=subprocess.PIPE, timeout=PATIENCE
        )
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    return run


def shell_words(command):
    """Returns the arguments that bash passes to the command."""
    script = f"duramen() {{ printf '%s\\0' \"$@\"; }}\n{command}"
    return subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.decode().split("\0")[:-1]


@pytest.mark.parametrize("group", ["a b; $(echo 'c')", "--json", "a\u202e'b"])
def test_suggested_commands_can_be_pasted(cluster, run, name, group):
    topic = f"-{name}"
    run("topic", "create", "--partitions=1", "--", topic)
    run("produce", "--", topic, stdin=b"first\nsecond\n")
    run("group", "reset", f"--topic={topic}", "--to-offset=1", "--", group)
    explain = run("group", "describe", "--", group).decode().split("what to do: ")[1]
    consume = run(*shell_words(explain)).decode().split("start a consumer: ")[1].splitlines()[0]
    api = Api(cluster.nodes[1]["http"])
    assert api.get("/v1/explain", topic=topic, group=group)["command"] == consume
    assert run(*shell_words(consume)) == b"second\n"
    reset = api.get("/v1/explain", topic=topic, group=group, offset=0, partition=0)["command"]
    assert "would reset 1 partition" in run(*shell_words(reset)).decode()
    run("group", "delete", "--", group)


def test_hidden_characters_are_escaped(cluster, run, name):
    connect(cluster.nodes[1]["sqs"]).create_queue(QueueName=name, tags={"a": f"{HIDDEN}\nforged"})
    run("queue", "create", f"{name}\u202e", "--topic", name)
    text = run("queue", "list") + run("queue", "describe", name) + run("queue", "describe", f"{name}\u202e")
    document = run("queue", "list", "--json")
    error = run("queue", "explain", f"{name}\u202e", "unknown\u202e/0/0", code=1)
    assert not set((text + document + error).decode()) & set("\x1b\x9b\u202e")
    assert b"\nforged" not in text and rb"\u001b[2J" in text
    assert f"{name}\u202e" in [queue["name"] for queue in json.loads(document)]

    def metrics():
        pages = "".join(urlopen(f"http://{node['http']}/metrics").read().decode() for node in cluster.nodes.values())
        assert "\u202e" not in pages
        return pages

    wait_for(lambda: rf'queue="{name}\\u202e"' in metrics())


def test_records_are_escaped_only_on_a_terminal(run, name):
    value = HIDDEN.encode() + b"\xff\t.\n"
    run("topic", "create", name)
    run("produce", name, stdin=value)
    assert run("consume", name) == value
    screen, terminal = pty.openpty()
    run("consume", name, stdout=terminal)
    shown = b""
    while not shown.endswith(b"\n"):
        shown += os.read(screen, 1000)
    for descriptor in [screen, terminal]:
        os.close(descriptor)
    assert shown == rb"\u001b[2J\u009b\u202e\xff" + b"\t.\r\n"
