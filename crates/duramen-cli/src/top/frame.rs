//! Derives one view of `top` from two surveys.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use duramen_command::table::{self, or_dash};
use duramen_proto::v1::PartitionReport;
use duramen_report::numbers::{float, grouped, grouped_rate};
use indicatif::DecimalBytes;
use serde::Serialize;

use crate::survey::{SurveyedGroups, SurveyedNode};

/// The nodes by id, the topics by traffic, and the groups by lag.
#[derive(Debug, Serialize)]
pub(super) struct Frame {
    time: String,
    nodes: Vec<NodeRow>,
    topics: Vec<TopicRow>,
    groups: Vec<GroupRow>,
    groups_incomplete: bool,
}

/// Sums over replicas.
#[derive(Debug, Default, Serialize)]
struct Load {
    leaders: u64,
    bytes: u64,
    records_in_per_s: f64,
    bytes_in_per_s: f64,
    bytes_out_per_s: f64,
}

#[derive(Debug, Serialize)]
struct NodeRow {
    node: u64,
    state: &'static str,
    #[serde(flatten)]
    load: Option<Load>,
    disk_free_bytes: Option<u64>,
    sync_p99_us: Option<u64>,
}

#[derive(Debug, Serialize)]
struct TopicRow {
    topic: String,
    #[serde(flatten)]
    load: Load,
}

#[derive(Debug, Serialize)]
struct GroupRow {
    group: String,
    members: usize,
    lag_records: u64,
    lag_s: u64,
}

impl Load {
    const HEADER: [&str; 5] = ["LEADS", "RECORDS/S", "IN MB/S", "OUT MB/S", "SIZE"];

    /// Adds a replica. `before` is its previous report and that report's age in milliseconds.
    fn add(&mut self, now: &PartitionReport, before: Option<(&PartitionReport, u64)>) {
        self.leaders += u64::from(!now.in_sync.is_empty());
        self.bytes = self.bytes.saturating_add(now.bytes);
        let Some((before, ms @ 1..)) = before else { return };
        let rate = |now: u64, before| float(now.saturating_sub(before)) * 1e3 / float(ms);
        self.records_in_per_s += rate(now.produced_records, before.produced_records);
        self.bytes_in_per_s += rate(now.produced_bytes, before.produced_bytes);
        self.bytes_out_per_s += rate(now.read_bytes, before.read_bytes);
    }

    fn cells(&self) -> Vec<String> {
        vec![
            grouped(self.leaders),
            grouped_rate(self.records_in_per_s),
            format!("{:.2}", self.bytes_in_per_s / 1e6),
            format!("{:.2}", self.bytes_out_per_s / 1e6),
            DecimalBytes(self.bytes).to_string(),
        ]
    }
}

impl NodeRow {
    /// Sums the replicas of a node, and also adds them to their topics.
    fn new<'a>(
        node: &'a SurveyedNode,
        before: Option<&SurveyedNode>,
        topics: &mut BTreeMap<&'a str, Load>,
    ) -> Self {
        let uptime = |node: &SurveyedNode| Some(node.report.as_ref()?.uptime_ms);
        let elapsed = before.and_then(|before| uptime(node)?.checked_sub(uptime(before)?));
        let earlier = before.into_iter().flat_map(SurveyedNode::partitions);
        let earlier: BTreeMap<_, _> = earlier.map(|(topic, it)| ((topic, it.id), it)).collect();
        let mut load = Load::default();
        for (topic, now) in node.partitions() {
            let before = earlier.get(&(topic, now.id)).copied().zip(elapsed);
            load.add(now, before);
            topics.entry(topic).or_default().add(now, before);
        }
        let report = node.report.as_ref();
        let state = match (&node.error, report) {
            (Some(_), _) if node.is_down() => "down",
            _ if node.is_sick() => "sick",
            (Some(_), _) => "silent",
            (None, None) => "old",
            _ if node.listed.leaving => "leaving",
            _ => "up",
        };
        Self {
            node: node.id,
            state,
            load: report.map(|_| load),
            disk_free_bytes: report.and_then(|report| report.disk_free_bytes),
            sync_p99_us: report.and_then(|report| report.sync_p99_us),
        }
    }

    fn cells(&self) -> Vec<String> {
        let load = self.load.as_ref().map_or(vec!["-".into(); Load::HEADER.len()], Load::cells);
        let sync = or_dash(self.sync_p99_us.map(|us| format!("{:.0}ms", float(us) / 1e3)));
        let disk = vec![or_dash(self.disk_free_bytes.map(DecimalBytes)), sync];
        [vec![self.node.to_string(), self.state.into()], load, disk].concat()
    }
}

