//! Creates the Raft groups of new partitions.
//!
//! A group is created as soon as a majority of its replicas have their logs, so new partitions work
//! even if a node is down. Every replica would create the group with the same voters, so it is safe
//! if two of them do so at the same time. The metadata records a group as formed only after it has
//! elected a leader. Until then, another replica can still create it.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_metadata::{FormedMark, Partition};
use duramen_raft::{FirstEntry, GroupId};
use duramen_types::{NodeId, ReplicaId, Term, TopicPartition};
use futures::StreamExt as _;
use tokio::time::Instant;

use super::reconcile::{Placed, mark, open};
use crate::error::with_causes;
use crate::limits;
use crate::local_node::open_replica::OpenReplica;
use crate::local_node::{LocalNode, partition_log};
use crate::services::Services;

/// Creates Raft groups, and tracks how long each of them has been ready for creation.
#[derive(Default)]
pub(super) struct Initializer {
    possible_since: BTreeMap<TopicPartition, Instant>,
}

/// A group that this node creates or leads, but that the metadata does not record as formed yet.
struct NewGroup {
    placed: Placed,
    handle: Arc<OpenReplica>,
    first: FirstEntry,
}

impl Initializer {
    /// Processes this node's replicas once. Returns whether all of their groups are formed.
    pub(super) async fn run(
        &mut self,
        local: &LocalNode,
        services: &dyn Services,
        placed: &[Placed],
    ) -> bool {
        let find_unformed =
            |id| local.metadata().state().partition(id).filter(|it| !it.formed).cloned();
        let (mut new, mut unformed) = (Vec::new(), 0);
        self.possible_since.retain(|id, _| find_unformed(*id).is_some());
        for placed in placed {
            let Some(partition) = &find_unformed(placed.id) else {
                continue;
            };
            unformed += 1;
            let Some(handle) = local.replicas.get(placed.id) else { continue };
            if handle.group.serving_term().is_none() && !self.is_creator(local, partition, placed) {
                continue;
            }
            let Some(preferred) = partition.replicas.first() else { continue };
            let first = FirstEntry {
                voters: partition.replica_ids(),
                leader: preferred.node,
                append_time: placed.topic.created_at,
            };
            new.push(NewGroup { placed: placed.clone(), handle, first });
        }
        // They share their syncs. Too many elections at the same time would delay each other.
        let creating =
            futures::stream::iter(new.into_iter().map(|group| create(local, services, group)));
        let created = creating.buffer_unordered(limits::GROUPS_CREATED_AT_ONCE);
        let marks: Vec<_> = created.filter_map(std::future::ready).collect().await;
        let marked = marks.len();
        mark(local, marks).await && marked == unformed
    }

    fn is_creator(&mut self, local: &LocalNode, partition: &Partition, placed: &Placed) -> bool {
        if !has_majority_of_logs(partition) || !partition.replica_ids().contains(&placed.replica) {
            return false;
        }
        let since = *self.possible_since.entry(placed.id).or_insert_with(Instant::now);
        let is_up = |node| local.is_node_well(node);
        since.elapsed() >= limits::GROUP_CREATOR_WAIT
            || creator(partition, &is_up) == Some(placed.replica)
    }
}

fn has_majority_of_logs(partition: &Partition) -> bool {
    let formed = partition.replicas.iter().filter(|replica| replica.formed).count();
    formed > partition.replicas.len() / 2
}

/// Returns the replica that should create the group: the first one whose node is up, as soon as all
/// of these replicas have their logs. The first replica is the preferred leader, and the replica
/// that creates a group becomes its leader.
fn creator(partition: &Partition, is_up: &dyn Fn(NodeId) -> bool) -> Option<ReplicaId> {
    let mut up = partition.replicas.iter().filter(|replica| is_up(replica.node));
    let first = up.next()?;
    (first.formed && up.all(|replica| replica.formed)).then_some(first.id)
}

/// Creates a group unless it exists. Returns its mark if it has a leader soon.
async fn create(local: &LocalNode, services: &dyn Services, new: NewGroup) -> Option<FormedMark> {
    let NewGroup { placed, handle, first } = new;
    // Two nodes can do this at the same time, if one of them has a full disk or a slow link.
    handle.group.set_first_entry(first.leader, first.append_time);
    // A replica that knows the voters has been initialized before, by this node or another one.
    if handle.group.membership().voters.is_empty()
        && let Err(error) = local.host.initialize(&handle.group, &first.voters).await
    {
        tracing::debug!(group = %handle.group.id(), %error, "the group exists already");
    }
    let mut progress = handle.group.progress();
    let elected = progress.wait_for(|progress| progress.leader_term > Term::ZERO);
    let has_leader =
        matches!(tokio::time::timeout(limits::FIRST_LEADER_WAIT, elected).await, Ok(Ok(_)));
    if has_leader {
        return Some(FormedMark {
            topic: placed.id.topic,
            partition: placed.id.partition,
            replica: None,
        });
    }
    if handle.group.membership().voters.is_empty()
        && handle.group.leader_silent_for() >= limits::FIRST_LEADER_WAIT
    {
        drop(handle);
        replace_founder(local, &placed, &first).await;
        // A founder that is only slow still needs this replica.
        open(local, services, placed).await;
    }
    None
}

/// A replica that has voted for a founder cannot campaign before it gets the first entry, which names
/// the voters. The founder may be lost, so this writes that entry. It closes the replica.
async fn replace_founder(local: &LocalNode, placed: &Placed, first: &FirstEntry) {
    let group = GroupId::Partition(placed.id);
    tracing::info!(partition = %placed.id, "founding a partition, because its first leader is silent");
    local.replicas.remove(placed.id);
    local.host.close_group(group).await;
    let options = partition_log(&placed.topic);
    if let Err(error) = local.host.write_first_entry(group, placed.replica, options, first).await {
        tracing::warn!(partition = %placed.id, error = with_causes(&error), "could not found a partition yet");
    }
}

#[cfg(test)]
mod tests {
    use duramen_metadata::Replica;

    use super::*;

    /// Replicas 1 to 3 on nodes 1 to 3. The given ones have their logs.
    fn partition(formed: &[u64]) -> Partition {
        let replica = |id| Replica {
            node: NodeId::new(id),
            id: ReplicaId::new(id),
            formed: formed.contains(&id),
        };
        Partition { replicas: [1, 2, 3].map(replica).to_vec(), ..Partition::default() }
    }

    fn creator_of(formed: &[u64], up: &[u64]) -> Option<u64> {
        let partition = partition(formed);
        if !has_majority_of_logs(&partition) {
            return None;
        }
        creator(&partition, &|node| up.contains(&node.get())).map(ReplicaId::get)
    }

    #[test]
    fn first_replica_creates_the_group_when_all_logs_exist() {
        assert_eq!(creator_of(&[1, 2, 3], &[1, 2, 3]), Some(1));
        assert_eq!(creator_of(&[1, 2], &[1, 2, 3]), None, "replica 3 will have its log soon");
    }

    #[test]
    fn node_that_is_down_does_not_delay_the_creation() {
        assert_eq!(creator_of(&[2, 3], &[2, 3]), Some(2));
        assert_eq!(creator_of(&[1, 3], &[1, 3]), Some(1));
        assert_eq!(creator_of(&[1, 2], &[1, 2]), Some(1));
    }

    #[test]
    fn group_is_not_created_with_a_minority_of_logs() {
        assert_eq!(creator_of(&[1], &[1]), None);
        assert_eq!(creator_of(&[], &[1, 2, 3]), None);
    }
}
