//! Groups of the classic protocol, in which a member computes the assignment.
//!
//! Joins, heartbeats and timers are only in the coordinator's memory. [`Rebalance`] follows the
//! rules of Kafka's coordinator, because Kafka clients depend on them. The result of each rebalance
//! is replicated as a [`Generation`]. A new coordinator continues with the last generation, without
//! a rebalance.
//!
//! ```text
//!          a member joins           all have joined, or time is up
//!  Empty ─────────────────▶ Joining ──────────────────────────────▶ Syncing
//!    ▲                        ▲ ▲                                      │ the leader's assignment
//!    │ all have left          │ └── a member joins, leaves, expires ───┤ is replicated
//!    └────────────────────────┴─────────────────────────────────── Stable
//! ```

mod answer;
mod generation;
mod join;
mod leave;
mod member;
mod rebalance;
mod requests;
mod stores;
#[cfg(test)]
mod tests;

pub use answer::{Answer, ClassicError, Joined, JoinedMember, Synced};
pub use generation::{Blob, Generation, GenerationMember};
pub use member::{ClassicMember, Protocol};
pub use rebalance::{ClassicPhase, Effect, Rebalance, Timing};
pub use requests::{Assigned, JoinCall, SyncCall};
