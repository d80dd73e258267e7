//! The state of a node that belongs to a running cluster. Its background loops share it with the
//! layer above.

pub(crate) mod channels;
mod claim;
pub(crate) mod failed_wait;
pub(crate) mod free_space;
pub(crate) mod open_replica;
mod peers;
pub(crate) mod refresh;
pub(crate) mod replicas;
pub(crate) mod scan;
mod write_rate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use duramen_env::Env;
use duramen_env::panics::poisoned;
use duramen_log::LogOptions;
use duramen_metadata::{Node, State, Topic};
use duramen_net::Places;
use duramen_raft::{Clocks, FailStop, GroupId, RaftHost, Sickness};
use duramen_types::{LogIndex, MetadataIndex, NodeId, Offset, ReplicaId, TopicPartition};
use tokio::sync::watch;
use tokio::time::Instant;

use self::channels::Channels;
use self::failed_wait::FailedWait;
use self::free_space::FreeSpace;
use self::replicas::LocalReplicas;
use crate::files;
use crate::metadata::{MetadataCopy, MetadataWriter};
use crate::options::NodeOptions;

/// The size of a tiered topic's segments during its restore. Only sealed segments can leave the disk,
/// so each replica keeps this much.
pub const RESTORED_SEGMENT_BYTES: u64 = 1 << 20;

/// Options of the metadata group's log. Its segments are small because snapshots trim it.
pub fn metadata_log() -> LogOptions {
    LogOptions { segment_bytes: 16 << 20, ..LogOptions::default() }
}

/// Whether a restore fills a topic whose records are uploaded meanwhile.
pub fn is_restored_through_tier(topic: &Topic) -> bool {
    topic.is_restoring_with_uploads() && topic.tier().is_some_and(|tier| !tier.is_paused)
}

/// Options of a partition's log.
pub fn partition_log(topic: &Topic) -> LogOptions {
    if topic.is_internal() {
        // Snapshots trim this log, and only its end is read.
        return LogOptions { tail_cache_bytes: 256 << 10, ..metadata_log() };
    }
    let config = topic.config();
    let mut segment_bytes = config.segment_bytes;
    if is_restored_through_tier(topic) {
        segment_bytes = segment_bytes.min(RESTORED_SEGMENT_BYTES);
    }
    LogOptions { segment_bytes, segment_ms: config.segment_ms, ..LogOptions::default() }
}

/// A node that belongs to a running cluster.
#[derive(Debug)]
pub struct LocalNode {
    /// The clock, the disk, the network and the tasks.
    pub env: Env,
    /// The Raft groups, and what is known about the other nodes.
    pub host: Arc<RaftHost>,
    /// Changes the metadata.
    pub writer: MetadataWriter,
    /// The options with which the node was started.
    pub options: NodeOptions,
    /// The places for connections. Their number depends on that of the replicas.
    pub(crate) places: Arc<Places>,
    /// Stops the node after a failure that endangers its data.
    pub fail_stop: FailStop,
    /// The replicas of partitions.
    pub replicas: LocalReplicas,
    /// The applied metadata index when the files of replaced replicas were last removed.
    pub(crate) swept: watch::Sender<MetadataIndex>,
    /// Whether the copy of the metadata includes everything that earlier processes of this node
    /// did.
    pub(crate) is_fresh: AtomicBool,
    /// Whether the copy of the metadata has been current at some time since the start.
    has_caught_up: AtomicBool,
    /// The end of the committed metadata when a check of `has_caught_up` first found a leader.
    first_commit_end: OnceLock<LogIndex>,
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
    /// Replicas that are not open because the process may not open enough files.
    pub(crate) without_files: AtomicUsize,
    /// Held during a refresh of the metadata.
    pub(crate) refreshing: tokio::sync::Mutex<()>,
    /// When the last successful refresh began.
    pub(crate) refreshed_at: Mutex<Option<Instant>>,
    /// When a message last waited for the metadata in vain.
    pub(crate) failed_routing: FailedWait,
    /// When `try_catch_up` last gave up.
    pub(crate) failed_catch_up: FailedWait,
    /// The measurements of the free disk space.
    pub free_space: FreeSpace,
    pub(crate) channels: Channels,
}

