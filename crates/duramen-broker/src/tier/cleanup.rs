//! Deletes the objects that no list needs.
//!
//! Only the partition's own folder is listed. So adopted objects, and those from before a recovery,
//! are never deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_raft::tier::{Change, Name, Retired};
use tokio::time::{Instant, timeout};

use super::job::{Job, commit, notes};
use crate::cold::{TierError, requests};
use crate::error::BrokerError;
use crate::limits;
use crate::queues::Queues;

impl Job {
    pub(super) fn has_cleanup(&self) -> bool {
        if self.topic.is_restoring() {
            return false;
        }
        self.has_objects_to_drop() || self.due_deletion().is_some() || self.is_sweep_due()
    }

    pub(super) async fn clean_up(&self, queues: &Queues) -> Result<(), BrokerError> {
        let dropped = timeout(limits::RETENTION_TIMEOUT, Box::pin(self.drop_objects(queues))).await;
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
        let is_passed = |key: &str| Name::parse(key).is_some_and(|name| list.has_passed(&name));
        let is_decided =
            |key: &str| is_passed(key) || Name::parse(key).is_some_and(|name| list.decides(&name));
        let mut keys =
            requests::keys(self.bucket.store(), &self.owner().prefix(), &is_decided).await?;
        if !keys.iter().any(|key| is_passed(key)) && !has_repeated_upload(&keys) {
            return Ok(());
        }
        let (items, mut errors) = requests::walk(self.bucket.store(), &list).await;
        if let Some(error) = errors.pop() {
            return Err(error);
        }
        let listed: BTreeSet<Name> = items.into_iter().map(|it| it.name).collect();
        debug_assert!(
            list.items.last().is_none_or(|it| listed.contains(&it.name)),
            "the newest object counts as an orphan"
        );
        keys.retain(|key| Name::parse(key).is_some_and(|name| !listed.contains(&name)));
        self.bucket.delete(&keys).await
    }
}

/// Whether two objects overlap, or two pages were written at one offset. An orphan within the list always
/// has such a successor, so the list's pages need not be read otherwise.
fn has_repeated_upload(keys: &[String]) -> bool {
    let mut names: Vec<Name> = keys.iter().filter_map(|key| Name::parse(key)).collect();
    names.sort_by_key(|name| name.base);
    let (objects, pages): (Vec<Name>, Vec<Name>) = names.iter().partition(|it| it.base < it.end);
    !objects.is_sorted_by(|one, next| one.end <= next.base)
        || !pages.is_sorted_by(|one, next| one.base < next.base)
}
