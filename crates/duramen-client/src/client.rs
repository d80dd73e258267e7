//! The client. One per process and cluster is enough, and it is cheap to clone.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_types::{ClusterId, Offset, PartitionId, ProducerId};

use crate::admin::Admin;
use crate::admin::backup::BackupAdmin;
use crate::admin::groups::{GroupAdmin, GroupSubscription};
use crate::admin::ranges::wanted;
use crate::admin::security::SecurityAdmin;
use crate::cluster::Cluster;
use crate::copy::CopyJob;
use crate::group::{GroupConsumer, GroupOptions};
use crate::queue::{self, Queue, QueueDefinition, Reply};
use crate::replay::{ReplayJob, ReplayOptions};
use crate::{
    ClientError, ClientMetrics, ClientOptions, ConnectionEvents, Consumer, ConsumerOptions,
    Producer, ProducerOptions, ProducerRecord, TimeRange,
};

/// A client of one cluster. Clones share their connections and metadata. A connection runs in the
/// Tokio runtime that opened it, so a runtime that pauses stalls the others that use the client.
///
/// ```no_run
/// # async fn example() -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{Client, ClientOptions};
///
/// let client = Client::connect(ClientOptions::new(["a:7650", "b:7650"])).await?;
/// println!("cluster {}", client.cluster_id());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    cluster_id: ClusterId,
}

impl Client {
    /// Connects to a cluster through one of its seeds.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`], [`ClientError::Tls`], [`ClientError::Unauthenticated`];
    /// [`ClientError::Timeout`] if no seed responds in time.
    pub async fn connect(options: ClientOptions) -> Result<Self, ClientError> {
        Self::with_env(Env::real(), options).await
    }

    /// Like [`connect`](Self::connect), with a custom environment.
    ///
    /// # Errors
    /// The same as [`connect`](Self::connect).
    pub async fn with_env(env: Env, options: ClientOptions) -> Result<Self, ClientError> {
        options.validate()?;
        let env = match &options.tls {
            Some(tls) => tls.secure(env)?,
            None => env,
        };
        let cluster = Arc::new(Cluster::new(env, options));
        let answer = cluster.describe_cluster().await.map_err(suspect_port)?;
        if let Some(outage) = answer.lost_majority() {
            tracing::warn!("{outage}");
        }
        Ok(Self { cluster_id: Cluster::cluster_id(&answer), cluster })
    }

    /// The cluster's id, which was assigned when the cluster was founded.
    #[must_use]
    pub const fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Lets the consumers of this client and of its clones read from a replica in this rack, if there is
    /// one. Call it before they start. They get the same records as from the leader, a little later.
    pub fn set_rack(&self, rack: impl Into<String>) {
        *lock(&self.cluster.rack) = rack.into();
    }

    /// Returns the client's current totals.
    #[must_use]
    pub fn metrics(&self) -> ClientMetrics {
        self.cluster.monitor.metrics()
    }

    /// Subscribes to future connection events. [`ClientMetrics::nodes`] has the current state.
    #[must_use]
    pub fn connection_events(&self) -> ConnectionEvents {
        self.cluster.monitor.subscribe()
    }

