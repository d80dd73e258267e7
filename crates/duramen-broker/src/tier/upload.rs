//! Uploads the next object of a partition: read, write, read back, commit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::TierConfig;
use duramen_node::OpenReplica;
use duramen_raft::Progress;
use duramen_raft::tier::{Change, Item, NewObject, encode_page};
use duramen_types::{ErrorKind, Timestamp};
use tokio::time::Instant;

use super::bucket::topics_prefix;
use super::job::{Job, commit, notes};
use crate::cold::{TierError, requests};
use crate::error::BrokerError;
use crate::forward::format::Presence;

/// The committed records that are not uploaded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pending {
    /// An estimate of their size.
    pub(super) bytes: u64,
    /// The age of the first one.
    pub(super) age: Duration,
    /// Whether they keep a sealed segment on disk.
    holds_segment: bool,
}

impl Pending {
    /// Returns `None` if there are none. Reads the disk once after each upload.
    pub(super) async fn of(
        replica: &OpenReplica,
        progress: Progress,
        now: Timestamp,
    ) -> Option<Self> {
        let start = progress.tier_end_offset.max(progress.local_start_offset);
        if start >= progress.high_watermark {
            return None;
        }
        let mut known = notes(replica).oldest.filter(|(offset, _)| *offset == start);
        if known.is_none() {
            // The upload reports a failed read.
            let appended = replica.group.appended_at(start).await.ok().flatten();
            known = appended.map(|(_, time)| (start, time));
            notes(replica).oldest = known;
        }
        // A time from a clock that was ahead must not postpone the upload.
        let age = known.map_or(0, |(_, time)| now.as_millis().abs_diff(time.as_millis()));
        let mut pending = Self { age: Duration::from_millis(age), ..Self::default() };
        for segment in replica.group.segments().iter().filter(|it| it.end_offset > start) {
            let all = segment.end_offset.distance_from(segment.base_offset);
            let rest = segment.end_offset.distance_from(start).min(all);
            pending.bytes += segment.bytes.saturating_mul(rest) / all.max(1);
            pending.holds_segment |= segment.sealed;
        }
        Some(pending)
    }

    fn is_due(&self, config: &TierConfig, object_bytes: u64, interval: Duration) -> bool {
        let exceeds_local = config.local_retention_bytes.is_some_and(|bytes| self.bytes >= bytes)
            || config.local_retention_ms.is_some_and(|ms| self.age >= Duration::from_millis(ms));
        self.bytes >= object_bytes || self.age >= interval || (self.holds_segment && exceeds_local)
    }
}

impl Job {
    /// Returns the bytes that wait, if an upload is due.
    pub(super) async fn due_bytes(&self) -> Option<u64> {
        let (config, options) = (self.config.filter(|it| !it.is_paused)?, &self.bucket.options);
        let start = self.list.end.max(self.progress.local_start_offset);
        if start > self.list.end && !self.list.items.is_empty() {
            // A trim has passed the tier's end. Unless retention drops the objects too, the gap is filled.
            let is_kept = self.local.host.time().confirmed().is_some() && !self.is_oldest_expired();
            return is_kept.then_some(0);
        }
        if start >= self.progress.last_stable_offset {
            return None;
        }
        let pending =
            Pending::of(&self.handle, self.progress, self.local.host.time().now()).await?;
        pending.is_due(&config, options.object_bytes, options.interval).then_some(pending.bytes)
    }

