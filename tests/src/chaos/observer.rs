//! Repeatedly asks one node for the state of a topic. None of the reported values may ever
//! decrease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use duramen_checker::Observation;
use tokio::sync::watch;

use crate::processes::Wire;
use crate::workload::Recorder;

/// Delay between two requests.
const INTERVAL: Duration = Duration::from_millis(150);

/// Timeout of a request.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Maximum number of restarts of a node that observers can distinguish.
const LIVES_MAX: u32 = 1_000_000;

/// Counts the starts and stops of each node's process, and knows which nodes to ignore: the
/// reported values of a node restart when its replicas are replaced.
#[derive(Debug, Default)]
pub(super) struct Lives {
    nodes: BTreeMap<u64, Life>,
}

#[derive(Debug, Default)]
struct Life {
    number: AtomicU32,
    is_doubtful: AtomicBool,
}

impl Lives {
    pub(super) fn new(nodes: impl Iterator<Item = u64>) -> Self {
        Self { nodes: nodes.map(|node| (node, Life::default())).collect() }
    }

    /// Notes that a process of the node is about to start or stop.
    pub(super) fn turn(&self, node: u64) {
        if let Some(life) = self.nodes.get(&node) {
            life.number.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Ignores the node until it is [trusted](Self::trust) again.
    pub(super) fn distrust(&self, node: u64) {
        if let Some(life) = self.nodes.get(&node) {
            life.is_doubtful.store(true, Ordering::SeqCst);
        }
    }

    /// Accepts reports from the node again. If it was ignored, it counts as restarted.
    pub(super) fn trust(&self, node: u64) {
        let Some(life) = self.nodes.get(&node) else { return };
        if life.is_doubtful.load(Ordering::SeqCst) {
            life.number.fetch_add(1, Ordering::SeqCst);
            life.is_doubtful.store(false, Ordering::SeqCst);
        }
    }

    /// Returns how often the node has been restarted, or `None` if it is ignored.
    fn of(&self, node: u64) -> Option<u32> {
        let life = self.nodes.get(&node)?;
        let number = life.number.load(Ordering::SeqCst);
        (!life.is_doubtful.load(Ordering::SeqCst)).then_some(number)
    }
}

/// The observer of one node.
pub(super) struct Observer {
    pub(super) node: u64,
    pub(super) wire: Wire,
    pub(super) lives: Arc<Lives>,
    pub(super) topic: String,
    pub(super) recorder: Recorder,
    pub(super) stop: watch::Receiver<bool>,
}

impl Observer {
    /// Sends requests until it is stopped.
    pub(super) async fn run(mut self) {
        while !*self.stop.borrow() {
            self.observe().await;
            drop(tokio::time::timeout(INTERVAL, self.stop.changed()).await);
        }
    }

    async fn observe(&self) {
        let Some(life) = self.lives.of(self.node) else { return };
        let asking = self.wire.clone().describe_topic(&self.topic);
        let Ok(Ok(topic)) = tokio::time::timeout(ANSWER_MAX, asking).await else { return };
        // The response may come from another process of the node, so it cannot be compared.
        if self.lives.of(self.node) != Some(life) {
            return;
        }
        let node = u32::try_from(self.node).unwrap_or(0);
        let observer = node * LIVES_MAX + life;
        self.recorder.with(|history| {
            for partition in topic.partitions {
                let seen = Observation {
                    high_watermark: partition.high_watermark,
                    log_start: partition.log_start_offset,
                    leader_epoch: Some(partition.leader_epoch).filter(|epoch| *epoch > 0),
                };
                history.observe(observer, partition.id, seen);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_counts_as_restarted_after_it_was_ignored() {
        let lives = Lives::new([1, 2].into_iter());
        lives.turn(1);
        assert_eq!((lives.of(1), lives.of(2)), (Some(1), Some(0)));
        lives.distrust(1);
        assert_eq!((lives.of(1), lives.of(2)), (None, Some(0)));
        lives.trust(1);
        lives.trust(2);
        assert_eq!((lives.of(1), lives.of(2)), (Some(2), Some(0)));
    }
}
