//! Consumer groups: their members, assignments and committed offsets.
//!
//! This is a pure state machine, with one instance per group shard. Raft orders the commands, and
//! [`State::apply`] executes them identically on every replica. There is no I/O, clock or random
//! number in this crate. Only the coordinator knows when it last heard from a member. It keeps this
//! in [`Sessions`], which is not replicated; expiries are proposed as commands and checked again
//! when they are applied.
//!
//! ```text
//!  member ──▶ coordinator ──Command──▶ Raft ──▶ State::apply ──▶ Outcome, Effects
//!               │  ▲                                                        │
//!               │  └───── resolve, assign, tell members ◀───────────────────┘
//!               └─ Sessions: expired? revocation timed out? ──────────▶ Expire
//! ```
//!
//! A partition moves in these steps (see the diagram in `holdings.rs`): the target assignment
//! changes, the holder is asked to release the partition, and only after it has done so (or has
//! left or expired) does the next member receive it. Other partitions are not interrupted.

mod advance;
mod assign;
pub mod classic;
mod command;
mod epoch;
mod error;
mod explain;
mod format;
mod group;
mod holdings;
mod limits;
mod member;
mod name;
mod offsets;
mod outcome;
mod sessions;
mod state;
mod subscription;
#[cfg(test)]
mod tests;
mod transactions;

pub use advance::{Advance, AdvancedOffset};
pub use assign::{
    ASSIGNORS, AssignInput, Assignment, Assignor, MemberInput, Racks, Range, UniformSticky,
    assignor, moves,
};
pub use command::{Action, Change, Command, Committer, ExpiryCause, Join, OffsetCommit};
pub use epoch::{GroupEpoch, MemberEpoch};
pub use error::DecodeError;
pub use explain::{Explainer, PartitionBounds, Reason};
pub use group::{Excess, Group, MemberAssignment, Phase, ResolutionPlan};
pub use holdings::Holding;
pub use limits::{
    GROUP_MEMBERS_MAX, GROUP_NAMES_MAX, GROUP_OFFSETS_MAX, GROUP_PARTITIONS_MAX, GROUP_TOPICS_MAX,
    GROUPS_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX, OFFSET_METADATA_BYTES_MAX, PATTERN_BYTES_MAX,
    RESOLUTION_BYTES_MAX, REVOCATION_MS_MAX, SESSION_MS_MAX, SESSION_MS_MIN, SHARD_MEMBERS_MAX,
    SHARD_OFFSETS_MAX, SHARD_PARTITIONS_MAX, SHARD_TEXT_BYTES_MAX, SUBSCRIBED_NAMES_MAX,
};
pub use member::Member;
pub use name::{GroupName, InstanceId, MemberId};
pub use offsets::CommittedOffset;
pub use outcome::{Applied, Bound, Effect, Outcome, Refusal, Removal, Text};
pub use sessions::{Proposal, Sessions};
pub use state::State;
pub use subscription::{Resolution, Selector, Subscription};
pub use transactions::{Stage, TransactionChange};
