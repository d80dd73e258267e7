//! Drops expired objects from a partition's list, and deletes the objects that no list needs.
//!
//! Only the partition's own folder is listed. So adopted objects, and those from before a recovery,
//! are never deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_queue::Ledgers;
use duramen_raft::Expiry;
use duramen_raft::tier::{Change, Item, Keep, Name, Retired};
use duramen_types::{LedgerId, Offset};
use tokio::time::{Instant, timeout};

use super::job::{Job, commit, notes};
use crate::cold::{TierError, requests};
use crate::deletion::{TierTrim, confirm};
use crate::error::BrokerError;
use crate::limits;

impl Job {
    pub(super) fn has_cleanup(&self) -> bool {
        if self.topic.is_restoring() {
            return false;
        }
        self.is_switched_off()
            || self.due_expiry().is_some()
            || self.due_deletion().is_some()
            || self.is_sweep_due()
    }

    pub(super) async fn clean_up(&self) -> Result<(), BrokerError> {
        let dropped = timeout(limits::RETENTION_TIMEOUT, Box::pin(self.drop_objects())).await;
        if let Some(retired) = self.due_deletion() {
            self.delete_retired(retired).await?;
            commit(&self.handle.group, Change::Deleted(retired), self.term).await?;
        }
        if self.is_sweep_due() {
            notes(&self.handle).orphans_since = None;
            if let Err(error) = self.sweep().await {
                notes(&self.handle).orphans_since = Some(Instant::now());
                return Err(error.into());
            }
        }
        dropped.unwrap_or(Err(BrokerError::UnknownOutcome))
    }

    fn is_switched_off(&self) -> bool {
        self.config.is_none() && self.list.end > Offset::ZERO
    }

    fn ledgers(&self) -> Vec<LedgerId> {
        self.local.metadata().state().queues().of_topic(self.id.topic).map(|it| it.0).collect()
    }

    /// Returns what retention keeps, if that excludes the oldest object. The tier's start never passes
    /// the local one, so the log can always be trimmed up to the tier's end.
    fn due_expiry(&self) -> Option<Keep> {
        let (oldest, config, group) = (self.list.oldest?, self.topic.config(), &self.handle.group);
        let expiry = self.local.host.time().confirmed().zip(config.retention_ms);
        let expiry = expiry.map(|(now, ms)| Expiry {
            now,
            before: now.saturating_add_millis(-i64::try_from(ms).unwrap_or(i64::MAX)),
        });
        // Segments that are partly uploaded do not count, so no byte counts twice.
        let bytes = config.retention_bytes.map(|bytes| {
            let segments = group
                .segments()
                .into_iter()
                .filter(|it| it.base_offset >= self.list.end && it.end_offset > it.base_offset);
            bytes.saturating_sub(segments.map(|it| it.bytes).sum())
        });
        let first_offset = self.local.first_offset(self.id).max(self.progress.log_start_offset);
        let mut keep =
            Keep { expiry, bytes, first_offset, needed: self.progress.local_start_offset };
        let (frontier, known) = group.with_ledgers(|it| (it.frontier(), it.metadata_index()));
        keep.needed = keep.needed.min(frontier.unwrap_or(keep.needed).max(first_offset));
        if self.list.keeps(&oldest, &keep) || self.ledgers().iter().any(|it| it.get() > known.get())
        {
            return None;
        }
        let open = group.with_ledgers(|it: &Ledgers| it.first_uncopied(first_offset, keep.needed));
        keep.needed = open.unwrap_or(keep.needed);
        (!self.list.keeps(&oldest, &keep)).then_some(keep)
    }

    async fn drop_objects(&self) -> Result<(), BrokerError> {
        let (list, queues) = (&*self.list, self.ledgers());
        let change = if self.is_switched_off() {
            Change::Clear(list.generation)
        } else {
            let Some(keep) = self.due_expiry() else { return Ok(()) };
            let is_kept = |item: &Item| list.keeps(item, &keep);
            let first = self.bucket.cold.find_object(list, Offset::ZERO, &is_kept).await?;
            match first {
                Some(first) => Change::Expire(list.generation, Box::new(first)),
                None => Change::ExpireAll(list.generation, list.end),
            }
        };
        let trim = TierTrim {
            topic: self.id.topic,
            config: self.topic.config(),
            is_tiered: self.config.is_some(),
            queues,
            change,
        };
        for trim in confirm(&self.local, vec![trim]).await? {
            trim.commit(&self.handle.group, self.term).await?;
        }
        Ok(())
    }

    fn due_deletion(&self) -> Option<Retired> {
        let (retired, now) = (self.list.retired?, self.local.host.time().confirmed()?);
        (Duration::from_millis(now.millis_since(retired.at)) >= self.bucket.deletion_delay())
            .then_some(retired)
    }

    /// Lists only the start of the folder. A page that sorts further back is found the next time.
    async fn delete_retired(&self, retired: Retired) -> Result<(), TierError> {
        // In a wrong store, there would seem to be nothing to delete.
        if self.config.is_some() {
            self.bucket.health.checked().await?;
        }
        let is_retired = |key: &str| Name::parse(key).is_some_and(|name| retired.contains(&name));
        let is_later = |key: &str| {
            Name::parse(key)
                .is_some_and(|it| it.generation == retired.generation && it.base > retired.start)
        };
        for generation in 0..=retired.generation {
            let prefix = format!("{}{generation}-", self.owner().prefix());
            let keys =
                requests::keys_until(self.bucket.store(), &prefix, &is_retired, &is_later).await?;
            self.bucket.delete(&keys).await?;
        }
        Ok(())
    }

    /// The wait lets the uploads of earlier leaders arrive.
    fn is_sweep_due(&self) -> bool {
        notes(&self.handle)
            .orphans_since
            .is_some_and(|since| since.elapsed() >= self.bucket.options.grace)
    }

    /// Deletes the objects that were never committed and never can be. Any applied list proves that.
    async fn sweep(&self) -> Result<(), TierError> {
        let list = self.handle.group.tier().unwrap_or_default();
        let is_decided = |key: &str| Name::parse(key).is_some_and(|name| list.decides(&name));
        let mut keys =
            requests::keys(self.bucket.store(), &self.owner().prefix(), &is_decided).await?;
        if !has_repeated_upload(&keys) {
            return Ok(());
        }
        let (items, mut errors) = requests::walk(self.bucket.store(), &list).await;
        if let Some(error) = errors.pop() {
            return Err(error);
        }
        let listed: BTreeSet<Name> = items.into_iter().map(|it| it.name).collect();
        keys.retain(|key| Name::parse(key).is_some_and(|name| !listed.contains(&name)));
        self.bucket.delete(&keys).await
    }
}

/// Whether two objects overlap, or two pages were written at one offset. An orphan always has such a
/// successor, so the list's pages need not be read otherwise.
fn has_repeated_upload(keys: &[String]) -> bool {
    let mut names: Vec<Name> = keys.iter().filter_map(|key| Name::parse(key)).collect();
    names.sort_by_key(|name| name.base);
    let (objects, pages): (Vec<Name>, Vec<Name>) = names.iter().partition(|it| it.base < it.end);
    !objects.is_sorted_by(|one, next| one.end <= next.base)
        || !pages.is_sorted_by(|one, next| one.base < next.base)
}
