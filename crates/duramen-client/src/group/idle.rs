//! Tells a member that has nothing to read from one that cannot read yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::TopicId;
use tokio::time::Instant;

use super::part::Stage;
use super::shared::Shared;
use super::{GroupConsumer, Pipeline};
use crate::cluster::{Cluster, PinnedTopic};
use crate::consumer::idle::{are_read, unconfirmed};
use crate::consumer::slot::Slot;
use crate::{ClientError, GroupAdmin, GroupDescription, GroupPhase};

/// The partitions that a member reads, by topic.
type Reading = BTreeMap<TopicId, (PinnedTopic, Vec<Arc<Slot>>)>;

impl GroupConsumer {
    /// Like [`Consumer::is_idle`](crate::Consumer::is_idle). It is also `false` while the group
    /// rebalances, and while unread records belong to a member that may have crashed.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the coordinator or a leader does not answer, or existing records
    /// do not arrive.
    pub fn is_idle(&self) -> impl Future<Output = Result<bool, ClientError>> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        let created = self.created;
        let has_batch = self.current.is_some();
        async move {
            if has_batch {
                return Ok(false);
            }
            is_idle(&shared, created).await
        }
    }
}

impl Pipeline {
    /// The same as [`GroupConsumer::is_idle`].
    ///
    /// # Errors
    /// Those of that method.
    pub fn is_idle(&self) -> impl Future<Output = Result<bool, ClientError>> + Send + use<> {
        self.consumer.is_idle()
    }
}

async fn is_idle(shared: &Shared, created: Instant) -> Result<bool, ClientError> {
    let cluster = &shared.terms.cluster;
    let group = Arc::clone(&shared.lock().group);
    let age = created.elapsed();
    let groups = GroupAdmin::new(Arc::clone(cluster));
    let described = Box::pin(groups.describe(&group)).await.map_err(unconfirmed)?;
    let Some(reading) = reading(shared, &described, age) else { return Ok(false) };
    for (topic, slots) in reading.values() {
        match Box::pin(are_read(cluster, topic, slots)).await {
            Ok(true) => {}
            // The group will revoke the partitions of a deleted topic.
            Ok(false)
            | Err(ClientError::UnknownTopic { .. } | ClientError::TopicRecreated { .. }) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// Returns what the member reads, or `None` if that is about to change.
fn reading(shared: &Shared, described: &GroupDescription, age: Duration) -> Option<Reading> {
    let core = shared.lock();
    let member = described.members.iter().find(|it| it.member_id == core.member_id)?;
    let is_settled = described.phase == GroupPhase::Stable
        && member.granted.len() == core.parts.len()
        && core.lease.is_sure(Instant::now());
    if !is_settled || has_silent_holder(described, &core.member_id, age) {
        return None;
    }
    let mut reading = Reading::new();
    // The last partition of a topic comes first, so that its pinned topic contains the others.
    for part in core.parts.values().rev().filter(|part| !part.paused && part.slot.is_active()) {
        if part.stage != Stage::Ready || part.revoked || part.void {
            return None;
        }
        let topic = reading.entry(part.name.topic_id);
        let (_, slots) = topic.or_insert_with(|| (part.pinned(), Vec::new()));
        slots.push(Arc::clone(&part.slot));
    }
    Some(reading)
}

/// Whether another member holds unread records, and has been silent since this one was created.
/// It may be this program's previous run, whose session has not expired yet.
fn has_silent_holder(described: &GroupDescription, own_id: &str, age: Duration) -> bool {
    let others = described.members.iter().filter(|member| member.member_id != own_id);
    let mut silent = others.filter(|member| member.heard_ago.is_some_and(|ago| ago >= age));
    silent.any(|member| {
        let mut partitions = described.partitions.iter();
        partitions
            .any(|it| it.holder.as_ref() == Some(&member.member_id) && it.lag_records != Some(0))
    })
}

/// Warns about those of the topics that do not exist. The group would wait for them without an error.
pub(super) async fn warn_of_missing(cluster: Arc<Cluster>, group: Arc<str>, topics: Vec<String>) {
    for topic in topics {
        if let Err(ClientError::UnknownTopic { .. }) = cluster.pin_topic(&topic).await {
            tracing::warn!(%group, "topic {topic:?} does not exist; the group waits for it");
        }
    }
}
