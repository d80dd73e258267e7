//! What the clients of one queue observed. All times are those of one monotonic clock.

use std::ops::Range;

use crate::history::Micros;

/// The settings of the queue and the precision of its cluster's clocks.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The length of a lease.
    pub lease: Micros,
    /// The delay after each failure. The failure after these makes a message dead.
    pub retry_delays: Vec<Micros>,
    /// The age at which records may be deleted that the queue has not examined.
    pub retention: Option<Micros>,
    /// The largest difference between the times of two leaders, or of a leader and a client.
    pub clock_error: Micros,
}

impl Settings {
    /// Returns the number of failures after which a message is dead.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        u32::try_from(self.retry_delays.len() + 1).unwrap_or(u32::MAX)
    }
}

/// The history of a queue.
#[derive(Clone, Debug, Default)]
pub struct QueueHistory {
    /// The queue's settings.
    pub settings: Settings,
    /// All messages that were sent.
    pub messages: Vec<Message>,
    /// When each call began that may have started a redrive.
    pub redrives: Vec<Micros>,
    /// From this time on, there is no fault, no backlog and no new redrive.
    pub calm_from: Option<Micros>,
    /// Number of received records that no client had sent.
    pub foreign_records: u64,
    /// Number of messages that the queue finally counts as done.
    pub done: u64,
    /// Number of messages that the queue finally counts as deleted by retention.
    pub trimmed: u64,
}

/// The history of a message.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// Its partition.
    pub partition: u32,
    /// The key that orders it. A message with a key must have no delay and no time to live.
    pub key: Option<u32>,
    /// The start and the end of the call that sent it.
    pub sent: Range<Micros>,
    /// Whether the producer was told that it is not stored.
    pub is_refused: bool,
    /// The time from sending until it is due.
    pub delay: Micros,
    /// Whether it became due in an idle queue with exact clocks, while a worker was waiting.
    pub is_awaited: bool,
    /// Its time to live.
    pub ttl: Option<Micros>,
    /// The lowest and the highest offset at which it was acknowledged or seen.
    pub offsets: Option<(u64, u64)>,
    /// Whether a consumer of the log has read it.
    pub is_read: bool,
    /// The deliveries that reached a worker.
    pub deliveries: Vec<Delivery>,
    /// For each of its records in the topic of outputs, the number of the delivery that sent it.
    pub outputs: Vec<u32>,
    /// Its final state, if it is still in the queue.
    pub remains: Option<Remains>,
}

impl Message {
    /// Records that the message was acknowledged or seen at an offset.
    pub fn observe(&mut self, offset: u64) {
        let (lowest, highest) = self.offsets.unwrap_or((offset, offset));
        self.offsets = Some((lowest.min(offset), highest.max(offset)));
    }

    /// Returns the delivery that finished the message, and its answer.
    pub(super) fn finish(&self) -> Option<(&Delivery, Answer)> {
        let last = self.deliveries.last().filter(|_| self.remains.is_none())?;
        let is_possible = |it: &Answer| it.is_done() && (it.accepted > 0 || !it.is_lease_lost);
        Some((last, last.answer.filter(is_possible)?))
    }
}

/// A delivery that reached a worker.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// How often the message was leased, including this time.
    pub number: u32,
    /// One more than the message's failures since its last redrive.
    pub attempt: u32,
    /// From the earliest possible start of the lease to the arrival at the worker.
    pub granted: Range<Micros>,
    /// The earliest possible end of the lease, including accepted extensions.
    pub lease_end: Micros,
    /// The worker's answer. A worker may repeat it, but not change it.
    pub answer: Option<Answer>,
}

/// A worker's answer to a delivery.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// What the worker reported.
    pub verdict: Verdict,
    /// When the first call began.
    pub at: Micros,
    /// Number of calls that were accepted.
    pub accepted: u8,
    /// Whether a call was rejected because the worker had lost the lease.
    pub is_lease_lost: bool,
}

impl Answer {
    pub(super) const fn is_done(&self) -> bool {
        matches!(self.verdict, Verdict::Done | Verdict::DoneWithOutput)
    }
}

/// What a worker reports about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The message is finished.
    Done,
    /// The message is finished, and one output must be stored.
    DoneWithOutput,
    /// The attempt failed. The worker may choose the delay.
    Retry(Option<Micros>),
    /// The message must become a dead letter.
    Reject,
    /// The worker did not start on the message.
    Release,
}

/// The state of a message that is still in the queue at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remains {
    /// It is ready, leased or waiting.
    Open,
    /// It is behind a dead letter.
    Parked,
    /// It is a dead letter.
    Dead(Cause),
}

/// Why a message is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A worker rejected it.
    Rejected,
    /// Its last attempt failed.
    Failed {
        /// The queue's count of its deliveries.
        deliveries: u32,
        /// The queue's count of its failures.
        failures: u32,
    },
    /// It expired before this time.
    Expired(Micros),
}
