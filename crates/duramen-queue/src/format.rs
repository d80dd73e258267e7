//! The stored form of ledgers. An entry is a list of [`Change`]s in the format of `postcard`, back
//! to back. A snapshot is the list of changes that rebuilds the state.
//!
//! The order of the fields and variants in this file defines the bytes. A later version may only
//! append variants, guarded by a feature level.

use std::collections::BTreeSet;
use std::num::{NonZeroU32, NonZeroU64};
use std::ops::Range;

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_types::{
    LedgerEntry, LedgerId, MetadataIndex, Offset, ProducerId, Sequence, Timestamp, TopicPartition,
};
use serde::{Deserialize, Serialize};

use crate::error::DecodeError;

/// The result of a leader's decision. Replicas apply it without a policy, a clock or a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Ledger(LedgerId, LedgerChange),
    Delete(LedgerId),
    Route(TopicPartition, RouteChange),
    /// The leader has used the metadata up to this index. Later leaders wait for it.
    Metadata(MetadataIndex),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LedgerChange {
    /// Creates the ledger, or resets it to no open messages.
    Begin(Origin),
    Frontier(Offset),
    Set(Run, Message),
    End(Run, End),
    /// Counts ended messages without listing them.
    Count(End, u64),
    Job(Box<Job>),
    /// Names the worker of the following leases, for the history of a message.
    Worker(String),
    /// Stores data of an open message in this entry.
    Attach(Offset, Box<Attachment>),
    /// Refers to data in an earlier entry. Only used in snapshots.
    Attached(Offset, AttachmentKind, Place),
    /// Names the only worker that receives messages. Needs feature level 9.
    Active(WorkerId),
    /// Replaces the session with this hashed key. One without a lock and a state is removed. Needs
    /// feature level 12.
    Session(NonZeroU64, Box<Session>),
    /// Marks records as duplicates that do not start a window. Needs feature level 14.
    Mark(MarkBlock),
    /// Removes the blocks whose marks are all before this offset. Needs feature level 14.
    Unmark(Offset),
    /// Names the user for whom jobs write; empty for none. Needs feature level 14.
    Sponsor(Bytes),
    /// Replaces the routing. Needs feature level 14.
    Routing(Box<Routing>),
    /// Changes the routing. Needs feature level 14.
    Reroute(Box<RoutingChange>),
}

/// The difference between two routings. A queue may get thousands of rules, one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoutingChange {
    /// The places of the rules that are removed.
    pub(crate) removed: BTreeSet<usize>,
    /// The new offsets, and the rules that are added.
    pub(crate) added: Routing,
}

/// The offsets to which the rules and the forwarding of a queue apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Routing {
    /// From here on, a record must match a rule.
    pub(crate) rules_from: Option<Offset>,
    /// Ordered by name.
    pub(crate) rules: Vec<(Rule, Range<Offset>)>,
    pub(crate) forward_from: Option<Offset>,
    /// Identifies the ledger's [private records](crate::private), once its rules can make some.
    pub(crate) seal: Option<NonZeroU64>,
}

/// Selects records for a queue. [`Routes`](crate::Routes) knows its language.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// Unique in its queue.
    pub name: String,
    /// Its filter and its action.
    pub text: String,
    /// Whether it makes a changed copy.
    pub has_action: bool,
}

/// Marks some of the 64 offsets from `64 * number` on. The lowest bit is the first offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MarkBlock {
    pub(crate) number: u64,
    pub(crate) bits: u64,
}

/// A key of a queue with sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) name: Vec<u8>,
    pub(crate) lock: Option<Lock>,
    /// When the state was stored, if there is one. It is an attachment with the key's hash as its offset.
    pub(crate) state_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub(crate) token: u64,
    pub(crate) lease_ms: u32,
    /// The highest number of a state that was stored under this lock.
    pub(crate) written: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RouteChange {
    /// Stores an output in this entry.
    Output(Box<PlainRecord>),
    /// Refers to outputs in an earlier entry. Only used in snapshots.
    Unsent(Place),
    /// Sets the producer id and the sequence number of the first unsent output.
    Producer(ProducerId, Sequence),
    /// The next request has the outputs of this many entries. A new leader repeats that request.
    Send(usize),
    /// The destination has stored the request, which had this many records.
    Sent(u32),
    Delete,
    /// Like `Output`, for a private batch. Needs feature level 14.
    PrivateOutput(Box<PlainRecord>),
}

