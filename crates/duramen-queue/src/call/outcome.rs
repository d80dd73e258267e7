//! What a worker reports about a delivery. A later version may only append variants.

use std::time::Duration;

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_types::TopicPartition;
use serde::{Deserialize, Serialize};

use super::DeliveryId;
use crate::session_call::Step;

/// A worker's answer to a delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The delivery.
    pub id: DeliveryId,
    /// What became of it.
    pub outcome: Outcome<TopicPartition>,
}

/// What became of a delivery. `D` identifies the destination of an output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome<D> {
    /// The message is finished. The outputs and the reply are sent only if this is accepted.
    Done {
        /// Records for other topics.
        outputs: Vec<Output<D>>,
        /// The record for the address in the message's `reply-to`.
        reply: Option<Box<PlainRecord>>,
    },
    /// The attempt failed.
    Retry {
        /// A delay instead of the queue's.
        delay: Option<Duration>,
        /// The reason; may be empty.
        error: String,
    },
    /// The message can never succeed and becomes a dead letter.
    Reject {
        /// The reason; may be empty.
        error: String,
    },
    /// The worker did not start on the message. This does not count as a failure.
    Release,
    /// Restarts the lease, with a new length or the previous one. With zero, the lease expires at
    /// once; unlike after a retry, the worker can then still finish the message.
    Extend(Option<Duration>),
    /// Like [`Self::Extend`], but also after the lease has expired, unless another worker has the
    /// message or its key, or the queue has a `worker.timeout`. If it shortens the first lease of
    /// a series, that message returns without waiting for the others. This and all later outcomes
    /// need feature level 10.
    Resume(Duration),
    /// Like [`Self::DONE`], but counts only after the earlier messages of its series have ended.
    DoneInTurn,
    /// Sets headers of the message in this queue, or removes those without a value, and returns it.
    /// Needs feature level 12.
    Return(Vec<(String, Option<Bytes>)>, Fate),
    /// Like [`Self::Done`], together with a new state of the message's session. Needs feature level 14.
    Step(Box<Step<D>>),
}

/// What becomes of a returned message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// See [`Outcome::Retry`].
    Retry,
    /// See [`Outcome::Reject`].
    Reject(String),
    /// It stays in the queue, but only [`Call::Recall`](super::Call::Recall) delivers it. This is no failure.
    Defer,
}

/// A record that is sent if its message is settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output<D> {
    /// Where to store the record.
    pub destination: D,
    /// The record.
    pub record: PlainRecord,
}

/// The result of a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settled {
    /// The outcome is recorded.
    Accepted,
    /// The message had ended before, perhaps by an earlier attempt of this call. Nothing changed.
    AlreadyEnded,
    /// The message was returned, leased again or reset in the meantime. Nothing changed. A step without a lock
    /// also gets this if its state has no room, and counts as a failed attempt.
    LeaseLost,
    /// The partition has too many unsent outputs, or they must wait for an earlier message of the series.
    /// A step under a lock may also wait for an earlier one, or for room for its state.
    /// Nothing changed; the worker should try again.
    OutboxFull,
    /// An earlier message of the series is still open. Until it ends, the leader keeps
    /// [`Outcome::DoneInTurn`] in its memory.
    Early,
}

impl<D> Outcome<D> {
    /// The message is finished, without outputs or a reply.
    pub const DONE: Self = Self::Done { outputs: Vec::new(), reply: None };

    /// The records that are sent if this is accepted.
    #[must_use]
    pub fn outputs(&self) -> &[Output<D>] {
        match self {
            Self::Done { outputs, .. } => outputs,
            Self::Step(step) => &step.outputs,
            _ => &[],
        }
    }

    /// The reply that is sent if this is accepted.
    #[must_use]
    pub fn reply(&self) -> Option<&PlainRecord> {
        match self {
            Self::Done { reply, .. } => reply.as_deref(),
            Self::Step(step) => step.reply.as_deref(),
            _ => None,
        }
    }

    fn record_bytes(&self) -> usize {
        let records = self.outputs().iter().map(|output| &output.record).chain(self.reply());
        records.map(PlainRecord::memory_bytes).sum()
    }

    /// Size of the outputs, the reply, the state and the error text.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Done { .. } => self.record_bytes(),
            Self::Step(step) => self.record_bytes() + step.state.as_ref().map_or(0, Bytes::len),
            Self::Retry { error, .. } | Self::Reject { error } => error.len(),
            Self::Return(headers, fate) => {
                let sizes = headers
                    .iter()
                    .map(|(name, value)| 64 + name.len() + value.as_ref().map_or(0, Bytes::len));
                sizes.sum::<usize>() + if let Fate::Reject(error) = fate { error.len() } else { 0 }
            }
            Self::Release | Self::Extend(_) | Self::Resume(_) | Self::DoneInTurn => 0,
        }
    }
}
