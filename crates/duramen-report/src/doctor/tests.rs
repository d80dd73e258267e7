//! Tests the findings for constructed answers.

use super::*;
use crate::tier::{CatalogReport, PartitionTierJson};

/// Returns four healthy nodes. The first three have the replicas and the votes, and node 1 leads.
fn healthy(partitions: u32) -> Vec<SurveyedNode> {
    let listed = |id| NodeJson {
        node: id,
        alive: true,
        metadata_voter: id <= 3,
        replicas: 100,
        level: Some(4),
        clock_ahead_ms: Some(0),
        ..Default::default()
    };
    let nodes = (1..=4).map(listed).collect();
    let view = ClusterJson { nodes, level: 4, controller: Some(1), ..Default::default() };
    let node = |id| {
        let in_sync = if id == 1 { vec![1, 2, 3] } else { Vec::new() };
        let first = PartitionReport { replicas: vec![1, 2, 3], in_sync, ..Default::default() };
        let partitions = (0..partitions).map(|id| PartitionReport { id, ..first.clone() });
        let report = Some(NodeReport {
            topics: vec![("t".into(), partitions.collect())],
            has_metadata_leader: true,
            disk_free_bytes: Some(800),
            disk_reserve_bytes: 100,
            disk_growth_bytes_per_day: 100,
            sync_p99_us: Some(100_000),
            replicas_max: 125,
            certificate_expires_in_ms: Some(14 * 86_400_000),
            ..Default::default()
        });
        SurveyedNode { listed: listed(id), view: Some(view.clone()), report, ..Default::default() }
    };
    (1..=4).map(node).collect()
}

fn silence(node: &mut SurveyedNode) {
    (node.view, node.report, node.error) = (None, None, Some("refused".into()));
}

fn stop(node: &mut SurveyedNode) {
    silence(node);
    (node.listed.alive, node.listed.level) = (false, None);
}

fn names(findings: &Findings) -> String {
    crate::numbers::list(findings.0.keys().map(|check| check.name))
}

fn found(change: impl FnOnce(&mut [SurveyedNode])) -> String {
    let mut nodes = healthy(1);
    change(&mut nodes);
    names(&diagnose(&nodes, &[], &[]))
}

fn reported(change: impl FnOnce(&mut NodeReport)) -> String {
    found(|nodes| change(nodes[0].report.as_mut().unwrap()))
}

fn viewed(change: impl Fn(&mut ClusterJson)) -> String {
    found(|nodes| nodes.iter_mut().flat_map(|node| &mut node.view).for_each(change))
}

#[test]
fn each_problem_of_a_node_has_one_finding() {
    assert_eq!(reported(|_| ()), "");
    assert_eq!(reported(|it| it.disk_free_bytes = Some(99)), "disk-full");
    assert_eq!(reported(|it| it.disk_growth_bytes_per_day = 101), "disk-low");
    let small =
        |it: &mut NodeReport| (it.disk_reserve_bytes, it.disk_growth_bytes_per_day) = (201, 0);
    assert_eq!(reported(small), "disk-low");
    assert_eq!(reported(|it| it.sync_p99_us = Some(101_000)), "disk-slow");
    assert_eq!(reported(|it| it.unsuitable_file_system = Some("NFS".into())), "file-system");
    assert_eq!(reported(|it| it.replicas_max = 120), "file-limit");
    assert_eq!(reported(|it| it.certificate_expires_in_ms = Some(1)), "certificate");
    assert_eq!(reported(|it| it.certificate_expires_in_ms = Some(-1)), "certificate");
    assert_eq!(reported(|it| it.unreachable_nodes = vec![2]), "unreachable");
    assert_eq!(reported(|it| it.balance_paused = true), "balance-paused");
    assert_eq!(reported(|it| it.has_hidden_topics = true), "not-checked");
    assert_eq!(reported(|it| it.topics[0].1[0].problem = "bad".into()), "replica-out");
}

#[test]
fn slow_links_are_reported_if_a_second_look_confirms_them() {
    let mut slow = healthy(1);
    slow[1].report.as_mut().unwrap().has_slow_links = true;
    assert!(needs_second_look(&slow));
    assert_eq!(names(&diagnose(&slow, &slow, &[])), "links-slow");
    assert_eq!(names(&diagnose(&slow, &healthy(1), &[])), "");
    assert_eq!(names(&diagnose(&healthy(1), &slow, &[])), "");
    slow[1].view.as_mut().unwrap().nodes[1].sickness = Some("its network is slow".into());
    assert_eq!(names(&diagnose(&slow, &slow, &[])), "node-sick");
}

#[test]
fn differences_between_nodes_are_found() {
    assert_eq!(viewed(|it| it.nodes[1].alive = false), "unreachable");
    assert_eq!(viewed(|it| it.nodes[1].sickness = Some("its disk hangs".into())), "node-sick");
    assert_eq!(viewed(|it| it.nodes[1].clock_ahead_ms = Some(-6_000)), "clock");
    assert_eq!(viewed(|it| it.nodes.iter_mut().for_each(|it| it.clock_ahead_ms = None)), "clock");
    assert_eq!(viewed(|it| it.level = 3), "not-finalized");
    assert_eq!(found(|nodes| nodes[1].listed.version = "2".into()), "mixed-versions");
    assert_eq!(found(|nodes| nodes[1].listed.level = Some(5)), "mixed-versions");
}

