"""Writes the archive of a released version for test_old_data.py.

Build `duramen` at that commit. Then run, in tests/compat with the packages of requirements.txt:

    python -m old_data.generate 9ec187b5 PROGRAM --level 13
    python -m old_data.generate c73e512 PROGRAM --level 6
    python -m old_data.generate 2d001e1 PROGRAM --level 0

The archive has the data directories 1, 2 and 3, a backup from level 6, a tier from level 13, and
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

from . import basic_state, contents, full_state, later_state, tiered_state
from .contents import Json
from .nodes import ADMIN, Nodes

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


def write(nodes: Nodes, work: Path, has_tier: bool) -> Json:
    """Fills a new cluster and stops it. Returns what its clients have kept, such as passwords."""
    if has_tier:
        (nodes.home / "tier").mkdir()
    nodes.start(options=f"{tiered_state.BUSY_TIER} --push-hosts {later_state.PUSH_HOST}" if has_tier else "")
    kept: Json = {}
    if nodes.full:
        nodes.run("cluster balance --pause")
        nodes.start([4])
        nodes.run("node remove 4")
        nodes.stop([4], signal.SIGKILL)
        restore_topic(nodes, work)
    if has_tier:
        tiered_state.write(nodes)
    kept |= basic_state.write(nodes)
    if nodes.full:
        kept |= full_state.write(nodes)
        if has_tier:
            kept |= later_state.write(nodes)
        full_state.remove_limits_by_time(nodes)
        nodes.run("backup backup")
    basic_state.cause_snapshots(nodes)
    nodes.produce("segments", ["after the snapshots"])
    if has_tier:
        nodes.run(f"backup backup --security {ADMIN}")
        tiered_state.await_catalog(nodes)
    elif nodes.full:
        nodes.run("backup backup")
    # Node 3 is killed and falls behind, node 1 stops cleanly, and node 2 is killed last.
    nodes.stop([3], signal.SIGKILL)
    nodes.produce("plain", ["without node 3"], "--partition 1")
    basic_state.create(nodes, "late", replicas=2)
    nodes.produce("late", ["in a topic that node 3 does not know"])
    if nodes.full:
        full_state.leave_output_unsent(nodes)
        _producer = full_state.open_transaction(nodes)
    if has_tier:
        later_state.fill_journal(nodes)
    nodes.stop([1])
    nodes.stop([2], signal.SIGKILL)
    return kept


def read_again(nodes: Nodes, work: Path, has_tier: bool) -> Json:
    """Returns what the old program reads from copies of the directories, the backup and the tier."""
    options = f"{NO_COMPACTION} {tiered_state.TIER}" if has_tier else NO_COMPACTION
    further = [later_state.later_entities] if has_tier else []
    copy = work / "copy"
    shutil.copytree(nodes.home, copy, ignore=shutil.ignore_patterns("certs"))
    with Nodes(nodes.program, copy, nodes.full, HOST, PORT) as again:
        again.start(options=options if nodes.full else "")
        if not nodes.full:
            return {"contents": contents.read(again, contents.BASIC)}
        wait_for(lambda: contents.has_settled(again))
        expected = {"contents": contents.read(again, contents.EVERYTHING + further)}
    sources = {"restored": f"{copy}/backup"} | ({"adopted": "tier"} if has_tier else {})
    for name, source in sources.items():
        with Nodes(nodes.program, work / name) as restored:
            if has_tier:
                shutil.copytree(nodes.home / "tier", restored.home / "tier")
            restored.start([1], options)
            restored.run(f"restore {source}")
            expected[name] = contents.read_restored(restored, *further)
    return expected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("program", type=lambda path: str(Path(path).resolve()))
    parser.add_argument("--level", type=int, required=True, help="the newest feature level of the program")
    arguments = parser.parse_args()
    has_tier = arguments.level >= 13
    work = Path(tempfile.mkdtemp(prefix="old-data-"))
    print(f"working in {work}, which remains after a failure")
    with Nodes(arguments.program, work / "data", arguments.level > 0, HOST, PORT) as nodes:
        kept = write(nodes, work, has_tier)
    (nodes.home / "expected.json").write_text(json.dumps(read_again(nodes, work, has_tier) | {"kept": kept}, indent=1))
    names = [name for name in ["1", "2", "3", "backup", "tier", "expected.json"] if (nodes.home / name).exists()]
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
