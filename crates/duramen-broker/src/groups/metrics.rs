//! Reports the lag of groups as metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_group::GroupName;
use duramen_types::PartitionId;

use super::bounds::{self, Questions};
use super::describe::{by_partition, lag, questions};
use super::shard::Shard;
use crate::limits;
use crate::local_node::LocalNode;
use crate::metrics;

/// Runs forever. If a group was deleted or has another coordinator, its gauges expire.
pub(crate) async fn run(local: &Arc<LocalNode>) {
    let mut interval = tokio::time::interval(limits::LAG_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        report(local).await;
    }
}

/// The groups of a shard, with the partitions whose bounds are needed.
type Asked = Vec<(GroupName, Questions)>;

async fn report(local: &Arc<LocalNode>) {
    let mut room = limits::LAG_METRICS_MAX;
    let mut asked: BTreeMap<PartitionId, (Arc<Shard>, Asked)> = BTreeMap::new();
    for (_, handle) in local.replicas.all() {
        if let Some(shard) = handle.shard().filter(|shard| shard.term().is_some()) {
            let groups = ask(shard, &mut room);
            asked.insert(shard.id, (Arc::clone(shard), groups));
        }
    }
    // Query the bounds for all groups together, because groups share partitions, and an
    // unresponsive node then causes only one timeout.
    let of_groups = asked.values().flat_map(|(_, groups)| groups);
    let all: Questions = of_groups.flat_map(|(_, questions)| questions).copied().collect();
    let answers = bounds::ask(local, &all).await;
    let topics = local.topic_names(all.iter().map(|(partition, _)| partition.topic));
    for (shard, groups) in asked.into_values() {
        let state = shard.state();
        for (name, questions) in groups {
            let Some(group) = state.group(&name) else { continue };
            for (partition, bounds) in by_partition(&questions, &answers) {
                let Some(topic) = topics.get(&partition.topic) else { continue };
                let lag = lag(&shard, &bounds, group.committed(partition));
                metrics::group_lag(&name, topic, partition.partition, lag.records, lag.millis);
            }
        }
    }
}

/// Returns as many groups of a shard as fit into the limit with all their partitions.
fn ask(shard: &Shard, room: &mut usize) -> Asked {
    let state = shard.state();
    metrics::groups(shard.id, state.groups().count());
    let fitting = state.groups().map_while(|(name, group)| {
        let questions = questions(group);
        *room = room.checked_sub(questions.len())?;
        Some((name.clone(), questions))
    });
    fitting.collect()
}
