//! The part of a reader that uses the tier.

use duramen_env::Boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_raft::FetchedBatches;
use duramen_types::{Offset, Term};
use futures::FutureExt as _;

use super::{Isolation, Reader};
use crate::cold::{Loaded, TierError};
use crate::error::BrokerError;
use crate::limits;

/// Limits the wait of a call. The loads continue, so a repeated call gets further.
pub(super) async fn in_time<T>(read: Boxed<'_, Result<T, TierError>>) -> Result<T, TierError> {
    tokio::time::timeout(limits::TIER_READ_WAIT, read).await.unwrap_or(Err(TierError::Loading))
}

impl Reader {
    pub(super) fn has_left_disk(&self, offset: Offset) -> bool {
        self.group().has_left_disk(offset)
    }

    /// Loads the block of the tier that contains an offset.
    pub(crate) fn load(&self, offset: Offset) -> Boxed<'_, Result<Loaded, TierError>> {
        Box::pin(async move {
            let list = self.group().tier().unwrap_or_default();
            self.cold.load(&list, offset, self.group().local_start_offset()).await
        })
    }

    /// Whether a read would wait for the store. Starts the load.
    pub(crate) fn is_loading(&self, offset: Offset) -> bool {
        self.has_left_disk(offset)
            && self.nearer_kafka_node().is_none()
            && self.lease().is_ok()
            && self.check_range(offset, self.progress()).is_ok()
            && self.load(offset).now_or_never().is_none()
    }

    /// Waits for the store, if a read needs it.
    pub(super) async fn preload(&self, offset: Offset) -> Result<(), BrokerError> {
        if self.has_left_disk(offset) && !is_planted(Planted::SkipFailedColdRead) {
            in_time(self.load(offset)).await?;
        }
        Ok(())
    }

    /// Reads from one block, and from the following ones as far as they are loaded.
    pub(super) async fn read_cold(
        &self,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<FetchedBatches, BrokerError> {
        let first = in_time(self.load(offset)).await;
        let mut read = FetchedBatches { next_offset: offset, ..FetchedBatches::default() };
        if first.is_err() && is_planted(Planted::SkipFailedColdRead) {
            let skipping = Box::pin(self.group().read_filtered(
                self.group().local_start_offset(),
                bytes_max,
                self.checksums,
            ));
            return skipping.await.map_err(|error| self.storage(&error));
        }
        let (mut next, mut left) = (Some(first?), bytes_max);
        while let Some(loaded) = next.take() {
            let (entries, aborted) = loaded.read(read.next_offset, left);
            let bytes = entries.iter().map(|it| it.batches.len() as u64).sum::<u64>();
            if bytes > left && !read.batches.is_empty() {
                break;
            }
            // A restore drops the markers behind its last object. Without the marker, a client would
            // also skip the later transactions of that producer in this response.
            let lacks_marker = read.aborted.iter().any(|it| {
                it.marker_offset >= read.next_offset
                    && !aborted.contains(it.producer, it.first_offset)
            });
            if lacks_marker && !is_planted(Planted::FetchPastLostMarker) {
                Rare::AbortLacksMarker.reach();
                break;
            }
            for entry in entries {
                read.next_offset = entry.span.end;
                read.entries += 1;
                read.batches.push(match self.isolation {
                    Isolation::Filtered => entry.filtered(&aborted),
                    Isolation::Committed | Isolation::Uncommitted => entry.batches,
                });
            }
            if self.isolation == Isolation::Committed {
                aborted.iter().for_each(|range| read.aborted.insert(range));
            }
            left = left.saturating_sub(bytes);
            if left >= bytes
                && read.next_offset == loaded.span.end
                && self.has_left_disk(read.next_offset)
            {
                next = self.load(read.next_offset).now_or_never().and_then(Result::ok);
            }
        }
        Ok(read)
    }

    /// Returns the leader epoch of a record in either tier, or `None` if it is not stored.
    pub(crate) async fn term_at(&self, offset: Offset) -> Result<Option<Term>, BrokerError> {
        let local = self.group().appended_at(offset).await;
        if let Some((term, _)) = local.map_err(|error| self.storage(&error))? {
            return Ok(Some(term));
        }
        let list = self.group().tier().filter(|list| list.offsets().contains(&offset));
        let Some(list) = list else { return Ok(None) };
        let term = in_time(Box::pin(self.cold.term_at(&list, offset))).await?;
        self.lease().map(|_| Some(term))
    }
}
