//! The links of this node to all others, and their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::poisoned;
use duramen_env::rare::Rare;
use duramen_env::{Env, Scale};
use duramen_proto::internal as pb;
use duramen_types::{FeatureLevel, NodeId, Timestamp};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::handshake::NodeIdentity;
use super::link::Link;
use crate::condition::Sickness;
use crate::limits;

/// All links of this node.
#[derive(Debug)]
pub(crate) struct Links {
    env: Env,
    local: NodeIdentity,
    pub(crate) scale: Scale,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Notified whenever a link comes up.
    pub(super) connected: Arc<Notify>,
    /// Whether so many groups use the links that they should save messages.
    is_crowded: AtomicBool,
    /// How late the timers of the busiest node are.
    delay_ms: AtomicU32,
    /// The memory for unanswered requests to all nodes.
    bytes_max: AtomicUsize,
}

#[derive(Debug)]
struct Peer {
    address: String,
    urgent: Arc<Link>,
    bulk: Arc<Link>,
    /// A bulk link for the metadata alone. Calls wait for it, so it must not queue behind records.
    metadata: Arc<Link>,
    /// When it was found to have stopped answering beats.
    silent_since: Option<Instant>,
    /// The mean time of its recent answers to beats.
    round_trip: Duration,
}

impl Links {
    pub(crate) fn new(env: &Env, local: NodeIdentity, scale: Scale) -> Self {
        let (connected, is_crowded) = (Arc::default(), AtomicBool::new(false));
        Self {
            env: env.clone(),
            local,
            scale,
            peers: Mutex::default(),
            connected,
            is_crowded,
            delay_ms: AtomicU32::new(0),
            bytes_max: AtomicUsize::new(usize::MAX),
        }
    }

    pub(crate) const fn own_node(&self) -> NodeId {
        self.local.node
    }