/// The hash of a worker's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WorkerId(u64);

impl WorkerId {
    pub(crate) fn of(name: &str) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(name.as_bytes()))
    }
}

/// Where a ledger began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) offset: Offset,
    pub(crate) resets: u32,
    /// Identifies the last reset, so that a retry does not repeat it.
    pub(crate) request: u64,
    /// Number of messages that the last reset removed.
    pub(crate) removed: u64,
}

/// Consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    first: Offset,
    count: u8,
}

impl Run {
    pub(crate) const fn one(first: Offset) -> Self {
        Self { first, count: 1 }
    }

    pub(crate) const fn range(self) -> Range<Offset> {
        self.first..self.first.saturating_add(self.count as u64)
    }

    pub(crate) fn offsets(self) -> impl Iterator<Item = Offset> {
        (self.first.get()..self.range().end.get()).map(Offset::new)
    }

    /// Adds the run that follows this one. Returns `false` if that is not possible.
    fn extend(&mut self, next: Self) -> bool {
        let count = self.count.checked_add(next.count).filter(|_| self.range().end == next.first);
        self.count = count.unwrap_or(self.count);
        count.is_some()
    }
}

/// An open message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) state: State,
    /// Number of leases so far. It identifies the latest delivery and never decreases.
    pub(crate) deliveries: u32,
    /// Failed deliveries since the last redrive.
    pub(crate) failures: u16,
    pub(crate) redrives: u8,
    /// Whether the last failure was an expired lease.
    pub(crate) is_unanswered: bool,
    /// Hash of the key that orders the message.
    pub(crate) key: Option<NonZeroU64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    #[default]
    Ready,
    Leased {
        lease_ms: u32,
    },
    Waiting {
        due: Timestamp,
    },
    /// `needs_copy` is set until the copy for the dead-letter topic is in the outbox.
    Dead {
        cause: DeadCause,
        at: Timestamp,
        needs_copy: bool,
    },
    /// Delivered only by a recall, after which it returns to this state. Needs feature level 12.
    Deferred,
}

/// Why a message is a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadCause {
    /// A worker rejected it.
    Rejected,
    /// A worker reported the failure of its last attempt.
    Failed,
    /// The lease of its last attempt expired.
    LeaseExpired,
    /// Its time to live ended.
    Expired,
    /// It is too large to be delivered.
    TooLarge,
    /// The queue was longer than its maximum. Needs feature level 9.
    Overflow,
}

impl DeadCause {
    /// The name that users see.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Failed => "failed",
            Self::LeaseExpired => "lease-expired",
            Self::Expired => "expired",
            Self::TooLarge => "too-large",
            Self::Overflow => "overflow",
        }
    }
}

/// Why a message is no longer open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// A worker finished it.
    Done,
    /// It does not match the queue's filter.
    Filtered,
    /// Its `message-id` occurred before, within the duplicate window.
    Duplicate,
    /// Its time to live ended.
    Expired,
    /// Its record was deleted from the topic.
    Trimmed,
    /// It was dropped as a dead letter.
    Dropped,
    /// A user canceled it.
    Canceled,
    /// It was forwarded, or a job sent it to another topic.
    Moved,
}

impl End {
    /// All ends, in the order of their declaration.
    pub const ALL: [Self; 8] = [
        Self::Done,
        Self::Filtered,
        Self::Duplicate,
        Self::Expired,
        Self::Trimmed,
        Self::Dropped,
        Self::Canceled,
        Self::Moved,
    ];

    /// The name that users see.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Filtered => "filtered",
            Self::Duplicate => "duplicate",
            Self::Expired => "expired",
            Self::Trimmed => "trimmed",
            Self::Dropped => "dropped",
            Self::Canceled => "canceled",
            Self::Moved => "moved",
        }
    }
}

/// Data of an open message that is kept in the log and not in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attachment {
    /// A copy of the record, because retention deletes the original.
    Record(StoredRecord),
    /// The last error that a worker reported.
    Error(String),
    /// The state of a session. Needs feature level 12.
    State(Bytes),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum AttachmentKind {
    Record,
    Error,
    State,
}

