//! Checks the conditional appends to one partition against its final records.
//!
//! Each record names the append that has sent it. The partition keeps all records, and has no gaps.

use std::collections::BTreeMap;

/// Identifies an append within its history.
pub type AppendId = usize;

/// What the caller of an append has learned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The records are stored, and end before this offset.
    Stored(u64),
    /// The records are not stored, because the partition had grown to this end.
    Conflict(u64),
    /// The records are not stored, because the partition had only reached this end.
    BeyondEnd(u64),
    /// The records are not stored, for another reason.
    Refused,
    /// The records may be stored, but only at the expected offset.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct Append {
    expected: u64,
    records: u64,
    /// The highest end that any caller had learned when this append began.
    known_end: u64,
    answer: Answer,
}

/// The appends of all callers.
#[derive(Debug, Default)]
pub struct AppendHistory {
    appends: Vec<Append>,
    known_end: u64,
}

impl AppendHistory {
    /// Begins an append. Its outcome is unknown until it is answered.
    pub fn begin(&mut self, expected: u64, records: u64) -> AppendId {
        let known_end = self.known_end;
        self.appends.push(Append { expected, records, known_end, answer: Answer::Unknown });
        self.appends.len() - 1
    }

    /// Records the answer to an append.
    pub fn answered(&mut self, id: AppendId, answer: Answer) {
        self.appends[id].answer = answer;
        if let Answer::Stored(end) | Answer::Conflict(end) | Answer::BeyondEnd(end) = answer {
            self.known_end = self.known_end.max(end);
        }
    }

    /// The highest end in any answer so far.
    #[must_use]
    pub const fn known_end(&self) -> u64 {
        self.known_end
    }

    /// Returns the violations. `log` has the append of the record at each offset, or `None` for a
    /// record without a condition.
    #[must_use]
    pub fn check(&self, log: &[Option<AppendId>]) -> Vec<String> {
        let mut offsets = BTreeMap::<AppendId, Vec<u64>>::new();
        for (offset, id) in (0..).zip(log) {
            if let Some(id) = id {
                offsets.entry(*id).or_default().push(offset);
            }
        }
        let mut findings = Vec::new();
        for (id, append) in self.appends.iter().enumerate() {
            let found = offsets.remove(&id).unwrap_or_default();
            if let Some(rule) = append.violation(&found, log.len() as u64) {
                findings.push(format!("append {id} {rule}: {append:?}, found at {found:?}"));
            }
        }
        findings.extend(offsets.keys().map(|id| format!("append {id} was never sent")));
        findings
    }
}

impl Append {
    /// Returns the first rule that the append breaks, if its records are at these offsets.
    fn violation(&self, found: &[u64], final_end: u64) -> Option<&'static str> {
        let wanted = self.expected..self.expected.saturating_add(self.records);
        let is_stored = !found.is_empty();
        if is_stored && !found.iter().copied().eq(wanted.clone()) {
            return Some("is not stored exactly at its expected offsets");
        }
        match self.answer {
            Answer::Unknown => None,
            Answer::Stored(_) if !is_stored => Some("is lost"),
            Answer::Stored(end) if end != wanted.end => Some("was answered with other offsets"),
            Answer::Stored(_) => None,
            _ if is_stored => Some("is stored although it was rejected"),
            Answer::Refused => None,
            Answer::Conflict(end) if end <= self.expected => Some("had no conflict"),
            Answer::BeyondEnd(end) if end >= self.expected => Some("was not beyond the end"),
            Answer::Conflict(end) | Answer::BeyondEnd(end) => {
                let is_real = (self.known_end..=final_end).contains(&end);
                (!is_real).then_some("was answered with a stale or uncommitted end")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks an append of two records, after another one has stored the offsets 0 and 1.
    fn check(expected: u64, answer: Answer, later: &[Option<AppendId>]) -> Vec<String> {
        let mut history = AppendHistory::default();
        let first = history.begin(0, 2);
        history.answered(first, Answer::Stored(2));
        let second = history.begin(expected, 2);
        history.answered(second, answer);
        history.check(&[&[Some(first); 2], later].concat())
    }

    #[test]
    fn correct_answers_pass() {
        let cases: [(u64, Answer, &[_]); 6] = [
            (2, Answer::Stored(4), &[Some(1), Some(1)]),
            (2, Answer::Conflict(3), &[None, None]),
            (9, Answer::BeyondEnd(2), &[]),
            (2, Answer::Refused, &[]),
            (2, Answer::Unknown, &[]),
            (2, Answer::Unknown, &[Some(1), Some(1)]),
        ];
        for (expected, answer, later) in cases {
            assert_eq!(check(expected, answer, later), [""; 0], "{answer:?}");
        }
    }

    #[test]
    fn each_wrong_answer_is_found() {
        let cases: [(u64, Answer, &[_], &str); 12] = [
            (2, Answer::Unknown, &[None, Some(1), Some(1)], "not stored exactly"),
            (2, Answer::Stored(4), &[Some(1)], "not stored exactly"),
            (2, Answer::Stored(4), &[Some(1); 4], "not stored exactly"),
            (2, Answer::Stored(4), &[None, None], "is lost"),
            (2, Answer::Stored(5), &[Some(1), Some(1)], "other offsets"),
            (2, Answer::Conflict(4), &[Some(1), Some(1)], "although it was rejected"),
            (2, Answer::Refused, &[Some(1), Some(1)], "although it was rejected"),
            (2, Answer::Conflict(2), &[], "had no conflict"),
            (2, Answer::BeyondEnd(2), &[], "not beyond"),
            (0, Answer::Conflict(1), &[], "stale or uncommitted"),
            (2, Answer::Conflict(4), &[None], "stale or uncommitted"),
            (2, Answer::Refused, &[Some(7)], "never sent"),
        ];
        for (expected, answer, later, rule) in cases {
            let findings = check(expected, answer, later);
            assert!(findings.len() == 1 && findings[0].contains(rule), "{rule}: {findings:?}");
        }
    }
}
