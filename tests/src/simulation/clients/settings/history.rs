//! What the clients of the queue have done and seen.

use std::ops::Range;
use std::time::Duration;

use duramen_client::{ConsumerRecord, SettleResult};

use super::table::{FILTERS, Settings};
use crate::workload::{content_of, value_of};

/// Large enough that segments fill, and leave for the tier.
pub(super) const VALUE_BYTES: usize = 1_500;

/// A record that was sent. Its value has its position in the history.
#[derive(Clone, Debug, Default)]
pub(super) struct Task {
    pub(super) partition: u32,
    pub(super) key: usize,
    pub(super) id: usize,
    pub(super) kind: usize,
    pub(super) priority: u32,
    pub(super) delay: Duration,
    /// Whether it precedes the start of the queue.
    pub(super) is_before_start: bool,
    pub(super) sent: Duration,
    pub(super) acknowledged: Option<Duration>,
    pub(super) offset: Option<u64>,
    pub(super) deliveries: Vec<Delivery>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Done,
    Retry,
    Release,
    Reject,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Delivery {
    pub(super) worker: usize,
    /// The call that delivered it.
    pub(super) call: Range<Duration>,
    /// Its position in the response.
    pub(super) position: usize,
    /// Whether it is the first message of its order in the response.
    pub(super) is_head: bool,
    pub(super) number: u32,
    pub(super) attempt: u32,
    /// The call that has extended the lease.
    pub(super) extension: Option<Range<Duration>>,
    /// When the worker began to settle the messages of the response, or to close their session.
    pub(super) let_go: Option<Duration>,
    pub(super) verdict: Option<Verdict>,
    pub(super) result: Option<SettleResult>,
    /// When the result arrived.
    pub(super) settled: Option<Duration>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) settings: Settings,
    pub(super) tasks: Vec<Task>,
    pub(super) has_wrong_clocks: bool,
    pub(super) has_tier: bool,
}

impl Task {
    /// Returns the value of a header that two keys share.
    pub(super) const fn lane(&self) -> usize {
        self.key / 2
    }

    pub(super) fn is_excluded_by(&self, filter: &str) -> bool {
        FILTERS.get(self.kind) == Some(&filter)
    }

    /// Whether it is earlier in the same partition, and part of the queue.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        let is_in_queue = self.offset.is_some() && !self.is_before_start;
        is_in_queue && self.partition == other.partition && self.offset < other.offset
    }

    pub(super) fn is_done(&self) -> bool {
        self.deliveries.iter().any(|it| it.is_accepted(Verdict::Done))
    }

    pub(super) fn is_done_before(&self, time: Duration) -> bool {
        self.deliveries.iter().any(|it| it.is_accepted(Verdict::Done) && it.settled < Some(time))
    }
}

impl Delivery {
    pub(super) fn is_accepted(&self, verdict: Verdict) -> bool {
        self.verdict == Some(verdict) && self.result == Some(SettleResult::Accepted)
    }
}

impl History {
    /// Returns the task of a record, or of its copy.
    pub(super) fn identify(&self, record: &ConsumerRecord) -> Result<usize, String> {
        let value = record.value.as_deref().and_then(value_of);
        let value = value.filter(|it| record.value == Some(content_of(*it, VALUE_BYTES)));
        let number = value.and_then(|it| usize::try_from(it).ok());
        number.filter(|it| *it < self.tasks.len()).ok_or_else(|| format!("nobody sent {record:?}"))
    }

    /// Records the offset of a task. It can have only one.
    pub(super) fn place(&mut self, number: usize, offset: u64) -> Result<(), String> {
        let known = *self.tasks[number].offset.get_or_insert(offset);
        if known != offset {
            return Err(format!("task {number} has the offsets {known} and {offset}"));
        }
        Ok(())
    }

    pub(super) fn share_order(&self, one: &Task, other: &Task) -> bool {
        one.lane() == other.lane()
            && match self.settings.order() {
                "none" => false,
                "key" => one.key == other.key,
                _ => true,
            }
    }

    /// Nodes compare their clocks over a slow network, and tolerate five seconds.
    pub(super) const fn clock_error(&self) -> Duration {
        Duration::from_secs(if self.has_wrong_clocks { 6 } else { 1 })
    }
}

/// Fails with the text of the first rule that is broken.
pub(super) fn forbid(rules: &[(bool, &'static str)]) -> Result<(), &'static str> {
    rules.iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, text)| Err(*text))
}
