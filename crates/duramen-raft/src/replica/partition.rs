//! What a replica provides to the logic of its partition.

use std::sync::Arc;

use duramen_env::Env;
use duramen_log::Log;
use duramen_partition::{PartitionState, Progress, ReplicatedLog};
use duramen_types::Timestamp;

use super::Replica;

impl ReplicatedLog for Replica {
    #[inline]
    fn env(&self) -> &Env {
        &self.env
    }

    #[inline]
    fn log(&self) -> &Arc<Log> {
        &self.log
    }

    #[inline]
    fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    #[inline]
    fn append_time(&self) -> Timestamp {
        // The inherent method.
        Self::append_time(self)
    }

    #[inline]
    fn with_state<T>(&self, read: impl FnOnce(&PartitionState) -> T) -> T {
        self.lock_tracker(|tracker| read(&tracker.partition))
    }
}
