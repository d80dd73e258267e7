//! What a dispatcher needs from its node to apply rules and to forward messages.

use std::time::Duration;

use duramen_record::PlainRecord;
use duramen_types::{Timestamp, TopicId};

use crate::format::Rule;
use crate::partition::Destination;

/// The defaults suit a queue without rules and outputs.
pub trait Routes {
    /// Applies rules to a record. Adds the number of compared or copied bytes to `work`.
    fn select(&self, _candidate: &Candidate<'_>, _work: &mut usize) -> Selected {
        Selected::Unchanged
    }

    /// Counts the work of a queue's rules as requests of their owner. Returns how long the queue must pause.
    fn charge_rules(&self, _queue: &str, _requests: usize) -> Duration {
        Duration::ZERO
    }

    /// Returns the partition's own topic, if the rules of a queue may store copies there.
    fn topic_for_copies(&self, _queue: &str) -> Option<TopicId> {
        None
    }

    /// Lets listeners add their headers to the copy of a dead letter, given its number of failures.
    fn annotate(&self, _queue: &str, _copy: &mut PlainRecord, _failures: u16) {}

    /// Removes the marks of a queue's rules from a message that is copied or moved to a topic, if they
    /// would keep it from the queues there.
    fn unmark(&self, _queue: &str, _topic: &str, _by: Transfer, _record: &mut PlainRecord) {}

    /// Opens the topic to which a queue forwards.
    ///
    /// # Errors
    /// The reason why the queue must keep its messages.
    fn next_hop(&self, _queue: &str, _topic: &str) -> Result<Hop<'_>, String> {
        Err("this queue has no outputs".to_owned())
    }
}

/// Why a message goes to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// It is a dead letter, and the topic is that of `dead.letters`.
    DeadLetter,
    /// A job moves it.
    Job,
}

/// A record that a queue with rules reads.
#[derive(Debug)]
pub struct Candidate<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// The rules that it had when the record was stored.
    pub rules: Vec<&'a Rule>,
    /// The record.
    pub record: &'a PlainRecord,
    /// When it was stored.
    pub append_time: Timestamp,
}

/// What rules make of a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Selected {
    /// No rule matches.
    Nothing,
    /// The queue gets the record as it is.
    Unchanged,
    /// The queue gets one record in its place, and further ones. Each is marked, so that it is
    /// `Unchanged` for this queue and `Nothing` for others with rules.
    Copies(PlainRecord, Vec<PlainRecord>),
    /// The message becomes a dead letter with this error.
    Failed(&'static str),
}

/// A topic that accepts forwarded messages.
pub struct Hop<'a> {
    /// The topic.
    pub destination: Destination,
    /// The size of its largest record.
    pub bytes_max: usize,
    /// Whether a record replaces others with its key. A rule must not choose which ones.
    pub is_compacted: bool,
    /// Makes a record what it would be if it had been sent to this topic.
    pub readdress: Box<dyn Fn(&mut PlainRecord) + 'a>,
}

impl std::fmt::Debug for Hop<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.destination.fmt(f)
    }
}
