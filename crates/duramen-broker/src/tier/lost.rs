//! Tells a lost object from a wrong store. A wrong store must stop uploads, but after a loss that
//! would only fill the disks.

use duramen_env::planted::{Planted, is_planted};
use duramen_env::store::StoreError;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::join_all;

use super::bucket::{Bucket, nodes_prefix, topics_prefix};
use crate::access::serving_node::ServingNode;
use crate::cold::{TierError, requests};
use crate::forward::format::{Answer, PeerCall, Presence};
use crate::forward::send::send;

impl Bucket {
    /// Reads a byte, because a store may show the size of an object that it cannot decrypt.
    pub(super) async fn has_object(&self, key: &str) -> Result<bool, TierError> {
        match requests::named(key, self.store().get(key, 0..1)).await {
            Err(TierError::Store { error: StoreError::Missing, .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Looks for an uploaded object in this node's store.
    pub(super) async fn presence(
        &self,
        local: &ServingNode,
        key: &str,
    ) -> Result<Presence, TierError> {
        if self.has_object(key).await? || is_planted(Planted::TrustEmptyStore) {
            return Ok(Presence::Found);
        }
        let own = key.strip_prefix(&format!("{}/", local.host.identity().cluster));
        let was_used = match own.and_then(|it| it.split_once('/')) {
            Some((topic, _)) => {
                self.has_object(&format!("{}{topic}", topics_prefix(local))).await?
            }
            // The owner of an adopted object deletes the topic's marker too.
            None => {
                !requests::keys(self.store(), &nodes_prefix(local), &|_| true).await?.is_empty()
            }
        };
        Ok(if was_used { Presence::Lost } else { Presence::Unknown })
    }

    /// Fails if an uploaded object is missing, unless most nodes have lost it and none finds it.
    pub(super) async fn require_unless_lost(
        &self,
        local: &ServingNode,
        key: &str,
    ) -> Result<Presence, TierError> {
        match self.presence(local, key).await? {
            Presence::Found => Ok(Presence::Found),
            Presence::Lost if peers_confirm_loss(local, key).await => Ok(Presence::Lost),
            Presence::Lost | Presence::Unknown => {
                Err(TierError::HistoryMissing { key: key.to_owned() })
            }
        }
    }
}

/// This node's store may be an outdated copy, whose new objects the others could not read.
async fn peers_confirm_loss(local: &ServingNode, key: &str) -> bool {
    let mut peers: Vec<NodeId> = local.metadata().state().nodes().map(|it| it.id).collect();
    peers.retain(|node| *node != local.host.identity().node);
    let calls: Vec<_> = peers.into_iter().map(|node| ask(local, node, key)).collect();
    let mut answers = join_all(calls).await;
    answers.push(Presence::Lost);
    let lost = answers.iter().filter(|it| **it == Presence::Lost).count();
    2 * lost > answers.len() && !answers.contains(&Presence::Found)
}

async fn ask(local: &ServingNode, node: NodeId, key: &str) -> Presence {
    if local.metadata().level() < FeatureLevel::FOURTEEN || !local.host.is_node_up(node) {
        return Presence::Unknown;
    }
    match send(local, node, PeerCall::Object(key.to_owned())).await {
        Ok(Answer::Object(presence)) => presence,
        _ => Presence::Unknown,
    }
}
