//! Tells how old this node's copy of the metadata can be, at no cost beyond the beats.
//!
//! Each voter answers a beat with the end of its metadata log. An entry that was committed before a
//! beat was sent is in the log of a majority. So a node that has applied the logs of a majority has
//! all such entries, even if it was frozen meanwhile and the answers have waited in a buffer.

use std::collections::BTreeMap;

use duramen_types::{LogIndex, NodeId};
use tokio::time::Instant;

use crate::group::RaftGroup;

/// What this node knows of the voters' logs, its own included.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    logs: BTreeMap<NodeId, KnownLog>,
}

#[derive(Clone, Copy, Debug, Default)]
struct KnownLog {
    /// This node has applied all that the log had at this time.
    applied_as_of: Option<Instant>,
    /// The oldest answer that is ahead of this node. In a busy log, the newest one always is.
    awaited: Option<LogEnd>,
}

/// The end of a voter's log, read at or after `asked_at`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    pub(crate) index: LogIndex,
    pub(crate) asked_at: Instant,
}

/// Returns the end of the log if this replica is a voter. A wiped node's empty log must not count.
pub(crate) fn end_of_voter(group: &RaftGroup) -> Option<LogIndex> {
    let is_voter = group.membership().voters.contains(&group.replica());
    is_voter.then(|| group.log_end())
}

impl Freshness {
    /// Records an answer. This node has applied all entries before `applied_end`.
    pub(crate) fn note(&mut self, node: NodeId, end: LogEnd, applied_end: LogIndex) {
        let log = self.logs.entry(node).or_default();
        if end.index <= applied_end {
            *log = KnownLog { applied_as_of: Some(end.asked_at), awaited: None };
            return;
        }
        match log.awaited {
            Some(awaited) if awaited.index > applied_end => {}
            Some(awaited) => {
                *log = KnownLog { applied_as_of: Some(awaited.asked_at), awaited: Some(end) };
            }
            None => log.awaited = Some(end),
        }
    }

    /// Returns the latest time as of which this node has applied the logs of a majority.
    pub(crate) fn as_of(&self, is_majority: impl Fn(&[NodeId]) -> bool) -> Option<Instant> {
        let mut times = Vec::new();
        for (node, log) in &self.logs {
            times.extend(log.applied_as_of.map(|time| (time, *node)));
        }
        times.sort_unstable();
        let mut nodes = Vec::new();
        for (time, node) in times.into_iter().rev() {
            nodes.push(node);
            if is_majority(&nodes) {
                return Some(time);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each answer has its node, its second, the end of its log, and this node's applied end.
    /// Returns the second as of which the copy is fresh, with three voters.
    fn fresh_second(answers: &[(u64, u64, u64, u64)]) -> Option<u64> {
        let start = Instant::now();
        let mut freshness = Freshness::default();
        for (node, second, end, applied) in answers {
            let asked_at = start + Duration::from_secs(*second);
            let end = LogEnd { index: LogIndex::new(*end), asked_at };
            freshness.note(NodeId::new(*node), end, LogIndex::new(*applied));
        }
        freshness.as_of(|nodes| nodes.len() >= 2).map(|time| (time - start).as_secs())
    }

    #[test]
    fn copy_is_as_fresh_as_the_answers_of_a_majority() {
        assert_eq!(fresh_second(&[(1, 9, 5, 5)]), None);
        assert_eq!(fresh_second(&[(1, 9, 5, 5), (2, 1, 5, 5)]), Some(1));
        assert_eq!(fresh_second(&[(1, 9, 5, 5), (2, 1, 5, 5), (3, 8, 4, 5)]), Some(8));
    }

    #[test]
    fn answer_counts_only_when_its_entries_are_applied() {
        let behind = [(1, 9, 5, 5), (2, 1, 5, 5), (2, 2, 6, 5), (2, 3, 7, 5)];
        assert_eq!(fresh_second(&behind), Some(1));
        let busy = [behind.as_slice(), &[(2, 4, 8, 6)]].concat();
        assert_eq!(fresh_second(&busy), Some(2));
        let truncated = [behind.as_slice(), &[(2, 4, 5, 5)]].concat();
        assert_eq!(fresh_second(&truncated), Some(4));
    }
}
