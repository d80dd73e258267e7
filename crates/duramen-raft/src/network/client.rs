//! openraft's network traits, implemented with links.

mod snapshot;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use duramen_env::panics::poisoned;
use duramen_proto::internal as pb;
use duramen_types::{NodeId, ReplicaId};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::acknowledged::{Acknowledged, Asked};
use super::append_stream::pipelined;
use super::commits::{routine_hold, with_entries};
use super::link::Link;
use super::links::Links;
use crate::limits;
use crate::replica::Replica;
use crate::types::{GroupId, LogId, RaftNodeId, Snapshot, SnapshotFile, TypeConfig, Vote};
use crate::wire::{self, AppendAnswer};

/// The node of each replica of a group.
pub(crate) type Members = Arc<RwLock<BTreeMap<ReplicaId, NodeId>>>;

const LATE: &str = "the replica did not answer in time";

pub(super) fn unreachable(reason: &str) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

/// Makes any error look like an unreachable replica.
pub(super) fn failed(error: impl std::error::Error + 'static) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Turns a refusal into an error.
fn accepted(reply: pb::RaftReply) -> Result<pb::raft_reply::Reply, RPCError<TypeConfig>> {
    match reply.reply {
        Some(pb::raft_reply::Reply::Refused(reason)) => Err(unreachable(&reason)),
        Some(reply) => Ok(reply),
        None => Err(unreachable("the replica sent an empty answer")),
    }
}

/// What openraft learns about an append or a heartbeat.
pub(super) type Outcome = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Records a follower's answer, and translates it for openraft.
pub(super) fn outcome(
    acknowledged: &Acknowledged,
    asked: &Asked,
    answer: Option<pb::AppendResult>,
) -> Outcome {
    let answer = AppendAnswer::from_wire(answer).map_err(failed)?;
    acknowledged.answered(asked, &answer).map_err(failed)?;
    match (answer, asked.prev) {
        (AppendAnswer::Success, _) => Ok(Ok(asked.last)),
        (AppendAnswer::Conflict(hint), Some(log_id)) => {
            Ok(Err(AppendError::Conflict { log_id, hint: hint.map(ConflictHint::new) }))
        }
        (AppendAnswer::Conflict(_), None) => {
            Err(unreachable("the follower sent an invalid response"))
        }
        (AppendAnswer::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
        (AppendAnswer::Refused(reason), _) => Err(unreachable(&reason)),
    }
}

/// Creates the network clients of one group.
#[derive(Clone)]
pub(crate) struct GroupNetworkFactory {
    links: Arc<Links>,
    replica: Arc<Replica>,
    members: Members,
    acknowledged: Arc<Acknowledged>,
}

impl GroupNetworkFactory {
    pub(crate) fn new(links: Arc<Links>, replica: Arc<Replica>, members: Members) -> Self {
        let acknowledged = Arc::new(Acknowledged::new(replica.group));
        Self { links, replica, members, acknowledged }
    }

    /// What the other replicas have acknowledged to this one.
    pub(crate) fn acknowledged(&self) -> Arc<Acknowledged> {
        Arc::clone(&self.acknowledged)
    }

    fn client(&self, target: RaftNodeId, heartbeat: bool) -> GroupNetwork {
        let to = ReplicaId::new(target);
        let target = Target { group: self.replica.group, from: self.replica.id, to };
        GroupNetwork {
            replica: Arc::clone(&self.replica),
            links: Arc::clone(&self.links),
            members: Arc::clone(&self.members),
            acknowledged: Arc::clone(&self.acknowledged),
            target,
            heartbeat,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetworkFactory {
    type Network = GroupNetwork;

    async fn new_client(&mut self, target: RaftNodeId, _node: &()) -> GroupNetwork {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: RaftNodeId, _node: &()) -> GroupNetwork {
        self.client(target, true)
    }
}

/// The sender and the receiver of requests within a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    group: GroupId,
    from: ReplicaId,
    pub(super) to: ReplicaId,
}

impl Target {
    fn address(&self) -> pb::GroupAddress {
        wire::group_to_wire(self.group, self.from.get(), self.to.get())
    }

    /// Records that an append is being sent.
    pub(super) fn ask(
        &self,
        acknowledged: &Acknowledged,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Asked {
        acknowledged.ask(self.to, request)
    }

    /// Returns the message for an append request.
    pub(super) fn append_message(
        &self,
        seq: u64,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> pb::AppendRequest {
        let frames = request.entries.iter().filter_map(|entry| entry.frame.as_ref());
        let entries: Vec<_> = frames.map(wire::frame_to_wire).collect();
        pb::AppendRequest {
            stream: 0,
            seq,
            group: Some(self.address()),
            vote: Some(wire::vote_to_wire(&request.vote)),
            prev_log_id: request.prev_log_id.map(wire::log_id_to_wire),
            leader_commit: request.leader_commit.map(wire::log_id_to_wire),
            entries,
        }
    }
}

/// A connection to one replica of a group.
pub(crate) struct GroupNetwork {
    replica: Arc<Replica>,
    links: Arc<Links>,
    members: Members,
    acknowledged: Arc<Acknowledged>,
    target: Target,
    heartbeat: bool,
}

impl GroupNetwork {
    fn link(&self, class: pb::LinkClass) -> Result<Arc<Link>, RPCError<TypeConfig>> {
        let members = self.members.read().unwrap_or_else(poisoned);
        let node = members
            .get(&self.target.to)
            .copied()
            .ok_or_else(|| unreachable("the replica's node is not known here"))?;
        let link = if class == pb::LinkClass::Bulk && self.target.group == GroupId::Metadata {
            self.links.for_metadata(node)
        } else {
            self.links.get(node, class)
        };
        link.ok_or_else(|| unreachable("the node's address is not known"))
    }

    /// A late answer is dropped, and without answers an idle leader can propose nothing.
    fn heartbeat_timeout(&self) -> Duration {
        let node = self.members.read().unwrap_or_else(poisoned).get(&self.target.to).copied();
        let round_trip = node.map(|node| self.links.round_trip(node)).unwrap_or_default();
        limits::HEARTBEAT_INTERVAL.max(2 * round_trip) + self.links.patience() / 4
    }

    /// Waits for the bulk link, so that nothing is read or retried for a node that is away. openraft
    /// does not cancel the wait when the leader steps down or stops.
    async fn wait_for_link(&self) -> Result<Arc<Link>, RPCError<TypeConfig>> {
        let ended = self.replica.liveness.ended.notified();
        let connected = async {
            loop {
                let connected = self.links.connected.notified();
                let link = self.link(pb::LinkClass::Bulk)?;
                if link.is_up() {
                    return Ok(link);
                }
                drop(link);
                connected.await;
            }
        };
        let patience = async {
            tokio::time::sleep(limits::LINK_WAIT).await;
            let mut progress = self.replica.progress.subscribe();
            if self.replica.liveness.attention.hibernates() {
                drop(tokio::time::timeout(limits::LINK_WAIT_IDLE, progress.changed()).await);
            }
        };
        tokio::select! {
            biased;
            link = connected => link,
            () = ended => Err(unreachable("the replica no longer leads")),
            () = patience => Err(unreachable("the peer link is down")),
        }
    }

    async fn call(
        &self,
        call: pb::raft_call::Call,
    ) -> Result<pb::raft_reply::Reply, RPCError<TypeConfig>> {
        self.call_on(pb::LinkClass::Urgent, call, limits::CALL_TIMEOUT).await
    }

    async fn call_on(
        &self,
        class: pb::LinkClass,
        call: pb::raft_call::Call,
        timeout: Duration,
    ) -> Result<pb::raft_reply::Reply, RPCError<TypeConfig>> {
        let link = self.link(class)?;
        let reply = link.call(self.target.address(), call, None);
        let reply = tokio::time::timeout(timeout, reply).await.map_err(|_| unreachable(LATE))?;
        accepted(reply.map_err(failed)?)
    }

    async fn vote_call(
        &self,
        call: pb::raft_call::Call,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A replica that lost entries could elect a stale leader.
        self.acknowledged.trust(self.target.to).map_err(failed)?;
        match self.call(call).await? {
            pb::raft_reply::Reply::Vote(reply) => wire::vote_reply_from_wire(reply).map_err(failed),
            _ => Err(unreachable("the replica sent an unexpected response")),
        }
    }

    async fn heartbeat(&self, request: AppendEntriesRequest<TypeConfig>) -> Outcome {
        let link = self.link(pb::LinkClass::Urgent)?;
        let patience = self.links.patience();
        let beat = self
            .replica
            .liveness
            .renewed_by_beat(self.target.to, patience)
            .filter(|_| link.is_up());
        if beat.is_some_and(|sent| {
            self.acknowledged.confirmed(self.target.to, &request.vote, sent, patience)
        }) {
            return Ok(Ok(request.prev_log_id));
        }
        let asked = self.target.ask(&self.acknowledged, &request);
        let heartbeat = pb::Heartbeat {
            group: Some(self.target.address()),
            vote: Some(wire::vote_to_wire(&request.vote)),
            prev_log_id: request.prev_log_id.map(wire::log_id_to_wire),
            leader_commit: request.leader_commit.map(wire::log_id_to_wire),
        };
        let result = link.heartbeat(heartbeat).await.map_err(failed)?;
        let is_conflict = matches!(result.result, Some(pb::append_result::Result::Conflict(_)));
        let outcome = outcome(&self.acknowledged, &asked, Some(result));
        if is_conflict && !self.acknowledged.is_trusted(self.target.to) {
            Box::pin(self.tell_lost(&request.vote, asked.prev)).await;
        }
        outcome
    }

    /// Tells the replica that it lacks an entry which it acknowledged, because it cannot know this
    /// itself. This is repeated with every heartbeat until the replica stops.
    async fn tell_lost(&self, vote: &Vote, missing: Option<LogId>) {
        let lost = pb::LostCall {
            vote: Some(wire::vote_to_wire(vote)),
            missing: missing.map(wire::log_id_to_wire),
        };
        if let Err(error) = self.call(pb::raft_call::Call::Lost(lost)).await {
            tracing::debug!(replica = %self.target.to, %error, "could not report a loss to the replica");
        }
    }
}

type AppendStream<'s> = BoxStream<'s, Outcome>;

impl RaftNetworkV2<TypeConfig> for GroupNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Outcome {
        let once = futures::stream::iter([request]);
        let mut answers = self.stream_append(once, option).await?;
        answers.next().await.ok_or_else(|| unreachable("no answer"))?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendStream<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.heartbeat {
            let heartbeat = async move {
                let Some(request) = input.next().await else {
                    return Ok(futures::stream::empty().boxed());
                };
                // openraft sends no other heartbeat to this replica until this one ends.
                let result =
                    tokio::time::timeout(self.heartbeat_timeout(), self.heartbeat(request));
                let result = result.await.map_err(|_| unreachable(LATE))??;
                Ok(futures::stream::iter([Ok(result)]).boxed())
            };
            return heartbeat.boxed();
        }
        let network = &*self;
        let opening = async move {
            let link = match network.link(pb::LinkClass::Bulk)? {
                link if link.is_up() => link,
                _ => Box::pin(network.wait_for_link()).await?,
            };
            let (links, replica) = (Arc::clone(&network.links), Arc::downgrade(&network.replica));
            let has_reads = move || {
                replica.upgrade().is_some_and(|it| it.has_follower_reads.load(Ordering::Relaxed))
            };
            // The author of a change of the metadata waits until all nodes have applied it.
            let input = match network.target.group {
                GroupId::Metadata => input.boxed(),
                GroupId::Partition(_) => {
                    with_entries(input, move || routine_hold(has_reads(), links.is_crowded()))
                        .boxed()
                }
            };
            Ok(pipelined(&network.replica, network.target, &network.acknowledged, link, input)
                .boxed())
        };
        opening.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.vote_call(pb::raft_call::Call::Vote(wire::vote_call_to_wire(&request))).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.vote_call(pb::raft_call::Call::PreVote(wire::vote_call_to_wire(&request))).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.acknowledged
            .trust(self.target.to)
            .map_err(|distrust| StreamingError::Unreachable(Unreachable::new(&distrust)))?;
        let (sent, last) = (vote, snapshot.meta.last_log_id);
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = self.send_snapshot(vote, snapshot) => reply.map_err(StreamingError::from)?,
        };
        let pb::raft_reply::Reply::Snapshot(reply) = reply else {
            return Err(unreachable("the replica sent an unexpected response").into());
        };
        let vote = wire::vote_from_wire(reply.vote)
            .map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        if vote == sent {
            self.acknowledged.installed(self.target.to, &vote, last);
        }
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        use pb::transfer_reply::Result as Wire;
        let call = pb::raft_call::Call::Transfer(pb::TransferCall {
            from_leader: Some(wire::vote_to_wire(request.from_leader())),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(wire::log_id_to_wire),
        });
        let pb::raft_reply::Reply::Transfer(reply) = self.call(call).await? else {
            return Err(unreachable("the replica sent an unexpected response"));
        };
        match reply.result {
            Some(Wire::Accepted(_)) => Ok(Ok(())),
            Some(Wire::VoteChanged(vote)) => {
                let actual = wire::vote_from_wire(Some(vote)).map_err(failed)?;
                let expected = *request.from_leader();
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            Some(Wire::NotFlushed(state)) => {
                let actual = state.flushed.map(wire::log_id_from_wire).transpose();
                let actual = actual.map_err(failed)?;
                let expected = request.last_log_id().copied();
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            None => Err(unreachable("the replica sent an empty answer")),
        }
    }
}
