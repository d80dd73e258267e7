//! The interface of the state machines that other crates replicate with Raft.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::MetadataIndex;

/// The state machine of a group other than a partition.
///
/// All calls for one group are made in order.
pub trait StateMachine: Send + 'static {
    /// Applies a committed command and returns its encoded outcome. The outcome must not depend on
    /// a clock or on randomness. An unreadable command has an outcome, too.
    fn apply(&mut self, index: MetadataIndex, command: &[u8]) -> Bytes;

    /// Applies a small command, unless that takes long. It is then applied outside the async threads,
    /// like every large command.
    fn apply_if_quick(&mut self, index: MetadataIndex, command: &[u8]) -> Option<Bytes> {
        Some(self.apply(index, command))
    }

    /// Returns the current state. This must be fast, because commands wait for it.
    fn snapshot(&self) -> StateImage;

    /// Checks that an encoded state is readable, without changing anything.
    ///
    /// # Errors
    /// If [`Self::restore`] would fail.
    fn check(&self, state: &[u8]) -> Result<(), RestoreError>;

    /// Replaces the state with an encoded one.
    ///
    /// # Errors
    /// If it is not readable; the node stops.
    fn restore(&mut self, state: &[u8]) -> Result<(), RestoreError>;

    /// Called after each batch of entries, when everything up to this index is applied. The batch
    /// may contain entries that are not commands.
    fn advanced(&mut self, index: MetadataIndex);
}

/// An encoded state is not readable.
#[derive(Debug, thiserror::Error)]
#[error("could not read the snapshot of a state machine")]
pub struct RestoreError {
    /// The cause.
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

/// The state of a state machine at one index. It is encoded while it is written, and is not
/// affected by commands that are applied in the meantime.
#[derive(Clone)]
pub struct StateImage(Arc<WriteState>);

type WriteState = dyn Fn(&mut dyn io::Write) -> io::Result<()> + Send + Sync;

impl StateImage {
    /// Creates an image from a function that writes the state. The function is called more than
    /// once and must write the same bytes each time.
    pub fn new(
        write: impl Fn(&mut dyn io::Write) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(write))
    }

    pub(crate) fn write_to(&self, to: &mut dyn io::Write) -> io::Result<()> {
        (self.0)(to)
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        let mut count = Count(0);
        self.write_to(&mut count)?;
        Ok(count.0)
    }
}

impl From<Bytes> for StateImage {
    fn from(state: Bytes) -> Self {
        Self::new(move |to| to.write_all(&state))
    }
}

impl std::fmt::Debug for StateImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateImage").finish_non_exhaustive()
    }
}

/// Counts bytes.
struct Count(u64);

impl io::Write for Count {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
