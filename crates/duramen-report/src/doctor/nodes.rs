//! Checks the nodes: connections, clocks, versions, disks, files and certificates.

use std::collections::BTreeSet;

use indicatif::DecimalBytes;

use super::findings::{Findings, Subject};
use super::{NodeReport, SurveyedNode, checks};
use crate::numbers::count;
use crate::objects::NodeJson;

/// A disk with less free space than this many reserves is about to reject records.
const LOW_DISK_RESERVES: u64 = 4;
/// Enough time to enlarge a disk.
const LOW_DISK_DAYS: u64 = 7;
/// Even a healthy spinning disk syncs faster.
const SLOW_SYNC_MS: u64 = 100;
/// Automatic renewal usually starts 30 days before the end, so by now it has failed.
const CERTIFICATE_DAYS: i64 = 14;
/// Beyond this difference, a node considers its clock wrong.
const CLOCK_MS: u64 = 5_000;

pub(super) fn check(nodes: &[SurveyedNode], findings: &mut Findings) {
    // Without a majority, the remaining nodes step aside, but nothing is wrong with them.
    let has_majority = 2 * nodes.iter().filter(|node| node.is_down()).count() < nodes.len();
    for node in nodes {
        let NodeJson { node: id, grpc: address, .. } = &node.listed;
        match (&node.error, &node.report) {
            (Some(error), _) if node.is_down() => {
                findings.add_for(
                    checks::NODE_DOWN,
                    Subject::node(*id),
                    format!("node {id} at {address}: {error}"),
                );
            }
            (Some(error), _) => {
                findings.add_for(
                    checks::UNREACHABLE,
                    Subject::node(*id),
                    format!("node {id} at {address}: {error}"),
                );
            }
            (None, None) => {
                findings.add_for(
                    checks::NOT_CHECKED,
                    Subject::node(*id),
                    format!("node {id} is too old to report"),
                );
            }
            (None, Some(report)) => {
                check_disk(*id, report, findings);
                check_process(node, report, findings);
            }
        }
        if has_majority
            && let Some(cause) = nodes.iter().find_map(|by| seen(by, *id)?.sickness.as_ref())
        {
            findings.add_for(checks::NODE_SICK, Subject::node(*id), format!("node {id}: {cause}"));
        }
        check_connections(node, nodes, findings);
    }
    check_clocks(nodes, findings);
    check_versions(nodes, findings);
    let reports = || nodes.iter().flat_map(|node| &node.report);
    if reports().any(|report| report.balance_paused) {
        findings.add(checks::BALANCE_PAUSED, "new nodes stay empty, and load may become uneven");
    }
    if reports().any(|report| report.has_hidden_topics) {
        findings.add(checks::NOT_CHECKED, "you lack the permission to describe some topics");
    }
}

/// Reports the nodes that had slow links in both surveys, unless they are reported as sick.
/// If all links are slow, no node steps aside, because no other node would do better.
pub(super) fn check_links(
    nodes: &[SurveyedNode],
    earlier: &[SurveyedNode],
    findings: &mut Findings,
) {
    let is_slow = |node: &SurveyedNode| node.report.as_ref().is_some_and(|it| it.has_slow_links);
    for node in nodes {
        let id = node.listed.node;
        let was_fast = earlier.iter().any(|it| it.listed.node == id && !is_slow(it));
        let is_sick = seen(node, id).is_some_and(|it| it.sickness.is_some());
        if is_slow(node) && !was_fast && !is_sick {
            findings.add_for(checks::LINKS_SLOW, Subject::node(id), format!("node {id}"));
        }
    }
}

fn check_disk(id: u64, report: &NodeReport, findings: &mut Findings) {
    if let Some(free) = report.disk_free_bytes {
        let reserve = report.disk_reserve_bytes;
        let days = free.saturating_sub(reserve).checked_div(report.disk_growth_bytes_per_day);
        let text = format!("node {id}: {} free", DecimalBytes(free));
        if free < reserve {
            findings.add_for(checks::DISK_FULL, Subject::node(id), text);
        } else if let Some(days @ ..LOW_DISK_DAYS) = days {
            findings.add_for(
                checks::DISK_LOW,
                Subject::node(id),
                format!("{text}, full within {}", count(days + 1, "day")),
            );
        } else if free / LOW_DISK_RESERVES < reserve {
            findings.add_for(checks::DISK_LOW, Subject::node(id), text);
        }
    }
    if let Some(ms) = report.sync_p99_us.map(|us| us / 1_000).filter(|ms| *ms > SLOW_SYNC_MS) {
        findings.add_for(
            checks::DISK_SLOW,
            Subject::node(id),
            format!("node {id}: the p99 of fsync is {ms} ms"),
        );
    }
    if let Some(name) = &report.unsuitable_file_system {
        findings.add_for(checks::FILE_SYSTEM, Subject::node(id), format!("node {id}: {name}"));
    }
}

