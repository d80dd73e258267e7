//! The requests of classic members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_types::TopicPartition;

use super::generation::Blob;
use super::member::{MEMBER_BYTES, Protocol, assignment_bytes};
use crate::name::{InstanceId, MemberId};

/// A member's request to join the group, or the next generation of it.
#[derive(Clone, Debug)]
pub struct JoinCall {
    /// The number of the call, which the answer names.
    pub call: u64,
    /// The member's id; `None` if it has none yet.
    pub member: Option<MemberId>,
    /// The id for a new member.
    pub new_id: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client's name.
    pub client: Arc<str>,
    /// The client's network address.
    pub host: Arc<str>,
    /// The member is removed after this time without a request.
    pub session: Duration,
    /// How long a rebalance waits for the member.
    pub rebalance: Duration,
    /// The kind of group, such as `consumer`.
    pub protocol_type: Arc<str>,
    /// The assignors that the member supports, in the order of its preference.
    pub protocols: Vec<Protocol>,
    /// The partitions that the member keeps while it joins. With most assignors, there are none.
    pub keeps: BTreeSet<TopicPartition>,
    /// Whether the member has to join again with its new id (KIP-394). Otherwise, a client that
    /// retries its first request would create a member that nothing uses.
    pub confirms_id: bool,
    /// Whether a leader can be told to keep the assignment (KIP-814).
    pub can_skip_assignment: bool,
}

/// A member's request for its assignment.
#[derive(Clone, Debug)]
pub struct SyncCall {
    /// The number of the call, which the answer names.
    pub call: u64,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The generation.
    pub generation: i32,
    /// The kind of group that the member expects, if specified.
    pub protocol_type: Option<Arc<str>>,
    /// The assignor that the member expects, if specified.
    pub protocol: Option<Arc<str>>,
    /// The assignments of all members, if this member leads.
    pub assignments: BTreeMap<MemberId, Assigned>,
}

/// An assignment by the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    /// The bytes for the member.
    pub assignment: Blob,
    /// The partitions in them, if the listener can decode them.
    pub partitions: Vec<TopicPartition>,
}

impl JoinCall {
    /// Approximate memory of a member with this request, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let claimed = self.keeps.len() * size_of::<TopicPartition>();
        MEMBER_BYTES + claimed + self.protocols.iter().map(Protocol::bytes).sum::<usize>()
    }
}

impl SyncCall {
    /// Approximate memory of the assignments, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let assigned = self.assignments.values();
        assigned.map(|it| assignment_bytes(&it.assignment, &it.partitions)).sum()
    }
}
