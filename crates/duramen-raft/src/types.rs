//! The types that openraft is instantiated with. All groups use the same configuration.

use std::fmt;

use bytes::Bytes;
use duramen_log::{Frame, LogStart};
use duramen_partition::Proposal;
use duramen_types::{LogIndex, MetadataIndex, Offset, Term, Timestamp, TopicPartition};
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::OneshotResponder;
use openraft::vote::leader_id_std;

use crate::runtime::EnvRuntime;

/// openraft's node id: the incarnation of a replica.
pub(crate) type RaftNodeId = u64;
/// The leader part of a log id: the term.
pub(crate) type CommittedLeader = leader_id_std::CommittedLeaderId<u64>;
/// Term and index of an entry.
pub(crate) type LogId = openraft::LogId<CommittedLeader>;
/// A vote: the term and the replica that is voted for.
pub(crate) type Vote = openraft::Vote<leader_id_std::LeaderId<u64, RaftNodeId>>;
/// Voters and learners.
pub(crate) type Membership = openraft::Membership<RaftNodeId, ()>;
/// Membership and the entry that set it.
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeader, Membership>;
/// The log id and membership of a snapshot.
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeader, Membership>;
/// A snapshot: metadata and content.
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeader, Membership, SnapshotFile>;

/// A decoded snapshot. A large state is mapped from its file and uses no memory.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SnapshotFile {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) next_offset: Offset,
    pub(crate) chain: u64,
    pub(crate) append_time: Timestamp,
    pub(crate) state: Bytes,
    /// Whether the log has records before the snapshot, which a follower needs as well.
    pub(crate) keeps_records: bool,
}

/// The instantiation of openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Applied;
    type NodeId = RaftNodeId;
    type Node = ();
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, RaftNodeId>;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<RaftNodeId, ()>;
    type Payload = LogPayload;
    type Entry = Entry;
    type AsyncRuntime = EnvRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Makes a log id of a term and an index.
pub(crate) fn log_id(term: Term, index: LogIndex) -> LogId {
    LogId::new_term_index(term.get(), index.get())
}

/// The log id of the entry before a log start, if there is one.
pub(crate) fn log_id_before(start: &LogStart) -> Option<LogId> {
    Some(log_id(start.prev_term?, start.first_index.prev()?))
}

/// The index after an entry.
pub(crate) const fn end_of(id: LogId) -> LogIndex {
    LogIndex::new(id.index + 1)
}

/// The term of a log id.
pub(crate) fn term_of(id: &LogId) -> Term {
    Term::new(id.leader_id.term)
}

/// A Raft group of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupId {
    /// Nodes, topics, placement, configuration. One for the cluster.
    Metadata,
    /// One partition of one topic.
    Partition(TopicPartition),
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Metadata => f.write_str("metadata"),
            Self::Partition(partition) => fmt::Display::fmt(partition, f),
        }
    }
}

/// The result of a committed entry.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// Offset of the entry's first record; the end offset for entries without records.
    pub base_offset: Offset,
    /// The time at which its leader appended it.
    pub append_time: Timestamp,
    /// The state machine's response to a command; empty for other entries.
    pub outcome: Bytes,
    /// Whether the batches were rejected because they did not continue their producers' sequences,
    /// or expected another end of the log. In this case no records were stored.
    pub rejected: bool,
    /// The entry's log index.
    pub index: MetadataIndex,
}

/// The payload of an entry.
#[derive(Debug)]
pub(crate) enum LogPayload {
    /// A new leader's first entry.
    Blank,
    /// The voters and learners from this entry on.
    Membership(Membership),
    /// A proposal that is not in the log yet.
    Proposed(Proposal),
    /// Any other entry that is in the log. Its bytes are in the entry's frame.
    Stored,
}

impl fmt::Display for LogPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("blank"),
            Self::Membership(membership) => write!(f, "membership {membership}"),
            Self::Proposed(proposal) => fmt::Display::fmt(proposal, f),
            Self::Stored => f.write_str("stored"),
        }
    }
}

impl RaftPayload for LogPayload {
    type D = Proposal;
    type Membership = Membership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, data: Proposal) -> Self {
        Self::Proposed(data)
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::Membership(membership)
    }

    fn get_membership(&self) -> Option<Membership> {
        match self {
            Self::Membership(membership) => Some(membership.clone()),
            _ => None,
        }
    }
}

/// An entry of a Raft log. A new entry has no frame yet. The frame of an entry from the log has an
/// empty payload if only its header was read.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) log_id: LogId,
    pub(crate) payload: LogPayload,
    pub(crate) frame: Option<Frame>,
}

impl Entry {
    /// Payload bytes of a new proposal; 0 for other entries.
    pub(crate) fn payload_bytes(&self) -> usize {
        match &self.payload {
            LogPayload::Proposed(proposal) => proposal.payload_bytes(),
            LogPayload::Blank | LogPayload::Membership(_) | LogPayload::Stored => 0,
        }
    }

    /// Bytes of the records in the entry's frame.
    pub(crate) fn record_bytes(&self) -> usize {
        let records = self.frame.as_ref().filter(|frame| frame.header.is_data());
        records.map_or(0, |frame| frame.payload.len())
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.log_id, self.payload)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeader;
    type Payload = LogPayload;

    fn new(log_id: LogId, payload: LogPayload) -> Self {
        Self { log_id, payload, frame: None }
    }

    fn log_id_parts(&self) -> (&CommittedLeader, u64) {
        (&self.log_id.leader_id, self.log_id.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}