fn check_process(node: &SurveyedNode, report: &NodeReport, findings: &mut Findings) {
    let (id, replicas, most) =
        (node.listed.node, u64::from(node.listed.replicas), report.replicas_max);
    if replicas > most - most / 5 {
        let text = format!("node {id} has {replicas} replicas and files for {most}");
        findings.add_for(checks::FILE_LIMIT, Subject::node(id), text);
    }
    let end = match report.certificate_expires_in_ms.map(|ms| ms.div_euclid(86_400_000)) {
        Some(..0) => "expired".to_owned(),
        Some(days @ 0..CERTIFICATE_DAYS) => {
            format!("within {}", count(days.unsigned_abs() + 1, "day"))
        }
        _ => return,
    };
    findings.add_for(checks::CERTIFICATE, Subject::node(id), format!("node {id}: {end}"));
}

/// Reports the running nodes that `from` cannot reach.
fn check_connections(from: &SurveyedNode, nodes: &[SurveyedNode], findings: &mut Findings) {
    for to in nodes.iter().filter(|to| !to.is_down()) {
        let peer = seen(from, to.listed.node).filter(|it| !it.alive).map(|it| it.peer.as_str());
        let failed =
            from.report.as_ref().filter(|it| it.unreachable_nodes.contains(&to.listed.node));
        for address in peer.into_iter().chain(failed.map(|_| "its address for clients")) {
            let text = format!(
                "node {} cannot reach node {} at {address}",
                from.listed.node, to.listed.node
            );
            findings.add_for(checks::UNREACHABLE, Subject::node(to.listed.node), text);
        }
    }
}

fn seen(by: &SurveyedNode, id: u64) -> Option<&NodeJson> {
    by.view.as_ref()?.nodes.iter().find(|it| it.node == id)
}

fn check_clocks(nodes: &[SurveyedNode], findings: &mut Findings) {
    let ahead = |id| nodes.iter().find_map(|by| seen(by, id)?.clock_ahead_ms);
    for id in nodes.iter().map(|node| node.listed.node) {
        if let Some(ms) = ahead(id).filter(|ms| ms.unsigned_abs() > CLOCK_MS) {
            findings.add_for(
                checks::CLOCK,
                Subject::node(id),
                format!("node {id}: {:+} s", ms / 1_000),
            );
        }
    }
    let connected = nodes.iter().filter(|node| node.view.is_some() && node.listed.alive).count();
    if connected > nodes.len() / 2 && nodes.iter().all(|node| ahead(node.listed.node).is_none()) {
        findings.add(checks::CLOCK, "no majority of the nodes has the same time");
    }
}

fn check_versions(nodes: &[SurveyedNode], findings: &mut Findings) {
    let versions: BTreeSet<_> = nodes.iter().map(|node| &node.listed.version).collect();
    let levels: BTreeSet<_> = nodes.iter().map(|node| node.listed.level).collect();
    let level = nodes.iter().flat_map(|node| &node.view).map(|view| view.level).max();
    if versions.len() > 1 || levels.iter().flatten().count() > 1 {
        for SurveyedNode { listed, .. } in nodes {
            let id = listed.node;
            let level = listed.level.map(|it| format!(", feature level {it}")).unwrap_or_default();
            findings.add_for(
                checks::MIXED_VERSIONS,
                Subject::node(id),
                format!("node {id}: {}{level}", listed.version),
            );
        }
    } else if let (Some(Some(supported)), Some(level)) = (levels.first(), level)
        && *supported > level
    {
        let text = format!("the feature level is {level}, and all nodes support {supported}");
        findings.add(checks::NOT_FINALIZED, text);
    }
}
