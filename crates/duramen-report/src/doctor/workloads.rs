//! Checks transactions and queues.

use super::findings::Subject;
use super::{Findings, checks};
use crate::numbers::count;

/// Older transactions are reported. This is the default timeout of Kafka's clients.
const OLD_TRANSACTION_MS: u64 = 60_000;

/// Queues that are checked. Each needs a call for each of its partitions.
pub const CHECKED_QUEUES: usize = 200;

/// What a survey has found out about transactions and queues.
#[derive(Debug, Default)]
pub struct Workloads {
    /// The ids of the unfinished transactions with their ages in milliseconds, if they are known.
    pub transactions: Option<Vec<(String, u64)>>,
    pub queues: Vec<QueueHealth>,
    pub has_all_queues: bool,
}

/// The sums over the partitions of a queue that have answered.
#[derive(Clone, Debug, Default)]
pub struct QueueHealth {
    pub name: String,
    /// The backlog and the ready messages.
    pub available: u64,
    pub leased: u64,
    pub dead: u64,
    /// Whether a worker with a name holds messages or waits for some.
    pub has_workers: bool,
    /// Whether a topic gets the messages instead of workers.
    pub forwards: bool,
    /// Whether all partitions have answered.
    pub is_complete: bool,
}

impl QueueHealth {
    const fn lacks_workers(&self) -> bool {
        let is_served = self.has_workers || self.leased > 0 || self.forwards;
        self.is_complete && self.available > 0 && !is_served
    }
}

impl Workloads {
    /// Adds their findings.
    pub fn check(&self, findings: &mut Findings) {
        for (id, age_ms) in
            self.transactions.iter().flatten().filter(|it| it.1 > OLD_TRANSACTION_MS)
        {
            findings.add_open_transaction(id, age_ms / 1_000);
        }
        for queue in &self.queues {
            if queue.dead > 0 {
                findings.add_dead_letters(&queue.name, queue.dead);
            }
            if queue.lacks_workers() {
                let text = format!("{}: {}", queue.name, count(queue.available, "message"));
                findings.add_for(checks::QUEUE_IDLE, Subject::queue(&queue.name), text);
            }
        }
        if self.transactions.is_none() {
            findings.add_unchecked("the open transactions could not be listed");
        }
        if !self.has_all_queues || self.queues.iter().any(|it| !it.is_complete) {
            findings.add_unchecked("some queues were not checked for dead letters and workers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_reported_after_a_minute() {
        let transactions = Some(vec![("young".to_owned(), 60_000), ("old".to_owned(), 60_001)]);
        let mut findings = Findings::default();
        Workloads { transactions, queues: Vec::new(), has_all_queues: true }.check(&mut findings);
        let lines: Vec<_> = findings.0.values().flatten().map(|it| it.1.as_str()).collect();
        assert_eq!(lines, ["old: open for 60 s"]);
        assert!(findings.needs_attention());
    }

    #[test]
    fn backlog_is_reported_only_if_nothing_works_on_it() {
        let idle = QueueHealth { available: 2, is_complete: true, ..QueueHealth::default() };
        assert!(idle.lacks_workers());
        for other in [
            QueueHealth { available: 0, ..idle.clone() },
            QueueHealth { leased: 1, ..idle.clone() },
            QueueHealth { has_workers: true, ..idle.clone() },
            QueueHealth { forwards: true, ..idle.clone() },
            QueueHealth { is_complete: false, ..idle.clone() },
        ] {
            assert!(!other.lacks_workers(), "{other:?}");
        }
    }
}
