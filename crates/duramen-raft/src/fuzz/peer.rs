//! The frames of a link between nodes.

use bytes::Bytes;
use duramen_env::fuzz::Verdict;
use duramen_log::{Frame as LogFrame, FrameHeader, FrameKind};
use duramen_partition::kinds;
use duramen_proto::internal::peer_frame::Frame;
use duramen_proto::internal::raft_call::Call;
use duramen_proto::internal::raft_reply::Reply;
use duramen_proto::internal::{self as pb};
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef};
use duramen_types::{
    LogIndex, NodeId, Offset, ProducerEpoch, ProducerId, Sequence, Term, Timestamp,
};
use openraft::raft::{VoteRequest, VoteResponse};
use prost::Message as _;

use super::{membership, partition, snapshot_file, stored_membership, vote};
use crate::liveness::call_from_wire;
use crate::log_transfer::LogPart;
use crate::network::receiver::append_request;
use crate::state_transfer::StatePart;
use crate::tracker::Tracker;
use crate::types::{LogId, SnapshotFile};
use crate::wire::AppendAnswer;
use crate::{entry, wire};

const LOSSY: Verdict = Verdict::Broken("a message changes when it is decoded and encoded");

/// Decodes a frame like its receiver.
pub(super) fn frame(bytes: &[u8]) -> Verdict {
    let Ok(pb::PeerFrame { frame: Some(frame) }) = pb::PeerFrame::decode(bytes) else {
        return Verdict::Refused;
    };
    match frame {
        Frame::Hello(hello) if hello.class() == pb::LinkClass::Unspecified => Verdict::Refused,
        Frame::Hello(_) | Frame::Status(_) | Frame::ClockCall(_) | Frame::ClockReply(_) => {
            Verdict::Accepted
        }
        Frame::Append(request) => append(request),
        Frame::Heartbeats(batch) => every(batch.heartbeats, |beat| {
            let request = pb::AppendRequest {
                group: beat.group,
                vote: beat.vote,
                prev_log_id: beat.prev_log_id,
                leader_commit: beat.leader_commit,
                ..pb::AppendRequest::default()
            };
            append(request)
        }),
        Frame::HeartbeatReplies(replies) => every(replies.results, |one| append_result(Some(one))),
        Frame::AppendReply(reply) => append_result(reply.result),
        Frame::Call(call) => {
            if call.group.as_ref().is_some_and(|group| !address_survives(group)) {
                return LOSSY;
            }
            call.call.map_or(Verdict::Refused, self::call)
        }
        Frame::Reply(reply) => reply.reply.map_or(Verdict::Refused, self::reply),
        Frame::Beat(beat) => {
            if !beat.awake.iter().all(address_survives) {
                return LOSSY;
            }
            every(beat.hibernate, hibernate)
        }
        Frame::BeatReply(reply) => {
            if reply.awake.iter().all(address_survives) {
                Verdict::Accepted
            } else {
                LOSSY
            }
        }
    }
}

/// The worst of several verdicts.
fn every<T>(items: Vec<T>, judge: impl Fn(T) -> Verdict) -> Verdict {
    let mut worst = Verdict::Accepted;
    for item in items {
        match judge(item) {
            broken @ Verdict::Broken(_) => return broken,
            Verdict::Refused => worst = Verdict::Refused,
            Verdict::Accepted => {}
        }
    }
    worst
}

fn address_survives(address: &pb::GroupAddress) -> bool {
    let Ok(group) = wire::group_from_wire(address) else { return true };
    let again = wire::group_to_wire(group, address.from_replica, address.to_replica);
    wire::group_from_wire(&again) == Ok(group)
}

