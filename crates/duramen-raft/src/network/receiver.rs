//! The receiving side of a link: passes requests to their groups in order, and sends the responses.
//!
//! The receiver never blocks on a group. It polls each request's future once, which enqueues the
//! request in order, and then parks the future. When too many are parked, the link is not read, and
//! the sender waits. Two rules keep a group with a slow or full disk from stopping the others on
//! the link:
//! - Each group of a batch of heartbeats is answered as soon as it is ready.
//! - A request that is parked for too long is refused.

use std::pin::Pin;
use std::sync::Arc;

use duramen_env::Clock;
use duramen_net::grpc::Messages;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use duramen_types::LogIndex;
use futures::stream::{FuturesUnordered, SelectAll};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::DiskRoom;
use crate::condition::NodeCondition;
use crate::group::RaftGroup;
use crate::limits;
use crate::liveness::{BeatReceiver, Mark};
use crate::log_transfer::LogPart;
use crate::registry::RaftGroups;
use crate::state_transfer::{StateId, StatePart, install_timeout};
use crate::types::{LogId, Snapshot, SnapshotMeta, TypeConfig, Vote};
use crate::wire::{self, AppendAnswer, WireError};

type Parked = Pin<Box<dyn Future<Output = Frame> + Send>>;
pub(crate) type Replies = Pin<Box<dyn Stream<Item = Frame> + Send>>;

/// Serves one link until it is lost. `condition` is set if the sender must know this node's
/// condition. It is notified of every change, and at the start unless the condition is the default.
pub(super) async fn serve(
    groups: Arc<RaftGroups>,
    clock: Arc<dyn Clock>,
    mut incoming: Messages<pb::PeerFrame>,
    out: mpsc::Sender<Result<pb::PeerFrame, Status>>,
    mut condition: Option<watch::Receiver<NodeCondition>>,
) {
    let mut parked: FuturesUnordered<Parked> = FuturesUnordered::new();
    let mut heartbeats: SelectAll<Replies> = SelectAll::new();
    let mut beats = BeatReceiver::default();
    if let Some(condition) =
        condition.as_mut().filter(|it| *it.borrow() != NodeCondition::default())
    {
        condition.mark_changed();
    }
    let is_bulk = condition.is_none();
    let mut empty_frames = tokio::time::interval(limits::EMPTY_FRAME_INTERVAL);
    empty_frames.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let may_park = parked.len() + heartbeats.len() < limits::LINK_APPENDS_PARKED_MAX;
        tokio::select! {
            biased;
            Some(status) = next_status(&mut condition) => {
                if out.send(Ok(pb::PeerFrame { frame: Some(status) })).await.is_err() {
                    return;
                }
            }
            Some(frame) = heartbeats.next(), if !heartbeats.is_empty() => {
                if out.send(Ok(pb::PeerFrame { frame: Some(frame) })).await.is_err() {
                    return;
                }
            }
            Some(frame) = parked.next(), if !parked.is_empty() => {
                if out.send(Ok(pb::PeerFrame { frame: Some(frame) })).await.is_err() {
                    return;
                }
            }
            message = incoming.message(), if may_park => match message {
                Ok(Some(pb::PeerFrame { frame: Some(frame) })) => {
                    let reply = match frame {
                        // Beats are answered immediately, which preserves their order.
                        Frame::Beat(beat) => Frame::BeatReply(beats.beat(&groups, beat)),
                        Frame::ClockCall(pb::ClockCall { id }) => {
                            Frame::ClockReply(pb::ClockReply { id, now: clock.now().as_millis() })
                        }
                        Frame::Heartbeats(batch) => {
                            heartbeats.push(answer_heartbeats(&groups, batch));
                            continue;
                        }
                        frame => {
                            parked.extend(park(&groups, frame));
                            continue;
                        }
                    };
                    if out.send(Ok(pb::PeerFrame { frame: Some(reply) })).await.is_err() {
                        return;
                    }
                }
                Ok(Some(pb::PeerFrame { frame: None })) => {}
                Ok(None) | Err(_) => return,
            },
            // If the queue is full, the sender hears enough.
            _ = empty_frames.tick(), if is_bulk => drop(out.try_send(Ok(pb::PeerFrame::default()))),
        }
    }
}

/// Waits until the node's condition changes. `None` if the sender need not know, or if there
/// will be no more changes.
async fn next_status(condition: &mut Option<watch::Receiver<NodeCondition>>) -> Option<Frame> {
    let condition = condition.as_mut()?;
    condition.changed().await.ok()?;
    let NodeCondition { room, is_stopping, health } = condition.borrow_and_update().clone();
    let short_of_space = room != DiskRoom::Enough;
    Some(Frame::Status(pb::NodeStatus {
        short_of_space,
        stopping: is_stopping,
        health: Some(health),
    }))
}

