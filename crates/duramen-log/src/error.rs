//! Errors of the log. `kind()` tells how the caller can react.

use std::io;

use duramen_types::{ClusterId, ErrorKind, LogIndex, Offset, ReplicaId, Term};

/// Why the bytes at a position are not the expected frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFault {
    /// The file ends within the frame.
    #[error("the file ends within the frame")]
    Short,
    /// There is no frame at this position.
    #[error("there is no frame at this position")]
    Magic,
    /// A newer version of Duramen wrote it.
    #[error("written by a newer version of Duramen, in format version {0}")]
    Version(u8),
    /// The checksum of envelope and header does not match.
    #[error("the header checksum does not match")]
    HeaderChecksum,
    /// A newer version of Duramen wrote a frame of another kind.
    #[error("written by a newer version of Duramen: frame kind {0} is unknown")]
    Kind(u8),
    /// The frame belongs to another segment or to an earlier use of the file.
    #[error("the frame belongs to another segment")]
    Segment,
    /// The frame's truncation generation contradicts its neighbours.
    #[error("unexpected truncation generation {found}")]
    Generation {
        /// The generation in the frame.
        found: u64,
    },
    /// The log index is not the expected one.
    #[error("found log index {found} instead of {expected}")]
    Index {
        /// The index in the frame.
        found: LogIndex,
        /// The expected index.
        expected: LogIndex,
    },
    /// The base offset is not the number of records before the frame.
    #[error("found base offset {found} instead of {expected}")]
    Offset {
        /// The base offset in the frame.
        found: Offset,
        /// The number of records before the frame.
        expected: Offset,
    },
    /// The term is lower than that of the previous frame, or differs from the log's term at this
    /// index.
    #[error("unexpected term {found}")]
    Term {
        /// The term in the frame.
        found: Term,
    },
    /// An internal frame claims to contain records.
    #[error("an internal frame claims to contain records")]
    InternalRecords,
    /// The chain hash does not match the previous frames.
    #[error("the chain hash does not match the previous frames")]
    Chain,
    /// The payload checksum does not match.
    #[error("the payload checksum does not match")]
    PayloadChecksum,
    /// The payload does not have the length stored in the header.
    #[error("the payload length does not match the header")]
    PayloadLength,
    /// The disk cannot read the frame.
    #[error("the disk cannot read the frame")]
    Unreadable,
    /// The frame is missing.
    #[error("the frame is missing")]
    Missing,
    /// A gap is empty, too large, has a payload, or is not allowed at its position.
    #[error("the gap is invalid at this position")]
    Gap,
}

impl FrameFault {
    /// Whether a newer version of Duramen wrote the data. Its checksum is right.
    pub(crate) const fn is_newer(self) -> bool {
        matches!(self, Self::Version(_) | Self::Kind(_))
    }
}

