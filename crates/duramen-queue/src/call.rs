//! The calls that a dispatcher answers. Nodes forward them to each other in the format of
//! `postcard`, so a later version may only append variants.

mod commit;
mod outcome;

use std::time::Duration;

use duramen_record::PlainRecord;
use duramen_types::{LedgerEntry, NodeId, Offset, Timestamp, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::error::QueueError;
use crate::format::{Job, JobAction, Resend, Selection};
use crate::limits;
use crate::policy::{LEASES, Start};
use crate::report::{Counted, Explanation, Length, Page, Status, Summary};
use crate::session_call::{SessionCall, SessionLock, SessionReply, check_state};

pub use commit::{Commit, NewState};
pub use outcome::{Fate, Outcome, Output, Settled, Settlement};

/// Connects a reply with its call. The caller of the dispatcher chooses it.
pub type Ticket = u64;

/// A call about one queue in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Leases messages. Returns [`Reply::Taken`].
    Take(Take),
    /// Waits up to this long for a deliverable message. Returns [`Reply::Available`].
    Watch(Duration),
    /// Reports what became of deliveries. Returns [`Reply::Settled`].
    Settle(Vec<Settlement>),
    /// Returns [`Reply::Summary`].
    Describe,
    /// Shows messages without leasing them. Returns [`Reply::Page`].
    Peek(Peek),
    /// Explains a message, or the queue's progress. Returns [`Reply::Explanation`].
    Explain(Option<Offset>),
    /// Removes a message. Returns [`Reply::Removed`].
    Cancel(Offset),
    /// Removes all open messages and starts again. Returns [`Reply::Reset`].
    Reset {
        /// The new start.
        to: Start,
        /// Identifies the reset for retries; `None` only reports what it would do.
        request: Option<u64>,
    },
    /// Counts dead letters. Returns [`Reply::Counted`].
    Count(Selection),
    /// Starts a job unless it was started before. Returns [`Reply::Summary`].
    StartJob(Box<Job>),
    /// Stops the current job. Returns [`Reply::Summary`].
    StopJob,
    /// Prepares the deletion of records. Returns [`Reply::Carried`].
    Carry(Carry),
    /// Like [`Call::Take`] or [`Call::Watch`]. This and all later calls need feature level 9.
    Demand(Demand),
    /// Ends the calls and the turn of a worker. Returns [`Reply::Done`].
    Leave(String),
    /// Removes some of the ready messages before an offset; none without one. Returns [`Reply::Purged`].
    Purge(Option<Offset>),
    /// Returns [`Reply::Room`].
    Room,
    /// Returns the oldest dead letters as a [`Reply::Page`], to one caller at a time.
    Claim {
        /// Identifies the caller.
        claimant: u64,
        /// How long to wait for a dead letter.
        wait: Duration,
    },
    /// Removes dead letters, and ends a claim. Returns [`Reply::Done`].
    Discard {
        /// Identifies the caller.
        claimant: u64,
        /// The dead letters.
        offsets: Vec<Offset>,
    },
    /// Like [`Call::Demand`]. This and all later calls need feature level 10.
    DemandWith(Demand, Extras),
    /// Like [`Call::Describe`], after examining some records, which finds delays and duplicates.
    Survey,
    /// Removes some of the messages before a start, and replays none. Returns [`Reply::Purged`].
    Skip(Start),
    /// Locks or uses a session. This and all later calls need feature level 12.
    Session(SessionCall),
    /// Leases all of these deferred messages, or none. Returns [`Reply::Taken`].
    Recall(Vec<Offset>, Option<SessionLock>),
    /// Removes a message whose first delivery is not due yet. Returns [`Reply::Removed`].
    Unschedule(Offset),
    /// Counts those of the waiting messages that are deferred. Returns [`Reply::Counted`].
    CountDeferred,
    /// Prepares a trim whose records stay in the tier. It may copy records from the given offset on.
    /// Only the leader itself makes this call. Returns [`Reply::Carried`].
    Offload(Carry, Offset),
    /// Like [`Call::Claim`], for dead letters of any cause. This and all later calls need feature level 14.
    Collect {
        /// Identifies the caller.
        claimant: u64,
        /// How long to wait for a dead letter.
        wait: Duration,
        /// Skips the dead letters up to this time of death and offset.
        after: Option<(Timestamp, Offset)>,
    },
    /// Ends dead letters together with their copies. Returns [`Reply::Available`]: whether there was room.
    PassOn(Vec<Passed>),
    /// Applies all parts of a transaction, or none. Returns [`Reply::Settled`] with one result.
    Commit(Box<Commit>),
    /// Takes back some of the deliveries from an offset on, so that their receipts no longer count. Returns
    /// [`Reply::Purged`].
    Revoke(Offset),
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The leased messages.
    Taken(Taken),
    /// Whether a message is deliverable.
    Available(bool),
    /// The result of each settlement.
    Settled(Vec<Settled>),
    /// The state of the queue.
    Summary(Box<Summary>),
    /// Some messages.
    Page(Page),
    /// Why a message is not delivered.
    Explanation(Box<Explanation>),
    /// Whether the message was open.
    Removed(bool),
    /// The result of a reset.
    Reset {
        /// The new start.
        offset: Offset,
        /// Number of messages before it that were open or not examined.
        removed: u64,
    },
    /// A number of dead letters.
    Counted(Counted),
    /// Where to continue; `None` if the queue needs nothing before the new log start.
    Carried(Option<Offset>),
    /// The call was executed.
    Done,
    /// The result of one step of a purge.
    Purged {
        /// The number of messages.
        removed: u64,
        /// The offset for the next step; `None` after the last one.
        next: Option<Offset>,
    },
    /// What the queue accepts before it rejects producers.
    Room(Length),
    /// The leased messages, and when each was first delivered.
    TakenWithTimes(Taken, Vec<Timestamp>),
    /// The result of a call about sessions.
    Session(SessionReply),
}