/// Returns the work for a frame, if there is any.
fn park(groups: &Arc<RaftGroups>, frame: Frame) -> Option<Parked> {
    let groups = Arc::clone(groups);
    match frame {
        Frame::Append(request) => Some(append(groups, request).boxed()),
        Frame::Call(call) => Some(call_group(groups, call).boxed()),
        // Heartbeats are handled by the caller. Responses are sent on the link of their request,
        // and a second greeting has no new information.
        Frame::Hello(_)
        | Frame::Heartbeats(_)
        | Frame::Reply(_)
        | Frame::HeartbeatReplies(_)
        | Frame::AppendReply(_)
        | Frame::Beat(_)
        | Frame::BeatReply(_)
        | Frame::Status(_)
        | Frame::ClockCall(_)
        | Frame::ClockReply(_) => None,
    }
}

/// Why a vote is refused.
const SETTLED: &str = "the replica heard from its leader a moment ago";

/// The error of a request whose sender no longer waits for the response.
fn late<E>(_: E) -> String {
    "the replica did not respond in time".to_owned()
}

fn refused(reason: String) -> pb::AppendResult {
    AppendAnswer::Refused(reason).into_wire()
}

async fn append(groups: Arc<RaftGroups>, request: pb::AppendRequest) -> Frame {
    let (stream, seq) = (request.stream, request.seq);
    let result = match groups.find(request.group.as_ref()) {
        Ok(group) => match append_request(request) {
            Ok(request) => {
                let bytes = request.entries.iter().map(|entry| entry.record_bytes() as u64).sum();
                let time = group.append_timeout() + limits::transfer_time(bytes);
                let appended = timeout(time, append_to(&group, request)).await;
                appended.unwrap_or_else(|elapsed| refused(late(elapsed)))
            }
            Err(error) => refused(error.to_string()),
        },
        Err(reason) => refused(reason),
    };
    Frame::AppendReply(pb::AppendReply { stream, seq, result: Some(result) })
}

pub(crate) fn append_request(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let entries = request.entries.into_iter().map(wire::entry_from_wire);
    Ok(AppendEntriesRequest {
        vote: wire::vote_from_wire(request.vote)?,
        prev_log_id: request.prev_log_id.map(wire::log_id_from_wire).transpose()?,
        leader_commit: request.leader_commit.map(wire::log_id_from_wire).transpose()?,
        entries: entries.collect::<Result<_, _>>()?,
    })
}

async fn append_to(
    group: &RaftGroup,
    request: AppendEntriesRequest<TypeConfig>,
) -> pb::AppendResult {
    // Only records are rejected: a full node must still accept a new leader, new members and a new
    // log start.
    // A new leader also sends old entries, to find out which of them the replica has.
    let mut records = request.entries.iter().filter(|entry| entry.record_bytes() > 0);
    if !group.stores_records() && records.any(|entry| !group.replica.has(&entry.log_id)) {
        return refused("the disk is full or too slow".to_owned());
    }
    // This is recorded before the response, which may wait for a slow disk. Requests of an earlier
    // leader do not count.
    if request.vote.committed && request.vote.leader_id.term >= group.status().term.get() {
        group.note_leader_commit(request.leader_commit);
        group.led();
    }
    let following = &group.replica.liveness.following;
    let doubts = following.doubts_before().filter(|_| request.vote.committed);
    let unsynced = request.entries.is_empty().then(|| group.replica.log.end_index());
    match group.append_entries(request).await {
        Ok(response) => {
            let answer = AppendAnswer::from(response);
            let is_accepted = !matches!(answer, AppendAnswer::HigherVote(_));
            if let Some(doubts) = doubts.filter(|_| is_accepted) {
                following.end_doubt(doubts);
            }
            if let Some(end) = unsynced.filter(|_| answer == AppendAnswer::Success) {
                wait_for_sync(group, end).await;
            }
            answer.into_wire()
        }
        Err(reason) => refused(reason),
    }
}

/// Lets a replica whose disk hangs fall silent. openraft answers a request without entries as soon
/// as the entry that it names is synced.
async fn wait_for_sync(group: &RaftGroup, end: LogIndex) {
    let log = &group.replica.log;
    let is_synced = |_: &_| log.durable_index() >= end.min(log.end_index()).prev();
    drop(group.raft().watch_log_progress().wait_until(is_synced).await);
}

