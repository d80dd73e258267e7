//! Empties the folders of deleted topics. Their markers in the store are the list of this work, so
//! it survives restarts and outages. The leader of the metadata does it.

use std::collections::BTreeMap;

use duramen_types::{FeatureLevel, TopicId};
use tokio::time::{Instant, sleep};

use super::bucket::{Bucket, topics_prefix};
use crate::access::serving_node::ServingNode;
use crate::cold::requests;
use crate::deletion::{Confirmed, DeletedTopic, confirm};
use crate::error::BrokerError;
use crate::limits;

#[derive(Default)]
struct Sweeper {
    /// Whether this node has listed the markers since it became the leader.
    has_listed: bool,
    /// Changes with each deletion, also of a topic that was created after the previous step.
    last_deleted: Option<TopicId>,
    /// When a topic may have disappeared. Its first upload may still write a marker.
    relist_since: Option<Instant>,
    /// The deleted topics, and since when each one waits for its next pass.
    deleted: BTreeMap<TopicId, (Confirmed<DeletedTopic>, Instant)>,
}

/// Never returns. Makes requests only after an election or a deletion.
pub(super) async fn run(bucket: &Bucket, local: &ServingNode) {
    let mut sweeper = Sweeper::default();
    loop {
        sleep(limits::TIER_INTERVAL).await;
        if local.controller() != Some(local.host.identity().node)
            || local.metadata().level() < FeatureLevel::THIRTEEN
        {
            sweeper.has_listed = false;
        } else if let Err(error) = sweeper.step(bucket, local).await {
            tracing::debug!(%error, "could not remove the objects of deleted topics yet");
        }
    }
}

impl Sweeper {
    async fn step(&mut self, bucket: &Bucket, local: &ServingNode) -> Result<(), BrokerError> {
        let last_deleted = local.metadata().state().last_deleted_topic();
        let may_have_lost = !self.has_listed || last_deleted != self.last_deleted;
        let is_late = self.relist_since.is_some_and(|at| at.elapsed() >= bucket.deletion_delay());
        if may_have_lost || is_late {
            self.find(bucket, local).await?;
            self.relist_since = may_have_lost.then(Instant::now);
        }
        self.has_listed = true;
        self.last_deleted = last_deleted;
        let due: Vec<TopicId> = self
            .deleted
            .iter()
            .filter(|(_, it)| it.1.elapsed() >= bucket.deletion_delay())
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let Some((topic, since)) = self.deleted.get_mut(&id) else { continue };
            let is_done = empty(bucket, local, topic).await?;
            *since = Instant::now();
            if is_done {
                self.deleted.remove(&id);
            }
        }
        Ok(())
    }

    /// The markers are listed before the metadata is confirmed, so a new topic cannot appear deleted.
    async fn find(&mut self, bucket: &Bucket, local: &ServingNode) -> Result<(), BrokerError> {
        let prefix = topics_prefix(local);
        let markers = requests::keys(bucket.store(), &prefix, &|_| true).await?;
        let unknown: Vec<DeletedTopic> = markers
            .iter()
            .filter_map(|key| TopicId::parse(key.strip_prefix(prefix.as_str())?))
            .filter(|id| local.metadata().state().topic_by_id(*id).is_none())
            .filter(|id| !self.deleted.contains_key(id))
            .map(|id| DeletedTopic { id })
            .collect();
        for topic in confirm(local, unknown).await? {
            self.deleted.insert(topic.id, (topic, Instant::now()));
        }
        Ok(())
    }
}

/// Deletes a topic's objects. If there are none, it deletes the marker and returns `true`.
async fn empty(
    bucket: &Bucket,
    local: &ServingNode,
    topic: &Confirmed<DeletedTopic>,
) -> Result<bool, BrokerError> {
    let folder = format!("{}/{}/", local.host.identity().cluster, topic.id);
    let keys = requests::keys(bucket.store(), &folder, &|_| true).await?;
    bucket.delete(&keys).await?;
    if keys.is_empty() {
        let marker = format!("{}{}", topics_prefix(local), topic.id);
        bucket.delete_one(&marker).await?;
    }
    Ok(keys.is_empty())
}
