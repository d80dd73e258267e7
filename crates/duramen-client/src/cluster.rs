//! Calls to the cluster: chooses the node and retries.

pub(crate) mod coordinator;
mod fetch_stream;
mod growth;
mod leader;
mod login;
mod node;
mod pinned;
mod pool;
mod produce_stream;
mod route;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use duramen_env::{Env, Random};
use duramen_proto::v1::{self, ErrorCode};
use duramen_types::{ClusterId, Offset, PartitionId, ProducerEpoch, ProducerId, Term};
use tokio::time::Instant;
use tonic::Status;

use self::login::{FailedLogins, Login};
use crate::ClientError;
use crate::failure::Failure;
use crate::limits;
use crate::metadata::Metadata;
use crate::monitor::Monitor;
use crate::options::{ClientOptions, PartitionOffsets, Start};
use crate::retry::Attempts;

pub(crate) use coordinator::of_group;
pub(crate) use fetch_stream::FetchStream;
pub(crate) use leader::LeaderCall;
pub(crate) use node::{Named, Node};
pub(crate) use pinned::PinnedTopic;
pub(crate) use produce_stream::{Answer, ProduceStream};
pub(crate) use route::Route;

/// State shared by all producers, consumers and administrative calls of a client.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) env: Env,
    pub(crate) options: ClientOptions,
    pub(crate) monitor: Arc<Monitor>,
    /// The rack that consumers prefer; empty for none.
    pub(crate) rack: Mutex<String>,
    /// Held while a large batch is restored. A node accepts one at a time on a connection.
    pub(crate) large_restore: tokio::sync::Mutex<()>,
    metadata: Mutex<Metadata>,
    /// The newest metadata index in any response. Later calls request at least this state.
    metadata_index: AtomicU64,
    nodes: Mutex<BTreeMap<Arc<str>, Arc<Node>>>,
    streams: Mutex<BTreeMap<Arc<str>, Arc<ProduceStream>>>,
    /// The last known coordinators of groups.
    coordinators: Mutex<coordinator::Coordinators>,
    /// Index of the address that receives calls to any node. Incremented after a failure.
    preferred: AtomicUsize,
    login: Mutex<Login>,
    /// Allows only one refresh at a time.
    refreshing: tokio::sync::Mutex<()>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cluster {
    pub(crate) fn new(env: Env, options: ClientOptions) -> Self {
        // Different clients start with different nodes.
        let begin = usize::try_from(env.random.below(1 << 16)).unwrap_or(0);
        Self {
            env,
            options,
            monitor: Arc::default(),
            rack: Mutex::default(),
            large_restore: tokio::sync::Mutex::default(),
            metadata: Mutex::default(),
            metadata_index: AtomicU64::new(0),
            nodes: Mutex::default(),
            streams: Mutex::default(),
            coordinators: Mutex::default(),
            preferred: AtomicUsize::new(begin),
            login: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn random(&self) -> &dyn Random {
        &*self.env.random
    }

    /// Returns the newest metadata index in any response.
    pub(crate) fn metadata_index(&self) -> u64 {
        self.metadata_index.load(Ordering::Acquire)
    }

    pub(crate) fn saw_metadata_index(&self, index: u64) {
        self.metadata_index.fetch_max(index, Ordering::AcqRel);
    }

    /// Returns the connections to an address.
    pub(crate) fn node(&self, address: &Arc<str>) -> Arc<Node> {
        let mut nodes = lock(&self.nodes);
        if let Some(node) = nodes.get(address) {
            return Arc::clone(node);
        }
        let node = Arc::new(Node::new(&self.env, address, &self.options, &self.monitor));
        nodes.insert(Arc::clone(address), Arc::clone(&node));
        node
    }

    /// Returns the produce stream to an address. Opens a new one if the last one has ended.
    pub(crate) fn produce_stream(&self, address: &Arc<str>) -> Arc<ProduceStream> {
        let node = self.node(address);
        let mut streams = lock(&self.streams);
        if let Some(stream) = streams.get(address).filter(|stream| !stream.has_ended()) {
            return Arc::clone(stream);
        }
        let stream = Arc::new(ProduceStream::open(&self.env, node));
        streams.insert(Arc::clone(address), Arc::clone(&stream));
        stream
    }

    fn addresses(&self) -> Vec<Arc<str>> {
        let metadata = lock(&self.metadata);
        let mut addresses: Vec<Arc<str>> = metadata.addresses().map(Arc::clone).collect();
        drop(metadata);
        for seed in &self.options.seeds {
            if !addresses.iter().any(|address| **address == **seed) {
                addresses.push(Arc::from(seed.as_str()));
            }
        }
        addresses
    }

    /// Returns an address that may work. Cycles through the seeds and all known nodes.
    pub(crate) fn any_address(&self) -> Arc<str> {
        let addresses = self.addresses();
        let turn = self.preferred.load(Ordering::Relaxed);
        let turn = turn.checked_rem(addresses.len()).unwrap_or(0);
        addresses.get(turn).map_or_else(|| Arc::from(""), Arc::clone)
    }

    /// Moves the calls to any node away from an address.
    pub(crate) fn prefer_other_than(&self, address: &Arc<str>) {
        if self.any_address() == *address {
            self.preferred.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Calls any node. Retries with other nodes as long as this may help.
    pub(crate) async fn call_any<T, F, C>(
        &self,
        what: &'static str,
        call: C,
    ) -> Result<T, ClientError>
    where
        C: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut attempts = Attempts::new(what, self.options.request_timeout);
        self.call_any_counted(&mut attempts, call).await
    }

    /// Like [`call_any`](Self::call_any), for callers that need to know about earlier attempts.
    pub(crate) async fn call_any_counted<T, F, C>(
        &self,
        attempts: &mut Attempts,
        call: C,
    ) -> Result<T, ClientError>
    where
        C: Fn(Arc<Node>) -> F,
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut logins = FailedLogins::default();
        loop {
            let node = self.node(&self.any_address());
            match attempt(attempts, &node, call(Arc::clone(&node))).await {
                Ok(answer) => {
                    *lock(&self.login) = Login::Accepted;
                    return Ok(answer);
                }
                Err(failure) if failure.is_about_login() => {
                    self.prefer_other_than(node.address());
                    if logins.count(self, node.address(), &failure) {
                        return Err(failure.into_error());
                    }
                    attempts.again(failure, self.random()).await?;
                }
                Err(failure) => {
                    if !failure.is_about_load() {
                        self.preferred.fetch_add(1, Ordering::Relaxed);
                    }
                    attempts.again(failure, self.random()).await?;
                }
            }
        }
    }

    /// Requests a description of the cluster and remembers its nodes.
    pub(crate) async fn describe_cluster(
        &self,
    ) -> Result<v1::DescribeClusterResponse, ClientError> {
        let mut attempts = self.describing("describe the cluster");
        let answer = self
            .call_any_counted(&mut attempts, |node| async move {
                let metadata_index = self.metadata_index();
                node.admin().describe_cluster(v1::DescribeClusterRequest { metadata_index }).await
            })
            .await?;
        self.saw_metadata_index(answer.metadata_index);
        lock(&self.metadata).apply_cluster(&answer);
        // A frozen node accepts connections, so the next call would wait for it.
        for down in answer.nodes.iter().filter(|it| !it.alive).filter_map(|it| it.node.as_ref()) {
            self.prefer_other_than(&Arc::from(down.address.as_str()));
        }
        Ok(answer)
    }

    /// Requests a description of a topic and remembers its partitions.
    pub(crate) async fn describe_topic(&self, name: &Arc<str>) -> Result<v1::Topic, ClientError> {
        let mut attempts = self.describing("describe the topic");
        let answer = self
            .call_any_counted(&mut attempts, |node| async move {
                let request = v1::DescribeTopicRequest {
                    name: name.to_string(),
                    metadata_index: self.metadata_index(),
                };
                node.admin().describe_topic(request).await
            })
            .await
            .map_err(|error| self.unknown_topic(name, error))?;
        self.saw_metadata_index(answer.metadata_index);
        let topic = answer.topic.ok_or(ClientError::Protocol { what: "no topic" })?;
        lock(&self.metadata)
            .apply_topic(&topic)
            .ok_or(ClientError::Protocol { what: "topic id is not 16 bytes" })?;
        Ok(topic)
    }

    fn describing(&self, what: &'static str) -> Attempts {
        Attempts::new(what, self.options.request_timeout).each(limits::DESCRIBE_ATTEMPT)
    }

    fn unknown_topic(&self, name: &Arc<str>, error: ClientError) -> ClientError {
        if error.code() == Some(ErrorCode::UnknownTopic) {
            lock(&self.metadata).forget_topic(name);
            return ClientError::UnknownTopic { topic: Arc::clone(name) };
        }
        error
    }

    /// Looks up a topic. All later requests contain its id.
    pub(crate) async fn pin_topic(&self, name: &str) -> Result<PinnedTopic, ClientError> {
        let name = Arc::from(name);
        self.describe_topic(&name).await?;
        let known = lock(&self.metadata).topic(&name);
        let (id, partitions) = known
            .filter(|(_, partitions)| *partitions > 0)
            .ok_or(ClientError::Protocol { what: "topic without partitions" })?;
        Ok(PinnedTopic { name, id, partitions })
    }

    /// Refreshes the leaders of a topic's partitions, unless another task has just done so.
    ///
    /// # Errors
    /// Also fails if the topic was deleted and created again.
    pub(crate) async fn refresh(&self, topic: &PinnedTopic) -> Result<(), ClientError> {
        let before = lock(&self.metadata).version(&topic.name);
        let _turn = self.refreshing.lock().await;
        if lock(&self.metadata).version(&topic.name) == before {
            self.describe_cluster().await?;
            self.describe_topic(&topic.name).await?;
        }
        match lock(&self.metadata).topic(&topic.name) {
            Some((id, _)) if id != topic.id => Err(topic.recreated(id.as_bytes())),
            _ => Ok(()),
        }
    }

    /// Asks other nodes whether a node that does not respond still leads a partition. Returns
    /// whether another node leads it.
    pub(crate) async fn is_led_elsewhere(
        &self,
        topic: &PinnedTopic,
        partition: PartitionId,
        silent: &Arc<str>,
    ) -> Result<bool, ClientError> {
        self.prefer_other_than(silent);
        self.refresh(topic).await?;
        Ok(self.route(topic, partition, 0) != *silent)
    }

    /// Returns the address to try for a partition after this many consecutive failures.
    fn route(&self, topic: &PinnedTopic, partition: PartitionId, failures: u32) -> Arc<str> {
        self.replica(&topic.name, partition, failures).unwrap_or_else(|| self.any_address())
    }

    /// Like [`route`](Self::route), but returns `None` if no replica is known.
    pub(crate) fn replica(
        &self,
        topic: &str,
        partition: PartitionId,
        failures: u32,
    ) -> Option<Arc<str>> {
        lock(&self.metadata).route(topic, partition, failures)
    }

    /// Applies the redirect in a failure. Returns whether it contained a new leader.
    pub(crate) fn follow_redirect(
        &self,
        topic: &PinnedTopic,
        partition: PartitionId,
        failure: &Failure,
    ) -> bool {
        let Failure::Refused(error) = failure else { return false };
        let Some(leader) = error.leader.as_ref() else { return false };
        error.code() == ErrorCode::NotLeader
            && lock(&self.metadata).learn_leader(&topic.name, partition, leader, error.leader_epoch)
    }

    /// Requests a new producer id.
    pub(crate) async fn init_producer(&self) -> Result<(ProducerId, ProducerEpoch), ClientError> {
        let answer = self
            .call_any("allocate a producer id", |node| async move {
                node.log().init_producer(v1::InitProducerRequest {}).await
            })
            .await?;
        let epoch = u16::try_from(answer.producer_epoch)
            .map_err(|_| ClientError::Protocol { what: "producer epoch over 16 bits" })?;
        Ok((ProducerId::new(answer.producer_id), ProducerEpoch::new(epoch)))
    }

    /// Asks the leaders for the offsets of these positions.
    pub(crate) async fn list_offsets(
        &self,
        topic: &PinnedTopic,
        positions: &BTreeMap<PartitionId, Start>,
    ) -> Result<BTreeMap<PartitionId, PartitionOffsets>, ClientError> {
        let mut attempts = Attempts::new("list offsets", self.options.request_timeout);
        let mut found = BTreeMap::new();
        let mut routes: BTreeMap<PartitionId, Route> = BTreeMap::new();
        let mut damaged = 0;
        loop {
            let mut by_node: BTreeMap<Arc<str>, Vec<(PartitionId, Start)>> = BTreeMap::new();
            for (partition, start) in positions.iter().filter(|(p, _)| !found.contains_key(*p)) {
                let address = routes.entry(*partition).or_default().next(self, topic, *partition);
                by_node.entry(address).or_default().push((*partition, *start));
            }
            if by_node.is_empty() {
                return Ok(found);
            }
            let mut last = None;
            for (address, asked) in by_node {
                let node = self.node(&address);
                let call = self.list_offsets_on(topic, &node, &asked);
                match attempt(&attempts, &node, call).await {
                    Ok(answer) => {
                        let failure = self.take_offsets(topic, answer, &mut found)?;
                        last = failure.or(last);
                    }
                    Err(failure) => last = Some(failure),
                }
            }
            let Some(failure) = last else { continue };
            let partition = positions.keys().next().copied().unwrap_or_default();
            damaged = if failure.is_damage() { damaged + 1 } else { 0 };
            if !failure.is_transient() || damaged > limits::DAMAGED_ANSWERS_MAX {
                return Err(topic.error(partition, failure));
            }
            attempts.again(failure, self.random()).await?;
            self.refresh(topic).await?;
            routes.values_mut().for_each(|route| route.failures += 1);
        }
    }

    async fn list_offsets_on(
        &self,
        topic: &PinnedTopic,
        node: &Node,
        asked: &[(PartitionId, Start)],
    ) -> Result<tonic::Response<v1::ListOffsetsResponse>, Status> {
        let partitions = asked.iter().map(|(partition, start)| v1::PartitionPosition {
            partition: partition.get(),
            position: Some((*start).into()),
        });
        let request = v1::ListOffsetsRequest {
            topic: topic.name.to_string(),
            topic_id: topic.id_bytes(),
            partitions: partitions.collect(),
            metadata_index: self.metadata_index(),
        };
        node.log().list_offsets(request).await
    }

    /// Stores the returned offsets. Returns the last failure, if any.
    fn take_offsets(
        &self,
        topic: &PinnedTopic,
        answer: v1::ListOffsetsResponse,
        found: &mut BTreeMap<PartitionId, PartitionOffsets>,
    ) -> Result<Option<Failure>, ClientError> {
        let mut last = None;
        for offsets in answer.partitions {
            let partition = PartitionId::new(offsets.partition);
            let Some(error) = offsets.error else {
                let offsets = PartitionOffsets {
                    offset: Offset::new(offsets.offset),
                    log_start_offset: Offset::new(offsets.log_start_offset),
                    high_watermark: Offset::new(offsets.high_watermark),
                    compacted_offset: Offset::new(offsets.compacted_offset),
                    leader_epoch: Term::new(offsets.leader_epoch),
                };
                found.insert(partition, offsets);
                continue;
            };
            let failure = Failure::Refused(Box::new(error));
            if !failure.is_transient() {
                return Err(topic.error(partition, failure));
            }
            self.follow_redirect(topic, partition, &failure);
            last = Some(failure);
        }
        Ok(last)
    }

    /// Returns the cluster's id from its description.
    pub(crate) fn cluster_id(answer: &v1::DescribeClusterResponse) -> ClusterId {
        ClusterId::from_slice(&answer.cluster_id).unwrap_or(ClusterId::NIL)
    }
}

/// Makes one call to one node, with a timeout. Logs a warning if the attempts take long.
async fn attempt<T>(
    attempts: &Attempts,
    node: &Node,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Failure> {
    let mut call = Box::pin(attempt_until(attempts.attempt_deadline(), node, call));
    if Instant::now() < attempts.slow_at()
        && let Ok(result) = tokio::time::timeout_at(attempts.slow_at(), &mut call).await
    {
        return result;
    }
    node.warn_slow(attempts.what());
    call.await
}

/// Makes one call to one node, with a deadline.
pub(crate) async fn attempt_until<T>(
    deadline: Instant,
    node: &Node,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Failure> {
    match tokio::time::timeout_at(deadline, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(node.failure(&status)),
        Err(_elapsed) => Err(Failure::Lost(node.no_answer())),
    }
}
