"""Tests the judgements of the harness that compares Duramen with other systems."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "benches/compare"))
import tables  # noqa: E402
from warmth import Round, is_warm  # noqa: E402


def test_jvm_is_warm_only_if_its_compiler_is_quiet_and_it_gets_no_faster():
    quiet, compiling = 0.01, 0.2
    assert is_warm([Round(compiling, 100), Round(quiet, 105), Round(quiet, 70)])
    assert not is_warm([Round(quiet, 100), Round(quiet, 100)])
    assert not is_warm([Round(quiet, 100), Round(compiling, 100), Round(quiet, 100)])
    assert not is_warm([Round(quiet, 100), Round(quiet, 100), Round(quiet, 120)])


def test_lead_is_the_median_of_pairs_and_losses_are_named():
    def run(system, repeat, rate, cpu):
        row = {"row": "a", "title": "replay", "bench": "consume", "nodes": 1, "server_rss_anon_mb": 9}
        return {**row, "system": system, "name": system, "repeat": repeat, "records_per_s": rate, "server_us": cpu}

    runs = [run("duramen-kafka", it, rate, 2) for it, rate in enumerate([100, 400, 300])]
    runs += [run("kafka", it, rate, 1) for it, rate in enumerate([50, 100, 600])]
    runs += [{**run("kafka", 3, 0, 0), "failed": "it was not warm"}]
    assert tables.row_lines(runs)[1] == "|  | kafka (1 of 4 runs failed) | 100 |  | 1.00 | 9.00 | 2.00 (0.50 to 4.00) |"
    assert tables.losses(runs) == ["- kafka has 2.00 times less CPU time: replay (one node)."]