/// Returns the replies to a batch of heartbeats. All groups that are ready at the same time share
/// one.
pub(crate) fn answer_heartbeats(groups: &Arc<RaftGroups>, batch: pb::HeartbeatBatch) -> Replies {
    let pb::HeartbeatBatch { id, heartbeats, in_parts } = batch;
    let count = heartbeats.len();
    let answers = (0_u32..).zip(heartbeats).map(|(place, beat)| {
        let groups = Arc::clone(groups);
        async move { (place, heartbeat(&groups, beat).await) }
    });
    if !in_parts {
        // The sender is a node of the first release.
        let all = futures::future::join_all(answers);
        let reply = all.map(move |answers| {
            let results = answers.into_iter().map(|(_, result)| result).collect();
            Frame::HeartbeatReplies(pb::HeartbeatReplies { id, results, places: Vec::new() })
        });
        let reply = futures::stream::once(reply);
        return reply.take_until(sleep(limits::HEARTBEAT_INTERVAL)).boxed();
    }
    let answers: FuturesUnordered<_> = answers.collect();
    let answers = answers.take_until(sleep(limits::HEARTBEAT_INTERVAL));
    let replies = answers.ready_chunks(count.max(1)).map(move |ready| {
        let (places, results) = ready.into_iter().unzip();
        Frame::HeartbeatReplies(pb::HeartbeatReplies { id, results, places })
    });
    replies.boxed()
}

async fn heartbeat(groups: &RaftGroups, beat: pb::Heartbeat) -> pb::AppendResult {
    let group = match groups.find(beat.group.as_ref()) {
        Ok(group) => group,
        Err(reason) => return refused(reason),
    };
    let request = pb::AppendRequest {
        vote: beat.vote,
        prev_log_id: beat.prev_log_id,
        leader_commit: beat.leader_commit,
        ..pb::AppendRequest::default()
    };
    match append_request(request) {
        Ok(request) => append_to(&group, request).await,
        Err(error) => refused(error.to_string()),
    }
}

async fn call_group(groups: Arc<RaftGroups>, call: pb::RaftCall) -> Frame {
    let reply = match groups.find(call.group.as_ref()) {
        Ok(group) => {
            let time = match &call.call {
                Some(pb::raft_call::Call::Snapshot(call)) => {
                    install_timeout(call.sent.map_or(0, |sent| sent.bytes))
                }
                Some(call @ pb::raft_call::Call::LogPart(_)) => {
                    install_timeout(call.encoded_len() as u64)
                }
                _ => limits::CALL_TIMEOUT,
            };
            match timeout(time, answer(&group, call.call)).await.map_err(late) {
                Ok(Ok(reply)) => reply,
                Ok(Err(reason)) | Err(reason) => pb::raft_reply::Reply::Refused(reason),
            }
        }
        Err(reason) => pb::raft_reply::Reply::Refused(reason),
    };
    Frame::Reply(pb::RaftReply { id: call.id, reply: Some(reply) })
}

