//! The state of a partition that is assigned to this consumer.

use std::sync::Arc;

use duramen_env::TaskHandle;
use duramen_types::{Offset, Term, TopicPartition};
use futures::task::AtomicWaker;

use super::progress::Progress;
use crate::cluster::{Cluster, PinnedTopic};
use crate::consumer::fetcher::Credit;
use crate::consumer::slot::Slot;
use crate::{GroupOptions, NamedPartition, OutOfRange, Start};

/// An assigned partition.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) name: NamedPartition,
    /// The epoch of the grant.
    pub(super) since: u64,
    /// The highest epoch that its commits may name. A revocation does not show whether the member
    /// has missed a reset, so this becomes the epoch of the last assignment with the grant.
    pub(super) epoch_max: u64,
    /// Changes whenever the position is reset. Records from an earlier life are ignored.
    pub(super) life: u64,
    pub(super) stage: Stage,
    pub(super) progress: Progress,
    pub(super) slot: Arc<Slot>,
    pub(super) task: Option<TaskHandle<()>>,
    pub(super) paused: bool,
    /// The partition was revoked: no further records are returned.
    pub(super) revoked: bool,
    /// The coordinator rejected a commit: records of this partition can no longer be committed.
    pub(super) void: bool,
}

/// The steps before a partition can return records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its position is being looked up.
    Locating,
    /// The initial position must be committed first, so that a restart begins at the same position.
    Initial,
    /// Records may be returned.
    Ready,
}

impl Part {
    pub(super) fn new(
        name: NamedPartition,
        since: u64,
        life: u64,
        committed: Option<Offset>,
        waker: &Arc<AtomicWaker>,
    ) -> Self {
        let begin = committed.unwrap_or_default();
        let slot = Arc::new(Slot::new(name.partition, begin, None, Arc::clone(waker)));
        let stage = if committed.is_some() { Stage::Ready } else { Stage::Locating };
        let progress = Progress::new(begin, Term::ZERO, committed);
        let (task, paused, revoked, void) = (None, false, false, false);
        let epoch_max = u64::MAX;
        Self { name, since, epoch_max, life, stage, progress, slot, task, paused, revoked, void }
    }

    /// Whether its records may be returned.
    pub(super) fn gives(&self) -> bool {
        self.stage == Stage::Ready && !self.paused && !self.revoked && !self.void
    }

    /// Whether the lookup of its position has failed, and the error was not returned yet.
    pub(super) fn has_lookup_error(&self) -> bool {
        self.stage == Stage::Locating && !self.revoked && self.slot.has_error()
    }

    /// Returns the offset that should be committed, if any.
    pub(super) fn due(&self) -> Option<(Offset, Term)> {
        if self.void || self.stage == Stage::Locating {
            return None;
        }
        self.progress.due()
    }

    /// Stops fetching and drops queued batches.
    pub(super) fn stop(&mut self) {
        self.task = None;
        self.slot.stop();
    }

    pub(super) fn pinned(&self) -> PinnedTopic {
        pinned(&self.name)
    }
}

pub(super) fn pinned(name: &NamedPartition) -> PinnedTopic {
    let partitions = name.partition.get().saturating_add(1);
    PinnedTopic { name: Arc::clone(&name.topic), id: name.topic_id, partitions }
}

/// The arguments for starting a partition's task.
#[derive(Debug)]
pub(super) struct StartPart {
    pub(super) key: TopicPartition,
    pub(super) life: u64,
    pub(super) name: NamedPartition,
    pub(super) slot: Arc<Slot>,
    pub(super) committed: Option<Offset>,
    /// Where to start if there is no committed offset.
    pub(super) initial: Start,
}

/// Settings shared by all partitions of a consumer.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    pub(super) cluster: Arc<Cluster>,
    pub(super) credit: Credit,
    pub(super) out_of_range: OutOfRange,
}

impl Terms {
    pub(super) fn new(cluster: Arc<Cluster>, options: &GroupOptions) -> Self {
        Self { cluster, credit: Credit::default(), out_of_range: options.out_of_range }
    }
}
