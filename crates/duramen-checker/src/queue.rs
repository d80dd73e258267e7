//! Finds violations of a queue's guarantees in what its producers and workers observed.
//!
//! The queue must be ordered by key, park messages behind dead ones, and keep dead letters and
//! expired messages. Its history ends after workers had time to finish all messages.
//!
//! The checker allows for what clients cannot know: a call without a response may have taken
//! effect, and a delivery may have been counted without reaching a worker. Rule q8, that replicas
//! have equal ledgers, is invisible to clients. The witness of the simulation checks it.

mod deliveries;
mod ends;
mod history;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use history::{Answer, Cause, Delivery, Message, QueueHistory, Remains, Settings, Verdict};

/// Number of violations of each rule that a report describes.
const EXAMPLES: u64 = 3;

/// A guarantee of queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// q1: Every stored message has exactly one end, or is still in the queue.
    OneEnd = 1,
    /// q2: The deliveries of a message have rising numbers.
    RisingDeliveries = 2,
    /// q3: Failures are counted exactly, and a message dies after its last attempt.
    Attempts = 3,
    /// q4: A message is not delivered during a lease or after it is done.
    Exclusive = 4,
    /// q5: A message is not delivered before it is due or after it has expired.
    Timing = 5,
    /// q6: A message is delivered only after the earlier ones of its key have ended.
    KeyOrder = 6,
    /// q7: Only the output of the delivery that finished a message is stored, exactly once.
    Outputs = 7,
    /// q9: Without faults, a due message is delivered within a lease and five seconds. An idle
    /// queue delivers it at once.
    Progress = 9,
    /// q10: Consumers of the log see the produced records and nothing else.
    SameLog = 10,
}

/// The result of a check.
#[derive(Clone, Debug, Default)]
pub struct QueueReport {
    /// The number of violations of each violated rule.
    pub violations: BTreeMap<Rule, u64>,
    examples: Vec<String>,
}

impl QueueReport {
    fn add(&mut self, rule: Rule, what: fmt::Arguments<'_>) {
        let count = self.violations.entry(rule).or_default();
        *count += 1;
        if *count <= EXAMPLES {
            self.examples.push(format!("q{}: {what}", rule as u8));
        }
    }

    fn require(&mut self, holds: bool, rule: Rule, otherwise: &str, message: &Message) {
        if !holds {
            self.add(rule, format_args!("{otherwise}: {message:?}"));
        }
    }
}

impl fmt::Display for QueueReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "violated rules of queues: {:?}", self.violations)?;
        self.examples.iter().try_for_each(|example| write!(f, "\n  {example}"))
    }
}

/// Checks all rules. Sorts the deliveries of each message by their numbers.
#[must_use]
pub fn check(history: &mut QueueHistory) -> QueueReport {
    for message in &mut history.messages {
        message.deliveries.sort_by_key(|delivery| delivery.number);
    }
    let mut report = QueueReport::default();
    for message in &history.messages {
        deliveries::check(history, message, &mut report);
    }
    deliveries::check_wakeups(history, &mut report);
    ends::check(history, &mut report);
    report
}