fn append(request: pb::AppendRequest) -> Verdict {
    if request.group.as_ref().is_some_and(|group| !address_survives(group)) {
        return LOSSY;
    }
    let sent = request.entries.clone();
    let Ok(request) = append_request(request) else { return Verdict::Refused };
    let mut tracker = Tracker::default();
    for (entry, sent) in request.entries.iter().zip(&sent) {
        let Some(frame) = &entry.frame else { return Verdict::Broken("an entry without a frame") };
        if wire::frame_to_wire(frame) != *sent {
            return LOSSY;
        }
        // The tracker may reject unreadable batches, but must not panic.
        drop(tracker.appended(frame));
    }
    Verdict::Accepted
}

fn append_result(result: Option<pb::AppendResult>) -> Verdict {
    let Ok(answer) = AppendAnswer::from_wire(result) else { return Verdict::Refused };
    let again = AppendAnswer::from_wire(Some(answer.clone().into_wire()));
    if again == Ok(answer) { Verdict::Accepted } else { LOSSY }
}

fn hibernate(call: pb::HibernateCall) -> Verdict {
    let Ok(read) = call_from_wire(call.clone()) else { return Verdict::Refused };
    let again = pb::HibernateCall {
        group: Some(read.address),
        vote: Some(wire::vote_to_wire(&read.vote)),
        last_log_id: read.last.map(wire::log_id_to_wire),
    };
    if again == call { Verdict::Accepted } else { LOSSY }
}

fn call(call: Call) -> Verdict {
    match call {
        Call::Vote(call) | Call::PreVote(call) => match wire::vote_call_from_wire(call, vote(1)) {
            Err(_) => Verdict::Refused,
            Ok(request) => {
                let again = wire::vote_call_from_wire(wire::vote_call_to_wire(&request), vote(1));
                if again == Ok(request) { Verdict::Accepted } else { LOSSY }
            }
        },
        Call::Transfer(call) => {
            let from = wire::vote_from_wire(call.from_leader);
            let last = call.last_log_id.map(wire::log_id_from_wire).transpose();
            if from.is_ok() && last.is_ok() { Verdict::Accepted } else { Verdict::Refused }
        }
        Call::Lost(call) => match crate::network::receiver::lost_call(call) {
            Ok(_) => Verdict::Accepted,
            Err(_) => Verdict::Refused,
        },
        Call::SnapshotPart(part) => match StatePart::from_wire(part.clone()) {
            Err(_) => Verdict::Refused,
            Ok(read) if read.to_wire() == part => Verdict::Accepted,
            Ok(_) => LOSSY,
        },
        Call::LogPart(part) => match LogPart::from_wire(part) {
            Err(_) => Verdict::Refused,
            Ok(read) if LogPart::from_wire(read.to_wire()).as_ref() == Ok(&read) => {
                Verdict::Accepted
            }
            Ok(_) => LOSSY,
        },
        Call::Snapshot(call) => {
            let stored = call.membership.map(wire::membership_from_wire);
            let (Some(Ok(stored)), Ok(_)) = (stored, wire::vote_from_wire(call.vote)) else {
                return Verdict::Refused;
            };
            if wire::membership_from_wire(wire::membership_to_wire(&stored)) != Ok(stored) {
                return LOSSY;
            }
            match SnapshotFile::decode(call.data) {
                Some(snapshot) => {
                    snapshot.log_start(true);
                    Verdict::Accepted
                }
                None => Verdict::Refused,
            }
        }
    }
}

fn reply(reply: Reply) -> Verdict {
    match reply {
        Reply::Vote(reply) => match wire::vote_reply_from_wire(reply) {
            Err(_) => Verdict::Refused,
            Ok(response) => {
                let again = wire::vote_reply_from_wire(wire::vote_reply_to_wire(&response));
                if again == Ok(response) { Verdict::Accepted } else { LOSSY }
            }
        },
        Reply::Snapshot(reply) => match wire::vote_from_wire(reply.vote) {
            Ok(_) => Verdict::Accepted,
            Err(_) => Verdict::Refused,
        },
        Reply::Transfer(reply) => {
            if reply.result.is_some() {
                Verdict::Accepted
            } else {
                Verdict::Refused
            }
        }
        Reply::Refused(_) | Reply::SnapshotPart(_) | Reply::LogPart(_) => Verdict::Accepted,
    }
}