impl LocalNode {
    pub(crate) fn new(
        env: Env,
        writer: MetadataWriter,
        options: NodeOptions,
        places: Arc<Places>,
        fail_stop: FailStop,
    ) -> Arc<Self> {
        let host = Arc::clone(&writer.host);
        Arc::new(Self {
            places,
            free_space: FreeSpace::default(),
            channels: Channels::default(),
            refreshing: tokio::sync::Mutex::default(),
            refreshed_at: Mutex::default(),
            failed_routing: FailedWait::default(),
            failed_catch_up: FailedWait::default(),
            env,
            host,
            writer,
            options,
            fail_stop,
            replicas: LocalReplicas::default(),
            swept: watch::Sender::new(MetadataIndex::ZERO),
            is_fresh: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            first_commit_end: OnceLock::new(),
            registered: AtomicBool::new(false),
            joining: Mutex::new(BTreeMap::new()),
            silence: peers::Silence::default(),
            claim: claim::Claim::default(),
            moved: peers::MovedNodes::default(),
            clocks: RwLock::default(),
            unready: watch::Sender::new(Some("the replicas are not checked yet".to_owned())),
            without_files: AtomicUsize::new(0),
        })
    }

    /// Returns this node's copy of the metadata.
    pub fn metadata(&self) -> &MetadataCopy {
        &self.writer.copy
    }

    /// Whether this node is registered with its current properties.
    pub(crate) fn is_registered(&self) -> bool {
        self.registered.load(Ordering::Relaxed)
    }

    /// Returns what the node is waiting for; `None` once it has caught up.
    pub fn awaited(&self) -> Option<String> {
        self.claimed_by().or_else(|| self.unready.borrow().clone())
    }

    /// Why this node has stepped aside, if it has.
    pub fn sickness(&self) -> Option<Sickness> {
        self.host.sickness(self.options.id)
    }

    /// Returns the last comparison of the nodes' clocks.
    pub fn clocks(&self) -> Clocks {
        self.clocks.read().unwrap_or_else(poisoned).clone()
    }

    pub(crate) fn set_clocks(&self, clocks: Clocks) {
        *self.clocks.write().unwrap_or_else(poisoned) = clocks;
    }

    /// Returns the registration that the metadata should have for this node.
    pub fn node(&self) -> Node {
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
    pub fn nodes_down(&self, state: &State) -> BTreeSet<NodeId> {
        let down = state.nodes().filter(|node| !self.host.is_node_up(node.id));
        down.map(|node| node.id).collect()
    }

    /// The nodes that get new replicas only if there are not enough others.
    pub fn nodes_to_avoid(&self, state: &State) -> BTreeSet<NodeId> {
        state.nodes().map(|node| node.id).filter(|node| !self.is_node_well(*node)).collect()
    }

    /// Whether a node can be reached, and has not stepped aside.
    pub(crate) fn is_node_well(&self, node: NodeId) -> bool {
        self.host.is_node_up(node) && self.host.sickness(node).is_none()
    }

    /// Returns the offset of the first record that no client has deleted.
    pub fn first_offset(&self, id: TopicPartition) -> Offset {
        let state = self.metadata().state();
        state.partition(id).map_or(Offset::ZERO, |partition| partition.first_offset)
    }

    /// Describes what is wrong with this node's replica of a partition, and what can be done.
    pub fn problem(&self, id: TopicPartition) -> Option<String> {
        let reason = self.replicas.problem(id)?;
        let repair_advice = repair_advice(&self.metadata().state(), id);
        Some(format!("{reason}; {repair_advice}"))
    }

    /// The leader of the metadata group, if known.
    pub fn controller(&self) -> Option<NodeId> {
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
