//! Brings the node's copy of the metadata up to date: a linearizable read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{Command, State};
use duramen_raft::GroupId;
use duramen_types::{FeatureLevel, MetadataIndex, TopicId};
use tokio::time::Instant;

use super::LocalNode;
use crate::limits;
use crate::metadata::error::MetadataError;

impl LocalNode {
    /// Fails while this node's copy stands still and another node would give a better answer.
    pub fn check_metadata_is_current(&self) -> Result<(), MetadataError> {
        let stalled = *self.metadata().stalled.borrow();
        match stalled {
            Some(cause) if self.host.has_informed_peer() => Err(MetadataError::SteppedAside(cause)),
            _ => Ok(()),
        }
    }

    /// Fails until this node's copy has been current once since its start. Before that, it lacks the
    /// changes of its downtime, and after a crash also its last ones.
    pub fn check_metadata_has_caught_up(&self) -> Result<(), MetadataError> {
        if self.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.host.metadata_as_of().is_none() && !self.has_reached_first_commit() {
            let reason = "this node has not caught up since its start".to_owned();
            return Err(MetadataError::Unavailable { reason });
        }
        self.has_caught_up.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Compares with the first commit index that it has seen, because a busy leader stays ahead.
    fn has_reached_first_commit(&self) -> bool {
        let Some(group) = self.host.group(GroupId::Metadata) else { return false };
        if group.has_serving_leader() {
            self.first_commit_end.get_or_init(|| group.leader_commit_end());
        }
        let applied_end = group.progress().borrow().applied_end;
        self.first_commit_end.get().is_some_and(|end| applied_end >= *end)
    }

    /// Fails unless this node's copy is recent enough to say that something does not exist.
    pub fn check_metadata_is_recent(&self) -> Result<(), MetadataError> {
        self.check_metadata_is_current()?;
        self.check_metadata_has_caught_up()?;
        if self.is_metadata_younger_than(limits::DENIAL_AGE_MAX) {
            return Ok(());
        }
        // Beside voters of earlier versions, a node cannot tell the age of its copy.
        if self.metadata().level() < FeatureLevel::FOURTEEN && !self.host.is_cut_off() {
            return Ok(());
        }
        let reason = "this node has not caught up with a majority".to_owned();
        Err(MetadataError::Unavailable { reason })
    }

    fn is_metadata_younger_than(&self, age: Duration) -> bool {
        let as_of = self.host.metadata_as_of();
        let refreshed_at = *lock(&self.refreshed_at);
        as_of.max(refreshed_at).is_some_and(|time| time.elapsed() < age)
    }

    /// Waits until this node may choose the recipients of a message. Its copy may lack what was
    /// confirmed while it was down, frozen or cut off.
    pub async fn await_routes(&self) -> Result<(), MetadataError> {
        self.check_metadata_is_current()?;
        if self.is_metadata_younger_than(limits::ROUTES_AGE_MAX) {
            return Ok(());
        }
        // A batch of messages must not wait for each of them.
        if self.failed_routing.is_within(limits::ROUTES_AGE_MAX) {
            return Err(MetadataError::Behind);
        }
        match catch_up(self).await {
            Err(MetadataError::Deadline(_) | MetadataError::Unavailable { .. }) => {
                self.failed_routing.note();
                Err(MetadataError::Behind)
            }
            other => other,
        }
    }
}

/// Looks something up in the metadata. If it is missing, another node may have created it a moment
/// ago, so this node catches up and looks again.
pub async fn find_fresh<T>(
    local: &LocalNode,
    find: impl Fn(&State) -> Option<T>,
) -> Result<Option<T>, MetadataError> {
    if let Some(found) = find(&local.metadata().state()) {
        return Ok(Some(found));
    }
    refresh(local, limits::REFRESH_INTERVAL).await?;
    Ok(find(&local.metadata().state()))
}

/// Waits until this node has applied every change that was committed before the call. Unlike
/// [`find_fresh`], it has no limit of its rate, so it is only for callers that may write anyway.
#[boxed]
pub async fn catch_up(local: &LocalNode) -> Result<(), MetadataError> {
    refresh(local, Duration::ZERO).await
}

/// Like [`catch_up`], but gives up soon. Programs create their topics and queues at each start, and
/// must learn that these exist even while the metadata has no majority.
#[boxed]
pub async fn try_catch_up(local: &LocalNode) {
    // A request with many names must not wait for each of them.
    if local.failed_catch_up.is_within(limits::TAKEN_NAME_WAIT) {
        return;
    }
    if tokio::time::timeout(limits::TAKEN_NAME_WAIT, catch_up(local)).await.is_err() {
        local.failed_catch_up.note();
    }
}

/// Commits an empty command, at least `interval` after the last one, and waits for it. Calls that
/// arrive together share one command.
async fn refresh(local: &LocalNode, interval: Duration) -> Result<(), MetadataError> {
    let arrived = Instant::now();
    let refreshing = async {
        // The interval counts from a refresh that is running.
        drop(local.refreshing.lock().await);
        let last = *lock(&local.refreshed_at);
        // This wait must not hold the lock, which calls without an interval need too.
        if let Some(last) = last.filter(|it| *it <= arrived) {
            tokio::time::sleep_until(last + interval).await;
        }
        let _refreshing = local.refreshing.lock().await;
        if *lock(&local.refreshed_at) > Some(arrived) {
            return Ok(());
        }
        let started = Instant::now();
        local.writer.propose_harmless(&Command::MarkFormed(Vec::new())).await?;
        *lock(&local.refreshed_at) = Some(started);
        Ok::<_, MetadataError>(())
    };
    let refreshed = tokio::time::timeout(limits::METADATA_WAIT, Box::pin(refreshing)).await;
    refreshed.map_err(|_| MetadataError::Deadline(limits::METADATA_WAIT))?
}

/// Waits until all partitions of a topic are formed, or until a timeout. They will be formed
/// eventually.
pub async fn wait_formed(
    local: &LocalNode,
    topic: TopicId,
    created: MetadataIndex,
) -> MetadataIndex {
    let formed = || {
        let state = local.metadata().state();
        state.topic_by_id(topic).is_none_or(|topic| topic.partitions.iter().all(|p| p.formed))
    };
    let mut changes = local.metadata().changes();
    let waited = changes.wait_for(|_| formed());
    match tokio::time::timeout(limits::FORM_WAIT, waited).await {
        Ok(Ok(index)) => *index,
        Ok(Err(_)) | Err(_) => created,
    }
}
