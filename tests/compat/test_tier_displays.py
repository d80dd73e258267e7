"""What the command, the JSON API and the metrics show of a tier in a directory."""

import json
import subprocess

import pytest
from http_api import Api
from secured import HOST, HTTP, PATIENCE, Servers, wait_for


@pytest.fixture
def servers(tmp_path):
    """Three nodes, and a tiered topic with one uploaded record."""
    (tmp_path / "tier").mkdir()
    with Servers(tmp_path, 3) as started:
        started.start(started.ids, mode="off", options=lambda _: "--tier tier --tier-interval 100ms")
        started.run("topic create history --partitions 1 --config remote.storage.enable=true", login="")
        output(started, "produce history", "first\n")
        wait_for(lambda: tier(started).get("tier_end_offset") == 1)
        yield started


def output(servers, line, stdin=""):
    return servers.spawn(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE).communicate(stdin, PATIENCE)[0]


def tier(servers):
    return next(iter(servers.json("topic describe history", login="")["tier"]["partitions"]), {})


def metric(servers, series):
    lines = [line for node in servers.ids for line in servers.page(node, "/metrics", tls=False)[1].splitlines()]
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"duramen_{series}"))


def api(servers):
    return Api(f"{HOST}:{servers.port(1, HTTP)}")


def has_findings(servers, *expected):
    """Whether doctor and the console both find exactly these problems of the tier."""
    reports = json.loads(output(servers, "doctor --json")), api(servers).get("/v1/problems")
    return all({it["check"] for it in report["findings"] if "tier" in it["check"]} == {*expected} for report in reports)


def test_outage_of_the_store_is_shown_until_it_ends(servers):
    uploaded = tier(servers)
    assert uploaded["tier_bytes"] > 0
    assert uploaded["pending_age_ms"] is None
    wait_for(lambda: api(servers).get("/v1/topics/history")["tier"]["partitions"] == [tier(servers)])
    wait_for(lambda: metric(servers, "tier_bytes") == uploaded["tier_bytes"])
    assert metric(servers, 'store_bytes_total{operation="put"}') >= uploaded["tier_bytes"]

    (servers.home / "tier").rename(servers.home / "unmounted")
    output(servers, "produce history", "second\n")
    wait_for(lambda: metric(servers, "tier_partitions_stalled") == 1 and tier(servers).get("last_error"))
    assert tier(servers)["pending_age_ms"] > 0
    assert metric(servers, "store_errors_total") > 0
    assert "partition 0: " in output(servers, "topic describe history")
    wait_for(lambda: has_findings(servers, "tier-stalled", "tier-store"))

    (servers.home / "unmounted").rename(servers.home / "tier")
    wait_for(lambda: tier(servers).get("tier_end_offset") == 2 and has_findings(servers))


def test_no_catalog_is_written_into_an_empty_mount_point(servers):
    mount = servers.home / "tier"
    wait_for(lambda: metric(servers, "tier_catalog_timestamp_seconds") > 0)

    def wait_for_failures():
        before = metric(servers, "tier_catalog_failures_total")
        wait_for(lambda: metric(servers, "tier_catalog_failures_total") >= before + 2 or any(mount.glob("*/catalog")))

    mount.rename(servers.home / "unmounted")
    wait_for_failures()
    mount.mkdir()
    wait_for_failures()
    assert not any(mount.glob("*/catalog"))
    output(servers, "produce history", "second\n")
    wait_for(lambda: "check --tier and its mount" in (tier(servers).get("last_error") or ""))


def test_only_tiered_topics_show_a_tier_and_need_a_store(servers):
    assert "tier" not in api(servers).post("/v1/topics", {"name": "plain"})
    assert "tier" not in servers.json("topic describe plain", login="")
    assert "IN TIER" not in output(servers, "topic describe plain")
    assert "IN TIER" in output(servers, "topic describe history")
    servers.stop([3])
    servers.start([3], mode="off")
    wait_for(lambda: "tier-missing" in output(servers, "doctor --json"))
