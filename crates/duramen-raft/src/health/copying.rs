//! What each node has left to copy, and how long that will take.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::NodeId;
use tokio::time::Instant;

/// The speed is that of the last ten seconds.
const SAMPLES: usize = 40;

/// An estimate of what a node's replicas lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copying {
    /// The bytes of all replicas.
    pub bytes: u64,
    /// Those of voters, without replicas that are moving to the node.
    pub voter_bytes: u64,
    /// The time until it has caught up; `None` unless the bytes are falling.
    pub time: Option<Duration>,
}

/// The recent backlogs of the nodes that have one, newest first.
#[derive(Default)]
pub(crate) struct CopyHistory(Mutex<BTreeMap<NodeId, VecDeque<(Instant, Copying)>>>);

impl CopyHistory {
    /// Adds up what all leaders report.
    pub(super) fn record<'a>(&self, now: Instant, backlogs: impl Iterator<Item = &'a pb::Backlog>) {
        let mut sums = BTreeMap::<NodeId, Copying>::new();
        for backlog in backlogs {
            let sum = sums.entry(NodeId::new(backlog.node_id)).or_default();
            sum.bytes = sum.bytes.saturating_add(backlog.bytes);
            sum.voter_bytes = sum.voter_bytes.saturating_add(backlog.voter_bytes);
        }
        let mut nodes = lock(&self.0);
        nodes.retain(|node, _| sums.contains_key(node));
        for (node, sum) in sums {
            let samples = nodes.entry(node).or_default();
            samples.push_front((now, sum));
            samples.truncate(SAMPLES);
        }
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<Copying> {
        let nodes = lock(&self.0);
        let samples = nodes.get(&node)?;
        let (now, latest) = *samples.front()?;
        // The leaders do not all report at once, so the sum rises before it falls.
        let (then, peak) = *samples.iter().max_by_key(|(_, sum)| sum.bytes)?;
        let copied = u128::from(peak.bytes - latest.bytes);
        let ms = ((now - then).as_millis() * u128::from(latest.bytes)).checked_div(copied);
        let time = ms.and_then(|ms| ms.try_into().ok()).map(Duration::from_millis);
        Some(Copying { time, ..latest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_follows_from_the_fall_of_the_sum() {
        let history = CopyHistory::default();
        let start = Instant::now();
        for (second, leaders, expected) in [
            (0, vec![500], Some((500, None))),
            (1, vec![500, 500], Some((1_000, None))),
            (3, vec![450, 350], Some((800, Some(Duration::from_secs(8))))),
            (4, vec![], None),
        ] {
            let backlog = |bytes| pb::Backlog { node_id: 3, bytes, voter_bytes: 0 };
            let backlogs: Vec<_> = leaders.into_iter().map(backlog).collect();
            history.record(start + Duration::from_secs(second), backlogs.iter());
            assert_eq!(history.of(NodeId::new(3)).map(|it| (it.bytes, it.time)), expected);
        }
    }
}
