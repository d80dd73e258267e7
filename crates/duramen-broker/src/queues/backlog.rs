//! Gives a dispatcher the records that only the tier has. Nothing here waits for the store.

use std::task::Poll;

use duramen_env::panics::lock;
use duramen_queue::{ReadError, StoredBatches};
use duramen_raft::tier::Span;
use duramen_types::{Offset, Timestamp};
use futures::FutureExt as _;

use super::view::View;
use crate::cold::{Loaded, TierError};

/// Bytes of records that a queue reads at a time, as from the disk.
const READ_BYTES: u64 = 64 << 10;

impl View {
    /// Whether a record has left the disk, and is neither expired nor deleted.
    pub(super) fn is_only_in_tier(&self, offset: Offset) -> bool {
        let tier_start = self.group.progress().borrow().tier_start_offset;
        self.group.has_left_disk(offset)
            && offset >= tier_start.max(self.local.first_offset(self.id))
    }

    /// Returns the block with an offset if it is loaded, and keeps it for the rest of the round.
    pub(super) fn cold_block(&self, offset: Offset) -> Option<Loaded> {
        let mut block = lock(&self.block);
        if !block.as_ref().is_some_and(|it| it.span.offsets().contains(&offset)) {
            let (list, until) = (self.group.tier()?, self.group.local_start_offset());
            *block = Some(self.queues.log.cold.load(&list, offset, until).now_or_never()?.ok()?);
        }
        block.clone()
    }

    /// Fails if the block is not loaded, because an empty result would end the message.
    pub(super) fn read_cold(&self, offset: Offset) -> Result<Vec<StoredBatches>, ReadError> {
        let block = self.cold_block(offset).ok_or_else(|| ReadError::new(TierError::Loading))?;
        let (entries, aborted) = block.read(offset, READ_BYTES);
        Ok(entries
            .iter()
            .map(|it| StoredBatches {
                batches: it.filtered(&aborted),
                append_time: it.span.first_append,
            })
            .collect())
    }

    /// Returns the append time of a record, or an earlier time if the round does not have its block.
    pub(super) fn cold_append_time(&self, offset: Offset) -> Option<Timestamp> {
        let block = lock(&self.block).clone().filter(|it| it.span.start <= offset);
        let exact = block.and_then(|it| it.starting_at(offset).first().map(|entry| entry.span));
        exact.or_else(|| self.group.tier()?.span_at(offset)).map(|span| span.first_append)
    }

    pub(super) fn search_tier(&self, time: Timestamp) -> Poll<Option<Offset>> {
        // The round searches the rest on disk, so no trim that is under way may reach it.
        let until = self.group.local_start_offset().max(self.next_starts.local());
        let Some(list) = self.group.tier() else { return Poll::Ready(None) };
        let start = self.group.progress().borrow().log_start_offset;
        if self.group.read_append_time(until).ok().flatten().is_some_and(|first| first < time) {
            return Poll::Ready(None);
        }
        let test = |span: &Span| span.last_append >= time;
        let found = self.queues.log.cold.find_entry(&list, start..until, &test).now_or_never();
        match found {
            Some(Ok(entry)) => Poll::Ready(entry.map(|it| it.span.start)),
            Some(Err(_)) | None => Poll::Pending,
        }
    }
}
