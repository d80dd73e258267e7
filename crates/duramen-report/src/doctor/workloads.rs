//! Checks transactions and queues.

use super::Findings;

/// Older transactions are reported. This is the default timeout of Kafka's clients.
const OLD_TRANSACTION_MS: u64 = 60_000;

/// Queues that are checked for dead letters. Each needs a call for each of its partitions.
pub const CHECKED_QUEUES: usize = 200;

/// What a survey has found out about transactions and queues.
#[derive(Debug, Default)]
pub struct Workloads {
    /// The ids of the unfinished transactions with their ages in milliseconds, if they are known.
    pub transactions: Option<Vec<(String, u64)>>,
    /// Queues with their numbers of dead letters.
    pub dead_letters: Vec<(String, u64)>,
    pub has_all_queues: bool,
}

impl Workloads {
    /// Adds their findings.
    pub fn check(&self, findings: &mut Findings) {
        for (id, age_ms) in
            self.transactions.iter().flatten().filter(|it| it.1 > OLD_TRANSACTION_MS)
        {
            findings.add_open_transaction(id, age_ms / 1_000);
        }
        for (queue, dead) in self.dead_letters.iter().filter(|it| it.1 > 0) {
            findings.add_dead_letters(queue, *dead);
        }
        if self.transactions.is_none() {
            findings.add_unchecked("the open transactions could not be listed");
        }
        if !self.has_all_queues {
            findings.add_unchecked("some queues were not checked for dead letters");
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
        Workloads { transactions, dead_letters: Vec::new(), has_all_queues: true }
            .check(&mut findings);
        let lines: Vec<_> = findings.0.values().flatten().map(|it| it.1.as_str()).collect();
        assert_eq!(lines, ["old: open for 60 s"]);
        assert!(findings.needs_attention());
    }
}