/// Corrects the checksums of appended payloads.
pub(super) fn seal(bytes: &mut [u8]) {
    let Ok(mut message) = pb::PeerFrame::decode(&bytes[..]) else { return };
    let Some(Frame::Append(append)) = &mut message.frame else { return };
    for entry in &mut append.entries {
        entry.payload_crc = crc32fast::hash(&entry.payload);
    }
    let sealed = message.encode_to_vec();
    if sealed.len() == bytes.len() {
        bytes.copy_from_slice(&sealed);
    }
}

fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in ["one", "two"] {
        let record = RecordRef { value: Some(value.as_bytes()), ..RecordRef::default() };
        // If a seed could not be built, it would be missing below.
        drop(builder.append(record, [].into_iter()));
    }
    let producer = ProducerStamp {
        id: ProducerId::new(5),
        epoch: ProducerEpoch::new(0),
        base_sequence: Sequence::new(0),
    };
    builder.finish(Some(producer)).unwrap_or_default()
}

fn entries() -> Vec<pb::LogEntry> {
    let kinds = [
        (FrameKind::Internal(entry::BLANK), Bytes::new()),
        (FrameKind::Internal(entry::MEMBERSHIP), wire::encode_membership(&membership())),
        (FrameKind::Data, batch()),
        (FrameKind::Internal(entry::COMMAND), Bytes::from_static(b"command")),
        (FrameKind::Internal(entry::LOG_START), kinds::encode_log_start(LogIndex::new(3))),
    ];
    let entry = |(index, (kind, payload)): (u64, (FrameKind, Bytes))| {
        let header = FrameHeader {
            kind,
            term: Term::new(3),
            leader: NodeId::new(2),
            index: LogIndex::new(index),
            base_offset: Offset::new(90),
            records: if kind == FrameKind::Data { 2 } else { 0 },
            append_time: Timestamp::from_millis(1_000),
            max_timestamp: Timestamp::MIN,
            payload_len: u32::try_from(payload.len()).unwrap_or(0),
            payload_crc: crc32fast::hash(&payload),
            chain: 0x0123_4567,
            compacted: None,
        };
        wire::frame_to_wire(&LogFrame { header, payload })
    };
    (40..).zip(kinds).map(entry).collect()
}

/// A beat and a response to one.
fn beats() -> [Frame; 2] {
    let group = Some(wire::group_to_wire(partition(), 1, 2));
    let hibernate = pb::HibernateCall {
        group: group.clone(),
        vote: Some(wire::vote_to_wire(&vote(3))),
        last_log_id: Some(wire::log_id_to_wire(LogId::new_term_index(3, 39))),
    };
    let awake: Vec<_> = group.into_iter().collect();
    let beat = pb::Beat { id: 1, seq: 2, awake: awake.clone(), hibernate: vec![hibernate] };
    let reply = pb::BeatReply { id: 1, lost: false, awake, metadata_end: Some(1) };
    [Frame::Beat(beat), Frame::BeatReply(reply)]
}