/// A worker's request for messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Take {
    /// The worker's name; may be empty.
    pub worker: String,
    /// The largest number of messages.
    pub messages_max: usize,
    /// Their largest size. The first message may exceed it.
    pub bytes_max: usize,
    /// How long to wait for the first message.
    pub wait: Duration,
    /// A lease instead of the queue's.
    pub lease: Option<Duration>,
}

/// A worker's request for its share of the messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// What the worker can take.
    pub take: Take,
    /// How it competes with other workers.
    pub standing: Standing,
    /// Whether to only report that it has a share, which a later call takes.
    pub is_watch: bool,
}

/// What a worker asks for beyond single messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Whether it takes several messages of one key.
    pub series: Series,
    /// Whether it wants [`Reply::TakenWithTimes`] if there are messages.
    pub wants_first_times: bool,
}

/// How a reply is filled with further messages of the keys that it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Series {
    /// It has one message of each key.
    #[default]
    Off,
    /// It has the oldest messages, so that the worker can process many keys in parallel.
    ByAge,
    /// It has all that it can get of one key before the next, which leaves more keys to others.
    ByKey,
}

/// How a worker competes with others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Workers with a lower priority get only what this one cannot take.
    pub priority: i32,
    /// The worker keeps its turn and its share for this long after a reply.
    pub returns_within: Duration,
}

/// Leased messages of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// The messages, in the order of their priorities and offsets.
    pub deliveries: Vec<Delivery>,
    /// The length of their lease.
    pub lease: Duration,
    /// The lease began at least this long after the call arrived.
    pub waited: Duration,
    /// Whether this is a single message that may crash its worker.
    pub is_suspect: bool,
}

/// A leased message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Identifies this delivery.
    pub id: DeliveryId,
    /// One more than the failures since the last redrive.
    pub attempt: u16,
    /// The record.
    pub record: PlainRecord,
}

/// Identifies a delivery within a ledger. It is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeliveryId {
    /// How often the ledger had been reset.
    pub resets: u32,
    /// The message.
    pub offset: Offset,
    /// How often the message has been leased, including this time.
    pub number: u32,
}

/// A dead letter that has been routed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passed {
    /// The message.
    pub offset: Offset,
    /// Its copies, which are sent only if it is still dead.
    pub outputs: Vec<Output<TopicPartition>>,
    /// Whether a queue gets a copy, in `outputs` or otherwise.
    pub has_route: bool,
}

impl Passed {
    /// The size of the copies.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.outputs.iter().map(|it| it.record.memory_bytes()).sum()
    }
}

