//! Handles the calls of peers that are not part of Raft.

use std::sync::Arc;

use async_trait::async_trait;
use duramen_proto::internal as pb;
use duramen_raft::{GroupId, PeerHandler};
use duramen_types::{FeatureLevel, NodeId, ReplicaId};

use crate::cluster::reports;
use crate::cluster::stopping::led_groups_at_risk;
use crate::leadership::{bounds, transfer};
use crate::limits;
use crate::local_node::LocalNode;
use crate::metadata::{answer_propose, check_level};
use crate::services::Services;

/// Answers the calls of other nodes.
pub(crate) struct Handler {
    local: Arc<LocalNode>,
    services: Arc<dyn Services>,
}

impl Handler {
    pub(crate) const fn new(local: Arc<LocalNode>, services: Arc<dyn Services>) -> Self {
        Self { local, services }
    }

    /// Adds the replica as a learner, if this node leads the metadata group.
    async fn add_learner(&self, joining: &pb::Member, supported: u32) -> Result<(), Refused> {
        let group = self.local.host.group(GroupId::Metadata);
        let group = group.ok_or_else(|| Refused::now("no metadata replica here"))?;
        if group.serving_term().is_none() {
            return Err(Refused::now("this node does not lead the metadata group"));
        }
        let (node, replica) = (NodeId::new(joining.node_id), ReplicaId::new(joining.incarnation));
        if self.local.metadata().state().is_retired(replica) {
            return Err(Refused::now("this incarnation was replaced by a later one"));
        }
        if let Some(reason) = self.holder_of_id(joining) {
            return Err(Refused { reason, id_in_use: true });
        }
        let level = self.local.metadata().level();
        check_level(level, FeatureLevel::new(supported))
            .map_err(|error| Refused::now(error.to_string()))?;
        self.local.host.set_node_address(node, &joining.peer_address);
        self.local.add_joining(replica, node);
        self.local.host.set_members(GroupId::Metadata, self.local.metadata_members());
        let known = group.membership();
        if known.voters.contains(&replica) || known.learners.contains(&replica) {
            return Ok(());
        }
        group.add_learner(replica).await.map_err(Refused::now)
    }

    /// Returns an error if a live node has the id of a joining one. A directory that was wiped can
    /// join as soon as its old incarnation is silent. Another machine must wait until the old node
    /// is considered dead. Otherwise, it would evict a node that is only restarting.
    fn holder_of_id(&self, joining: &pb::Member) -> Option<String> {
        let id = NodeId::new(joining.node_id);
        let holder = self.local.metadata().state().node(id).cloned()?;
        if holder.incarnation.get() == joining.incarnation {
            return None;
        }
        let address = self.local.moved.address(id, &holder.peer_address);
        let silence = self.local.silence.of(holder.incarnation);
        let is_free = if address == joining.peer_address {
            !silence.is_zero()
        } else {
            silence >= limits::DEAD_NODE_AFTER
        };
        let wait = limits::DEAD_NODE_AFTER.as_secs();
        (!is_free).then(|| {
            format!(
                "the cluster has a node {id} at {address}: give this node another --id. To replace \
                 that node, stop it first: its id becomes free after {wait}s"
            )
        })
    }
}

/// Why a node was not added.
struct Refused {
    reason: String,
    id_in_use: bool,
}

impl Refused {
    /// A temporary reason. The node may ask again.
    fn now(reason: impl std::fmt::Display) -> Self {
        Self { reason: reason.to_string(), id_in_use: false }
    }
}

#[async_trait]
impl PeerHandler for Handler {
    async fn propose(&self, request: pb::ProposeMetadataRequest) -> pb::ProposeMetadataResponse {
        answer_propose(self.local.host.group(GroupId::Metadata), request.command).await
    }

    async fn form(&self, request: pb::FormRequest) -> pb::FormResponse {
        let own = self.local.host.identity().incarnation.get();
        let agrees = request.members.iter().any(|founder| founder.incarnation == own);
        let reason = if agrees { "" } else { "this node's data directory has been replaced" };
        pb::FormResponse { accepted: agrees, reason: reason.to_owned() }
    }

    fn is_retired(&self, incarnation: u64) -> bool {
        self.local.metadata().state().is_retired(ReplicaId::new(incarnation))
    }

    fn claimed(&self, hello: &pb::Hello) {
        self.local.claim.note(hello);
    }

    async fn locate(&self, request: pb::LocateRequest) -> pb::LocateResponse {
        answer_locate(&self.local, request.from)
    }

    async fn bounds(&self, request: pb::BoundsRequest) -> pb::BoundsResponse {
        bounds::answer(&self.local, request).await
    }

    async fn forward(&self, request: pb::ForwardRequest) -> pb::ForwardResponse {
        pb::ForwardResponse { result: self.services.answer(request.call).await }
    }

    fn check_stop(&self, node: NodeId) -> pb::CheckStopResponse {
        pb::CheckStopResponse { groups_at_risk: led_groups_at_risk(&self.local, node) }
    }

    fn report(&self) -> pb::ReportResponse {
        reports::answer(&self.local)
    }

    async fn lead(&self, request: pb::LeadRequest) -> pb::LeadResponse {
        transfer::answer(&self.local, request).await
    }

    async fn join(&self, request: pb::JoinRequest) -> pb::JoinResponse {
        let outcome = match &request.member {
            Some(joining) => self.add_learner(joining, request.level).await,
            None => Err(Refused::now("the request names no member")),
        };
        let leader = self.local.host.group(GroupId::Metadata).and_then(|g| g.status().leader);
        let accepted = outcome.is_ok();
        let refused = outcome.err().unwrap_or_else(|| Refused::now(""));
        pb::JoinResponse {
            accepted,
            reason: refused.reason,
            id_in_use: refused.id_in_use,
            leader_replica: leader.map_or(0, ReplicaId::get),
            members: self.local.cluster_members(),
        }
    }
}

/// Answers a node that searches for the others.
fn answer_locate(local: &Arc<LocalNode>, from: Option<pb::Member>) -> pb::LocateResponse {
    let Some(from) = from else { return pb::LocateResponse::default() };
    local.note_address(&from);
    pb::LocateResponse {
        retired: false,
        members: local.cluster_members(),
        own: Some(local.own_address()),
    }
}
