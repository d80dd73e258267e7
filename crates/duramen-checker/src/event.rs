//! Observations of a cluster that a harness records in addition to the responses to its clients.

use std::ops::Range;

use crate::history::{Key, Mark};

/// Reported figures of a key, each of them optional. No figure may ever decrease for one observer.
/// An observer asks either one process of a node, from its start to its end, or the leader of one
/// epoch. Followers lag behind the leader, so queries to different replicas belong to different
/// observers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The offset after the last readable record.
    pub high_watermark: Option<u64>,
    /// The first retained offset.
    pub log_start: Option<u64>,
    /// The leader epoch.
    pub leader_epoch: Option<u64>,
}

/// The entries that one replica of a key has on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaDump {
    /// The key.
    pub key: Key,
    /// The replica.
    pub replica: u64,
    /// The first retained offset.
    pub log_start: u64,
    /// The log index after the last entry that the replica knows to be committed.
    pub committed_end: u64,
    /// The entries in ascending order of their log index, without trimmed ones.
    pub entries: Vec<Entry>,
}

/// One entry of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its log index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The offset of its first record, or of the next record if it has none.
    pub base_offset: u64,
    /// The number of its records.
    pub records: u32,
    /// The hash of the log up to and including this entry.
    pub chain: u64,
    /// The checksum of its payload.
    pub payload_crc: u32,
    /// If it stands for a run of removed entries, the index after them. It then has the sum of their
    /// records, and the hash of the last one.
    pub removed_end: Option<u64>,
}

/// An event in a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// Keys were assigned to a member.
    Claimed {
        /// The member.
        member: u32,
        /// The generation of the assignment.
        generation: u64,
        /// The assigned keys.
        keys: Vec<Key>,
    },
    /// A member requested a commit and received a response, or stopped waiting for it.
    Committed(Commit),
    /// An operator or a member sets the committed offset, or the group starts there. Recorded
    /// before the request is sent.
    Reset {
        /// The key.
        key: Key,
        /// The next offset to read.
        offset: u64,
    },
    /// Another node became the group's coordinator.
    CoordinatorChanged,
    /// A client fetched the committed offset.
    Fetched {
        /// When the request was sent.
        asked: Mark,
        /// The key.
        key: Key,
        /// The next offset to read, if one is committed.
        offset: Option<u64>,
    },
    /// Records were delivered to a member's application. Recorded before their commit is requested.
    Delivered {
        /// The member.
        member: u32,
        /// The key.
        key: Key,
        /// The offsets of the records.
        offsets: Range<u64>,
    },
}

/// A commit of a group's offset, with its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
///
pub struct Commit {
    /// When it was requested.
    pub asked: Mark,
    /// The member.
    pub member: u32,
    /// The generation that the member assumed.
    pub generation: u64,
    /// The key.
    pub key: Key,
    /// The next offset to read.
    pub offset: u64,
    /// The response.
    pub answer: CommitAnswer,
}

/// The response to a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitAnswer {
    /// The commit took effect.
    Accepted,
    /// The commit did not take effect and never will.
    Refused,
    /// The commit may have taken effect, or may still do so.
    Unknown,
}

/// A batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedBatch {
    /// The producer's id.
    pub producer: u64,
    /// The producer's epoch.
    pub epoch: u32,
    /// The key.
    pub key: Key,
    /// The sequence number of its first record. Sequence numbers start at 0 and return to 0 after
    /// 2^31 - 1.
    pub sequence: u32,
    /// The number of its records.
    pub records: u32,
    /// The offset of its first record.
    pub offset: u64,
}

/// An observation with its time and observer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) mark: Mark,
    pub(crate) observer: u32,
    pub(crate) key: Key,
    pub(crate) what: Observation,
}

/// The high watermark that a poll's response contained.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnsweredWatermark {
    pub(crate) op: usize,
    pub(crate) key: Key,
    pub(crate) high_watermark: u64,
}

/// An event of a group.
#[derive(Clone, Debug)]
pub(crate) struct InGroup {
    pub(crate) mark: Mark,
    pub(crate) group: u32,
    pub(crate) event: GroupEvent,
}

/// A producer's batch and the source of the information.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Produced {
    /// Whether the batch was found in the log. Otherwise, it was acknowledged to a client.
    pub(crate) is_stored: bool,
    pub(crate) batch: ProducedBatch,
}
