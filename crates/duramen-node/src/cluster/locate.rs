//! Finds the other nodes again when none of them has its registered address.
//!
//! A node that moves registers its new address, which needs a leader of the metadata group. After a
//! restart of all nodes under new addresses there is none, and no node can reach the others. A node
//! without a leader therefore asks its seeds, and every address that it learns of, which node is
//! there. It tells them its own address as well. A node is identified by the cluster's id and its
//! own incarnation, which the metadata contains.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_net::Channel;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use futures::future::join_all;

use crate::bootstrap::identify;
use crate::error::NodeError;
use crate::limits;
use crate::local_node::LocalNode;

/// Runs until this node learns that it is no longer a member of the cluster.
pub(crate) async fn run(local: &LocalNode) -> NodeError {
    let mut interval = tokio::time::interval(limits::LOCATE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let asked = if local.is_lost() {
            ask_all(local).await
        } else {
            local.forget_unreachable();
            ask_unreachable(local).await
        };
        if let Err(Retired) = asked {
            return NodeError::Retired { dir: local.options.dir.clone() };
        }
    }
}

/// This node's incarnation was replaced by a later one, or the node was removed from the cluster.
struct Retired;

/// Asks the nodes without a link whether they continue without this one. Nodes that a recovery has
/// declared lost may return together and elect a leader.
async fn ask_unreachable(local: &LocalNode) -> Result<(), Retired> {
    let down = local.nodes_down(&local.metadata().state());
    let addresses: Vec<_> = down.iter().filter_map(|node| local.host.node_address(*node)).collect();
    let answers = join_all(addresses.iter().map(|address| ask(local, address))).await;
    if answers.iter().flatten().any(|answer| answer.retired) { Err(Retired) } else { Ok(()) }
}

/// Identifies the node at each seed address, and at each address that the responses contain.
async fn ask_all(local: &LocalNode) -> Result<(), Retired> {
    let mut asked = BTreeSet::from([local.options.peer_address.clone()]);
    let known = local.cluster_members().into_iter().chain(members_among_seeds(local).await);
    let mut next: BTreeSet<String> = known.map(|known| known.peer_address).collect();
    while !next.is_empty() && asked.len() <= limits::LOCATE_ADDRESSES_MAX {
        let now: Vec<String> = next.difference(&asked).cloned().collect();
        next.clear();
        asked.extend(now.iter().cloned());
        for answer in join_all(now.iter().map(|address| ask(local, address))).await {
            let Some(answer) = answer else { continue };
            if answer.retired {
                return Err(Retired);
            }
            if let Some(there) = &answer.own {
                local.note_address(there);
            }
            next.extend(answer.members.into_iter().map(|known| known.peer_address));
        }
    }
    Ok(())
}

/// Returns the seeds that belong to this node's cluster.
pub(super) async fn members_among_seeds(local: &LocalNode) -> Vec<pb::Member> {
    let own = local.options.client_address.as_str();
    let others = local.options.seeds.iter().filter(|seed| *seed != own);
    let answers = join_all(others.map(|seed| identify(&local.env, seed))).await;
    let cluster = local.writer.cluster;
    let ours = answers.into_iter().flatten().filter(|a| a.cluster_id[..] == cluster.as_bytes()[..]);
    let members = ours.map(|answer| pb::Member {
        node_id: answer.node_id,
        incarnation: answer.incarnation,
        peer_address: answer.peer_address,
    });
    members.collect()
}

/// Asks the node at an address. Returns `None` if it does not respond or has a version without this
/// call.
async fn ask(local: &LocalNode, address: &str) -> Option<pb::LocateResponse> {
    let mut client = PeerServiceClient::new(Channel::new(&local.env, address));
    let own = local.host.identity();
    let cluster_id = Bytes::copy_from_slice(own.cluster.as_bytes());
    let request = pb::LocateRequest { cluster_id, from: Some(local.own_address()) };
    let answer = tokio::time::timeout(limits::BOOTSTRAP_CALL, client.locate(request)).await;
    Some(answer.ok()?.ok()?.into_inner())
}