/// Returns a replica's response to a call, or the reason why the call was rejected.
pub(crate) async fn answer(
    group: &RaftGroup,
    call: Option<pb::raft_call::Call>,
) -> Result<pb::raft_reply::Reply, String> {
    use pb::raft_call::Call;
    use pb::raft_reply::Reply;
    let raft = group.raft();
    match call.ok_or_else(|| "the call is empty".to_owned())? {
        Call::Vote(call) => {
            let request = wire::vote_call_from_wire(call, group.vote()).map_err(text)?;
            if group.is_settled() && !call.leadership_transfer {
                return Err(SETTLED.to_owned());
            }
            let is_released =
                call.leadership_transfer || group.is_handed_over(group.status().term.get());
            let _doubt = group.replica.liveness.following.doubt(is_released).ok_or(SETTLED)?;
            group.replica.liveness.attention.mark(Mark::Check);
            let response = raft.vote(request).await.map_err(text)?;
            if response.vote_granted {
                group.restart_election_timeout();
            }
            Ok(Reply::Vote(wire::vote_reply_to_wire(&response)))
        }
        Call::PreVote(_) if group.is_settled() => Err(SETTLED.to_owned()),
        Call::PreVote(call) => {
            let request = wire::vote_call_from_wire(call, group.vote()).map_err(text)?;
            if group.outranks(&request) {
                return Err("the replica has just begun its own campaign".to_owned());
            }
            let response = raft.pre_vote(request).await.map_err(text)?;
            Ok(Reply::Vote(wire::vote_reply_to_wire(&response)))
        }
        Call::Transfer(call) => transfer(group, call).await.map(Reply::Transfer),
        Call::Lost(call) => {
            let (leader, missing) = lost_call(call).map_err(text)?;
            let has_lost = group.give_up(&leader, missing).await;
            let answer = if has_lost { "the replica has stopped" } else { "nothing was lost" };
            Ok(Reply::Refused(answer.to_owned()))
        }
        Call::SnapshotPart(part) => {
            let part = StatePart::from_wire(part).map_err(text)?;
            let replica = Arc::clone(&group.replica);
            let taking = move || replica.inbox.take_part(&*replica.env.disk, &replica.dir, &part);
            let taken = group.replica.env.tasks.blocking("state-part", taking).await;
            let next_position = taken.map_err(text)?;
            Ok(Reply::SnapshotPart(pb::SnapshotPartReply { next_position }))
        }
        Call::LogPart(_) if !group.stores_records() => Err("the disk is full".to_owned()),
        Call::LogPart(part) => {
            let part = LogPart::from_wire(part).map_err(text)?;
            let replica = Arc::clone(&group.replica);
            let taking = move || replica.log_inbox.take_part(&replica, &part);
            let taken = group.replica.env.tasks.blocking("log-part", taking).await;
            Ok(Reply::LogPart(pb::LogPartReply { next_index: taken.map_err(text)?.get() }))
        }
        Call::Snapshot(call) => {
            let vote = wire::vote_from_wire(call.vote).map_err(text)?;
            let snapshot = read_snapshot(group, vote, call).await?;
            let response = raft.install_full_snapshot(vote, snapshot).await.map_err(text)?;
            Ok(Reply::Snapshot(pb::SnapshotReply {
                vote: Some(wire::vote_to_wire(&response.vote)),
            }))
        }
    }
}

/// Decodes the snapshot of a call. Its records and a large state were sent before it.
async fn read_snapshot(
    group: &RaftGroup,
    vote: Vote,
    call: pb::SnapshotCall,
) -> Result<Snapshot, String> {
    let membership = call.membership.ok_or("the membership is missing")?;
    let last = call.last_log_id.map(wire::log_id_from_wire).transpose().map_err(text)?;
    let last_membership = wire::membership_from_wire(membership).map_err(text)?;
    let replica = Arc::clone(&group.replica);
    let reading = move || {
        let state = call.sent.map(|sent| {
            let id = StateId { vote, last, bytes: sent.bytes };
            replica.inbox.take_state(id, sent.crc32)
        });
        let state = state.transpose().map_err(text)?;
        let snapshot = replica.read_snapshot(call.data, state, last).map_err(text)?;
        if snapshot.keeps_records {
            replica.log_inbox.seal(&replica, &snapshot).map_err(text)?;
        }
        Ok::<_, String>(snapshot)
    };
    let snapshot = group.replica.env.tasks.blocking("snapshot-check", reading).await?;
    Ok(Snapshot { meta: SnapshotMeta { last_log_id: last, last_membership }, snapshot })
}

/// Decodes the leader's vote and the entry that the replica has lost.
pub(crate) fn lost_call(call: pb::LostCall) -> Result<(Vote, LogId), WireError> {
    let missing = call.missing.ok_or(WireError::Missing { part: "lost log id" })?;
    Ok((wire::vote_from_wire(call.vote)?, wire::log_id_from_wire(missing)?))
}

async fn transfer(group: &RaftGroup, call: pb::TransferCall) -> Result<pb::TransferReply, String> {
    use pb::transfer_reply::Result as Wire;
    let from = wire::vote_from_wire(call.from_leader).map_err(text)?;
    let last = call.last_log_id.map(wire::log_id_from_wire).transpose().map_err(text)?;
    let _doubt = group.follows(&from).then(|| {
        let doubt = group.replica.liveness.following.doubt(true);
        group.hand_over(from.leader_id.term);
        doubt
    });
    let request = TransferLeaderRequest::new(from, call.to, last);
    let result = match group.raft().handle_transfer_leader(request).await.map_err(text)? {
        Ok(()) => Wire::Accepted(true),
        Err(TransferLeaderError::VoteChanged { actual, .. }) => {
            Wire::VoteChanged(wire::vote_to_wire(&actual))
        }
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
            Wire::NotFlushed(pb::NotFlushed { flushed: actual.map(wire::log_id_to_wire) })
        }
    };
    Ok(pb::TransferReply { result: Some(result) })
}

fn text<E: std::fmt::Display>(error: E) -> String {
    error.to_string()
}
