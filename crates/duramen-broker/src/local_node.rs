//! The state of a node that belongs to a running cluster. Client calls and background loops share
//! it.

mod claim;
mod peers;
mod permissions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use duramen_env::Env;
use duramen_env::panics::poisoned;
use duramen_log::LogOptions;
use duramen_metadata::{Node, SCHEMAS_TOPIC, State, Topic};
use duramen_net::Places;
use duramen_raft::{Clocks, FailStop, GroupId, RaftHost};
use duramen_types::{
    MetadataIndex, NodeId, Offset, PartitionId, ReplicaId, TopicId, TopicPartition,
};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::authorize::Guard;
use crate::compute::ComputeSlots;
use crate::error::BrokerError;
use crate::files;
use crate::forward::peers::Peers;
use crate::forward::relay::Relay;
use crate::free_space::FreeSpace;
use crate::history::History;
use crate::limits;
use crate::metadata::{MetadataCopy, MetadataWriter};
use crate::options::StartOptions;
use crate::partition::{NodeWrites, PartitionHandle};
use crate::partition_counts::LastCounts;
use crate::produce::checks::Checks;
use crate::producer_ids::ProducerIds;
use crate::publish::IdleProducers;
use crate::queues::shared::NodeQueues;
use crate::replicas::LocalReplicas;
use crate::schemas::NodeSchemas;

/// Options of the metadata group's log. Its segments are small because snapshots trim it.
pub(crate) fn metadata_log() -> LogOptions {
    LogOptions { segment_bytes: 16 << 20, ..LogOptions::default() }
}

/// Options of a partition's log.
pub(crate) fn partition_log(topic: &Topic) -> LogOptions {
    if topic.is_internal() {
        // Snapshots trim this log, and only its end is read.
        return LogOptions { tail_cache_bytes: 256 << 10, ..metadata_log() };
    }
    let config = topic.config();
    LogOptions {
        segment_bytes: config.segment_bytes,
        segment_ms: config.segment_ms,
        ..LogOptions::default()
    }
}

/// A node that belongs to a running cluster.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) env: Env,
    pub(crate) host: Arc<RaftHost>,
    pub(crate) writer: MetadataWriter,
    pub(crate) options: StartOptions,
    pub(crate) guard: Arc<Guard>,
    /// The places for connections. Their number depends on that of the replicas.
    pub(crate) places: Arc<Places>,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) idle_producers: IdleProducers,
    pub(crate) fail_stop: FailStop,
    pub(crate) replicas: LocalReplicas,
    /// The applied metadata index when the files of replaced replicas were last removed.
    pub(crate) swept: watch::Sender<MetadataIndex>,
    /// Whether the copy of the metadata includes everything that earlier processes of this node
    /// did.
    pub(crate) is_fresh: AtomicBool,
    pub(crate) registered: AtomicBool,
    /// The nodes of metadata learners that are not registered yet. Only the node that added a
    /// learner knows this.
    joining: Mutex<BTreeMap<ReplicaId, NodeId>>,
    pub(crate) silence: peers::Silence,
    pub(crate) claim: claim::Claim,
    /// Addresses of nodes that have moved and could not register the new address yet.
    pub(crate) moved: peers::MovedNodes,
    /// The last comparison of the nodes' clocks.
    clocks: RwLock<Clocks>,
    /// What the node is waiting for; `None` once it has caught up.
    pub(crate) unready: watch::Sender<Option<String>>,
    pub(crate) writes: NodeWrites,
    pub(crate) partition_counts: LastCounts,
    /// Replicas that are not open because the process may not open enough files.
    pub(crate) without_files: AtomicUsize,
    /// Limits how many reads decompress batches at the same time.
    pub(crate) opening_reads: ComputeSlots,
    /// Searches by timestamp have their own slots, because they may wait for the disk.
    pub(crate) timestamp_searches: ComputeSlots,
    /// Limits how many dispatchers read and decompress at the same time.
    pub(crate) queue_rounds: ComputeSlots,
    /// When the last refresh of the metadata began.
    pub(crate) refreshed_at: tokio::sync::Mutex<Option<Instant>>,
    pub(crate) balance_descriptions: ComputeSlots,
    pub(crate) checks: Checks,
    pub(crate) restore_steps: tokio::sync::Semaphore,
    pub(crate) free_space: FreeSpace,
    pub(crate) history: History,
    pub(crate) relay: OnceLock<Arc<dyn Relay>>,
    pub(crate) schemas: NodeSchemas,
    pub(crate) peers: Peers,
    pub(crate) queues: NodeQueues,
}

