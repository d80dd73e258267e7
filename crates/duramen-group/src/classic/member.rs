//! The coordinator's view of a classic member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::TopicPartition;

use super::generation::{Blob, GenerationMember};
use super::requests::JoinCall;
use crate::name::InstanceId;

/// Memory of a member without its strings and blobs, in bytes.
pub(super) const MEMBER_BYTES: usize = 1 << 10;

/// Returns the approximate memory of an assignment in bytes.
pub(super) fn assignment_bytes(assignment: &Blob, partitions: &[TopicPartition]) -> usize {
    assignment.len() + size_of_val(partitions)
}

/// An assignor that a member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// The assignor's name.
    pub name: Arc<str>,
    /// The member's message to the leader if this assignor is chosen.
    pub metadata: Blob,
    /// The topics in the metadata, if the listener can decode it.
    pub topics: BTreeSet<Arc<str>>,
}

impl Protocol {
    /// Returns the approximate memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        let topics: usize = self.topics.iter().map(|topic| 64 + topic.len()).sum();
        self.metadata.len() + topics
    }
}

/// A member of a classic group.
#[derive(Clone, Debug)]
pub struct ClassicMember {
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
    /// The supported assignors, in order of preference.
    pub protocols: Vec<Protocol>,
    /// The assignment from the leader.
    pub assignment: Blob,
    /// The partitions in the assignment.
    pub partitions: Vec<TopicPartition>,
    /// The partitions that the member still read when it last joined.
    pub(super) keeps: Vec<TopicPartition>,
    /// The pending call that joins the next generation.
    pub(super) joining: Option<u64>,
    /// The pending call that requests the assignment.
    pub(super) syncing: Option<u64>,
    /// Whether the member has requested its assignment in this generation.
    pub(super) has_synced: bool,
    /// When the member's session expires. Members with a pending call do not expire.
    pub(super) expires: Duration,
}

impl ClassicMember {
    pub(super) fn new(join: JoinCall, now: Duration) -> Self {
        let expires = now.saturating_add(join.session);
        Self {
            instance: join.instance,
            client: join.client,
            host: join.host,
            session: join.session,
            rebalance: join.rebalance,
            protocols: join.protocols,
            assignment: Blob::default(),
            partitions: Vec::new(),
            keeps: Vec::new(),
            joining: Some(join.call),
            syncing: None,
            has_synced: false,
            expires,
        }
    }

    /// Creates a member from a stored generation.
    pub(super) fn adopt(found: &GenerationMember, protocol: &Arc<str>, now: Duration) -> Self {
        let session = Duration::from_millis(found.session_ms.into());
        Self {
            instance: found.instance.clone(),
            client: Arc::clone(&found.client),
            host: Arc::clone(&found.host),
            session,
            rebalance: Duration::from_millis(found.rebalance_ms.into()),
            protocols: vec![Protocol {
                name: Arc::clone(protocol),
                metadata: Arc::clone(&found.metadata),
                topics: found.topics.clone(),
            }],
            assignment: Arc::clone(&found.assignment),
            partitions: found.partitions.clone(),
            keeps: Vec::new(),
            joining: None,
            syncing: None,
            has_synced: true,
            expires: now.saturating_add(session),
        }
    }

    /// Returns the member in its stored form.
    pub(super) fn store(&self, protocol: &str) -> GenerationMember {
        let chosen = self.protocol(protocol);
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        GenerationMember {
            instance: self.instance.clone(),
            client: Arc::clone(&self.client),
            host: Arc::clone(&self.host),
            session_ms: millis(self.session),
            rebalance_ms: millis(self.rebalance),
            topics: chosen.map(|chosen| chosen.topics.clone()).unwrap_or_default(),
            metadata: chosen.map(|chosen| Arc::clone(&chosen.metadata)).unwrap_or_default(),
            assignment: Arc::clone(&self.assignment),
            partitions: self.partitions.clone(),
        }
    }

    /// Returns one of its assignors.
    #[must_use]
    pub fn protocol(&self, name: &str) -> Option<&Protocol> {
        self.protocols.iter().find(|protocol| *protocol.name == *name)
    }

    /// Approximate memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        let protocols: usize = self.protocols.iter().map(Protocol::bytes).sum();
        let assignment = assignment_bytes(&self.assignment, &self.partitions);
        MEMBER_BYTES + protocols + assignment + size_of_val(self.keeps.as_slice())
    }

    /// Resets the session timeout.
    pub(super) fn touch(&mut self, now: Duration) {
        self.expires = now.saturating_add(self.session);
    }

    /// Whether the member has a pending call. It cannot send heartbeats then.
    pub(super) const fn is_waiting(&self) -> bool {
        self.joining.is_some() || self.syncing.is_some()
    }
}
