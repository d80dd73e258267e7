//! Reports a replica's acknowledgements and votes, for checks in a simulation.
//!
//! A witness checks guarantees whose violation clients could not observe: a replica's log never
//! loses an acknowledged index, and its vote never goes back to an earlier term. Without the
//! feature `sim`, the calls do nothing.

use duramen_types::{LogIndex, NodeId, ReplicaId, Term};

/// An event that the replica's later state must be consistent with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// The replica told Raft that all entries up to this index are durable.
    Acknowledged {
        /// The last index.
        last: LogIndex,
        /// Its term.
        term: Term,
    },
    /// The replica removed a suffix of its log on Raft's request. It no longer has to keep the
    /// acknowledged entries in it.
    Truncated {
        /// The first removed index.
        from: LogIndex,
    },
    /// The replica opened its log and joined its group.
    Opened {
        /// The node that hosts the replica.
        node: NodeId,
        /// The first index in its log. Earlier entries were committed and trimmed.
        start: LogIndex,
        /// One past the last index of its log.
        end: LogIndex,
        /// The terms in its log, each with its first retained index.
        terms: Vec<(Term, LogIndex)>,
        /// The term of its last vote, or zero if it never voted.
        vote: Term,
    },
    /// The replica appended entries from its leader.
    Received {
        /// The size of their payloads.
        bytes: usize,
    },
    /// The replica made a vote durable.
    Voted {
        /// The vote's term.
        term: Term,
        /// The candidate that it voted for.
        candidate: ReplicaId,
        /// Whether a majority is known to have elected the candidate. The replica then follows it
        /// in this term, even if it had voted for another candidate.
        elected: bool,
    },
    /// The replica appended the first entry of its own term as leader.
    Led {
        /// The term.
        term: Term,
    },
    /// The replica appended an entry that changed the ledgers of its queues.
    LedgersChanged {
        /// The entry's index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// A hash of the ledgers after the entry.
        digest: u64,
    },
}

/// Returns whether this thread has a witness. Callers skip costly events if it has none.
#[cfg(not(feature = "sim"))]
#[inline]
#[must_use]
pub const fn has_witness() -> bool {
    false
}

/// Reports an event to this thread's witness, if any. `group` is the readable name of the Raft
/// group.
#[cfg(not(feature = "sim"))]
#[inline]
pub fn report(_group: &dyn std::fmt::Display, _replica: ReplicaId, _event: ReplicaEvent) {}

#[cfg(feature = "sim")]
pub use on::{Witness, has_witness, report, set_witness};

#[cfg(feature = "sim")]
mod on {
    use std::cell::RefCell;

    use super::{ReplicaEvent, ReplicaId};

    /// Callback that receives the group, the replica and the event.
    pub type Witness = Box<dyn FnMut(&str, ReplicaId, ReplicaEvent)>;

    thread_local! {
        static WITNESS: RefCell<Option<Witness>> = const { RefCell::new(None) };
    }

    /// Returns whether this thread has a witness. Callers skip costly events if it has none.
    #[must_use]
    pub fn has_witness() -> bool {
        WITNESS.with_borrow(Option::is_some)
    }

    /// Sets or removes the witness of this thread.
    pub fn set_witness(witness: Option<Witness>) {
        WITNESS.with_borrow_mut(|current| *current = witness);
    }

    /// Reports an event to this thread's witness, if any. `group` is the readable name of the Raft
    /// group.
    pub fn report(group: &dyn std::fmt::Display, replica: ReplicaId, event: ReplicaEvent) {
        WITNESS.with_borrow_mut(|witness| {
            if let Some(witness) = witness {
                witness(&group.to_string(), replica, event);
            }
        });
    }
}