impl Frame {
    pub(super) fn new(
        time: String,
        before: &[SurveyedNode],
        nodes: &[SurveyedNode],
        surveyed: &SurveyedGroups,
    ) -> Self {
        let mut topics = BTreeMap::new();
        let earlier = |id| before.iter().find(|node| node.id == id);
        let nodes = nodes.iter().map(|it| NodeRow::new(it, earlier(it.id), &mut topics)).collect();
        let mut topics: Vec<_> =
            topics.into_iter().map(|(name, load)| TopicRow { topic: name.into(), load }).collect();
        let traffic = |row: &TopicRow| row.load.bytes_in_per_s + row.load.bytes_out_per_s;
        topics.sort_by(|a, b| traffic(b).total_cmp(&traffic(a)));
        let groups = surveyed.found.iter().map(|group| GroupRow {
            group: group.group.clone(),
            members: group.members.len(),
            lag_records: group.lag_records,
            lag_s: group.lag_max.as_secs(),
        });
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by_key(|row| Reverse(row.lag_records));
        Self { time, nodes, topics, groups, groups_incomplete: surveyed.is_incomplete }
    }

    /// Formats the tables. Topics and groups share the lines that the nodes leave of `height`.
    pub(super) fn text(&self, height: usize) -> String {
        // The title, and a blank line and a header for each table.
        let room = height.saturating_sub(7 + self.nodes.len());
        let topic_rows = self.topics.len().min(room - self.groups.len().min(room / 2));
        let topics = self.topics.iter().take(topic_rows);
        let topics = topics.map(|row| [vec![row.topic.clone()], row.load.cells()].concat());
        let groups = self.groups.iter().take(room - topic_rows).map(|row| {
            let (members, age) = (row.members.to_string(), format!("{}s", row.lag_s));
            vec![row.group.clone(), members, grouped(row.lag_records), age]
        });
        let missing = if self.groups_incomplete { " (incomplete)" } else { "" };
        let (time, topic_count, group_count) = (&self.time, self.topics.len(), self.groups.len());
        let node_header = [&["NODE", "STATE"][..], &Load::HEADER, &["FREE", "FSYNC"]].concat();
        [
            format!("{time}  topics: {topic_count}  groups: {group_count}{missing}\n"),
            table::text(&node_header, self.nodes.iter().map(NodeRow::cells).collect()),
            table::text(&[&["TOPIC"][..], &Load::HEADER].concat(), topics.collect()),
            table::text(&["GROUP", "MEMBERS", "LAG", "OLDEST"], groups.collect()),
        ]
        .join("\n")
    }
}

#[cfg(test)]
mod tests {
    use duramen_proto::v1::{DescribeNodeResponse, TopicReport};

    use super::*;

    /// Returns a node on which topic `t{n}` has received `n` bytes per millisecond.
    fn node(uptime_ms: u64) -> [SurveyedNode; 1] {
        let topic = |n| {
            let only = PartitionReport { produced_bytes: n * uptime_ms, ..Default::default() };
            TopicReport { name: format!("t{n}"), partitions: vec![only] }
        };
        let topics = (1..=100).map(topic).collect();
        let report = Some(DescribeNodeResponse { uptime_ms, topics, ..Default::default() });
        [SurveyedNode { report, ..Default::default() }]
    }

    fn frame(before_ms: u64, now_ms: u64) -> Frame {
        Frame::new(String::new(), &node(before_ms), &node(now_ms), &SurveyedGroups::default())
    }

    #[test]
    fn rates_use_the_time_of_the_node_and_are_zero_after_its_restart() {
        let rate = |now_ms| frame(1_000, now_ms).nodes[0].load.as_ref().unwrap().bytes_in_per_s;
        assert_eq!([3_000, 1_000, 500].map(rate), [5_050_000.0, 0.0, 0.0]);
    }

    #[test]
    fn small_screen_shows_the_busiest_topics() {
        let text = frame(0, 1_000).text(10);
        assert_eq!(text.lines().count(), 10);
        assert!(text.contains("t100 ") && text.contains("t99 ") && !text.contains("t98"), "{text}");
    }
}