    /// Returns whether the tier has grown.
    pub(super) async fn upload(&self) -> Result<bool, BrokerError> {
        let Some(bytes) = self.due_bytes().await else { return Ok(false) };
        if self.is_skipping().await {
            return Ok(false);
        }
        let bytes =
            bytes.saturating_mul(2).max(1 << 20).min(self.bucket.options.object_bytes).max(1);
        let _memory = self.bucket.reserve(bytes).await;
        let is_clean = notes(&self.handle).clean_term == Some(self.term);
        if !is_clean {
            // After a failure, this also tests the store before the log is read again.
            self.bucket.confirm(&self.local).await?;
            self.check_newest_object().await?;
            let marker = format!("{}{}", topics_prefix(&self.local), self.id.topic);
            self.bucket.mark(&marker).await?;
        }
        let Some((object, parts)) = self.read(bytes).await? else { return Ok(false) };
        debug_assert!(object.span.start >= self.list.end, "an upload overlaps the tier");
        notes(&self.handle).clean_term = None;
        self.bucket.pace(object.bytes).await;
        self.store(&object, parts).await?;
        let page = self.list.next_page().and_then(|items| encode_page(items, &object));
        if let Some((page, bytes)) = &page {
            self.store(page, vec![bytes.clone()]).await?;
        }
        self.bucket.confirm(&self.local).await?;
        let change = Change::Append(Box::new(object), page.map(|(page, _)| Box::new(page)));
        commit(&self.handle.group, change, self.term).await?;
        let is_listed = self.handle.group.tier().is_some_and(|it| it.items.last() == Some(&object));
        let mut notes = notes(&self.handle);
        notes.clean_term = is_listed.then_some(self.term);
        if !(is_clean && is_listed) {
            notes.orphans_since.get_or_insert_with(Instant::now);
        }
        Ok(is_listed)
    }

    async fn check_newest_object(&self) -> Result<(), TierError> {
        // An adopted object belongs to another cluster, which may have deleted it.
        let Some(newest) = self.list.items.last().filter(|it| !it.is_adopted) else {
            return Ok(());
        };
        let key = newest.key();
        if self.bucket.require_unless_lost(&self.local, &key).await? == Presence::Lost {
            tracing::error!(partition = %self.id, key, "the store has lost an object: put a copy back");
            // The failed read reaches `doctor` and the alerts.
            drop(self.bucket.cold.load(&self.list, newest.span.start, newest.span.start).await);
        }
        Ok(())
    }

    async fn read(&self, bytes: u64) -> Result<Option<(Item, Vec<Bytes>)>, BrokerError> {
        let (group, env) = (Arc::clone(&self.handle.group), &self.local.env);
        let start = self.list.end.max(self.progress.local_start_offset);
        if let Some(gap) = NewObject::for_gap(&self.list, start) {
            tracing::warn!(
                partition = %self.id, from = %self.list.end, to = %start,
                "records were deleted before their upload: the older ones stay, and readers skip these offsets"
            );
            return Ok(Some((
                gap.item(&self.list, self.owner(), env.random.next_u64()),
                gap.parts,
            )));
        }
        let read = env.tasks.blocking("tier-read", move || group.read_object(start, bytes)).await;
        let object = read.map_err(|error| {
            if error.kind() == ErrorKind::Corrupt {
                self.local.replicas.take_out(
                    self.id,
                    self.handle.group.replica(),
                    error.to_string(),
                );
            }
            BrokerError::Storage { reason: error.to_string() }
        })?;
        Ok(object.map(|it| (it.item(&self.list, self.owner(), env.random.next_u64()), it.parts)))
    }

    /// Writes an object or a page with the store's checksum, and reads its index back.
    async fn store(&self, item: &Item, parts: Vec<Bytes>) -> Result<(), TierError> {
        let written = requests::write(self.bucket.store(), &item.key(), parts).await;
        if is_planted(Planted::CommitUnverifiedUpload) {
            return Ok(());
        }
        written?;
        requests::read(self.bucket.store(), item, None).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_waits_for_size_age_or_the_local_retention() {
        let config = TierConfig {
            local_retention_ms: None,
            local_retention_bytes: Some(10),
            is_paused: false,
        };
        let is_due = |bytes, seconds, holds_segment| {
            Pending { bytes, age: Duration::from_secs(seconds), holds_segment }.is_due(
                &config,
                100,
                Duration::from_secs(60),
            )
        };
        assert!(!is_due(99, 59, false) && !is_due(9, 59, true));
        assert!(is_due(100, 0, false) && is_due(1, 60, false) && is_due(10, 0, true));
    }
}
