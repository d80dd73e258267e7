//! Administers topics and the cluster.

pub(crate) mod backup;
pub(crate) mod balance;
pub(crate) mod groups;
mod moves;
mod nodes;
mod partitions;
pub(crate) mod ranges;
pub(crate) mod security;
pub(crate) mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_proto::v1::{self, ErrorCode};
use duramen_types::{NodeId, Offset, PartitionId, Term, TopicId};
use tokio::time::Instant;

use crate::cluster::{Cluster, PinnedTopic};
use crate::retry::{Attempts, Backoff};
use crate::{ClientError, PartitionOffsets, Start, limits};

pub use moves::{ReplacementDescription, ReplicaMove};
#[cfg(feature = "fuzz")]
pub(crate) use nodes::describe_node;
pub use nodes::{ClusterDescription, Finalized, NodeDescription, NodeHealth};

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    name: String,
    partitions: u32,
    replication_factor: u32,
    config: BTreeMap<String, String>,
    validate_only: bool,
}

impl NewTopic {
    /// Creates a topic description with one partition on three nodes, or on all nodes if there are
    /// fewer.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the number of partitions.
    #[must_use]
    pub fn partitions(self, partitions: u32) -> Self {
        Self { partitions, ..self }
    }

    /// Sets the number of replicas per partition.
    #[must_use]
    pub fn replication_factor(self, replication_factor: u32) -> Self {
        Self { replication_factor, ..self }
    }

    /// Sets a configuration key.
    #[must_use]
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.insert(key.into(), value.into());
        self
    }

    /// Only checks the request, without creating the topic.
    #[must_use]
    pub fn validate_only(self) -> Self {
        Self { validate_only: true, ..self }
    }
}

/// A description of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicDescription {
    /// The name.
    pub name: String,
    /// The topic's id. If the topic is re-created, it gets a new id.
    pub id: TopicId,
    /// The number of replicas per partition.
    pub replication_factor: u32,
    /// The partitions, in order.
    pub partitions: Vec<PartitionDescription>,
    /// All configuration keys with their effective values.
    pub config: Vec<ConfigEntry>,
}

/// A description of a partition, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDescription {
    /// The partition.
    pub id: PartitionId,
    /// Its leader, if the responding node knows it. A node without a replica of the partition does
    /// not.
    pub leader: Option<NodeId>,
    /// The leader's epoch.
    pub leader_epoch: Term,
    /// The nodes with replicas.
    pub replicas: Vec<NodeId>,
    /// Replicas that are known to be caught up. Empty unless the leader responded.
    pub in_sync: Vec<NodeId>,
    /// The first retained offset, if the responding node has a replica.
    pub log_start_offset: Option<Offset>,
    /// The offset after the last readable record, if the responding node has a replica. A follower's
    /// value lags; [`Admin::list_offsets`] asks the leaders.
    pub high_watermark: Option<Offset>,
    /// The current replacement of a replica, if any.
    pub replacement: Option<ReplacementDescription>,
    /// Why the responding node's replica is not participating, if it is not.
    pub problem: Option<String>,
}

/// One configuration key of a topic or queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The key.
    pub name: String,
    /// The effective value.
    pub value: String,
    /// Whether the value was set explicitly, instead of being the default.
    pub explicit: bool,
    /// A description of the key.
    pub documentation: String,
}

impl From<v1::ConfigEntry> for ConfigEntry {
    fn from(v1::ConfigEntry { name, value, explicit, documentation }: v1::ConfigEntry) -> Self {
        Self { name, value, explicit, documentation }
    }
}

/// Administers topics and the cluster. Calls may go to any node. The changes made by a call are
/// visible to all later calls of the same [`Client`](crate::Client), whichever node they use.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::NewTopic;
///
/// let admin = client.admin();
/// let topic = NewTopic::new("orders").partitions(6).config("retention.ms", "86400000");
/// println!("created {}", admin.create_topic(topic).await?.id);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Arc<Cluster>,
}

impl Admin {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Creates a topic.
    ///
    /// If the outcome of an attempt is unknown and the next one finds a topic with the same name,
    /// number of partitions and replication factor, this topic is considered the created one.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `TOPIC_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_CONFIG` or
    /// `NOT_ENOUGH_NODES`; [`ClientError::Timeout`].
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicDescription, ClientError> {
        let request = v1::CreateTopicRequest {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            config: topic.config.into_iter().collect(),
            validate_only: topic.validate_only,
        };
        let mut attempts = Attempts::new("create the topic", self.cluster.options.request_timeout);
        let result = self
            .cluster
            .call_any_counted(&mut attempts, |node| {
                let request = request.clone();
                async move { node.admin().create_topic(request).await }
            })
            .await;
        match result {
            Err(error) if topic.validate_only => Err(error),
            Err(error) if is_in_doubt(&error, &attempts, &[ErrorCode::TopicExists]) => {
                let partitions = u64::from(topic.partitions.max(1));
                let is_created = |found: &TopicDescription| {
                    found.partitions.len() as u64 == partitions
                        && [0, found.replication_factor].contains(&topic.replication_factor)
                };
                self.look_up(&topic.name, is_created).await.ok_or(error)
            }
            result => self.topic_reply(result?),
        }
    }

