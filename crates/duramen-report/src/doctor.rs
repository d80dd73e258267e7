//! Derives the problems of a cluster from the answers of its nodes.

#![expect(missing_docs, reason = "the reports have the fields of `DescribeNode` in admin.proto")]

mod checks;
mod findings;
mod nodes;
mod partitions;
#[cfg(test)]
mod tests;
mod tier;
mod workloads;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::findings::Subject;
pub use self::findings::{Findings, FindingsJson};
pub use self::workloads::{CHECKED_QUEUES, QueueHealth, Workloads};
use crate::numbers::count;
use crate::objects::{ClusterJson, GroupJson, NodeJson, ReasonJson};
use crate::tier::TierReport;

/// The time before the nodes are asked again, if [`needs_second_look`].
pub const SECOND_LOOK: Duration = Duration::from_millis(500);

/// A node and its answers.
#[derive(Clone, Debug, Default)]
pub struct SurveyedNode {
    /// The node's entry in the list from which the survey started.
    pub listed: NodeJson,
    /// The cluster as this node sees it.
    pub view: Option<ClusterJson>,
    /// The age of that view: a higher index is newer.
    pub metadata_index: u64,
    /// Absent after an error, and for a node with an older version.
    pub report: Option<NodeReport>,
    pub error: Option<String>,
}

/// The state of a node, according to the node itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    pub has_metadata_leader: bool,
    pub balance_paused: bool,
    pub disk_free_bytes: Option<u64>,
    pub disk_reserve_bytes: u64,
    pub disk_growth_bytes_per_day: u64,
    pub unsuitable_file_system: Option<String>,
    pub sync_p99_us: Option<u64>,
    pub replicas_max: u64,
    pub certificate_expires_in_ms: Option<i64>,
    pub unreachable_nodes: Vec<u64>,
    pub topics: Vec<(String, Vec<PartitionReport>)>,
    pub has_hidden_topics: bool,
    #[serde(default)]
    pub has_slow_links: bool,
    #[serde(default)]
    pub dead_letter_settings: Vec<DeadLetterReport>,
    #[serde(default)]
    pub unenforced_settings: Vec<String>,
    #[serde(default)]
    pub tier: Option<TierReport>,
}

/// A dead-letter setting in a [`NodeReport`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DeadLetterReport {
    pub queue: String,
    pub setting: String,
    pub refusal: Option<String>,
}

/// A partition in a [`NodeReport`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionReport {
    pub id: u32,
    pub replicas: Vec<u64>,
    pub in_sync: Vec<u64>,
    pub problem: String,
}

/// The part of a group's description that the checks need.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupHealth {
    pub group: String,
    pub lag_records: u64,
    pub lag_ms_max: u64,
    pub is_empty: bool,
    /// Why its members make no progress.
    pub stuck: Option<ReasonJson>,
}

impl SurveyedNode {
    /// Whether the node answers neither the survey nor the node that listed it.
    const fn is_down(&self) -> bool {
        self.view.is_none() && !self.listed.alive
    }

    /// Returns the partitions of the report with the names of their topics.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, &PartitionReport)> {
        let topics = self.report.iter().flat_map(|report| &report.topics);
        topics.flat_map(|(name, partitions)| partitions.iter().map(|it| (name.as_str(), it)))
    }
}

impl From<GroupJson> for GroupHealth {
    fn from(group: GroupJson) -> Self {
        let GroupJson { group, phase, lag_records, lag_ms_max, reasons, partitions, .. } = group;
        let mut reasons =
            reasons.into_iter().chain(partitions.into_iter().flat_map(|it| it.reason));
        let (codes, is_empty) =
            (["stalled", "over-limit", "below-log-start", "past-end"], phase == "empty");
        let stuck = reasons.find(|reason| !is_empty && codes.contains(&reason.code.as_str()));
        Self { group, lag_records, lag_ms_max, is_empty, stuck }
    }
}

/// Whether the problems may be momentary. Under load a healthy follower may lag for a moment, a
/// leader may just be changing, and a pause of a node looks like slow links.
pub fn needs_second_look(nodes: &[SurveyedNode]) -> bool {
    let mut findings = Findings::default();
    partitions::check(nodes, &[], &mut findings);
    nodes::check_links(nodes, &[], &mut findings);
    findings.needs_attention() && nodes.iter().all(|node| node.error.is_none())
}

/// Derives the findings from the answers. Replicas and links that were good `earlier` count as good.
pub fn diagnose(
    nodes: &[SurveyedNode],
    earlier: &[SurveyedNode],
    groups: &[GroupHealth],
) -> Findings {
    let mut findings = Findings::default();
    nodes::check(nodes, &mut findings);
    nodes::check_links(nodes, earlier, &mut findings);
    partitions::check(nodes, earlier, &mut findings);
    check_settings(nodes, &mut findings);
    check_unenforced(nodes, &mut findings);
    tier::check(nodes, &mut findings);
    for GroupHealth { group, lag_records, is_empty, stuck, .. } in groups {
        let (check, text) = match stuck {
            Some(reason) => (checks::GROUP_STUCK, reason.text.clone()),
            None if *is_empty && *lag_records > 0 => {
                (checks::GROUP_IDLE, count(*lag_records, "record"))
            }
            None => continue,
        };
        findings.add_for(check, Subject::group(group), format!("{group}: {text}"));
    }
    findings
}

/// Uses all reports, because only the leader of a partition reports its retention.
fn check_unenforced(nodes: &[SurveyedNode], findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for line in nodes.iter().flat_map(|it| &it.report).flat_map(|it| &it.unenforced_settings) {
        if seen.insert(line) {
            findings.add(checks::NOT_ENFORCED, line.clone());
        }
    }
}

/// Uses the report with the newest metadata. An older node reports no settings.
fn check_settings(nodes: &[SurveyedNode], findings: &mut Findings) {
    let reports = nodes.iter().filter_map(|it| Some((it.metadata_index, it.report.as_ref()?)));
    let newest = reports.max_by_key(|(index, it)| (*index, it.dead_letter_settings.len()));
    let settings = newest.into_iter().flat_map(|(_, report)| &report.dead_letter_settings);
    for DeadLetterReport { queue, setting, refusal } in settings {
        let is_route = setting.starts_with("label.servicebus.");
        let (check, text) = match refusal {
            Some(refusal) if is_route => {
                (checks::ROUTE_SUSPENDED, format!("{queue}: {setting}: {refusal}"))
            }
            Some(refusal) if setting.starts_with("forward=") => {
                (checks::FORWARDING_HELD, format!("{queue}: {setting}: {refusal}"))
            }
            None if is_route || setting.starts_with("forward=") => {
                (checks::ROUTE_UNCHECKED, format!("{queue}: {setting}"))
            }
            Some(refusal) => (checks::DEAD_LETTERS_HELD, format!("{queue}: {setting}: {refusal}")),
            None => (checks::DEAD_LETTER_OWNER, format!("{queue}: {setting}")),
        };
        findings.add_for(check, Subject::queue(queue), text);
    }
}
