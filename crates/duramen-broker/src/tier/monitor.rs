//! Checks this node's store while a topic is tiered, and hands leaderships over if it fails.
//!
//! A successor must have passed a check between two failed checks of this node. So nothing moves
//! when an outage begins or ends for all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use duramen_env::panics::lock;
use duramen_env::rare::Rare;
use duramen_env::store::StoreError;
use duramen_metadata::TierConfig;
use duramen_node::{Scan, Scanned, hand_over};
use duramen_raft::GroupId;
use duramen_raft::tier::Item;
use duramen_types::{FeatureLevel, NodeId, Timestamp, TopicPartition};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::bucket::Bucket;
use super::health::{Health, Verdict};
use crate::access::serving_node::ServingNode;
use crate::cold::TierError;
use crate::forward::format::{Answer, PeerCall, StoreCheck, StoreState};
use crate::forward::send::send;
use crate::limits;

/// Never returns.
pub(super) async fn run(health: &Health, bucket: Option<&Bucket>, local: &ServingNode) {
    let started = Instant::now();
    let node_started = local.host.time().now();
    let mut monitor = None;
    loop {
        sleep(limits::TIER_INTERVAL).await;
        if !local.metadata().state().topics().any(|it| TierConfig::is_enabled(&it.settings)) {
            monitor = None;
            health.verdict.send_replace(Verdict::Pending);
            *lock(&health.newest_object) = None;
            continue;
        }
        let monitor =
            monitor.get_or_insert_with(|| Monitor::new(health, bucket, local, node_started));
        let is_ready = local.awaited().is_none() || started.elapsed() >= limits::TIER_REPLICAS_WAIT;
        monitor.find_newest_object();
        health.has_looked.fetch_or(is_ready, Ordering::Release);
        monitor.step(started.elapsed() < limits::TIER_START_WAIT).await;
    }
}

struct Monitor<'a> {
    health: &'a Health,
    bucket: Option<&'a Bucket>,
    local: &'a ServingNode,
    scan: Scan,
    node_started: Timestamp,
    /// The partition with this node's newest object.
    newest_partition: Option<TopicPartition>,
    asked_at: Option<Instant>,
    /// When the last check began, and whether it knew an object.
    last_check: Option<(Instant, bool)>,
    /// When the first of some failed checks in a row ended, and their number.
    failures: Option<(Instant, u32)>,
}

impl<'a> Monitor<'a> {
    fn new(
        health: &'a Health,
        bucket: Option<&'a Bucket>,
        local: &'a ServingNode,
        node_started: Timestamp,
    ) -> Self {
        Self {
            health,
            bucket,
            local,
            scan: Scan::default(),
            node_started,
            newest_partition: None,
            asked_at: None,
            last_check: None,
            failures: None,
        }
    }

    fn is_tiered(&self, id: TopicPartition) -> bool {
        let state = self.local.metadata().state();
        state.topic_by_id(id.topic).is_some_and(|it| TierConfig::is_enabled(&it.settings))
    }

    /// A replica that lags may still list an object that its leader has deleted.
    fn may_have_expired(&self, id: TopicPartition, object: &Item) -> bool {
        let age_ms = self.local.host.time().now().millis_since(object.span.last_append);
        let topic = self.local.metadata().state().topic_by_id(id.topic).cloned();
        let retention_ms = topic.and_then(|it| it.config().retention_ms);
        retention_ms.is_some_and(|ms| age_ms > ms) || object.span.end <= self.local.first_offset(id)
    }

    fn find_newest_object(&mut self) {
        let all = &self.local.replicas;
        let mut replicas: Scanned = self.scan.next(self.local);
        if self.last_check.is_none() {
            replicas.extend(all.all());
        }
        replicas.extend(self.newest_partition.and_then(|id| Some((id, all.get(id)?))));
        let objects = replicas.into_iter().filter_map(|(id, replica)| {
            let list = replica.group.tier().filter(|_| self.is_tiered(id))?;
            let newest = *list.items.last()?;
            let exists =
                replica.group.serving_term().is_some() || !self.may_have_expired(id, &newest);
            exists.then_some((id, newest, list.oldest?))
        });
        let found = objects.max_by_key(|(_, newest, _)| newest.span.last_append);
        self.newest_partition = found.map(|(id, ..)| id);
        *lock(&self.health.newest_object) = found
            .map(|(_, newest, oldest)| (newest.span.last_append, [newest.key(), oldest.key()]));
    }

