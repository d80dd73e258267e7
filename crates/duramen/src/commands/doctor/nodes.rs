//! Checks the nodes: connections, clocks, versions, disks, files and certificates.

use std::collections::BTreeSet;

use duramen_proto::v1;
use indicatif::HumanBytes;

use super::checks;
use super::findings::Findings;
use crate::numbers::count;
use crate::survey::SurveyedNode;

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
    for node in nodes {
        let SurveyedNode { id, address, .. } = node;
        match (&node.error, &node.report) {
            (Some(error), _) if node.is_down() => {
                findings.add(checks::NODE_DOWN, format!("node {id} at {address}: {error}"));
            }
            (Some(error), _) => {
                findings.add(checks::UNREACHABLE, format!("node {id} at {address}: {error}"));
            }
            (None, None) => {
                findings.add(checks::NOT_CHECKED, format!("node {id} is too old to report"));
            }
            (None, Some(report)) => {
                check_disk(*id, report, findings);
                check_process(node, report, findings);
            }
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

fn check_disk(id: u64, report: &v1::DescribeNodeResponse, findings: &mut Findings) {
    if let Some(free) = report.disk_free_bytes {
        let reserve = report.disk_reserve_bytes;
        let days = free.saturating_sub(reserve).checked_div(report.disk_growth_bytes_per_day);
        let text = format!("node {id}: {} free", HumanBytes(free));
        if free < reserve {
            findings.add(checks::DISK_FULL, text);
        } else if let Some(days @ ..LOW_DISK_DAYS) = days {
            findings
                .add(checks::DISK_LOW, format!("{text}, full within {}", count(days + 1, "day")));
        } else if free / LOW_DISK_RESERVES < reserve {
            findings.add(checks::DISK_LOW, text);
        }
    }
    if let Some(ms) = report.sync_p99_us.map(|us| us / 1_000).filter(|ms| *ms > SLOW_SYNC_MS) {
        findings.add(checks::DISK_SLOW, format!("node {id}: the p99 of fsync is {ms} ms"));
    }
    if let Some(name) = &report.unsuitable_file_system {
        findings.add(checks::FILE_SYSTEM, format!("node {id}: {name}"));
    }
}

fn check_process(node: &SurveyedNode, report: &v1::DescribeNodeResponse, findings: &mut Findings) {
    let (id, replicas, most) = (node.id, u64::from(node.listed.replicas), report.replicas_max);
    if replicas > most - most / 5 {
        let text = format!("node {id} has {replicas} replicas and files for {most}");
        findings.add(checks::FILE_LIMIT, text);
    }
    let end = match report.certificate_expires_in_ms.map(|ms| ms.div_euclid(86_400_000)) {
        Some(..0) => "expired".to_owned(),
        Some(days @ 0..CERTIFICATE_DAYS) => {
            format!("within {}", count(days.unsigned_abs() + 1, "day"))
        }
        _ => return,
    };
    findings.add(checks::CERTIFICATE, format!("node {id}: {end}"));
}

/// Reports the running nodes that `from` cannot reach.
fn check_connections(from: &SurveyedNode, nodes: &[SurveyedNode], findings: &mut Findings) {
    for to in nodes.iter().filter(|to| !to.is_down()) {
        let peer = seen(from, to.id).filter(|it| !it.alive).map(|it| it.peer_address.as_str());
        let failed = from.report.as_ref().filter(|it| it.unreachable_nodes.contains(&to.id));
        for address in peer.into_iter().chain(failed.map(|_| "its address for clients")) {
            let text = format!("node {} cannot reach node {} at {address}", from.id, to.id);
            findings.add(checks::UNREACHABLE, text);
        }
    }
}

fn seen(by: &SurveyedNode, id: u64) -> Option<&v1::ClusterNode> {
    by.view.as_ref()?.nodes.iter().find(|it| it.node.as_ref().is_some_and(|node| node.id == id))
}

fn check_clocks(nodes: &[SurveyedNode], findings: &mut Findings) {
    let ahead = |id| nodes.iter().find_map(|by| seen(by, id)?.clock_ahead_ms);
    for id in nodes.iter().map(|node| node.id) {
        if let Some(ms) = ahead(id).filter(|ms| ms.unsigned_abs() > CLOCK_MS) {
            findings.add(checks::CLOCK, format!("node {id}: {:+} s", ms / 1_000));
        }
    }
    let connected = nodes.iter().filter(|node| node.view.is_some() && node.listed.alive).count();
    if connected > nodes.len() / 2 && nodes.iter().all(|node| ahead(node.id).is_none()) {
        findings.add(checks::CLOCK, "no majority of the nodes has the same time");
    }
}

fn check_versions(nodes: &[SurveyedNode], findings: &mut Findings) {
    let versions: BTreeSet<_> = nodes.iter().map(|node| &node.listed.version).collect();
    let levels: BTreeSet<_> = nodes.iter().map(|node| node.listed.level).collect();
    let level = nodes.iter().flat_map(|node| &node.view).map(|view| view.level).max();
    if versions.len() > 1 || levels.iter().flatten().count() > 1 {
        for SurveyedNode { id, listed, .. } in nodes {
            let level = listed.level.map(|it| format!(", feature level {it}")).unwrap_or_default();
            findings.add(checks::MIXED_VERSIONS, format!("node {id}: {}{level}", listed.version));
        }
    } else if let (Some(Some(supported)), Some(level)) = (levels.first(), level)
        && *supported > level
    {
        let text = format!("the feature level is {level}, and all nodes support {supported}");
        findings.add(checks::NOT_FINALIZED, text);
    }
}
