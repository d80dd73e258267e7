"""Compares Duramen's answers with the recorded ones of Kafka."""

import json
import subprocess
from pathlib import Path

import pytest
from conftest import Cluster
from secured import PROGRAM

from differential.answers import differences, play
from differential.scenes import SCENES, recording

HERE = Path(__file__).resolve().parent
KNOWN = [line for line in (HERE / "differences.txt").read_text().splitlines() if line and not line.startswith("#")]


@pytest.fixture(scope="module")
def addresses():
    cluster = Cluster(3)
    subprocess.run([PROGRAM, "cluster", "balance", "--pause", "--servers", cluster.grpc], check=True)
    yield {node: it["kafka"] for node, it in cluster.nodes.items()}
    cluster.stop()


@pytest.mark.parametrize("scene", SCENES)
def test_answers_differ_only_as_listed(addresses, scene):
    kafka, duramen = json.loads(recording(SCENES[scene]).read_text()), play(SCENES[scene], addresses)
    assert list(kafka) == list(duramen), "record the scene again"
    found = {f"{case} | {line}" for case in kafka for line in differences(kafka[case], duramen[case])}
    known = {line for line in KNOWN if line.startswith(f"{scene}: ")}
    assert found == known, "\n".join(["new:", *sorted(found - known), "gone:", *sorted(known - found)])


def test_manual_explains_each_listed_difference():
    manual = " ".join((HERE.parents[2] / "docs/use/kafka.md").read_text().split())
    assert KNOWN[0].startswith("> ")
    for line in KNOWN:
        assert line[2:] in manual if line.startswith("> ") else line.split(":")[0] in SCENES, line
