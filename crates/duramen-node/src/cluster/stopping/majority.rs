//! Finds the groups that a node's stop would leave without a majority of caught-up voters.
//!
//! Only a leader knows which voters have caught up, so the stopping node asks the leaders' nodes.
//! For other groups, it assumes that the voters on reachable nodes have.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_raft::RaftGroup;
use duramen_types::{FeatureLevel, NodeId};

use crate::leadership::successors::caught_up_followers;
use crate::limits;
use crate::local_node::LocalNode;

/// A voter on a reachable node.
#[derive(Clone, Copy, Debug)]
struct Voter {
    node: NodeId,
    is_stopping: bool,
    is_caught_up: bool,
}

/// Whether `node` should wait for a group with this many voters. Of several stopping nodes, the
/// one with the lowest id goes first, so that they do not wait for each other.
fn should_wait(node: NodeId, voters: usize, reachable: &[Voter]) -> bool {
    let majority = voters / 2 + 1;
    let others = || reachable.iter().filter(|voter| voter.node != node);
    let can_help = voters > majority
        && reachable.len() >= majority
        && reachable.iter().any(|voter| voter.node == node)
        && others().any(|voter| !voter.is_stopping);
    let remains = |voter: &&Voter| voter.is_caught_up && (!voter.is_stopping || voter.node > node);
    can_help && others().filter(remains).count() < majority
}

/// Whether the stop of `node` puts a group at risk, as far as the local replica knows.
fn is_at_risk(local: &LocalNode, group: &RaftGroup, node: NodeId) -> bool {
    let caught_up = group.status().is_leader.then(|| caught_up_followers(group));
    let voters = group.membership().voters;
    let reachable = voters.iter().filter_map(|id| {
        let node = group.node_of(*id).filter(|node| local.host.is_node_up(*node))?;
        let is_caught_up =
            *id == group.replica() || caught_up.as_ref().is_none_or(|known| known.contains_key(id));
        Some(Voter { node, is_stopping: local.host.is_stopping(node), is_caught_up })
    });
    should_wait(node, voters.len(), &reachable.collect::<Vec<_>>())
}

/// Counts the groups that this node leads and that the stop of `node` puts at risk.
pub(crate) fn led_groups_at_risk(local: &LocalNode, node: NodeId) -> u64 {
    let led = local.host.groups().into_iter().filter(|group| group.status().is_leader);
    led.filter(|group| is_at_risk(local, group, node)).count() as u64
}

/// Counts groups that this node's stop puts at risk. The result is 0 only if there are none.
pub(super) async fn groups_at_risk(local: &LocalNode) -> u64 {
    let own = local.host.identity().node;
    let (mut at_risk, mut leaders) = (0, BTreeMap::<NodeId, u64>::new());
    for group in local.host.groups() {
        at_risk += u64::from(is_at_risk(local, &group, own));
        let leader = group.status().leader.and_then(|leader| group.node_of(leader));
        if let Some(leader) = leader.filter(|_| group.membership().voters.len() > 2) {
            *leaders.entry(leader).or_default() += 1;
        }
    }
    if at_risk > 0 {
        return at_risk;
    }
    leaders
        .retain(|node, _| *node != own && local.host.node_level(*node) >= Some(FeatureLevel::FOUR));
    // All groups of a leader that does not answer are at risk.
    let asked =
        leaders.into_iter().map(|(node, led)| async move { ask(local, node).await.unwrap_or(led) });
    futures::future::join_all(asked).await.into_iter().fold(0, u64::saturating_add)
}

async fn ask(local: &LocalNode, node: NodeId) -> Option<u64> {
    let address = local.host.node_address(node)?;
    let mut client =
        PeerServiceClient::new(local.channels.channel(&local.env, node, &address, false));
    let asked = client.check_stop(pb::CheckStopRequest {
        cluster_id: Bytes::copy_from_slice(local.writer.cluster.as_bytes()),
        node_id: local.host.identity().node.get(),
    });
    let answer = tokio::time::timeout(limits::BOUNDS_TIMEOUT, asked).await.ok()?.ok()?;
    Some(answer.get_ref().groups_at_risk)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per voter: `X` asks; the others are `c`aught up, `b`ehind, `s`topping or `d`own.
    fn waits(voters: &str) -> bool {
        let reachable = (0..).zip(voters.chars()).filter(|(_, state)| *state != 'd');
        let reachable = reachable.map(|(node, state)| Voter {
            node: NodeId::new(node),
            is_stopping: matches!(state, 's' | 'X'),
            is_caught_up: state != 'b',
        });
        let asking = NodeId::new(voters.find('X').unwrap_or(9) as u64);
        should_wait(asking, voters.len(), &reachable.collect::<Vec<_>>())
    }

    #[test]
    fn node_waits_only_if_that_can_keep_a_majority() {
        for voters in ["Xcd", "Xcb", "Xbb", "Xbd", "sXc", "Xccd", "Xccdd", "ssXcc"] {
            assert!(waits(voters), "{voters}");
        }
        for voters in ["X", "Xc", "Xb", "Xcc", "Xdd", "Xsc", "ssX", "dXs", "Xcccd", "Xcddd", "cbd"]
        {
            assert!(!waits(voters), "{voters}");
        }
    }
}