/// The topic and the partition that a call names.
pub(crate) struct ResolvedPartition {
    pub(crate) topic: Arc<Topic>,
    pub(crate) id: TopicPartition,
}

impl ResolvedPartition {
    /// Fails while a restore is filling the topic.
    pub(crate) fn check_complete(&self) -> Result<(), BrokerError> {
        if self.topic.is_restoring() { Err(BrokerError::Restoring) } else { Ok(()) }
    }

    /// Fails for a topic whose records only the cluster itself may append or delete.
    pub(crate) fn check_writable(&self) -> Result<(), BrokerError> {
        if self.topic.name == SCHEMAS_TOPIC {
            return Err(BrokerError::invalid("topic", "is changed only by the schema registry"));
        }
        Ok(())
    }

    /// The topic's `max.message.bytes`.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        usize::try_from(self.topic.config().max_message_bytes).unwrap_or(usize::MAX)
    }
}

impl LocalNode {
    pub(crate) fn new(
        env: Env,
        writer: MetadataWriter,
        options: StartOptions,
        guard: Arc<Guard>,
        places: Arc<Places>,
        fail_stop: FailStop,
    ) -> Arc<Self> {
        let host = Arc::clone(&writer.host);
        Arc::new(Self {
            places,
            opening_reads: ComputeSlots::new(env.tasks.clone(), limits::OPENING_READS_MAX),
            timestamp_searches: ComputeSlots::new(env.tasks.clone(), limits::OPENING_READS_MAX),
            queue_rounds: ComputeSlots::new(env.tasks.clone(), limits::ROUNDS_IN_PARALLEL),
            balance_descriptions: ComputeSlots::new(env.tasks.clone(), limits::PLANS_IN_PARALLEL),
            checks: Checks::new(env.tasks.clone()),
            free_space: FreeSpace::default(),
            history: History::default(),
            relay: OnceLock::new(),
            restore_steps: tokio::sync::Semaphore::new(limits::RESTORE_STEPS_IN_PARALLEL),
            schemas: NodeSchemas::new(&env.tasks),
            idle_producers: IdleProducers::default(),
            peers: Peers::default(),
            refreshed_at: tokio::sync::Mutex::default(),
            queues: NodeQueues::default(),
            env,
            host,
            producer_ids: ProducerIds::new(writer.clone()),
            writer,
            options,
            guard,
            fail_stop,
            replicas: LocalReplicas::default(),
            swept: watch::Sender::new(MetadataIndex::ZERO),
            is_fresh: AtomicBool::new(false),
            registered: AtomicBool::new(false),
            joining: Mutex::new(BTreeMap::new()),
            silence: peers::Silence::default(),
            claim: claim::Claim::default(),
            moved: peers::MovedNodes::default(),
            clocks: RwLock::default(),
            unready: watch::Sender::new(Some("the replicas are not checked yet".to_owned())),
            writes: NodeWrites::default(),
            partition_counts: LastCounts::default(),
            without_files: AtomicUsize::new(0),
        })
    }

    pub(crate) fn metadata(&self) -> &MetadataCopy {
        &self.writer.copy
    }

    /// Whether this node is registered with its current properties.
    pub(crate) fn is_registered(&self) -> bool {
        self.registered.load(Ordering::Relaxed)
    }

    /// Returns the last comparison of the nodes' clocks.
    pub(crate) fn clocks(&self) -> Clocks {
        self.clocks.read().unwrap_or_else(poisoned).clone()
    }

