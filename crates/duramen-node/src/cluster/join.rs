//! Registers this node in the metadata. Before that, creates the metadata of a new cluster, or
//! joins the metadata group.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use duramen_auth::Mode;
use duramen_metadata::{Command, Outcome, Refusal, plan_register_node};
use duramen_net::Channel;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{FeatureLevel, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::locate;
use crate::error::NodeError;
use crate::identity::Phase;
use crate::identity::shared::SharedIdentity;
use crate::limits;
use crate::local_node::LocalNode;
use crate::metadata::error::MetadataError;

/// Why this node is not registered.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A live node has the id of this one.
    #[error("{0}")]
    IdInUse(String),
}

/// Runs until this node is registered, and then corrects its registration whenever the metadata
/// differs.
pub(crate) async fn run(
    local: &Arc<LocalNode>,
    identity: &SharedIdentity,
    status: &watch::Sender<String>,
) -> Result<(), NodeError> {
    let mut changes = local.metadata().changes();
    let mut noticed = Instant::now();
    loop {
        if let Err(error) = step(local, identity).await {
            if matches!(error, JoinError::Refused(Refusal::IncarnationRetired)) {
                return Err(NodeError::Retired { dir: local.options.dir.clone() });
            }
            if let JoinError::Refused(refusal) = &error {
                return Err(NodeError::Failed(format!(
                    "the cluster rejected this node: {refusal}"
                )));
            }
            let reason = waiting(local, identity, &error);
            status.send_replace(reason.clone());
            if noticed.elapsed() >= limits::BOOTSTRAP_NOTICE {
                noticed = Instant::now();
                tracing::warn!(reason, "not serving yet");
            }
            tokio::time::sleep(limits::BOOTSTRAP_INTERVAL).await;
            continue;
        }
        identity.record_accepted()?;
        if !local.registered.swap(true, Ordering::Relaxed) {
            tracing::info!("this node is a member of the cluster");
        }
        if changes.changed().await.is_err() {
            return Ok(());
        }
    }
}

/// Describes what a node that is not registered is waiting for.
fn waiting(local: &LocalNode, identity: &SharedIdentity, error: &JoinError) -> String {
    let cluster = local.writer.cluster;
    if let JoinError::IdInUse(reason) = error {
        return reason.clone();
    }
    match identity.get().phase() {
        Phase::Joining { .. } => format!(
            "this node's data directory is new, and cluster {cluster} exists: it joins as a new \
             member, which needs a majority of the cluster's metadata voters ({error}). If their \
             data directories are lost, restore them; empty directories cannot replace them. Files \
             that a node has found damaged are in its directory `quarantine-…`. If they are lost \
             for good, see `duramen cluster recover --help`"
        ),
        _ => format!("cluster {cluster}: {error}"),
    }
}

async fn step(local: &LocalNode, identity: &SharedIdentity) -> Result<(), JoinError> {
    // Repeated until the node is registered. The entry that adds this node may already be here and
    // still be truncated by the next leader, which then does not know this node.
    if matches!(identity.get().phase(), Phase::Joining { .. }) {
        ask_to_join(local, identity).await?;
    }
    if local.metadata().state().cluster_id().is_none() {
        let level = match identity.get().phase() {
            Phase::Forming { level, .. } => FeatureLevel::new(*level),
            _ => FeatureLevel::BASE,
        };
        let command = Command::FormCluster { cluster: local.writer.cluster, level };
        settle(local.writer.propose(&command).await?.1)?;
    }
    // Permissions may have been withdrawn while this node was down.
    if local.options.security.mode != Mode::Off && !local.is_registered() {
        local.writer.propose_harmless(&Command::MarkFormed(Vec::new())).await?;
    }
    // The registration depends on the cluster's feature level.
    let register = plan_register_node(&local.metadata().state(), &local.node());
    match register {
        Some(register) => settle(local.writer.propose(&register).await?.1),
        None => Ok(()),
    }
}

fn settle(outcome: Outcome) -> Result<(), JoinError> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Asks the known members to add this node. If none of them responds, asks the members that the
/// seeds report.
async fn ask_to_join(local: &LocalNode, identity: &SharedIdentity) -> Result<(), JoinError> {
    let known =
        identity.get().founders().iter().map(|founder| founder.peer_address.clone()).collect();
    let mut asked = ask_each(local, known).await;
    if matches!(asked, Asked::NoResponse(_)) {
        let seeds = locate::members_among_seeds(local).await;
        asked = ask_each(local, seeds.into_iter().map(|seed| seed.peer_address).collect()).await;
    }
    let reason = match asked {
        Asked::Accepted => return Ok(()),
        Asked::IdInUse(reason) => return Err(JoinError::IdInUse(reason)),
        Asked::Refused(reason) | Asked::NoResponse(reason) => reason,
    };
    Err(MetadataError::Unavailable { reason }.into())
}

/// The result of asking members.
enum Asked {
    Accepted,
    /// A live node has this node's id.
    IdInUse(String),
    /// None of them leads the metadata group, or the leader could not add this node now.
    Refused(String),
    /// None of them responded.
    NoResponse(String),
}

/// Asks members one after another. Their responses name further members, which are asked as well.
async fn ask_each(local: &LocalNode, mut addresses: Vec<String>) -> Asked {
    let mut outcome = Asked::NoResponse("no member responded".to_owned());
    let mut at = 0;
    while let Some(address) = addresses.get(at).cloned() {
        at += 1;
        let answer = match join(local, &address).await {
            Ok(answer) => answer,
            Err(reason) => {
                if let Asked::NoResponse(last) = &mut outcome {
                    *last = reason;
                }
                continue;
            }
        };
        for known in answer.members {
            local.host.set_node_address(NodeId::new(known.node_id), &known.peer_address);
            if !addresses.contains(&known.peer_address) {
                addresses.push(known.peer_address);
            }
        }
        if answer.accepted {
            return Asked::Accepted;
        }
        if answer.id_in_use {
            return Asked::IdInUse(answer.reason);
        }
        outcome = Asked::Refused(answer.reason);
    }
    outcome
}

async fn join(local: &LocalNode, address: &str) -> Result<pb::JoinResponse, String> {
    let mut client = PeerServiceClient::new(Channel::new(&local.env, address));
    let own = local.host.identity();
    let request = pb::JoinRequest {
        cluster_id: Bytes::copy_from_slice(own.cluster.as_bytes()),
        member: Some(pb::Member {
            node_id: own.node.get(),
            incarnation: own.incarnation.get(),
            peer_address: local.options.peer_address.clone(),
        }),
        level: own.level.get(),
    };
    match tokio::time::timeout(limits::BOOTSTRAP_CALL, client.join(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("{address}: {}", status.message())),
        Err(_) => Err(format!("{address} did not answer in time")),
    }
}