impl Attachment {
    pub(crate) const fn kind(&self) -> AttachmentKind {
        match self {
            Self::Record(_) => AttachmentKind::Record,
            Self::Error(_) => AttachmentKind::Error,
            Self::State(_) => AttachmentKind::State,
        }
    }

    /// An upper bound of the size in an entry.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Record(stored) => stored.record.memory_bytes(),
            Self::Error(text) => text.len() + 32,
            Self::State(state) => state.len() + 32,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredRecord {
    pub(crate) record: PlainRecord,
    pub(crate) append_time: Timestamp,
    /// Whether it was just read from a [private batch](crate::private).
    #[serde(skip)]
    pub(crate) is_private: bool,
}

/// The entry that contains an attachment or outputs, and their size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) entry: LedgerEntry,
    pub(crate) bytes: u32,
}

impl Place {
    pub(crate) fn new(entry: LedgerEntry, bytes: usize) -> Self {
        Self { entry, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) }
    }
}

/// The part of a job that belongs to one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Chosen by the client, so that a retry does not start a second job.
    pub id: u64,
    /// What happens to each message.
    pub action: JobAction,
    /// The dead letters that remain. The first offset rises as the job proceeds. A resend ignores this.
    pub selection: Selection,
    /// Time between two messages in microseconds; 0 for no limit.
    pub interval_us: u64,
    /// The job ends after this many messages.
    pub total: u64,
    /// Number of messages so far.
    pub processed: u64,
    /// When the job was started. It skips messages that die later.
    pub started_at: Timestamp,
    /// Whether the job has ended.
    pub state: JobState,
}

/// What a job does to dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobAction {
    /// Makes them ready again.
    Redrive,
    /// Removes them.
    Drop,
    /// Removes them and sends their records to this topic.
    MoveTo(String),
    /// Sends the ready messages, instead of the dead letters, to other queues as new messages. It is for
    /// a queue that reads a dead-letter topic. Needs feature level 14.
    Resend(Resend),
}

/// Where and how fast a job sends ready messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resend {
    /// A queue that reads the topic with its name. `None` returns each message to the queue where it died.
    pub to: Option<String>,
    /// Messages per second, for all partitions together.
    pub rate: Option<NonZeroU32>,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum JobState {
    /// Some messages remain.
    Running,
    /// A user stopped the job, or its destination was deleted.
    Stopped,
    /// No selected message remains.
    Finished,
    /// A message could not be [resent](JobAction::Resend), and stays. Needs feature level 14.
    Failed,
}

/// Selects dead letters of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Their offsets.
    pub offsets: Range<Offset>,
    /// A filter for their records; empty for all.
    pub filter: String,
    /// Whether to include messages that reached the limit of redrives.
    pub force: bool,
}

/// Encodes changes, and merges equal changes of consecutive offsets.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    bytes: Vec<u8>,
    last: Option<Change>,
}

impl Encoder {
    pub(crate) fn push(&mut self, change: Change) {
        if !self.merge(&change) {
            self.flush();
            self.last = Some(change);
        }
    }

    fn merge(&mut self, change: &Change) -> bool {
        use LedgerChange::{End, Set};
        match (&mut self.last, change) {
            (
                Some(Change::Ledger(id, Set(run, message))),
                Change::Ledger(other, Set(next, new)),
            ) => id == other && message == new && run.extend(*next),
            (Some(Change::Ledger(id, End(run, end))), Change::Ledger(other, End(next, new))) => {
                id == other && end == new && run.extend(*next)
            }
            _ => false,
        }
    }

    fn flush(&mut self) {
        if let Some(change) = self.last.take() {
            postcard::to_extend(&change, &mut self.bytes)
                .expect("a vector has room for every change");
        }
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.flush();
        self.bytes
    }
}

/// Decodes the changes of an entry or a snapshot. The iterator ends after an error.
pub(crate) fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Result<Change, DecodeError>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let decoded = postcard::take_from_bytes(std::mem::take(&mut bytes));
        Some(decoded.map_err(DecodeError::from).map(|(change, rest)| {
            bytes = rest;
            change
        }))
    })
}