    /// Returns the topic with this name, and creates it if it does not exist. Several processes
    /// may do so at once. An existing topic keeps its partitions and configuration.
    ///
    /// # Errors
    /// The same as [`create_topic`](Self::create_topic).
    pub async fn ensure_topic(&self, topic: NewTopic) -> Result<TopicDescription, ClientError> {
        let name = topic.name.clone();
        match self.create_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::TopicExists) => {
                self.look_up(&name, |_| true).await.ok_or(error)
            }
            // Using an existing topic needs neither the right nor enough nodes to create it.
            Err(error)
                if matches!(error.code(), Some(ErrorCode::Denied | ErrorCode::NotEnoughNodes)) =>
            {
                self.describe_topic(&name).await.or(Err(error))
            }
            result => result,
        }
    }

    /// Changes a topic's configuration: sets the keys in `set`, and resets those in `unset` to
    /// their defaults.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`]; [`ClientError::Refused`] with `INVALID_CONFIG`.
    pub async fn alter_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
    ) -> Result<TopicDescription, ClientError> {
        let set = set.into_iter().collect();
        self.alter(name, v1::AlterTopicRequest { set, unset, ..Default::default() }).await
    }

    /// Changes a topic's number of replicas per partition. Replicas are added and removed in the
    /// background; [`Admin::describe_topic`] shows the progress.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`]; [`ClientError::Refused`] with `NOT_ENOUGH_NODES`.
    pub async fn set_replication_factor(
        &self,
        name: &str,
        replication_factor: u32,
    ) -> Result<TopicDescription, ClientError> {
        let request = v1::AlterTopicRequest { replication_factor, ..Default::default() };
        self.alter(name, request).await
    }

    async fn alter(
        &self,
        name: &str,
        request: v1::AlterTopicRequest,
    ) -> Result<TopicDescription, ClientError> {
        let request = v1::AlterTopicRequest { name: name.to_owned(), ..request };
        let result = self
            .cluster
            .call_any("alter the topic", |node| {
                let request = request.clone();
                async move { node.admin().alter_topic(request).await }
            })
            .await;
        self.topic_reply(result.map_err(|error| named(name, error))?)
    }

    /// Deletes the topic that currently has this name. If the topic is re-created in the meantime,
    /// the new topic is not deleted.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`]; [`ClientError::TopicRecreated`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        let pinned = self.cluster.pin_topic(name).await?;
        let request = v1::DeleteTopicRequest { name: name.to_owned(), id: pinned.id_bytes() };
        let mut attempts = Attempts::new("delete the topic", self.cluster.options.request_timeout);
        let result = self
            .cluster
            .call_any_counted(&mut attempts, |node| {
                let request = request.clone();
                async move { node.admin().delete_topic(request).await }
            })
            .await;
        match result {
            Ok(answer) => {
                self.cluster.saw_metadata_index(answer.metadata_index);
                Ok(())
            }
            Err(error)
                if is_in_doubt(
                    &error,
                    &attempts,
                    &[ErrorCode::UnknownTopic, ErrorCode::UnknownTopicId],
                ) =>
            {
                match error.code() {
                    Some(_) => Ok(()),
                    None if self.is_deleted(&pinned).await => Ok(()),
                    None => Err(error),
                }
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicId) => {
                Err(pinned.recreated(&[]))
            }
            Err(error) => Err(named(name, error)),
        }
    }

    async fn is_deleted(&self, topic: &PinnedTopic) -> bool {
        match self.describe_topic(&topic.name).await {
            Ok(found) => found.id != topic.id,
            Err(error) => matches!(error, ClientError::UnknownTopic { .. }),
        }
    }

    /// Finds out whether an attempt without a response was successful. A node may learn late what
    /// another node has done, so this retries for a while.
    async fn look_up(
        &self,
        name: &str,
        has_succeeded: impl Fn(&TopicDescription) -> bool,
    ) -> Option<TopicDescription> {
        let until = Instant::now() + limits::LOOK_UP;
        let mut backoff = Backoff::default();
        loop {
            let asked = tokio::time::timeout_at(until, self.describe_topic(name)).await;
            if let Ok(Ok(found)) = asked
                && has_succeeded(&found)
            {
                return Some(found);
            }
            let next = Instant::now() + backoff.next(self.cluster.random());
            if next >= until {
                return None;
            }
            tokio::time::sleep_until(next).await;
        }
    }

    /// Returns all topics, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Timeout`].
    pub async fn list_topics(&self) -> Result<Vec<TopicDescription>, ClientError> {
        let cluster = &self.cluster;
        let mut topics: Vec<TopicDescription> = Vec::new();
        loop {
            let after = topics.last().map_or("", |topic| topic.name.as_str());
            let mut page = cluster
                .call_any("list topics", |node| async move {
                    let (metadata_index, after) = (cluster.metadata_index(), after.to_owned());
                    node.admin().list_topics(v1::ListTopicsRequest { metadata_index, after }).await
                })
                .await?;
            cluster.saw_metadata_index(page.metadata_index);
            // A node of an older version returns all topics.
            page.topics.retain(|topic| topic.name.as_str() > after);
            if page.more && page.topics.is_empty() {
                return Err(ClientError::Protocol { what: "a page without further topics" });
            }
            for topic in page.topics {
                topics.push(describe(topic)?);
            }
            if !page.more {
                return Ok(topics);
            }
        }
    }

    /// Describes a topic.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`].
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription, ClientError> {
        describe(self.cluster.describe_topic(&Arc::from(name)).await?)
    }

    /// Asks the partitions' leaders for the offsets of these positions. Without any positions,
    /// returns the end of every partition.
    ///
    /// The offset of a timestamp is not the end of a time range, because later records may have
    /// earlier timestamps. Use [`ConsumerOptions::between`](crate::ConsumerOptions::between).
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`].
    pub async fn list_offsets(
        &self,
        topic: &str,
        positions: &BTreeMap<PartitionId, Start>,
    ) -> Result<BTreeMap<PartitionId, PartitionOffsets>, ClientError> {
        let topic = self.cluster.pin_topic(topic).await?;
        if !positions.is_empty() {
            return self.cluster.list_offsets(&topic, positions).await;
        }
        let ends = (0..topic.partitions).map(|id| (PartitionId::new(id), Start::Last(0)));
        self.cluster.list_offsets(&topic, &ends.collect()).await
    }

    fn topic_reply(&self, reply: v1::TopicReply) -> Result<TopicDescription, ClientError> {
        self.cluster.saw_metadata_index(reply.metadata_index);
        describe(reply.topic.ok_or(ClientError::Protocol { what: "no topic" })?)
    }
}

/// Whether a failed call may have been successful: the response to an attempt was lost, and then
/// the call timed out, or a later attempt was rejected because the first one had been successful.
fn is_in_doubt(error: &ClientError, attempts: &Attempts, refusals: &[ErrorCode]) -> bool {
    let is_refused = error.code().is_some_and(|code| refusals.contains(&code));
    attempts.maybe_done() && (is_refused || matches!(error, ClientError::Timeout { .. }))
}

/// Adds the topic's name to an error.
fn named(name: &str, error: ClientError) -> ClientError {
    match error.code() {
        Some(ErrorCode::UnknownTopic) => ClientError::UnknownTopic { topic: name.into() },
        _ => error,
    }
}

fn some_node(id: u64) -> Option<NodeId> {
    Some(NodeId::new(id)).filter(|id| *id != NodeId::ZERO)
}

/// Decodes the id of a topic. It is empty if the topic was only validated.
fn topic_id(id: &[u8]) -> Result<TopicId, ClientError> {
    if id.is_empty() {
        return Ok(TopicId::NIL);
    }
    TopicId::from_slice(id).ok_or(ClientError::Protocol { what: "topic id is not 16 bytes" })
}

pub(crate) fn describe(topic: v1::Topic) -> Result<TopicDescription, ClientError> {
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
    let partitions = topic.partitions.into_iter().map(|partition| PartitionDescription {
        id: PartitionId::new(partition.id),
        leader: some_node(partition.leader),
        leader_epoch: Term::new(partition.leader_epoch),
        replicas: nodes(partition.replicas),
        in_sync: nodes(partition.in_sync),
        log_start_offset: partition.log_start_offset.map(Offset::new),
        high_watermark: partition.high_watermark.map(Offset::new),
        replacement: partition.replacement.map(ReplacementDescription::from),
        problem: Some(partition.problem).filter(|problem| !problem.is_empty()),
    });
    let config = topic.config.into_iter().map(ConfigEntry::from);
    Ok(TopicDescription {
        id: topic_id(&topic.id)?,
        name: topic.name,
        replication_factor: topic.replication_factor,
        partitions: partitions.collect(),
        config: config.collect(),
    })
}

#[cfg(test)]
mod tests;