/// An operation on an open log failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The index is below the log start or at or above the log end.
    #[error("log index {index} is outside the log, {start} to {end}")]
    OutOfRange {
        /// The requested index.
        index: LogIndex,
        /// The first retained index.
        start: LogIndex,
        /// The log end, exclusive.
        end: LogIndex,
    },
    /// The offset is below the log start offset or above the log end offset.
    #[error("offset {offset} is outside the log, {start} to {end}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The first retained offset.
        start: Offset,
        /// The log end offset, exclusive.
        end: Offset,
    },
    /// An appended frame does not continue the log.
    #[error("appended log index {index} instead of {expected}")]
    NotNext {
        /// The index of the frame.
        index: LogIndex,
        /// The expected index.
        expected: LogIndex,
    },
    /// A new frame is invalid.
    #[error("could not append log index {index}")]
    BadFrame {
        /// The index of the frame.
        index: LogIndex,
        /// What is wrong with the frame.
        #[source]
        fault: FrameFault,
    },
    /// A payload, an append or a state exceeds its size limit.
    #[error("{bytes} bytes exceed the limit of {bytes_max}")]
    TooLarge {
        /// Its size in bytes.
        bytes: u64,
        /// The limit in bytes.
        bytes_max: u64,
    },
    /// A frame from another replica does not continue this replica's history. Nothing was appended.
    #[error("log index {index} does not continue this log")]
    Diverged {
        /// The first index that differs.
        index: LogIndex,
        /// The difference.
        #[source]
        fault: FrameFault,
    },
    /// A truncation would have removed committed frames. Nothing changed.
    #[error("could not truncate the log to end at {end}: it is committed up to {committed_end}")]
    Committed {
        /// The requested end, exclusive.
        end: LogIndex,
        /// The committed end, exclusive.
        committed_end: LogIndex,
    },
    /// The log start is outside the log or contradicts it. Nothing changed.
    #[error("log start {index} does not match this log")]
    BadStart {
        /// The requested first index.
        index: LogIndex,
    },
    /// The disk is full. Nothing changed.
    #[error("the disk is full")]
    Full,
    /// A frame on disk is damaged. It was not returned.
    #[error("log index {index} is damaged in segment {segment} at position {position}")]
    Corrupt {
        /// The index of the frame.
        index: LogIndex,
        /// The first index of its segment.
        segment: LogIndex,
        /// The position in the segment file, in bytes.
        position: u64,
        /// What is wrong with the frame.
        #[source]
        fault: FrameFault,
    },
    /// The log has lost frames at its end and accepts no appends.
    #[error("the log has lost its end, from log index {first}")]
    EndLost {
        /// The first lost index.
        first: LogIndex,
    },
    /// A system call failed. If the operation changes the log, the log is now poisoned.
    #[error("could not {action}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// An earlier write or sync failed. The log accepts no appends until it is reopened.
    #[error("an earlier write or sync of this log failed")]
    Poisoned,
    /// The log was closed.
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    /// How the caller should react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Full => ErrorKind::Retry,
            Self::OutOfRange { .. }
            | Self::OffsetOutOfRange { .. }
            | Self::NotNext { .. }
            | Self::BadFrame { .. }
            | Self::TooLarge { .. }
            | Self::BadStart { .. }
            | Self::Committed { .. } => ErrorKind::Invalid,
            Self::Diverged { .. } | Self::Corrupt { .. } | Self::EndLost { .. } => {
                ErrorKind::Corrupt
            }
            Self::Io { .. } | Self::Poisoned | Self::Closed => ErrorKind::Fatal,
        }
    }

    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}

/// An error when creating or opening a log. If its kind is [`ErrorKind::Corrupt`], the replica is
/// lost. It must never be re-created with the same id.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory does not contain a log.
    #[error("there is no log in this directory")]
    Missing,
    /// The directory already contains a log.
    #[error("there is a log in this directory already")]
    Exists,
    /// The log belongs to another cluster.
    #[error("the log belongs to cluster {found}")]
    WrongCluster {
        /// The cluster it belongs to.
        found: ClusterId,
    },
    /// The log belongs to another replica.
    #[error("the log belongs to replica {found}")]
    WrongReplica {
        /// The replica it belongs to.
        found: ReplicaId,
    },
    /// Both copies of the log's metadata are missing or damaged.
    #[error("the log's metadata is lost")]
    MetaLost,
    /// The file with the log start is missing or damaged.
    #[error("the log start is lost")]
    StartLost,
    /// A newer version of Duramen wrote a file. The log is sound, and nothing was changed.
    #[error("written by a newer version of Duramen, in format version {found}")]
    Version {
        /// The version of the file.
        found: u32,
    },
    /// A newer version of Duramen wrote a frame. The log is sound, and nothing was changed.
    #[error("could not read log index {index}")]
    NewerFrame {
        /// The index of the frame.
        index: LogIndex,
        /// The reason.
        #[source]
        fault: FrameFault,
    },
    /// A system call failed.
    #[error("could not {action}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    /// How the caller should react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Exists | Self::WrongCluster { .. } | Self::WrongReplica { .. } => {
                ErrorKind::Invalid
            }
            Self::Missing | Self::MetaLost | Self::StartLost => ErrorKind::Corrupt,
            Self::Version { .. } | Self::NewerFrame { .. } | Self::Io { .. } => ErrorKind::Fatal,
        }
    }

    /// Whether a newer version of Duramen wrote the log.
    #[must_use]
    pub const fn is_newer(&self) -> bool {
        matches!(self, Self::Version { .. } | Self::NewerFrame { .. })
    }

    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}

/// Whether the disk or the quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
