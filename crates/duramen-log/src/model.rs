//! A model of the log's content, for tests that crash a log and check what it recovers.
//!
//! A recovered log must contain all synced frames, followed by a prefix of the unsynced ones. An
//! operation that failed or was interrupted may or may not have taken effect.

use duramen_types::LogIndex;

use crate::{Frame, Log, LogError, LogStart, NewFrame, Recovery};

/// An operation that changes what a log may contain after a crash.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Appends new frames.
    Append(Vec<NewFrame>),
    /// Appends frames of another replica.
    AppendCanonical(Vec<Frame>),
    /// Syncs all frames.
    Sync,
    /// Commits the frames below this index.
    Commit(u64),
    /// Removes the frames at and above this index.
    Truncate(u64),
    /// Removes the frames before this start, and their files.
    Trim(LogStart),
    /// Replaces the log by an empty one with this start.
    Reset(LogStart),
    /// Closes the log.
    Close,
}

/// An error of the log, or a difference between the log and its model.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    /// The log returned an error.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Recovery reported a crash or a failed call as damage.
    #[error("damage was reported: {0:?}")]
    Damaged(Box<Recovery>),
    /// Frames that must be durable are not.
    #[error("synced up to {synced_end}, but durable only up to {end}")]
    Lost {
        /// The index after the last frame that must be durable.
        synced_end: u64,
        /// The index after the last frame that is durable.
        end: u64,
    },
    /// The log contains something that was never written or was removed.
    #[error("unexpected {what} at index {index}")]
    Changed {
        /// The unexpected part of the log.
        what: &'static str,
        /// Its log index.
        index: u64,
    },
}

/// The expected content of a log.
#[derive(Clone, Debug)]
pub struct Model {
    start: LogStart,
    frames: Vec<Frame>,
    /// The index after the last frame that must survive a crash.
    pub durable_end: u64,
    /// The index after the last committed frame.
    pub committed_end: u64,
    /// The operation that is in progress or has failed.
    pending: Option<Operation>,
}

impl Model {
    /// Creates the model of an empty log.
    #[must_use]
    pub fn new(start: LogStart) -> Self {
        let first = start.first_index.get();
        Self { start, frames: Vec::new(), durable_end: first, committed_end: first, pending: None }
    }

    /// Returns the index of the first frame.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.start.first_index.get()
    }

    /// Returns the index after the last frame.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first() + self.frames.len() as u64
    }

    /// Returns the frames from an index in `first()..=end()` on.
    #[must_use]
    pub fn frames_from(&self, index: u64) -> &[Frame] {
        &self.frames[self.count_below(index)..]
    }

    fn count_below(&self, index: u64) -> usize {
        usize::try_from(index - self.first()).expect("the frames fit into memory")
    }

    /// Returns the model for a crash during an operation.
    #[must_use]
    pub fn during(&self, operation: &Operation) -> Self {
        Self { pending: Some(operation.clone()), ..self.clone() }
    }

    /// Applies an operation to a log and to its model.
    ///
    /// # Errors
    /// The operation failed. The model then allows the states before and after it.
    pub fn apply(&mut self, log: &Log, operation: Operation) -> Result<(), ModelError> {
        self.pending = Some(operation.clone());
        match operation {
            Operation::Append(frames) => {
                log.append(&frames)?;
                self.frames.extend(read_from(log, self.end())?);
            }
            Operation::AppendCanonical(frames) => {
                log.append_canonical(&frames)?;
                self.frames.extend(read_from(log, self.end())?);
            }
            Operation::Sync => {
                let end = end_of(log.sync()?);
                self.durable_end = self.end();
                if end < self.durable_end {
                    return Err(ModelError::Lost { synced_end: self.durable_end, end });
                }
            }
            Operation::Commit(end) => {
                if let Some(last) = LogIndex::new(end).prev() {
                    log.set_committed(last);
                }
                self.committed_end = self.committed_end.max(end);
            }
            Operation::Truncate(end) => {
                log.truncate_after(LogIndex::new(end).prev())?;
                self.frames.truncate(self.count_below(end));
                self.durable_end = self.durable_end.min(end);
            }
            Operation::Trim(start) => {
                log.trim_to(start.clone())?;
                self.frames.drain(..self.count_below(start.first_index.get()));
                self.start = start;
                self.durable_end = self.durable_end.max(self.first());
                log.remove_garbage()?;
            }
            Operation::Reset(start) => {
                log.reset_to(start.clone())?;
                *self = Self::new(start);
            }
            Operation::Close => {
                log.close()?;
                self.durable_end = self.end();
            }
        }
        self.pending = None;
        Ok(())
    }

    /// Checks a log that was opened again. Returns the model of the recovered content.
    ///
    /// # Errors
    /// The log is unreadable, or the model does not allow its content.
    pub fn check(&self, log: &Log, recovery: &Recovery) -> Result<Self, ModelError> {
        if !recovery.damaged.is_empty() || recovery.end_lost.is_some() {
            return Err(ModelError::Damaged(Box::new(recovery.clone())));
        }
        let mut actual = Self::new(log.start());
        actual.frames = read_from(log, actual.first())?;
        actual.durable_end = actual.end();
        actual.committed_end = end_of(log.committed_index()).max(actual.first());
        match &self.pending {
            Some(Operation::Reset(start)) if *start == actual.start => {
                Self::new(start.clone()).compare(&actual)?;
            }
            Some(Operation::Trim(start)) if *start == actual.start => self.compare(&actual)?,
            _ if self.start == actual.start => self.compare(&actual)?,
            _ => return Err(ModelError::Changed { what: "log start", index: actual.first() }),
        }
        Ok(actual)
    }

    fn compare(&self, actual: &Self) -> Result<(), ModelError> {
        if actual.committed_end > self.committed_end.max(actual.first()) {
            return Err(ModelError::Changed { what: "commit", index: actual.committed_end - 1 });
        }
        let end = actual.end();
        let is_truncated = matches!(self.pending, Some(Operation::Truncate(to)) if to == end);
        if end < self.durable_end && !is_truncated {
            return Err(ModelError::Lost { synced_end: self.durable_end, end });
        }
        let known = self.frames_from(actual.first());
        for (at, frame) in actual.frames.iter().enumerate() {
            let is_expected = match (known.get(at), &self.pending) {
                (Some(known), _) => known == frame,
                (None, Some(Operation::Append(new))) => {
                    new.get(at - known.len()).is_some_and(|new| {
                        (new.index, new.term) == (frame.header.index, frame.header.term)
                            && new.payload == frame.payload
                    })
                }
                (None, Some(Operation::AppendCanonical(new))) => {
                    new.get(at - known.len()) == Some(frame)
                }
                (None, _) => false,
            };
            if !is_expected {
                return Err(ModelError::Changed { what: "frame", index: frame.header.index.get() });
            }
        }
        Ok(())
    }
}

fn end_of(last: Option<LogIndex>) -> u64 {
    last.map_or(0, |last| last.get() + 1)
}

fn read_from(log: &Log, index: u64) -> Result<Vec<Frame>, LogError> {
    let mut frames: Vec<Frame> = Vec::new();
    let mut next = LogIndex::new(index);
    while next < log.end_index() {
        frames.extend(log.read(next, log.end_index(), u64::MAX)?);
        next = frames.last().map_or(next, |frame| frame.header.end_index());
    }
    Ok(frames)
}