/// A frame for each kind of call and reply.
fn calls() -> Vec<Frame> {
    let group = Some(wire::group_to_wire(partition(), 1, 2));
    let id = LogId::new_term_index(3, 39);
    let (last_log_id, vote_of_leader) =
        (Some(wire::log_id_to_wire(id)), Some(wire::vote_to_wire(&vote(3))));
    let vote_call = wire::vote_call_to_wire(&VoteRequest::new(vote(3), Some(id)));
    let vote_reply = wire::vote_reply_to_wire(&VoteResponse::new(vote(3), Some(id), true));
    let call = |call| Frame::Call(pb::RaftCall { id: 1, group: group.clone(), call: Some(call) });
    let reply = |reply| Frame::Reply(pb::RaftReply { id: 1, reply: Some(reply) });
    let snapshot = pb::SnapshotCall {
        vote: vote_of_leader,
        last_log_id,
        membership: Some(wire::membership_to_wire(&stored_membership())),
        data: snapshot_file().encode(),
        sent: Some(pb::SentState { bytes: 9, crc32: 7 }),
    };
    let part = pb::SnapshotPart {
        vote: vote_of_leader,
        last_log_id,
        state_bytes: 9,
        position: 3,
        data: Bytes::from_static(b"state"),
    };
    let gap = pb::LogEntry { term: 3, index: 2, gap_end: Some(39), ..pb::LogEntry::default() };
    let frames = pb::LogPart {
        vote: vote_of_leader,
        last_log_id,
        start: Some(pb::LogPosition { previous: last_log_id, ..pb::LogPosition::default() }),
        entries: [gap].into_iter().chain(entries()).collect(),
    };
    let lost = pb::LostCall { vote: vote_of_leader, missing: last_log_id };
    let transfer = pb::TransferCall { from_leader: vote_of_leader, to: 2, last_log_id };
    let transferred =
        pb::TransferReply { result: Some(pb::transfer_reply::Result::Accepted(true)) };
    vec![
        call(Call::Vote(vote_call)),
        call(Call::PreVote(vote_call)),
        call(Call::Transfer(transfer)),
        call(Call::Lost(lost)),
        call(Call::Snapshot(snapshot)),
        call(Call::SnapshotPart(part)),
        call(Call::LogPart(frames)),
        reply(Reply::LogPart(pb::LogPartReply { next_index: 39 })),
        reply(Reply::Vote(vote_reply)),
        reply(Reply::Snapshot(pb::SnapshotReply { vote: vote_of_leader })),
        reply(Reply::SnapshotPart(pb::SnapshotPartReply { next_position: 8 })),
        reply(Reply::Transfer(transferred)),
        reply(Reply::Refused("no replica is served here".to_owned())),
    ]
}

/// One frame of each kind, with each kind of call and reply.
pub(super) fn frames() -> Vec<Vec<u8>> {
    let group = Some(wire::group_to_wire(partition(), 1, 2));
    let id = LogId::new_term_index(3, 39);
    let (log_id, wire_vote) = (Some(wire::log_id_to_wire(id)), Some(wire::vote_to_wire(&vote(3))));
    let result = |answer: AppendAnswer| Some(answer.into_wire());
    let beat = pb::Heartbeat {
        group: group.clone(),
        vote: wire_vote,
        prev_log_id: log_id,
        leader_commit: log_id,
    };
    let append = pb::AppendRequest {
        group,
        stream: 1,
        seq: 2,
        vote: wire_vote,
        prev_log_id: log_id,
        leader_commit: log_id,
        entries: entries(),
    };
    let hello = pb::Hello {
        cluster_id: Bytes::from_static(&[9; 16]),
        class: pb::LinkClass::Bulk.into(),
        ..pb::Hello::default()
    };
    let results = vec![
        AppendAnswer::Success,
        AppendAnswer::Conflict(Some(vec![id])),
        AppendAnswer::Conflict(None),
        AppendAnswer::HigherVote(vote(8)),
    ];
    let replies = results.into_iter().filter_map(result).collect();
    let heartbeats = vec![beat.clone(), beat];
    let frames = [
        Frame::Hello(hello),
        Frame::Append(append),
        Frame::Heartbeats(pb::HeartbeatBatch { id: 1, heartbeats, in_parts: true }),
        Frame::HeartbeatReplies(pb::HeartbeatReplies {
            id: 1,
            results: replies,
            places: vec![3, 1, 2, 0],
        }),
        Frame::AppendReply(pb::AppendReply {
            stream: 1,
            seq: 2,
            result: result(AppendAnswer::Success),
        }),
    ];
    let encode = |frame| pb::PeerFrame { frame: Some(frame) }.encode_to_vec();
    frames.into_iter().chain(calls()).chain(beats()).map(encode).collect()
}
