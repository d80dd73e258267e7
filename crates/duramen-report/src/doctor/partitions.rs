//! Checks the majorities of the partitions and of the metadata group.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::{Findings, Subject};
use super::{SurveyedNode, checks};
use crate::numbers::list;

/// A partition according to all reports. The numbers are node ids.
struct Partition<'a> {
    replicas: &'a [u64],
    /// Empty if no node has reported that it is the leader.
    in_sync: &'a [u64],
}

pub(super) fn check(nodes: &[SurveyedNode], earlier: &[SurveyedNode], findings: &mut Findings) {
    let racks = Racks::of(nodes);
    if racks.0.len() == 2 {
        findings.add(checks::TWO_RACKS, list(racks.0.keys()));
    }
    check_metadata(nodes, &racks, findings);
    for node in nodes {
        for (topic, report) in node.partitions().filter(|(_, it)| !it.problem.is_empty()) {
            let text =
                format!("{topic}/{} on node {}: {}", report.id, node.listed.node, report.problem);
            findings.add_for(checks::REPLICA_OUT, Subject::topic(topic, Some(report.id)), text);
        }
    }
    let running: BTreeMap<_, _> =
        nodes.iter().filter(|node| !node.is_down()).map(|node| (node.listed.node, node)).collect();
    let is_silent = |id| running.get(id).is_some_and(|node| node.report.is_none());
    let mut small = BTreeSet::new();
    // A report shows only the first few lines, so internal topics come last.
    let mut partitions: Vec<_> = merge(nodes, earlier).into_iter().collect();
    partitions.sort_by_key(|((topic, _), _)| topic.starts_with('_'));
    for ((topic, id), Partition { replicas, in_sync }) in partitions {
        let subject = || Subject::topic(topic, Some(id));
        // A running node without a report may be the leader.
        let is_unknown = in_sync.is_empty() && replicas.iter().any(is_silent);
        let good = if is_unknown { replicas } else { in_sync };
        let good = good.iter().filter(|id| running.contains_key(id)).count();
        let check = match good.checked_sub(replicas.len() / 2 + 1) {
            None => Some(checks::PARTITION_STOPPED),
            _ if good == replicas.len() => None,
            Some(0) => Some(checks::AT_RISK),
            Some(_) => Some(checks::REPLICA_BEHIND),
        };
        if let Some(check) = check {
            let all = list(replicas);
            findings.add_for(
                check,
                subject(),
                format!("{topic}/{id}: replicas on nodes {all}; {good} in sync"),
            );
        }
        if replicas.len() < 3 && small.insert(topic) {
            findings.add_for(checks::FEW_REPLICAS, Subject::topic(topic, None), topic);
        }
        if let Some(rack) = racks.essential(replicas) {
            findings.add_for(
                checks::RACK_MAJORITY,
                subject(),
                format!("{topic}/{id}: rack {rack}"),
            );
        }
    }
}

/// Returns the partitions of the newest metadata. If several nodes claim to lead a partition, the
/// one with the most followers counts.
fn merge<'a>(
    nodes: &'a [SurveyedNode],
    earlier: &'a [SurveyedNode],
) -> BTreeMap<(&'a str, u32), Partition<'a>> {
    let reporting = nodes.iter().filter(|node| node.report.is_some());
    let newest = reporting.max_by_key(|node| node.metadata_index);
    let mut all = BTreeMap::new();
    for (topic, report) in newest.into_iter().flat_map(SurveyedNode::partitions) {
        all.insert((topic, report.id), Partition { replicas: &report.replicas, in_sync: &[] });
    }
    for (topic, report) in nodes.iter().chain(earlier).flat_map(SurveyedNode::partitions) {
        if let Some(known) = all.get_mut(&(topic, report.id))
            && report.in_sync.len() > known.in_sync.len()
        {
            *known = Partition { replicas: &report.replicas, in_sync: &report.in_sync };
        }
    }
    all
}

fn check_metadata(nodes: &[SurveyedNode], racks: &Racks<'_>, findings: &mut Findings) {
    let voters = nodes.iter().filter(|node| node.listed.metadata_voter);
    let running = voters.clone().filter(|node| !node.is_down()).count();
    let voters: Vec<u64> = voters.map(|node| node.listed.node).collect();
    let majority = voters.len() / 2 + 1;
    let may_have_leader = nodes.iter().any(|node| match (&node.report, &node.view) {
        (Some(report), _) => report.has_metadata_leader,
        (None, Some(view)) => view.controller.is_some(),
        // If this node led, the nodes that answer would know.
        (None, None) => nodes.iter().all(|other| other.view.is_none()),
    });
    let text = format!("metadata: voters on nodes {}; {running} running", list(&voters));
    if running < majority || !may_have_leader {
        findings.add(checks::METADATA_STOPPED, text);
    } else if running == majority && running < voters.len() {
        findings.add(checks::AT_RISK, text);
    }
    if let Some(rack) = racks.essential(&voters) {
        findings.add(checks::RACK_MAJORITY, format!("metadata: rack {rack}"));
    }
}

/// The nodes of each named rack.
struct Racks<'a>(BTreeMap<&'a str, Vec<u64>>);

impl<'a> Racks<'a> {
    fn of(nodes: &'a [SurveyedNode]) -> Self {
        let mut racks = BTreeMap::<_, Vec<_>>::new();
        for node in nodes.iter().filter(|node| !node.listed.rack.is_empty()) {
            racks.entry(node.listed.rack.as_str()).or_default().push(node.listed.node);
        }
        Self(racks)
    }

    /// Returns a rack without which these nodes have no majority, if a better placement exists.
    fn essential(&self, members: &[u64]) -> Option<&'a str> {
        let tolerated = members.len().saturating_sub(1) / 2;
        let room: usize = self.0.values().map(|nodes| nodes.len().min(tolerated)).sum();
        let held = |nodes: &[u64]| members.iter().filter(|id| nodes.contains(id)).count();
        let (rack, _) = self.0.iter().find(|(_, nodes)| held(nodes) > tolerated)?;
        (room >= members.len()).then_some(rack)
    }
}
