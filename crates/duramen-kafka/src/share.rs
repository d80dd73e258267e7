//! The listener's state of share groups (KIP-932). A share group is the queue with the same name.
//!
//! This state is not replicated. Every member is assigned all partitions of its topics, so a new
//! coordinator can rebuild the members from their heartbeats. If a session is lost, the leases of
//! its messages expire.

mod batches;
mod members;
mod sessions;

use std::sync::Mutex;

use duramen_group::{GroupName, MemberId};

pub(crate) use self::batches::{acquired_ranges, build_batches};
pub(crate) use self::members::{Member, Members};
pub(crate) use self::sessions::{Acknowledgement, Sessions};

/// Identifies a member and its session.
pub(crate) type MemberKey = (GroupName, MemberId);

/// The state that all connections of a node share.
#[derive(Debug, Default)]
pub(crate) struct ShareState {
    pub(crate) members: Mutex<Members>,
    pub(crate) sessions: Mutex<Sessions>,
}

#[cfg(test)]
fn test_key(member: usize) -> MemberKey {
    (GroupName::new("workers").unwrap(), MemberId::new(&member.to_string()).unwrap())
}
