"""Tests the judgements of the harness that compares Duramen with other systems."""

import sys
from pathlib import Path
from types import SimpleNamespace

sys.path.append(str(Path(__file__).resolve().parents[2] / "benches/compare"))
import measure  # noqa: E402
import tables  # noqa: E402
from warmth import Round, is_warm  # noqa: E402


def test_jvm_is_warm_only_if_its_compiler_is_quiet_and_it_gets_no_faster():
    quiet, compiling = 0.01, 0.2
    assert is_warm([Round(compiling, 100), Round(quiet, 105), Round(quiet, 70)])
    assert not is_warm([Round(quiet, 100), Round(quiet, 100)])
    assert not is_warm([Round(quiet, 100), Round(compiling, 100), Round(quiet, 100)])
    assert not is_warm([Round(quiet, 100), Round(quiet, 100), Round(quiet, 120)])


def run(system, repeat, rate, cpu):
    row = {"row": "a", "title": "replay", "bench": "consume", "nodes": 1, "server_rss_anon_mb": 9}
    return {**row, "system": system, "name": system, "repeat": repeat, "records_per_s": rate, "server_us": cpu}


def test_lead_is_the_median_of_pairs_and_losses_are_named():
    runs = [run("duramen-kafka", it, rate, 2) for it, rate in enumerate([100, 400, 300])]
    runs += [run("kafka", it, rate, 1) for it, rate in enumerate([50, 100, 600])]
    runs += [{**run("kafka", 3, 0, 0), "failed": "it was not warm"}]
    assert tables.row_lines(runs)[1] == "|  | kafka (1 of 4 runs failed) | 100 |  | 1.00 | 9.00 | 2.00 (0.50 to 4.00) |"
    assert tables.losses(runs) == ["- Replay, one node, against kafka: Duramen needs 2.00 times its CPU time."]
    assert tables.not_compared(runs) == []


def test_peer_without_a_pair_of_runs_does_not_count_as_beaten():
    unknown = ["- Replay, one node, against kafka: unknown, because no pair of runs succeeded."]
    cold = {**run("kafka", 1, 0, 0), "failed": "it was not warm"}
    assert tables.not_compared([run("duramen-kafka", 1, 100, 1), cold]) == unknown
    assert tables.not_compared([run("duramen", 1, 100, 1), run("kafka", 1, 200, 1)]) == unknown


def test_failed_warm_up_counts_against_its_own_system(monkeypatch):
    def measure_once(row, system, clusters, args):
        if system == "kafka":
            raise RuntimeError("no heap")
        return {"records_per_s": 1}

    monkeypatch.setattr(measure, "measure", measure_once)
    args = SimpleNamespace(repeat=1, again=0, wait_quiet=0, warmup_kafka=10)
    monkeypatch.setattr(measure, "wait_for_quiet", lambda seconds: None)
    results = measure.measure_row("produce-r1", ["duramen-kafka", "kafka"], measure.Clusters(None, args), args)
    assert [it.get("failed") for it in results] == [None, "its warm-up has failed: no heap"]
