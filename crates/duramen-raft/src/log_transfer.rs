//! Transfers the records that a compacted partition keeps before its snapshot.
//!
//! Raft cannot replicate a log with gaps. So the leader first sends these frames in parts, and the
//! follower imports them beside its log. They replace the log when the snapshot is installed. After a
//! lost connection, the same leader resumes at the first missing frame.

use std::io;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_log::{Frame, Import, LogError, LogStart};
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset, Timestamp};

use crate::limits;
use crate::replica::Replica;
use crate::tracker::Tracker;
use crate::types::{LogId, SnapshotFile, Vote, end_of, log_id_before, term_of};
use crate::wire::{self, WireError};

/// Consecutive frames before a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LogPart {
    /// The leader's vote.
    pub(crate) vote: Vote,
    /// The last entry of the snapshot.
    pub(crate) last: LogId,
    /// The start of the leader's log, without a state.
    pub(crate) start: LogStart,
    pub(crate) frames: Vec<Frame>,
}

/// Why frames are not sent or not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogTransferError {
    #[error("the log has changed since its snapshot was taken")]
    Outdated,
    #[error("frames before the snapshot are missing")]
    Incomplete,
    #[error(transparent)]
    Log(#[from] LogError),
}

impl LogPart {
    /// Reads the part that begins at an index. Without one, or if that index was trimmed, the part
    /// has no frames. Blocks.
    pub(crate) fn read(
        replica: &Replica,
        vote: Vote,
        last: LogId,
        from: Option<LogIndex>,
    ) -> Result<Self, LogTransferError> {
        let (start, end) = (replica.log.start(), end_of(last));
        let frames = match from.filter(|from| *from >= start.first_index) {
            Some(from) => replica.log.read(from, end, limits::TURN_BYTES as u64)?,
            None => Vec::new(),
        };
        if start.first_index > end || frames.last().is_some_and(|it| it.header.end_index() > end) {
            return Err(LogTransferError::Outdated);
        }
        Ok(Self { vote, last, start, frames })
    }

    pub(crate) fn to_wire(&self) -> pb::LogPart {
        pb::LogPart {
            vote: Some(wire::vote_to_wire(&self.vote)),
            last_log_id: Some(wire::log_id_to_wire(self.last)),
            start: Some(pb::LogPosition {
                previous: log_id_before(&self.start).map(wire::log_id_to_wire),
                offset: self.start.base_offset.get(),
                chain: self.start.prev_chain,
                append_time: self.start.prev_append_time.as_millis(),
            }),
            entries: self.frames.iter().map(wire::frame_to_wire).collect(),
        }
    }

    pub(crate) fn from_wire(part: pb::LogPart) -> Result<Self, WireError> {
        let last = part.last_log_id.ok_or(WireError::Missing { part: "log id" })?;
        let start = part.start.ok_or(WireError::Missing { part: "log start" })?;
        let previous = start.previous.map(wire::log_id_from_wire).transpose()?;
        Ok(Self {
            vote: wire::vote_from_wire(part.vote)?,
            last: wire::log_id_from_wire(last)?,
            start: LogStart {
                first_index: previous.map_or(LogIndex::ZERO, end_of),
                base_offset: Offset::new(start.offset),
                prev_term: previous.as_ref().map(term_of),
                prev_chain: start.chain,
                prev_append_time: Timestamp::from_millis(start.append_time),
                ..LogStart::origin()
            },
            frames: part
                .entries
                .into_iter()
                .map(wire::frame_from_wire)
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Stores the frames of one leader at a time. All of its methods block.
#[derive(Debug, Default)]
pub(crate) struct LogInbox(Mutex<Option<Incoming>>);

#[derive(Debug)]
struct Incoming {
    vote: Vote,
    /// The end of the snapshot.
    end: LogIndex,
    import: Import,
    /// Set once the frames are durable and match the snapshot.
    is_sealed: bool,
}

/// Whether the replica has all committed entries before an index, so that Raft ignores a snapshot.
fn has_passed(replica: &Replica, end: LogIndex) -> bool {
    replica.purged_end() >= end || replica.progress.borrow().applied_end >= end
}

impl LogInbox {
    /// Stores the frames of a part that continue the earlier ones. Returns the index of the next one.
    pub(crate) fn take_part(
        &self,
        replica: &Replica,
        part: &LogPart,
    ) -> Result<LogIndex, LogTransferError> {
        let (mut inbox, end) = (lock(&self.0), end_of(part.last));
        if has_passed(replica, end) {
            return Ok(end);
        }
        if inbox.as_ref().is_some_and(|it| it.vote.leader_id.term > part.vote.leader_id.term) {
            return Err(LogTransferError::Outdated);
        }
        // An error drops the import.
        let mut resumed = inbox.take().filter(|it| {
            it.vote == part.vote && (part.start.first_index..=end).contains(&it.import.end_index())
        });
        // A repeated attempt must not disturb an installation that Raft has not started yet.
        if let Some(sealed) = resumed.take_if(|it| it.is_sealed && it.end == end) {
            *inbox = Some(sealed);
            return Ok(end);
        }
        let mut import = match resumed {
            Some(incoming) => incoming.import,
            None => replica.log.import(&part.start)?,
        };
        for frame in &part.frames {
            if (frame.header.index..frame.header.end_index()).contains(&import.end_index()) {
                import.append(frame)?;
            }
        }
        let next = import.end_index();
        *inbox = Some(Incoming { vote: part.vote, end, import, is_sealed: false });
        Ok(next)
    }

    /// Checks that the frames lead to a snapshot, and makes them durable. A failure during the
    /// installation would stop the group.
    pub(crate) fn seal(
        &self,
        replica: &Replica,
        snapshot: &SnapshotFile,
    ) -> Result<(), LogTransferError> {
        let mut inbox = lock(&self.0);
        if has_passed(replica, snapshot.end_index()) {
            return Ok(());
        }
        let mut incoming = inbox.take().ok_or(LogTransferError::Incomplete)?;
        let reached = LogStart { state: snapshot.state.clone(), ..incoming.import.seal()? };
        if reached != snapshot.log_start(true) {
            return Err(LogTransferError::Incomplete);
        }
        *inbox = Some(Incoming { is_sealed: true, ..incoming });
        Ok(())
    }

    /// Replaces the log with the sealed frames. The call can be repeated if the disk is full.
    pub(crate) fn install(&self, replica: &Replica, snapshot: &SnapshotFile) -> io::Result<()> {
        let (mut inbox, end) = (lock(&self.0), snapshot.end_index());
        let incoming = inbox.as_mut().filter(|it| it.is_sealed && it.import.end_index() == end);
        let incoming = incoming.ok_or_else(|| io::Error::other(LogTransferError::Incomplete))?;
        let tracker = Tracker::decode(&snapshot.state).map_err(io::Error::other)?;
        replica.move_end(
            end,
            || incoming.import.install(snapshot.state.clone()),
            || Ok(tracker),
        )?;
        *inbox = None;
        replica.log_start_moved();
        Ok(())
    }

    /// Deletes the frames if the replica has caught up in another way.
    pub(crate) fn clear_if_passed(&self, replica: &Replica) {
        lock(&self.0).take_if(|incoming| has_passed(replica, incoming.end));
    }
}
