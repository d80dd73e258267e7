//! Separates the applied list from the changes that a truncation can still undo.

use std::ops::Range;
use std::sync::Arc;

use duramen_types::{LogIndex, Offset, Timestamp};

use super::{Change, List};
use crate::replicated_log::{Partition, ReplicatedLog};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Versions {
    applied: Option<Arc<List>>,
    /// The list after each later entry.
    pending: Vec<(LogIndex, Arc<List>)>,
}

impl Versions {
    /// A state is saved only after all its entries are committed.
    pub(crate) fn saved(list: List) -> Self {
        Self { applied: Some(Arc::new(list)), pending: Vec::new() }
    }

    pub(crate) fn latest(&self) -> Option<&Arc<List>> {
        self.pending.last().map(|(_, list)| list).or(self.applied.as_ref())
    }

    pub(crate) fn appended(
        &mut self,
        index: LogIndex,
        change: Change,
        log_end: Offset,
        at: Timestamp,
    ) {
        let next = self.latest().cloned().unwrap_or_default().after(change, log_end, at);
        self.pending.extend(next.map(|list| (index, Arc::new(list))));
    }

    #[inline]
    pub(crate) fn advance(&mut self, applied_end: LogIndex) -> Range<Offset> {
        if !self.pending.is_empty() {
            self.applied = self.before(applied_end);
            self.pending.retain(|(index, _)| *index >= applied_end);
        }
        self.applied.as_ref().map_or(Offset::ZERO..Offset::ZERO, |list| list.offsets())
    }

    fn before(&self, end: LogIndex) -> Option<Arc<List>> {
        let last = self.pending.iter().rfind(|(index, _)| *index < end);
        last.map(|(_, list)| list).or(self.applied.as_ref()).cloned()
    }
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Returns how far the log may be trimmed without losing records: to the applied end of the tier,
    /// unless an appended entry switches the tier off.
    #[must_use]
    pub fn uploaded_end(&self) -> Offset {
        let applied = self.tier();
        let latest = self.replica.with_state(|state| state.tier.latest().map(|it| it.generation));
        applied.filter(|it| Some(it.generation) == latest).map_or(Offset::ZERO, |it| it.end)
    }

    /// Returns the applied list of the tier, or `None` if the partition has never had one.
    #[must_use]
    pub fn tier(&self) -> Option<Arc<List>> {
        let applied_end = self.replica.progress().applied_end;
        self.replica.with_state(|state| state.tier.before(applied_end))
    }
}
