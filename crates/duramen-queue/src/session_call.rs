//! The calls about sessions. Like all [calls](crate::Call), each can be repeated if its reply is lost.

use std::time::Duration;

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::call::{DeliveryId, Output, Take, Taken, at_most, check_lease};
use crate::error::QueueError;
use crate::limits;

/// A call to a queue with sessions. A session is the messages of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCall {
    /// Locks a session. Returns [`SessionReply::Granted`].
    Accept(Accept),
    /// Uses a locked session. Fails with [`QueueError::SessionLost`] once the lock has ended.
    Held(SessionLock, SessionAction),
    /// Returns a page of [`SessionReply::Names`], in a fixed order.
    List {
        /// Lists the sessions whose state was stored since then; `None` lists those with messages.
        since: Option<Timestamp>,
        /// The number of sessions before the page.
        skip: usize,
    },
    /// Leases the first message of each of some free sessions, which stay taken for as long as those
    /// leases last. Returns [`SessionReply::Steps`]. This and all later calls need feature level 14.
    Steps(Take),
    /// Waits up to this long for a free session with a message. Returns [`crate::Reply::Available`].
    Watch(Duration),
    /// Counts the sessions that [`Self::List`] lists for this time. Returns [`SessionReply::Count`].
    Count(Option<Timestamp>),
    /// Returns the [`SessionReply::State`] of a key, whoever holds it.
    Peek(Vec<u8>),
}

/// The result of a worker's step. `D` identifies the destination of an output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step<D> {
    /// Replaces or deletes the state of the message's session.
    pub state: Option<Bytes>,
    /// For the holder of a lock: the number of the state, as in [`SessionAction::SetState`].
    pub number: u64,
    /// Records for any topics.
    pub outputs: Vec<Output<D>>,
    /// The record for the address in the message's `reply-to`.
    pub reply: Option<Box<PlainRecord>>,
}

/// A worker's request for a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accept {
    /// The session's key; `None` for the free session with the oldest message.
    pub name: Option<Vec<u8>>,
    /// A random number, which identifies the lock and a repeated call.
    pub token: u64,
    /// How long the lock lasts without a renewal; `None` for the queue's lease.
    pub lease: Option<Duration>,
    /// How long to wait for a session to be free.
    pub wait: Duration,
}

/// The proof that a worker holds a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLock {
    /// The session's key.
    pub name: Vec<u8>,
    /// Usually the token of the [`Accept`].
    pub token: u64,
}

/// What the holder of a session does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionAction {
    /// Leases the next messages for as long as the lock lasts. Returns [`crate::Reply::Taken`].
    ///
    /// The list has the worker's unsettled deliveries. All others return to the session first, so a
    /// lost reply leaves no gap.
    Take(Take, Vec<DeliveryId>),
    /// Waits up to this long for a message. Returns [`crate::Reply::Available`].
    Watch(Duration),
    /// Restarts the lock. Returns [`SessionReply::Granted`].
    Renew,
    /// Ends the lock, if it still exists, and releases its messages. Returns [`crate::Reply::Done`].
    Release,
    /// Returns [`SessionReply::State`].
    GetState,
    /// Replaces or deletes the state. Returns [`crate::Reply::Done`].
    ///
    /// A number other than 0 orders the states of one lock, so that a late call has no effect.
    SetState(Option<Bytes>, u64),
}

/// The result of a [`SessionCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionReply {
    /// `None` if no session had a message and was free in time.
    Granted(Option<Granted>),
    /// The stored state.
    State(Option<Bytes>),
    /// The keys of sessions.
    Names(Vec<Vec<u8>>),
    /// Leased messages, and the state of each one's session.
    Steps(Taken, Vec<Option<Bytes>>),
    /// A number of sessions.
    Count(usize),
}

/// A new or renewed lock. It lasts until at least `waited + lease` after the call began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// The lock.
    pub lock: SessionLock,
    /// Its length.
    pub lease: Duration,
    /// How long the call waited for it.
    pub waited: Duration,
}

pub(crate) fn check_state(state: Option<&Bytes>) -> Result<(), QueueError> {
    at_most("state", state.map_or(0, Bytes::len), limits::SESSION_STATE_BYTES_MAX, "bytes")
}

impl SessionCall {
    pub(crate) fn check(&self) -> Result<(), QueueError> {
        let check_name =
            |name: &[u8]| at_most("session", name.len(), limits::SESSION_NAME_BYTES_MAX, "bytes");
        match self {
            Self::Accept(it) => {
                check_name(it.name.as_deref().unwrap_or_default()).and(check_lease(it.lease))
            }
            Self::Held(lock, action) => check_name(&lock.name).and(match action {
                SessionAction::Take(take, open) => {
                    at_most("worker", take.worker.len(), limits::WORKER_NAME_BYTES_MAX, "bytes")
                        .and(at_most("unsettled", open.len(), limits::CALL_MESSAGES_MAX, "items"))
                }
                SessionAction::SetState(state, _) => check_state(state.as_ref()),
                _ => Ok(()),
            }),
            Self::Steps(take) => {
                at_most("worker", take.worker.len(), limits::WORKER_NAME_BYTES_MAX, "bytes")?;
                check_lease(take.lease)
            }
            Self::Peek(name) => check_name(name),
            Self::List { .. } | Self::Watch(_) | Self::Count(_) => Ok(()),
        }
    }

    pub(crate) const fn wait(&self) -> Duration {
        match self {
            Self::Accept(Accept { wait, .. })
            | Self::Steps(Take { wait, .. })
            | Self::Watch(wait)
            | Self::Held(
                _,
                SessionAction::Take(Take { wait, .. }, _) | SessionAction::Watch(wait),
            ) => *wait,
            _ => Duration::ZERO,
        }
    }
}
