//! Compares the answers to transactions with what readers of committed records see afterwards.
//!
//! Each writer runs one transaction at a time. A transaction stores its [`Entry`] values in any
//! partitions, and its number as the offset of its writer's group.

use std::collections::BTreeMap;

/// A record of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The number of the transaction.
    pub transaction: u64,
    /// Counts the records of the transaction from 0.
    pub place: u64,
}

impl Entry {
    /// Returns the record's value, which is padded to at least this size.
    #[must_use]
    pub fn encode(self, bytes: usize) -> Vec<u8> {
        let mut value = [self.transaction.to_be_bytes(), self.place.to_be_bytes()].concat();
        value.resize(bytes.max(value.len()), 0);
        value
    }

    /// Reads a record's value.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (transaction, rest) = value.split_first_chunk()?;
        let place = rest.first_chunk()?;
        Some(Self {
            transaction: u64::from_be_bytes(*transaction),
            place: u64::from_be_bytes(*place),
        })
    }
}

/// What a writer knows of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All of it must be visible.
    Committed,
    /// None of it may be visible.
    Aborted,
    /// It must be visible as a whole, or not at all.
    Unknown,
}

#[derive(Debug)]
struct Begun {
    writer: u64,
    entries: u64,
    verdict: Verdict,
}

/// The transactions of all writers, by their numbers.
#[derive(Debug, Default)]
pub struct TransactionHistory(BTreeMap<u64, Begun>);

impl TransactionHistory {
    /// Records a transaction with at least one entry, and returns its number.
    pub fn begin(&mut self, writer: u64, entries: u64) -> u64 {
        let number = self.0.len() as u64;
        self.0.insert(number, Begun { writer, entries, verdict: Verdict::Unknown });
        number
    }

    /// Records what the writer has learned.
    pub fn answered(&mut self, number: u64, verdict: Verdict) {
        if let Some(begun) = self.0.get_mut(&number) {
            begun.verdict = verdict;
        }
    }

    /// Returns all violations, given the entries of each partition and the offset of each writer.
    #[must_use]
    pub fn check(&self, partitions: &[Vec<Entry>], offsets: &[Option<u64>]) -> Vec<String> {
        let mut findings = Vec::new();
        let mut places = BTreeMap::<u64, Vec<u64>>::new();
        for entries in partitions {
            let mut last_of_writer = BTreeMap::new();
            for entry in entries {
                places.entry(entry.transaction).or_default().push(entry.place);
                let Some(begun) = self.0.get(&entry.transaction) else {
                    findings.push(format!("nobody has written {entry:?}"));
                    continue;
                };
                if last_of_writer.insert(begun.writer, entry) > Some(entry) {
                    findings.push(format!("{entry:?} follows a later entry of its writer"));
                }
            }
        }
        let mut last_visible = BTreeMap::new();
        for (number, Begun { writer, entries, verdict }) in &self.0 {
            let mut visible = places.remove(number).unwrap_or_default();
            visible.sort_unstable();
            let is_whole = visible.iter().copied().eq(0..*entries);
            let is_right = match verdict {
                Verdict::Committed => is_whole,
                Verdict::Aborted => visible.is_empty(),
                Verdict::Unknown => is_whole || visible.is_empty(),
            };
            if !is_right {
                findings.push(format!(
                    "transaction {number} is {verdict:?}, but of {entries} entries {visible:?} are visible"
                ));
            }
            if is_whole {
                last_visible.insert(*writer, *number);
            }
        }
        for (writer, offset) in (0..).zip(offsets) {
            let last = last_visible.get(&writer);
            if last != offset.as_ref() {
                findings.push(format!("the offset {offset:?} is not that of transaction {last:?}"));
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks one transaction with two entries, of which these are visible.
    fn findings(verdict: Verdict, places: &[u64], offset: Option<u64>) -> Vec<String> {
        let mut history = TransactionHistory::default();
        let transaction = history.begin(0, 2);
        history.answered(transaction, verdict);
        let entries = places.iter().map(|&place| Entry { transaction, place }).collect();
        history.check(&[entries], &[offset])
    }

    #[test]
    fn transaction_is_visible_as_a_whole_and_as_it_was_answered() {
        for verdict in [Verdict::Committed, Verdict::Unknown] {
            assert_eq!(findings(verdict, &[0, 1], Some(0)), [""; 0]);
        }
        for verdict in [Verdict::Aborted, Verdict::Unknown] {
            assert_eq!(findings(verdict, &[], None), [""; 0]);
        }
        assert!(findings(Verdict::Committed, &[], None)[0].contains("is Committed"));
        assert!(findings(Verdict::Aborted, &[0, 1], Some(0))[0].contains("is Aborted"));
        assert!(findings(Verdict::Unknown, &[1], None)[0].contains("[1] are visible"));
        assert!(findings(Verdict::Unknown, &[0, 1, 1], None)[0].contains("[0, 1, 1]"));
    }

    #[test]
    fn entries_keep_their_order_and_the_offset_goes_with_them() {
        assert!(findings(Verdict::Committed, &[1, 0], Some(0))[0].contains("follows a later"));
        assert!(findings(Verdict::Committed, &[0, 1], None)[0].contains("the offset None"));
        assert!(findings(Verdict::Aborted, &[], Some(0))[0].contains("the offset Some(0)"));
    }
}