    /// Returns the interface for administering topics and the cluster.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.cluster))
    }

    /// Returns the interface for administering users, ACLs and quotas.
    #[must_use]
    pub fn security(&self) -> SecurityAdmin {
        SecurityAdmin::new(Arc::clone(&self.cluster))
    }

    /// Returns the calls for backups and restores.
    #[must_use]
    pub fn backup(&self) -> BackupAdmin {
        BackupAdmin::new(Arc::clone(&self.cluster))
    }

    /// Creates a producer for one topic.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::InvalidOption`], or a timeout.
    pub async fn producer(
        &self,
        topic: &str,
        options: ProducerOptions,
    ) -> Result<Producer, ClientError> {
        Producer::new(Arc::clone(&self.cluster), topic, options).await
    }

    /// Allocates a producer id that several processes can use one after another: see
    /// [`ProducerOptions::position`].
    ///
    /// # Errors
    /// If there is no response in time.
    pub async fn new_producer_id(&self) -> Result<ProducerId, ClientError> {
        Ok(self.cluster.init_producer().await?.0)
    }

    /// Creates a consumer for partitions of one topic.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`],
    /// [`ClientError::InvalidOption`], or a timeout.
    pub async fn consumer(
        &self,
        topic: &str,
        options: ConsumerOptions,
    ) -> Result<Consumer, ClientError> {
        Consumer::new(Arc::clone(&self.cluster), topic, options).await
    }

    /// Returns the interface for administering consumer groups.
    #[must_use]
    pub fn groups(&self) -> GroupAdmin {
        GroupAdmin::new(Arc::clone(&self.cluster))
    }

    /// Joins a consumer group, and creates it if necessary.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`], a rejection by the coordinator ([`ClientError::Refused`]
    /// with `INVALID_REQUEST` or `GROUP_LIMIT`), [`ClientError::Denied`], or a timeout.
    pub async fn group_consumer(
        &self,
        group: &str,
        subscription: GroupSubscription,
        options: GroupOptions,
    ) -> Result<GroupConsumer, ClientError> {
        GroupConsumer::new(Arc::clone(&self.cluster), group, subscription, options).await
    }

    /// Joins a consumer group as a member that stores its outputs exactly once. The options
    /// `processing`, `commit_mode` and `commit_interval` have no effect.
    ///
    /// # Errors
    /// The same as [`group_consumer`](Self::group_consumer).
    pub async fn pipeline(
        &self,
        group: &str,
        subscription: GroupSubscription,
        options: GroupOptions,
    ) -> Result<crate::Pipeline, ClientError> {
        let options = options.explicit().manual_commits();
        self.group_consumer(group, subscription, options).await.map(crate::Pipeline::new)
    }

    /// Returns the interface to a queue, which need not exist yet. Keep it for further calls: it
    /// remembers the queue's partitions.
    #[must_use]
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(Arc::clone(&self.cluster), name)
    }

    /// Returns all queues, ordered by name.
    ///
    /// # Errors
    /// If there is no response in time.
    pub async fn list_queues(&self) -> Result<Vec<QueueDefinition>, ClientError> {
        queue::list(&self.cluster).await
    }

    /// Stores a record and waits until a worker of a queue replies to it.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `NO_REPLY` after `timeout`; [`ClientError::UnknownOutcome`] if
    /// the node was lost. In both cases, a worker may have processed the record.
    pub async fn request(
        &self,
        topic: &str,
        record: ProducerRecord,
        timeout: Duration,
    ) -> Result<Reply, ClientError> {
        queue::request(&self.cluster, topic, record, timeout).await
    }

    /// Copies the existing records of a time range to a topic with the same number of partitions.
    /// Records keep their partition, order, key, value, [headers](crate::RecordHeader) and
    /// timestamp. Returns the number of records that all calls with this `id` have copied.
    ///
    /// After an error, a cancellation or a crash, call this again with the same `id`: each record
    /// is stored exactly once. The range of the first call applies. The progress is kept in the
    /// group `copy.ID`, until that group is deleted or expires. Partitions that were added to both
    /// topics since the first call are copied up to their current end.
    ///
    /// # Errors
    /// [`ClientError::GroupChanged`] if another call with this `id` has taken over;
    /// [`ClientError::CopyProgressLost`]; [`ClientError::InvalidOption`]; the errors of consumers
    /// and producers.
    pub async fn copy(
        &self,
        id: &str,
        from: &str,
        to: &str,
        range: impl Into<TimeRange>,
    ) -> Result<u64, ClientError> {
        let job = Box::pin(CopyJob::new(self.clone(), id, from, to)).await?;
        Box::pin(job.run(range.into(), None)).await
    }

    /// Like [`copy`](Self::copy), with a range of offsets for each partition to copy.
    ///
    /// # Errors
    /// Those of `copy` and of [`Admin::resolve_offsets`].
    pub async fn copy_offsets<R: RangeBounds<Offset>>(
        &self,
        id: &str,
        from: &str,
        to: &str,
        offsets: impl IntoIterator<Item = (PartitionId, R)>,
    ) -> Result<u64, ClientError> {
        let offsets = wanted(offsets)?;
        let job = Box::pin(CopyJob::new(self.clone(), id, from, to)).await?;
        Box::pin(job.run(TimeRange::default(), Some(offsets))).await
    }

    /// Starts a replay of a range of a topic with the name `GROUP.replay.ID`, or resumes it if it
    /// was started before. Partitions that were added since are replayed up to their current end,
    /// unless the first run chose its partitions.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] if the start is after the end of each partition;
    /// [`ClientError::UnknownTopic`], [`ClientError::InvalidOption`], [`ClientError::Refused`], or
    /// a timeout.
    pub async fn replay(
        &self,
        group: &str,
        id: &str,
        topic: &str,
        options: ReplayOptions,
    ) -> Result<ReplayJob, ClientError> {
        ReplayJob::new(Arc::clone(&self.cluster), (group, id, topic), options, None).await
    }

    /// Like [`replay`](Self::replay), with a range of offsets for each partition to replay. A
    /// partition that an earlier run has started keeps its first range.
    ///
    /// # Errors
    /// Those of `replay` and of [`Admin::resolve_offsets`].
    pub async fn replay_offsets<R: RangeBounds<Offset>>(
        &self,
        group: &str,
        id: &str,
        topic: &str,
        offsets: impl IntoIterator<Item = (PartitionId, R)>,
        records_per_second: Option<u32>,
    ) -> Result<ReplayJob, ClientError> {
        let offsets = wanted(offsets)?;
        let partitions = Some(offsets.keys().copied().collect());
        let options = ReplayOptions { partitions, records_per_second, ..ReplayOptions::default() };
        ReplayJob::new(Arc::clone(&self.cluster), (group, id, topic), options, Some(offsets)).await
    }
}

/// Names the likely cause if a seed accepts connections, but never answers a call.
fn suspect_port(mut error: ClientError) -> ClientError {
    if let ClientError::Timeout { maybe_done: true, last: Some(last), .. } = &mut error
        && let ClientError::Connection { reason, .. } = Arc::make_mut(last)
    {
        *reason = format!("{reason}; is this a node's port for gRPC, by default 7650?").into();
    }
    error
}