    pub(crate) fn set_clocks(&self, clocks: Clocks) {
        *self.clocks.write().unwrap_or_else(poisoned) = clocks;
    }

    /// Returns the registration that the metadata should have for this node.
    pub(crate) fn node(&self) -> Node {
        let own = self.host.identity();
        Node {
            id: own.node,
            incarnation: own.incarnation,
            client_address: self.options.client_address.clone(),
            peer_address: self.options.peer_address.clone(),
            http_address: self.options.http_address.clone(),
            external: self.options.external.clone(),
            kafka_address: self.options.kafka_address.clone(),
            rack: self.options.rack.clone(),
            version: self.options.version.clone(),
            replicas_max: files::replicas_max(self.options.files_max) as u64,
        }
    }

    /// Stops all replicas cleanly.
    pub(crate) async fn shutdown(&self) {
        self.replicas.clear();
        self.host.shutdown().await;
    }

    /// The nodes that this one cannot reach.
    pub(crate) fn nodes_down(&self, state: &State) -> BTreeSet<NodeId> {
        let down = state.nodes().filter(|node| !self.host.is_node_up(node.id));
        down.map(|node| node.id).collect()
    }

    /// Finds the topic that a call names; an id that is not nil must be the topic's own.
    pub(crate) fn find_topic(&self, name: &str, id: TopicId) -> Result<Arc<Topic>, BrokerError> {
        let state = self.metadata().state();
        let topic =
            if name.is_empty() && !id.is_nil() { state.topic_by_id(id) } else { state.topic(name) };
        // A request can have many partitions of a topic with a long, invalid name.
        let short = || name.chars().take(limits::SHOWN_NAME_CHARS).collect();
        let topic = topic.ok_or_else(|| BrokerError::UnknownTopic { name: short() })?.clone();
        if !id.is_nil() && topic.id != id {
            return Err(BrokerError::TopicReplaced { name: short(), current: topic.id });
        }
        Ok(topic)
    }

    /// Finds the partition that a call names.
    pub(crate) fn find(
        &self,
        name: &str,
        id: TopicId,
        partition: PartitionId,
    ) -> Result<ResolvedPartition, BrokerError> {
        let topic = self.find_topic(name, id)?;
        if topic.partition(partition).is_none() {
            let (name, partitions) = (topic.name.clone(), topic.partitions.len());
            return Err(BrokerError::UnknownPartition { name, partition, partitions });
        }
        let id = TopicPartition { topic: topic.id, partition };
        Ok(ResolvedPartition { topic, id })
    }

    /// Like [`Self::find`], for calls that read or write records. Internal topics have none.
    pub(crate) fn find_for_clients(
        &self,
        name: &str,
        id: TopicId,
        partition: PartitionId,
    ) -> Result<ResolvedPartition, BrokerError> {
        let found = self.find(name, id, partition)?;
        if found.topic.is_internal() {
            return Err(BrokerError::invalid("topic", "must not be an internal topic"));
        }
        Ok(found)
    }

    /// Like [`Self::find_for_clients`], without the topic's name.
    pub(crate) fn find_by_id(&self, id: TopicPartition) -> Result<ResolvedPartition, BrokerError> {
        self.find_for_clients("", id.topic, id.partition)
    }