    /// Limits the memory for the partitions' unanswered requests to all nodes. Each link for the metadata
    /// has its own window.
    pub(crate) fn set_memory(&self, bytes: usize) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
        self.divide_memory(&self.lock());
    }

    /// The parts are equal, so that a slow node takes nothing from the others.
    fn divide_memory(&self, peers: &BTreeMap<NodeId, Peer>) {
        for peer in peers.values() {
            peer.bulk.window().share(self.bytes_max.load(Ordering::Relaxed), peers.len());
        }
    }

    /// Records how many replicas of this node are awake.
    pub(crate) fn note_awake(&self, replicas: usize) {
        self.is_crowded
            .store(replicas >= self.scale.count(limits::CROWDED_REPLICAS), Ordering::Relaxed);
    }

    pub(crate) fn is_crowded(&self) -> bool {
        let is_crowded = self.is_crowded.load(Ordering::Relaxed);
        if is_crowded {
            Rare::NodeIsCrowded.reach();
        }
        is_crowded
    }

    /// Records how late the timers of this node are, and compares that with the other nodes.
    pub(crate) fn note_delay(&self, own_ms: u32) {
        let peers = self.lock();
        let others = peers.values().filter_map(|peer| Some(peer.urgent.health()?.delay_ms));
        self.delay_ms.store(others.fold(own_ms, u32::max), Ordering::Relaxed);
    }

    /// How much longer than usual an answer may take, because a node lacks CPU time. Elections,
    /// heartbeats and the retries of clients would only add to its work.
    pub(crate) fn patience(&self) -> Duration {
        let delay = Duration::from_millis(self.delay_ms.load(Ordering::Relaxed).into());
        (delay * limits::PATIENCE_FACTOR).min(limits::PATIENCE_LONGEST)
    }

    /// Sets the address of a node and connects to it. A new address replaces the links.
    pub(crate) fn set_address(&self, node: NodeId, address: &str) {
        if node == self.local.node {
            return;
        }
        let mut peers = self.lock();
        if peers.get(&node).is_some_and(|peer| peer.address == address) {
            return;
        }
        let link = |class| {
            let connected = Arc::clone(&self.connected);
            Arc::new(Link::start(
                &self.env,
                self.local,
                (node, address),
                class,
                connected,
                self.scale,
            ))
        };
        let peer = Peer {
            address: address.to_owned(),
            urgent: link(pb::LinkClass::Urgent),
            bulk: link(pb::LinkClass::Bulk),
            metadata: link(pb::LinkClass::Bulk),
            silent_since: None,
            round_trip: Duration::ZERO,
        };
        peers.insert(node, peer);
        self.divide_memory(&peers);
    }

    /// Closes the links to all nodes except `nodes`.
    pub(crate) fn retain(&self, nodes: &BTreeSet<NodeId>) {
        let mut peers = self.lock();
        peers.retain(|node, _| nodes.contains(node));
        self.divide_memory(&peers);
    }

    /// Returns the address of a node, if known.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).map(|peer| peer.address.clone())
    }

    /// Returns the link of a class to a node, if its address is known.
    pub(super) fn get(&self, node: NodeId, class: pb::LinkClass) -> Option<Arc<Link>> {
        let peers = self.lock();
        let peer = peers.get(&node)?;
        Some(Arc::clone(match class {
            pb::LinkClass::Bulk => &peer.bulk,
            pb::LinkClass::Urgent | pb::LinkClass::Unspecified => &peer.urgent,
        }))
    }

    /// Returns the link for the entries and snapshots of the metadata.
    pub(super) fn for_metadata(&self, node: NodeId) -> Option<Arc<Link>> {
        self.lock().get(&node).map(|peer| Arc::clone(&peer.metadata))
    }

    /// Sends a beat to a node, if it is reachable.
    pub(crate) fn beat(
        &self,
        node: NodeId,
        beat: pb::Beat,
    ) -> Option<oneshot::Receiver<pb::BeatReply>> {
        self.get(node, pb::LinkClass::Urgent)?.beat(beat).ok()
    }

    /// Whether the urgent link to a node is up.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.local.node || self.lock().get(&node).is_some_and(|peer| peer.urgent.is_up())
    }

    /// Whether the urgent link to a node has been down for `time`, or does not exist.
    pub(crate) fn is_down_for(&self, node: NodeId, time: Duration) -> bool {
        let is_down = |peer: &Peer| peer.urgent.down_for() >= time;
        node != self.local.node && self.lock().get(&node).is_none_or(is_down)
    }

    /// Whether a node's link is up and it answers beats. A frozen node keeps its link for a while.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        let answers = |peer: &Peer| peer.urgent.is_up() && peer.silent_since.is_none();
        node == self.local.node || self.lock().get(&node).is_some_and(answers)
    }

    /// For how long a node has been silent; zero if it answers beats, or did until its link ended.
    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        let since = self.lock().get(&node).and_then(|peer| peer.silent_since);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// How long a node usually takes to answer.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.lock().get(&node).map_or(Duration::ZERO, |peer| peer.round_trip)
    }

    /// The usual round trip to the fastest majority, or `None` if no majority is connected.
    pub(crate) fn majority_round_trip(&self) -> Option<Duration> {
        let peers = self.lock();
        let connected = peers.values().filter(|peer| peer.urgent.is_up());
        let mut times: Vec<Duration> = connected.map(|peer| peer.round_trip).collect();
        // This node belongs to the majority.
        times.push(Duration::ZERO);
        times.sort_unstable();
        times.get(peers.len().div_ceil(2)).copied()
    }

    /// Records the time of an answer. It counts only up to a limit, so that a pause is soon forgotten.
    pub(crate) fn note_round_trip(&self, node: NodeId, took: Duration) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.round_trip = (3 * peer.round_trip + took.min(2 * limits::ROUND_TRIP_SLOW)) / 4;
        }
    }

    pub(crate) fn set_silent(&self, node: NodeId, is_silent: bool) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.silent_since = is_silent.then(|| peer.silent_since.unwrap_or_else(Instant::now));
        }
    }

    /// The newest feature level of each other node whose urgent link is up.
    pub(crate) fn levels(&self) -> BTreeMap<NodeId, FeatureLevel> {
        let peers = self.lock();
        peers.iter().filter_map(|(node, peer)| Some((*node, peer.urgent.level()?))).collect()
    }

    /// The number of other nodes with an urgent link that is up.
    pub(crate) fn reachable_count(&self) -> usize {
        self.lock().values().filter(|peer| peer.urgent.level().is_some()).count()
    }

    /// The newest feature level that a node supports; `None` if the urgent link to it is down.
    pub(crate) fn level(&self, node: NodeId) -> Option<FeatureLevel> {
        if node == self.local.node {
            return Some(self.local.level);
        }
        self.lock().get(&node)?.urgent.level()
    }

    /// Asks all nodes that can be reached for their clocks. Returns the time that each of them
    /// showed when this node's monotonic clock started.
    pub(crate) async fn clocks(&self) -> BTreeMap<NodeId, Timestamp> {
        let links: Vec<_> =
            self.lock().iter().map(|(node, peer)| (*node, Arc::clone(&peer.urgent))).collect();
        let asked = links.iter().map(|(node, link)| async { Some((*node, link.clock().await?)) });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Whether any other node has reported that its disk is short of space.
    pub(crate) fn is_any_short_of_space(&self) -> bool {
        self.lock().values().any(|peer| peer.urgent.is_short_of_space())
    }

    /// Whether another node can be reached and has room for records.
    pub(crate) fn has_room(&self, node: NodeId) -> bool {
        let has_room = |peer: &Peer| peer.urgent.is_up() && !peer.urgent.is_short_of_space();
        self.lock().get(&node).is_some_and(has_room)
    }

    /// Whether another node can be reached and has announced its stop.
    pub(crate) fn is_stopping(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|peer| peer.urgent.is_stopping())
    }

    /// What another node reports about itself; `None` if its link is down or its version is earlier.
    pub(crate) fn health(&self, node: NodeId) -> Option<Arc<pb::NodeHealth>> {
        self.lock().get(&node)?.urgent.health()
    }

    /// Whether `reporter` says that `node` does not answer it; `None` if it reports nothing.
    pub(crate) fn reports_unreachable(&self, reporter: NodeId, node: NodeId) -> Option<bool> {
        Some(self.health(reporter)?.unreachable.contains(&node.get()))
    }

    /// Why another node has stepped aside, if it can be reached.
    pub(crate) fn sickness(&self, node: NodeId) -> Option<Sickness> {
        Sickness::from_wire(self.health(node)?.sickness())
    }

    /// The other nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    /// What the other nodes have yet to copy from this one.
    pub(crate) fn backlogs(&self) -> Vec<pb::Backlog> {
        let sum = |node| Some(self.get(node, pb::LinkClass::Bulk)?.backlogs().sum(node));
        self.nodes().into_iter().filter_map(sum).filter(|backlog| backlog.bytes > 0).collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(poisoned)
    }
}
