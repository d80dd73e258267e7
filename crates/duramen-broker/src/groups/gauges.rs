//! Reports the lag of groups as metrics.

use std::sync::Arc;

use duramen_group::{Group, GroupName};
use duramen_node::bounds::{self, Questions};

use super::describe::{Lag, by_partition, lag, questions};
use super::shard::Shard;
use super::shards;
use crate::access::serving_node::ServingNode;
use crate::{limits, metrics};

/// Sets the gauges, and returns the lag of each group whose partitions have all answered. If a
/// group was deleted or has another coordinator, its gauges expire.
pub(crate) async fn report(local: &Arc<ServingNode>) -> Vec<(String, Lag)> {
    let mut totals = Vec::new();
    let asked = select_groups(local);
    // Query the bounds for all groups together, because groups share partitions, and an
    // unresponsive node then causes only one timeout.
    let all: Questions = asked.iter().flat_map(|(_, _, questions)| questions).copied().collect();
    let answers = bounds::ask(local, &all).await;
    let topics = local.topic_names(all.iter().map(|(partition, _)| partition.topic));
    for (shard, name, questions) in asked {
        let state = shard.state().view(&name);
        let Some(group) = state.group(&name) else { continue };
        let (answered, mut total) = (by_partition(&questions, &answers), Lag::default());
        let mut existing = questions.iter().filter(|(it, _)| topics.contains_key(&it.topic));
        let is_complete = existing.all(|(it, _)| answered.contains_key(it));
        for (partition, bounds) in answered {
            let Some(topic) = topics.get(&partition.topic) else { continue };
            let lag = lag(&shard, &bounds, group.committed(partition));
            metrics::group_lag(&name, topic, partition.partition, lag.records, lag.millis);
            total = total.plus(lag);
        }
        totals.extend(is_complete.then(|| (name.to_string(), total)));
    }
    totals
}

/// Returns the groups to report, with the partitions whose bounds are needed.
fn select_groups(local: &ServingNode) -> Vec<(Arc<Shard>, GroupName, Questions)> {
    let mut sizes = Vec::new();
    for handle in shards(local).into_iter().filter_map(|id| local.replicas.get(id)) {
        let Some(shard) = Shard::of(&handle).filter(|shard| shard.term().is_some()) else {
            continue;
        };
        let state = shard.state();
        metrics::groups(shard.id, state.groups().count());
        for (name, group) in state.groups() {
            sizes.push((partitions_min(group), (Arc::clone(shard), name.clone())));
        }
    }
    let mut room = limits::LAG_METRICS_MAX;
    let fitting = smallest(sizes, room).into_iter().filter_map(|(shard, name)| {
        let questions = questions(shard.state().group(&name)?);
        room = room.checked_sub(questions.len())?;
        Some((shard, name, questions))
    });
    fitting.collect()
}

/// Returns a lower bound of the number of a group's partitions, without collecting them.
fn partitions_min(group: &Group) -> usize {
    let read: u64 = group.resolution().partitions.values().copied().map(u64::from).sum();
    usize::try_from(read).unwrap_or(usize::MAX).max(group.offsets().count())
}

/// Returns the smallest groups whose sizes fit into `room` together.
fn smallest<T>(mut groups: Vec<(usize, T)>, mut room: usize) -> Vec<T> {
    groups.sort_by_key(|(size, _)| *size);
    let fitting = groups.into_iter().map_while(|(size, group)| {
        room = room.checked_sub(size)?;
        Some(group)
    });
    fitting.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_groups_do_not_displace_small_ones() {
        assert_eq!(smallest(vec![(11, "a"), (10, "b"), (3, "c"), (2, "d")], 10), ["d", "c"]);
    }
}
