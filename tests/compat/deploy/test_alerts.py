"""Checks when alerts fire. test_compose.py checks that a node has their series."""

import pytest
import yaml
from shell import DEPLOY, run


@pytest.mark.parametrize(
    "case",
    [
        ("DuramenPartitionsUnderReplicated", "partitions_under_replicated", 0, 10),
        ("DuramenTierStalled", "tier_partitions_stalled", 0, 5),
        ("DuramenTierStoreFailing", "tier_store_failing", 0, 2),
        ("DuramenCatalogsFailing", "tier_catalog_failing", 0, 15),
        ("DuramenCatalogOld", "tier_catalog_overdue", 0, 5),
        ("DuramenCatalogStale", "tier_catalog_stale_partitions", 0, 15),
        ("DuramenPeersDown", "peers_down", 0, 5),
        ("DuramenManyConnections", "connections", 80, 5),
        ("DuramenMemoryAlmostFull", "memory_bytes", 90, 5),
    ],
    ids=lambda case: case[0],
)
def test_alert_fires_above_its_threshold_after_its_delay(tmp_path, case):
    alert, metric, threshold, minutes = case
    series = [
        {"series": f'duramen_{name}{{instance="{node}"}}', "values": f"{value}+0x20"}
        for node, measured in [("good", threshold), ("bad", threshold + 1)]
        for name, value in [(metric, measured), ("connections_max", 100), ("memory_limit_bytes", 100)]
    ]
    firing = 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
    expected = {minutes - 1: [], minutes: [{"labels": f'{{alertname="{alert}",instance="bad"}}', "value": 1}]}
    checks = [{"expr": firing, "eval_time": f"{at}m", "exp_samples": samples} for at, samples in expected.items()]
    check(tmp_path, series, checks)


def test_one_damaged_object_fires_an_alert(tmp_path):
    series = [{"series": "duramen_store_damaged_reads_total", "values": "0 0 0 1 1"}]
    expected = {2: [], 4: [{"labels": "{}", "value": 1}]}
    firing = 'count(ALERTS{alertstate="firing",alertname="DuramenTierDamaged"})'
    check(tmp_path, series, [{"expr": firing, "eval_time": f"{at}m", "exp_samples": samples} for at, samples in expected.items()])


def test_repeated_failures_of_reads_fire_an_alert(tmp_path):
    series = [{"series": "duramen_tier_read_failures_total", "values": "0 0 1 1 9"}]
    expected = {3: [], 4: [{"labels": "{}", "value": 1}]}
    firing = 'count(ALERTS{alertstate="firing",alertname="DuramenTierReadsFailing"})'
    check(tmp_path, series, [{"expr": firing, "eval_time": f"{at}m", "exp_samples": it} for at, it in expected.items()])


def test_backlog_that_no_worker_takes_fires_an_alert(tmp_path):
    ages = {"abandoned": "0+60x30", "served": "5+0x30"}
    series = [{"series": f'duramen_queue_oldest_seconds{{queue="{queue}"}}', "values": values} for queue, values in ages.items()]
    expected = {20: [], 21: [{"labels": '{queue="abandoned"}', "value": 1}]}
    firing = 'count by (queue) (ALERTS{alertstate="firing"})'
    check(tmp_path, series, [{"expr": firing, "eval_time": f"{at}m", "exp_samples": it} for at, it in expected.items()])


def check(tmp_path, series, checks):
    tests = [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]
    (tmp_path / "test.yml").write_text(yaml.dump({"rule_files": [str(DEPLOY / "monitoring/alerts.yml")], "tests": tests}))
    run("promtool test rules test.yml", cwd=tmp_path)
