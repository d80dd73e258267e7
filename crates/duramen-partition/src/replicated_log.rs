//! What a partition needs from the replica that holds it.

use std::sync::Arc;

use duramen_env::Env;
use duramen_log::Log;
use duramen_types::Timestamp;

use crate::progress::Progress;
use crate::state::PartitionState;

/// One replica of a replicated log. The replica appends, commits, truncates and trims. A
/// [`Partition`] only reads the log, seals its active segment and compacts committed segments.
pub trait ReplicatedLog: Send + Sync + 'static {
    /// The node's environment.
    fn env(&self) -> &Env;

    /// The log, including the entries that are not committed yet.
    fn log(&self) -> &Arc<Log>;

    /// How far the log is committed and applied.
    fn progress(&self) -> Progress;

    /// The append time of the next entry, if this replica leads.
    fn append_time(&self) -> Timestamp;

    /// Reads the state after the last appended entry. Appends wait meanwhile, and `read` must not
    /// use the replica.
    fn with_state<T>(&self, read: impl FnOnce(&PartitionState) -> T) -> T;
}

/// A replica's log, seen as a partition. It has no state of its own, so creating one is free.
#[derive(Debug)]
pub struct Partition<'a, R> {
    pub(crate) replica: &'a Arc<R>,
}

impl<'a, R: ReplicatedLog> Partition<'a, R> {
    /// Borrows a replica. Work on other threads clones the pointer.
    #[inline]
    #[must_use]
    pub const fn new(replica: &'a Arc<R>) -> Self {
        Self { replica }
    }
}