/// Selects messages to show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peek {
    /// Their status; `None` for all.
    pub status: Option<Status>,
    /// A filter for their records; empty for all.
    pub filter: String,
    /// The first offset.
    pub from: Offset,
    /// The largest number of messages.
    pub messages_max: usize,
}

/// Asks a queue to copy forward what it needs from before a new log start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carry {
    /// The first record that remains.
    pub start_offset: Offset,
    /// The first entry that remains.
    pub start_entry: LedgerEntry,
    /// Earlier calls have handled the messages before this offset.
    pub from: Offset,
}

/// A worker's reply for a request that waits at a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReply {
    /// The node.
    pub node: NodeId,
    /// Identifies the request at that node.
    pub request: u64,
    /// The reply.
    pub record: PlainRecord,
}

impl From<Series> for Extras {
    fn from(series: Series) -> Self {
        Self { series, ..Self::default() }
    }
}

impl Reply {
    /// Returns the messages that the call has leased.
    #[must_use]
    pub const fn taken(&self) -> Option<&Taken> {
        match self {
            Self::Taken(it)
            | Self::TakenWithTimes(it, _)
            | Self::Session(SessionReply::Steps(it, _)) => Some(it),
            _ => None,
        }
    }
}

impl Call {
    /// Checks the numbers and sizes of a call.
    ///
    /// # Errors
    /// [`QueueError::Invalid`].
    pub fn check(&self) -> Result<(), QueueError> {
        match self {
            Self::Session(call) => call.check(),
            Self::Commit(commit) => commit.check(),
            Self::Discard { offsets, .. } | Self::Recall(offsets, _) => {
                at_most("offsets", offsets.len(), limits::CALL_MESSAGES_MAX, "items")
            }
            Self::Take(take)
            | Self::Demand(Demand { take, .. })
            | Self::DemandWith(Demand { take, .. }, _) => {
                at_most("worker", take.worker.len(), limits::WORKER_NAME_BYTES_MAX, "bytes")?;
                check_lease(take.lease)
            }
            Self::Settle(settlements) => {
                at_most("settlements", settlements.len(), limits::CALL_MESSAGES_MAX, "items")?;
                let bytes = settlements.iter().map(|it| it.outcome.bytes()).sum();
                at_most("settlements", bytes, limits::SETTLE_BYTES_MAX, "bytes")?;
                settlements.iter().try_for_each(|settlement| match &settlement.outcome {
                    Outcome::Step(step) => check_state(step.state.as_ref()),
                    Outcome::Resume(lease) if !lease.is_zero() => check_lease(Some(*lease)),
                    Outcome::Extend(lease) => check_lease(lease.filter(|it| !it.is_zero())),
                    _ => Ok(()),
                })
            }
            Self::PassOn(all) => {
                at_most("messages", all.len(), limits::CALL_MESSAGES_MAX, "items")?;
                at_most(
                    "messages",
                    all.iter().map(Passed::bytes).sum(),
                    limits::SETTLE_BYTES_MAX,
                    "bytes",
                )
            }
            Self::StartJob(job) => match &job.action {
                JobAction::MoveTo(topic) | JobAction::Resend(Resend { to: Some(topic), .. }) => {
                    at_most("topic", topic.len(), limits::TOPIC_NAME_BYTES_MAX, "bytes")
                }
                JobAction::Redrive | JobAction::Drop | JobAction::Resend(_) => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// How long the call may wait for messages.
    #[must_use]
    pub const fn wait(&self) -> Duration {
        match self {
            Self::Take(Take { wait, .. })
            | Self::Watch(wait)
            | Self::Claim { wait, .. }
            | Self::Collect { wait, .. } => *wait,
            Self::Demand(demand) | Self::DemandWith(demand, _) => demand.take.wait,
            Self::Session(call) => call.wait(),
            _ => Duration::ZERO,
        }
    }
}

pub(crate) fn at_most(field: &str, found: usize, max: usize, unit: &str) -> Result<(), QueueError> {
    if found <= max {
        return Ok(());
    }
    Err(QueueError::invalid(field, format!("must have at most {max} {unit}, not {found}")))
}

pub(crate) fn check_lease(lease: Option<Duration>) -> Result<(), QueueError> {
    if lease.is_none_or(|lease| LEASES.contains(&lease)) {
        return Ok(());
    }
    Err(QueueError::invalid("lease", "must be between 1 second and 12 hours"))
}
