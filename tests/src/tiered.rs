//! Configures and inspects the tier of simulated nodes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, StartOptions, TierList, TierOptions, TierStatus, verify_tier};
use duramen_env::store::SimStore;
use duramen_types::TopicPartition;
use tokio::time::sleep;

/// How often a node looks for questions.
const LOOK: Duration = Duration::from_millis(50);

/// Returns a tier with small objects that are uploaded and deleted within seconds.
pub(crate) fn tier_options(store: &SimStore) -> TierOptions {
    TierOptions {
        store: Arc::new(store.clone()),
        url: "sim://tier".to_owned(),
        object_bytes: 16 << 10,
        interval: Duration::from_secs(1),
        grace: Duration::from_secs(1),
        cache_bytes: 1 << 20,
        upload_bytes_per_second: None,
    }
}

/// Returns the options of the host `nodeN` in a cluster of at most four nodes.
#[must_use]
pub fn node_options(node: u64, nodes: usize, store: &SimStore) -> StartOptions {
    let mut options = crate::small_cluster::options(node, 0);
    options.node.seeds.truncate(nodes);
    options.node.kafka_address = format!("node{node}:9092");
    options.groups.shards = Some(1);
    StartOptions { tier: Some(tier_options(store)), ..options }
}

/// What the running nodes know about a partition.
#[derive(Debug, Default)]
pub struct View {
    /// The status on each node with a replica.
    pub replicas: BTreeMap<u64, TierStatus>,
    /// The leader's node and its list.
    pub leader: Option<(u64, TierList)>,
}

/// Carries questions to the nodes. Each host has its own clock, so only it can judge its lease.
#[derive(Debug, Default)]
pub struct Probe(RefCell<BTreeMap<TopicPartition, View>>);

impl Probe {
    /// Answers for one node. Never returns.
    pub async fn answer(&self, node: u64, broker: &Broker) {
        loop {
            sleep(LOOK).await;
            let asked: Vec<TopicPartition> = self.0.borrow().keys().copied().collect();
            for id in asked {
                let status = broker.tier().status(id).await;
                let list = broker.tier().export_list(id).ok().and_then(|it| TierList::decode(&it));
                if let Some(view) = self.0.borrow_mut().get_mut(&id) {
                    view.replicas.extend(status.map(|it| (node, it)));
                    view.leader = list.map(|it| (node, it)).or(view.leader.take());
                }
            }
        }
    }

    /// Returns a view of each partition, ordered by their ids. Calls must not overlap.
    pub async fn ask(&self, ids: &[TopicPartition]) -> Vec<View> {
        self.0.replace(ids.iter().map(|id| (*id, View::default())).collect());
        sleep(2 * LOOK).await;
        self.0.take().into_values().collect()
    }

    /// Verifies all records in the tier of these partitions. Returns the other objects, except
    /// markers.
    ///
    /// # Errors
    /// A partition has no leader, or one of its objects is missing or damaged.
    pub async fn audit(
        &self,
        store: &SimStore,
        ids: &[TopicPartition],
    ) -> Result<BTreeSet<String>, String> {
        let mut listed = BTreeSet::<String>::new();
        for view in self.ask(ids).await {
            let (_, list) = view.leader.ok_or("a partition has no leader")?;
            let verified = verify_tier(store, &list, true).await;
            if let Some(problem) = verified.problems.first() {
                return Err(problem.to_string());
            }
            if verified.bytes != list.bytes() {
                return Err(format!("{} of {} bytes are stored", verified.bytes, list.bytes()));
            }
            listed.extend(verified.keys);
        }
        Ok(&objects(store) - &listed)
    }
}

/// Returns the names of the objects and pages of all partitions.
#[must_use]
pub fn objects(store: &SimStore) -> BTreeSet<String> {
    let keys = store.objects().into_keys();
    keys.filter(|key| !matches!(key.split('/').nth(1), Some("nodes" | "topics"))).collect()
}