    /// Returns the names of topics that exist.
    pub(crate) fn topic_names(
        &self,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> BTreeMap<TopicId, String> {
        let topics: BTreeSet<TopicId> = topics.into_iter().collect();
        let state = self.metadata().state();
        let named = |id: TopicId| Some((id, state.topic_by_id(id)?.name.clone()));
        topics.into_iter().filter_map(named).collect()
    }

    /// Returns the offset of the first record that no client has deleted.
    pub(crate) fn first_offset(&self, id: TopicPartition) -> Offset {
        let state = self.metadata().state();
        state.partition(id).map_or(Offset::ZERO, |partition| partition.first_offset)
    }

    /// Describes what is wrong with this node's replica of a partition, and what can be done.
    pub(crate) fn problem(&self, id: TopicPartition) -> Option<String> {
        let reason = self.replicas.problem(id)?;
        let repair_advice = repair_advice(&self.metadata().state(), id);
        Some(format!("{reason}; {repair_advice}"))
    }

    /// Returns this node's replica of a partition, if it may serve clients as the leader.
    /// Otherwise, the error refers to the leader.
    pub(crate) fn led(
        &self,
        found: &ResolvedPartition,
    ) -> Result<Arc<PartitionHandle>, BrokerError> {
        let Some(handle) = self.replicas.get(found.id) else {
            // Report this instead of a redirect. If all replicas are damaged, clients must learn
            // about it.
            if let Some(reason) = self.problem(found.id) {
                return Err(BrokerError::CorruptReplica { reason });
            }
            return Err(self.elsewhere(found).unwrap_or(BrokerError::NoLeader));
        };
        if handle.group.serving_term().is_some() {
            return Ok(handle);
        }
        handle.group.hurry_election();
        let status = handle.group.status();
        let is_heard = handle.group.leader_silent_for() < limits::LEADER_SILENCE;
        let leader = status.leader.filter(|_| !status.is_leader && is_heard);
        let Some(leader) = leader else {
            // The replica that replaces a damaged one may wait for a majority that never exists.
            return Err(match self.problem(found.id) {
                Some(reason) if !status.is_leader => BrokerError::CorruptReplica { reason },
                _ => BrokerError::NoLeader,
            });
        };
        let node = self.node_of_replica(found, leader).map(Box::new);
        Err(BrokerError::NotLeader { leader: node, leader_epoch: status.term })
    }

    fn node_of_replica(&self, found: &ResolvedPartition, replica: ReplicaId) -> Option<Node> {
        let partition = found.topic.partition(found.id.partition)?;
        let node = partition.member(replica)?.node;
        self.metadata().state().node(node).cloned()
    }

    /// Returns a redirect to another replica's node, if this node has no replica.
    fn elsewhere(&self, found: &ResolvedPartition) -> Option<BrokerError> {
        let own = self.host.identity().node;
        let partition = found.topic.partition(found.id.partition)?;
        let others = partition.members().filter(|replica| replica.node != own);
        let nodes: Vec<_> = others.map(|replica| replica.node).collect();
        let up = nodes.iter().find(|node| self.host.is_node_up(**node));
        let node = *up.or(nodes.first())?;
        let leader = self.metadata().state().node(node).cloned().map(Box::new);
        Some(BrokerError::NotLeader { leader, leader_epoch: duramen_types::Term::ZERO })
    }

    /// The current leader of a partition, if known.
    pub(crate) fn leader_of(
        &self,
        found: &ResolvedPartition,
    ) -> Option<(NodeId, duramen_types::Term)> {
        let handle = self.replicas.get(found.id)?;
        let status = handle.group.status();
        let node = self.node_of_replica(found, status.leader?)?;
        Some((node.id, status.term))
    }

    /// The leader of the metadata group, if known.
    pub(crate) fn controller(&self) -> Option<NodeId> {
        let leader = self.host.group(GroupId::Metadata)?.status().leader?;
        self.metadata().state().node_of_incarnation(leader).map(|node| node.id)
    }
}

/// Describes what happens to a partition's damaged replica.
fn repair_advice(state: &State, id: TopicPartition) -> String {
    let Some(partition) = state.partition(id) else { return "its topic was deleted".to_owned() };
    let count = partition.replicas.len();
    match &partition.replacement {
        Some(_) => {
            "the partition's replicas are being replaced, which needs a majority of them: if \
                    others are damaged as well, restore their files or see \
             `duramen cluster recover --help`"
                .to_owned()
        }
        None if count >= 3 => {
            "it will be replaced by a new replica, which needs a majority of the partition's \
             replicas: if others are damaged as well, restore their files or see \
             `duramen cluster recover --help`"
                .to_owned()
        }
        None => format!(
            "the partition has {count} replicas, so there is no majority to add a new \
             one: restore its files, or see `duramen cluster recover --help`"
        ),
    }
}