#[test]
fn urgency_depends_on_the_remaining_majority() {
    let led = |in_sync, replicas| {
        reported(|report| {
            let partition = &mut report.topics[0].1[0];
            partition.in_sync = (1..=in_sync).collect();
            partition.replicas = (1..=replicas).collect();
        })
    };
    assert_eq!([led(0, 3), led(1, 3), led(2, 4)], ["partition-stopped"; 3]);
    assert_eq!([led(2, 3), led(4, 5), led(2, 2)], ["at-risk", "replica-behind", "few-replicas"]);
    assert_eq!(found(|nodes| stop(&mut nodes[3])), "node-down");
    let lost = found(|nodes| nodes[1..3].iter_mut().for_each(stop));
    assert_eq!(lost, "metadata-stopped,partition-stopped,node-down");
    let leaderless = found(|nodes| {
        nodes
            .iter_mut()
            .flat_map(|it| &mut it.report)
            .for_each(|it| it.has_metadata_leader = false);
    });
    assert_eq!(leaderless, "metadata-stopped");
}

#[test]
fn running_nodes_that_cannot_join_do_not_hide_a_lost_majority() {
    let joining = |has_metadata_leader| {
        found(|nodes| {
            nodes[1..].iter_mut().for_each(silence);
            nodes[0].report.as_mut().unwrap().has_metadata_leader = has_metadata_leader;
        })
    };
    assert_eq!([true, false].map(joining), ["unreachable", "metadata-stopped,unreachable"]);
    assert_eq!(found(|nodes| nodes.iter_mut().for_each(silence)), "unreachable");
}

#[test]
fn old_leader_and_brief_lag_need_no_attention() {
    let (mut nodes, groups) = (healthy(1), []);
    nodes[0].report.as_mut().unwrap().topics[0].1[0].in_sync.pop();
    assert_eq!(names(&diagnose(&nodes, &healthy(1), &groups)), "");
    nodes[0].report = None;
    let findings = diagnose(&nodes, &[], &groups);
    assert_eq!((names(&findings).as_str(), findings.needs_attention()), ("not-checked", false));
}

#[test]
fn rack_with_a_majority_is_a_warning_only_if_it_is_avoidable() {
    let placed = |racks: &str| {
        found(|nodes| {
            nodes.iter_mut().zip(racks.chars()).for_each(|(it, rack)| it.listed.rack.push(rack))
        })
    };
    assert_eq!(
        ["abca", "aaaa", "aabb", "aabc"].map(placed),
        ["", "", "two-racks", "rack-majority"]
    );
}

#[test]
fn thousands_of_partitions_give_a_short_report() {
    let mut nodes = healthy(5_000);
    stop(&mut nodes[2]);
    let text = diagnose(&nodes, &[], &[]).text(5);
    assert!(text.lines().count() < 20 && text.contains("and 4,996 more"), "{text}");
}

#[test]
fn dead_nodes_and_topics_of_users_come_first() {
    let mut nodes = healthy(10);
    for report in nodes.iter_mut().flat_map(|node| &mut node.report) {
        let partitions = report.topics[0].1.clone();
        report.topics.push(("__duramen_groups".into(), partitions));
    }
    stop(&mut nodes[2]);
    let findings = diagnose(&nodes, &[], &[]);
    assert_eq!(names(&findings), "node-down,at-risk");
    let text = findings.text(5);
    assert!(text.contains("t/0") && !text.contains("__duramen"), "{text}");
}

#[test]
fn only_groups_with_members_can_be_stuck() {
    let group = |phase: &str, code: &str| {
        let reasons = vec![ReasonJson { code: code.into(), text: String::new() }];
        let group =
            GroupJson { phase: phase.into(), reasons, lag_records: 1, ..Default::default() };
        names(&diagnose(&healthy(1), &[], &[group.into()]))
    };
    assert_eq!(group("stable", "reading"), "");
    assert_eq!(group("stable", "stalled"), "group-stuck");
    assert_eq!(group("empty", "below-log-start"), "group-idle");
}

#[test]
fn dead_letter_settings_without_a_working_owner_are_listed_once() {
    let mut nodes = healthy(1);
    let setting = |refusal: Option<&str>| DeadLetterReport {
        queue: "jobs".into(),
        setting: "dead.letters=failed".into(),
        refusal: refusal.map(str::to_owned),
    };
    for report in nodes[1..3].iter_mut().flat_map(|node| &mut node.report) {
        report.dead_letter_settings = vec![setting(None), setting(Some("no permission"))];
    }
    let findings = diagnose(&nodes, &[], &[]);
    let lines = |check| Vec::from_iter(findings.0[&check].iter().map(|it| it.1.as_str()));
    assert_eq!(lines(checks::DEAD_LETTER_OWNER), ["jobs: dead.letters=failed"]);
    assert_eq!(lines(checks::DEAD_LETTERS_HELD), ["jobs: dead.letters=failed: no permission"]);
}

#[test]
fn each_problem_of_a_tier_has_one_finding() {
    let tiered = |has_store, paused, stalled| {
        let partitions = vec![PartitionTierJson { paused, stalled, ..Default::default() }];
        let tier =
            TierReport { has_store, disk_full_in_ms: Some(1), partitions, ..Default::default() };
        reported(|it| it.tier = Some(tier))
    };
    assert_eq!(tiered(true, false, false), "");
    assert_eq!(tiered(false, false, false), "tier-missing");
    assert_eq!(tiered(true, true, false), "tier-paused");
    assert_eq!(tiered(true, true, true), "tier-stalled");
}

#[test]
fn failing_old_and_stale_catalogs_are_found() {
    let found = |last_error, overdue, stale_partitions| {
        let catalog = Some(CatalogReport { age_ms: None, overdue, last_error, stale_partitions });
        reported(|it| it.tier = Some(TierReport { has_store: true, catalog, ..Default::default() }))
    };
    assert_eq!(found(None, false, 0), "");
    assert_eq!(found(Some("denied".into()), false, 0), "catalog-behind");
    assert_eq!(found(None, true, 0), "catalog-behind");
    assert_eq!(found(None, false, 2), "catalog-stale");
}
