//! What a queue reports about itself and its messages.

use duramen_record::PlainRecord;
use duramen_types::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::format::{DeadCause, End, Job};
use crate::ledger::Totals;

/// The state of a queue in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Records that the queue has not examined. It examines them when workers ask for messages.
    pub backlog: u64,
    /// Examined messages that wait for a worker, or for an earlier message of their key.
    pub ready: u64,
    /// Messages that workers hold.
    pub leased: u64,
    /// Messages that are delayed or wait for a retry.
    pub waiting: u64,
    /// Dead letters.
    pub dead: u64,
    /// Messages behind a dead letter with the same key.
    pub parked: u64,
    /// Messages that have ended.
    pub ended: Totals,
    /// The first message that is open or not examined, except dead letters.
    pub first_offset: Offset,
    /// The append time of the next message to deliver.
    pub oldest: Option<Timestamp>,
    /// The names of up to 100 workers that hold messages or wait for some.
    pub workers: Vec<String>,
    /// Size of the partition's unsent outputs, of all its queues.
    pub outbox_bytes: u64,
    /// The latest redrive or drop.
    pub job: Option<Job>,
}

/// The state of an open message, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// It waits for a worker, or for an earlier message of its key.
    Ready,
    /// A worker holds it.
    Leased,
    /// It is delayed or waits for a retry.
    Waiting,
    /// It is a dead letter.
    Dead,
    /// It waits behind a dead letter with the same key.
    Parked,
}

/// An open message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peeked {
    /// The record. Only its offset is set if it is too large to be delivered.
    pub record: PlainRecord,
    /// Its state.
    pub status: Status,
    /// How often it was leased.
    pub deliveries: u32,
    /// Failed deliveries since the last redrive.
    pub failures: u16,
    /// How often it was redriven.
    pub redrives: u8,
    /// When its lease ends, when it is due, or when it died.
    pub time: Option<Timestamp>,
    /// The worker that holds it; empty if unknown.
    pub worker: String,
    /// Why it is dead.
    pub cause: Option<DeadCause>,
    /// The last error that a worker reported; empty if there is none.
    pub error: String,
}

/// Some of the requested messages. A page can be empty although more messages follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The messages, in the order of their offsets.
    pub messages: Vec<Peeked>,
    /// Where to continue; `None` at the end of the partition.
    pub next: Option<Offset>,
}

/// The number of selected dead letters in a range of offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    /// Dead letters that a job would process.
    pub selected: u64,
    /// Dead letters that it would process only by force.
    pub need_force: u64,
    /// Where to continue; `None` at the end of the selection.
    pub next: Option<Offset>,
}

/// Why a message is not delivered now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The message; `None` if the queue has none.
    pub offset: Option<Offset>,
    /// The reason.
    pub reason: Reason,
    /// The details and what a user can do, as a sentence.
    pub text: String,
    /// When the lease ends, the message is due, or it died or ended.
    pub time: Option<Timestamp>,
    /// The earlier message of the same key that blocks this one.
    pub blocked_by: Option<Offset>,
}

/// The reasons of an [`Explanation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// No worker asks for messages.
    NoWorker,
    /// The workers are busy and ask for no more messages.
    NoCredit,
    /// A worker holds the message.
    Leased,
    /// The message waits for its next attempt.
    Retrying,
    /// The producer delayed the message.
    Scheduled,
    /// The message is a dead letter.
    Dead,
    /// An earlier message of its key is open.
    KeyBusy,
    /// An earlier message of its key is dead.
    KeyParked,
    /// Workers hold `max.in.flight` messages.
    InFlightFull,
    /// The queue has too many open messages to examine more.
    LedgerFull,
    /// Earlier records are not delivered yet.
    NotReached,
    /// The queue starts after the record.
    BeforeStart,
    /// The record does not exist yet.
    NotProduced,
    /// The queue has no messages.
    Empty,
    /// The message has ended. `None` if the log no longer tells how.
    Ended(Option<End>),
    /// A worker has set the message aside. Needs feature level 12.
    Deferred,
}

impl Reason {
    /// The name that users see.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoWorker => "no-worker",
            Self::NoCredit => "no-credit",
            Self::Leased => "leased",
            Self::Retrying => "retrying",
            Self::Scheduled => "scheduled",
            Self::Dead => "dead",
            Self::KeyBusy => "key-busy",
            Self::KeyParked => "key-parked",
            Self::InFlightFull => "in-flight-full",
            Self::LedgerFull => "ledger-full",
            Self::NotReached => "not-reached",
            Self::BeforeStart => "before-start",
            Self::NotProduced => "not-produced",
            Self::Empty => "empty",
            Self::Deferred => "deferred",
            Self::Ended(Some(end)) => end.name(),
            Self::Ended(None) => "ended",
        }
    }
}

impl Explanation {
    pub(crate) fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self { offset: None, reason, text: text.into(), time: None, blocked_by: None }
    }

    pub(crate) fn ended(end: End) -> Self {
        let text = match end {
            End::Done => "a worker finished the message",
            End::Filtered => "the record does not match the queue's filter or rules",
            End::Duplicate => "an earlier message within dedup.window has the same message-id",
            End::Expired => "the message's time to live ended before its delivery",
            End::Trimmed => "the record was deleted from the topic, and the message is not open",
            End::Dropped => {
                "the message was dropped as a dead letter, or from a queue that was too long"
            }
            End::Canceled => "the message was canceled",
            End::Moved => {
                "the message was forwarded or moved to another topic, and may still wait for room there"
            }
        };
        Self::new(Reason::Ended(Some(end)), text)
    }
}

/// Formats a time for users.
pub(crate) fn time_text(time: Timestamp) -> String {
    /// The end of the year 9999, the last time that RFC 3339 can express.
    const LAST_MS: u64 = 253_402_300_799_999;
    let since = std::time::Duration::from_millis(time.millis_since(Timestamp::EPOCH).min(LAST_MS));
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + since).to_string()
}

/// A number of messages, and the size of their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Length {
    /// The number.
    pub messages: u64,
    /// The size.
    pub bytes: u64,
}

impl Length {
    /// More than any queue has.
    pub const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    /// Whether this is at least one message of a size.
    #[must_use]
    pub const fn fits(self, bytes: u64) -> bool {
        self.messages > 0 && self.bytes >= bytes
    }

    /// Subtracts a message if it fits.
    pub const fn try_subtract(&mut self, bytes: u64) -> bool {
        let fits = self.fits(bytes);
        if fits {
            self.messages -= 1;
            self.bytes -= bytes;
        }
        fits
    }
}

impl Peeked {
    /// Whether the message waits for a recall instead of a time.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.status == Status::Waiting && self.time.is_none()
    }
}