    async fn step(&mut self, is_starting: bool) {
        let own = self.health.state();
        let has_just_asked =
            self.asked_at.is_some_and(|at| at.elapsed() < limits::TIER_PEER_INTERVAL);
        if has_just_asked && own.check != StoreCheck::Pending {
            return;
        }
        let asked_at = *self.asked_at.insert(Instant::now());
        let peers = self.ask_peers().await;
        let states = || peers.values().chain([&own]);
        let newest = states().filter_map(|it| it.newest_object.as_ref()).max();
        let may_learn_more =
            states().any(|it| !it.has_looked) || (is_starting && self.awaits_peer(&peers));
        if newest.is_none() && may_learn_more {
            return;
        }
        let is_any_failing = states().any(|it| it.check == StoreCheck::Failed);
        // A later object was uploaded to the store that the nodes have checked.
        let knows_old_object = newest.is_some_and(|(time, _)| *time < self.node_started);
        if is_any_failing || self.is_check_due(knows_old_object) {
            self.check(newest.map(|(_, keys)| keys)).await;
        }
        if let Some((since, count)) = self.failures
            && count >= limits::TIER_HAND_OVER_FAILURES
            && self.health.error().is_some()
        {
            let failing_for = asked_at.saturating_duration_since(since);
            let mut successors = BTreeSet::new();
            for (node, state) in &peers {
                if matches!(state.check, StoreCheck::Passed(ago) if ago < failing_for) {
                    successors.insert(*node);
                }
            }
            Rare::StoreIsGivenUp.reach();
            self.hand_over(&successors).await;
        }
    }

    /// Whether another node has not answered.
    fn awaits_peer(&self, peers: &BTreeMap<NodeId, StoreState>) -> bool {
        let nodes = self.local.metadata().state().nodes().count();
        self.local.metadata().level() >= FeatureLevel::FOURTEEN && peers.len() + 1 < nodes
    }

    async fn ask_peers(&self) -> BTreeMap<NodeId, StoreState> {
        let local = self.local;
        if local.metadata().level() < FeatureLevel::FOURTEEN {
            return BTreeMap::new();
        }
        let mut nodes: BTreeSet<NodeId> =
            local.metadata().state().nodes().map(|it| it.id).collect();
        nodes.remove(&local.host.identity().node);
        let calls: Vec<_> = nodes.iter().map(|node| ask(local, *node)).collect();
        let peers: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
        nodes.retain(|node| {
            !peers.get(node).is_some_and(|it| matches!(it.check, StoreCheck::Passed(_)))
        });
        *lock(&self.health.unfit_nodes) = nodes;
        peers
    }

    fn is_check_due(&self, knows_old_object: bool) -> bool {
        let Some((checked_at, knew_object)) = self.last_check else { return true };
        let failed_read = self.bucket.and_then(|it| it.cold.failed_read());
        checked_at.elapsed() >= limits::TIER_CHECK_INTERVAL
            || (knows_old_object && !knew_object)
            || self.failures.is_some()
            || self.health.is_in_doubt.load(Ordering::Relaxed)
            || failed_read.is_some_and(|read| read.at >= checked_at)
    }

    async fn check(&mut self, objects: Option<&[String; 2]>) {
        let started = Instant::now();
        self.last_check = Some((started, objects.is_some()));
        let is_in_doubt = self.health.is_in_doubt.swap(false, Ordering::Relaxed);
        let result = match self.bucket {
            Some(bucket) => bucket.check(self.local, objects, is_in_doubt).await,
            None => Err(TierError::NoStore),
        };
        let was_failing = self.health.error().is_some();
        let Err(error) = result else {
            if was_failing {
                tracing::info!("the tier's store works again");
            }
            self.failures = None;
            self.health.verdict.send_replace(Verdict::Passed { started });
            return;
        };
        let (since, count) = self.failures.get_or_insert((Instant::now(), 0));
        *count = count.saturating_add(1);
        if matches!(error, TierError::NotShared { .. })
            && since.elapsed() < limits::TIER_MARKER_WAIT
        {
            return;
        }
        // A single failed request must not discard the uploads in flight.
        if *count == 1
            && matches!(
                error,
                TierError::Store { error: StoreError::TimedOut | StoreError::Other(_), .. }
            )
        {
            return;
        }
        if !was_failing {
            tracing::warn!(%error, "this node cannot use the tier's store");
        }
        self.health.verdict.send_replace(Verdict::Failed(error));
    }

    async fn hand_over(&self, successors: &BTreeSet<NodeId>) {
        if successors.is_empty() {
            return;
        }
        let mut groups = self.local.host.groups();
        groups.retain(|group| match group.id() {
            // Its leader writes the catalogs.
            GroupId::Metadata => true,
            GroupId::Partition(id) => self.is_tiered(id),
        });
        groups.retain(|group| group.status().is_leader);
        let moved = hand_over(self.local, &groups, successors).await;
        if moved > 0 {
            tracing::warn!(moved, "handed leaderships over to nodes that can use the tier's store");
        }
    }
}

async fn ask(local: &ServingNode, node: NodeId) -> Option<(NodeId, StoreState)> {
    if !local.host.is_node_up(node) {
        return None;
    }
    match timeout(limits::TIER_PEER_WAIT, send(local, node, PeerCall::Store)).await {
        Ok(Ok(Answer::Store(state))) => Some((node, state)),
        _ => None,
    }
}
