"""Writes the archive of a released version for test_old_data.py.

Build `duramen` at that commit. Then run, in tests/compat with the packages of requirements.txt:

    python -m old_data.generate c73e512 PROGRAM
    python -m old_data.generate 2d001e1 PROGRAM --basic

The archive has the data directories 1, 2 and 3, a backup unless the version is basic, and
expected.json. That file holds what the old program itself reads from copies of the data. Never
generate an archive again with a newer program. The passwords and keys in it protect nothing else.
"""

import argparse
import json
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from secured import wait_for

from . import basic_state, contents, full_state
from .contents import Json
from .nodes import Nodes

# The data remembers these addresses. No test uses them, so the nodes must find each other again.
HOST, PORT = "127.77.0.1", 6650
NO_COMPACTION = "--compaction-bytes-per-second 0"


def restore_topic(nodes: Nodes, work: Path) -> None:
    with Nodes(nodes.program, work / "origin") as origin:
        origin.start([1])
        basic_state.create(origin, "restored", replicas=1)
        origin.produce("restored", [f"saved {number}" for number in range(10)])
        origin.run("topic delete-records restored --partition 0 --before 4")
        origin.run("group reset restored-group --topic restored --to-offset 6")
        origin.run("backup backup")
    nodes.run(f"restore {work}/origin/backup --replicas 3")
    nodes.produce("restored", ["after the restore"])


def write(nodes: Nodes, work: Path) -> Json:
    """Fills a new cluster and stops it. Returns what its clients have kept, such as passwords."""
    nodes.start()
    kept: Json = {}
    if nodes.full:
        nodes.run("cluster balance --pause")
        nodes.start([4])
        nodes.run("node remove 4")
        nodes.stop([4], signal.SIGKILL)
        restore_topic(nodes, work)
    kept |= basic_state.write(nodes)
    if nodes.full:
        kept |= full_state.write(nodes)
        nodes.run("backup backup")
    basic_state.cause_snapshots(nodes)
    nodes.produce("segments", ["after the snapshots"])
    if nodes.full:
        nodes.run("backup backup")
    # Node 3 is killed and falls behind, node 1 stops cleanly, and node 2 is killed last.
    nodes.stop([3], signal.SIGKILL)
    nodes.produce("plain", ["without node 3"], "--partition 1")
    basic_state.create(nodes, "late", replicas=2)
    nodes.produce("late", ["in a topic that node 3 does not know"])
    if nodes.full:
        full_state.leave_output_unsent(nodes)
        _producer = full_state.open_transaction(nodes)
    nodes.stop([1])
    nodes.stop([2], signal.SIGKILL)
    return kept


def read_again(nodes: Nodes, work: Path) -> Json:
    """Returns what the old program reads from a copy of the directories, and from the backup."""
    copy = work / "copy"
    shutil.copytree(nodes.home, copy, ignore=shutil.ignore_patterns("certs"))
    with Nodes(nodes.program, copy, nodes.full, HOST, PORT) as again:
        again.start(options=NO_COMPACTION if nodes.full else "")
        if not nodes.full:
            return {"contents": contents.read(again, contents.BASIC)}
        wait_for(lambda: contents.has_settled(again))
        expected = {"contents": contents.read(again, contents.EVERYTHING)}
    with Nodes(nodes.program, work / "restored") as restored:
        restored.start([1], NO_COMPACTION)
        restored.run(f"restore {copy}/backup")
        return expected | {"restored": contents.read_restored(restored)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("program", type=lambda path: str(Path(path).resolve()))
    parser.add_argument("--basic", action="store_true", help="the program has no feature levels")
    arguments = parser.parse_args()
    work = Path(tempfile.mkdtemp(prefix="old-data-"))
    print(f"working in {work}, which remains after a failure")
    with Nodes(arguments.program, work / "data", not arguments.basic, HOST, PORT) as nodes:
        kept = write(nodes, work)
    (nodes.home / "expected.json").write_text(json.dumps(read_again(nodes, work) | {"kept": kept}, indent=1))
    names = [name for name in ["1", "2", "3", "backup", "expected.json"] if (nodes.home / name).exists()]
    archive = Path(__file__).resolve().with_name(f"{arguments.commit}.tar.xz")
    options = [
        "--sparse",
        "--hole-detection=raw",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--use-compress-program=xz -9e",
    ]
    subprocess.run(["tar", "--create", *options, "--file", archive, *names], cwd=nodes.home, check=True)
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
