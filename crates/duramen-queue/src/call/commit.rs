//! The parts of a transaction within one queue and partition.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_types::TopicPartition;
use serde::{Deserialize, Serialize};

use super::{Outcome, Output, Settlement, at_most};
use crate::error::QueueError;
use crate::limits;
use crate::session_call::{SessionLock, check_state};

/// Changes that take effect together, or not at all. A repeated call changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The outcomes of leased messages: [`Outcome::DONE`], [`Outcome::Release`] or [`Outcome::Return`].
    pub settlements: Vec<Settlement>,
    /// The state of a locked session.
    pub state: Option<NewState>,
    /// Records for any topics.
    pub outputs: Vec<Output<TopicPartition>>,
}

/// The state that the holder of a session stores with a [`Commit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewState {
    /// The holder's lock.
    pub lock: SessionLock,
    /// Replaces or deletes the state.
    pub state: Option<Bytes>,
    /// Orders the states of the lock, starting at 1.
    pub number: u64,
}

impl Commit {
    /// Size of the outcomes, the state and the outputs.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let outcomes = self.settlements.iter().map(|it| it.outcome.bytes());
        let state = self.state.iter().flat_map(|it| &it.state).map(Bytes::len);
        let outputs = self.outputs.iter().map(|it| it.record.memory_bytes());
        outcomes.chain(state).chain(outputs).sum()
    }

    pub(super) fn check(&self) -> Result<(), QueueError> {
        at_most("settlements", self.settlements.len(), limits::COMMIT_MESSAGES_MAX, "items")?;
        at_most("transaction", self.bytes(), limits::SETTLE_BYTES_MAX, "bytes")?;
        let mut offsets = BTreeSet::new();
        for Settlement { id, outcome } in &self.settlements {
            if *outcome != Outcome::DONE
                && !matches!(outcome, Outcome::Release | Outcome::Return(..))
            {
                return Err(QueueError::invalid(
                    "settlements",
                    "must end or return their messages",
                ));
            }
            if !offsets.insert(id.offset) {
                return Err(QueueError::invalid("settlements", "must not name a message twice"));
            }
        }
        match &self.state {
            Some(new) => check_state(new.state.as_ref()),
            None if offsets.is_empty() => {
                Err(QueueError::invalid("transaction", "needs a settlement or a state"))
            }
            None => Ok(()),
        }
    }
}
