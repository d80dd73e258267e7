//! The receiving side of beats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::LogIndex;
use tokio::time::Instant;

use super::Mark;
use super::freshness::end_of_voter;
use crate::limits;
use crate::registry::RaftGroups;
use crate::types::{GroupId, LogId, Vote};
use crate::wire::{self, WireError};

/// One sequence of beats from another node. Its lock is taken after that of a replica.
#[derive(Debug)]
pub(super) struct Source(Mutex<Covered>);

#[derive(Debug)]
pub(super) struct Covered {
    /// When the last beat was answered.
    pub(super) last_beat: Instant,
    pub(super) groups: BTreeSet<GroupId>,
    /// Replicas whose cover has ended without the leader's request. The next answer lists them.
    pub(super) left: BTreeMap<GroupId, pb::GroupAddress>,
    /// Whether the groups were woken because the last beat is too old.
    pub(super) is_late: bool,
    /// Whether no further beat will come.
    is_over: bool,
}

impl Source {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Covered {
            last_beat: Instant::now(),
            groups: BTreeSet::new(),
            left: BTreeMap::new(),
            is_late: false,
            is_over: false,
        }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Covered> {
        lock(&self.0)
    }

    /// Answers a beat for all covered replicas. Returns those that have left.
    pub(super) fn answer(&self) -> Vec<pb::GroupAddress> {
        let mut covered = self.lock();
        (covered.last_beat, covered.is_late) = (Instant::now(), false);
        std::mem::take(&mut covered.left).into_values().collect()
    }
}

/// The sources of a node.
#[derive(Debug, Default)]
pub(crate) struct Sources(Mutex<Vec<Arc<Source>>>);

impl Sources {
    /// Returns the groups whose source has become late since the last call.
    pub(crate) fn newly_late(&self, now: Instant) -> Vec<GroupId> {
        let mut groups = Vec::new();
        lock(&self.0).retain(|source| {
            let mut covered = source.lock();
            if !covered.is_late && now >= covered.last_beat + limits::BEAT_LATE {
                covered.is_late = true;
                groups.extend(&covered.groups);
            }
            !(covered.is_late && covered.is_over)
        });
        groups
    }
}

/// The request to cover one replica.
pub(crate) struct Call {
    pub(crate) vote: Vote,
    /// If set, the replica must have applied this entry and have no later one.
    pub(crate) last: Option<LogId>,
    pub(crate) address: pb::GroupAddress,
}

/// Decodes the request for one replica.
pub(crate) fn call_from_wire(call: pb::HibernateCall) -> Result<Call, WireError> {
    let address = call.group.ok_or(WireError::Missing { part: "group" })?;
    Ok(Call {
        vote: wire::vote_from_wire(call.vote)?,
        last: call.last_log_id.map(wire::log_id_from_wire).transpose()?,
        address,
    })
}

/// Answers the beats of one connection.
#[derive(Debug, Default)]
pub(crate) struct BeatReceiver {
    next_seq: u64,
    source: Option<Arc<Source>>,
}

impl BeatReceiver {
    pub(crate) fn beat(&mut self, groups: &RaftGroups, beat: pb::Beat) -> pb::BeatReply {
        let id = beat.id;
        if beat.seq == 0 || beat.seq != self.next_seq {
            self.end();
        }
        if beat.seq == 0 {
            let source = Arc::new(Source::new());
            lock(&groups.sources.0).push(Arc::clone(&source));
            self.source = Some(source);
        }
        let Some(source) = &self.source else {
            return pb::BeatReply { id, lost: true, ..pb::BeatReply::default() };
        };
        self.next_seq = beat.seq.saturating_add(1);
        for address in &beat.awake {
            if let Ok(group) = groups.find(Some(address)) {
                group.replica.liveness.following.release(source);
                group.replica.liveness.attention.mark(Mark::Check);
            }
        }
        let mut awake = Vec::new();
        for call in beat.hibernate {
            let address = call.group.clone();
            if !call_from_wire(call).is_ok_and(|call| join(groups, source, call)) {
                awake.extend(address);
            }
        }
        awake.extend(source.answer());
        let metadata_end = groups.get(GroupId::Metadata).and_then(|group| end_of_voter(&group));
        pb::BeatReply { id, lost: false, awake, metadata_end: metadata_end.map(LogIndex::get) }
    }

    fn end(&mut self) {
        if let Some(source) = self.source.take() {
            source.lock().is_over = true;
        }
    }
}

impl Drop for BeatReceiver {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns whether the replica is covered from now on.
fn join(groups: &RaftGroups, source: &Arc<Source>, call: Call) -> bool {
    let Ok(group) = groups.find(Some(&call.address)) else { return false };
    let following = &group.replica.liveness.following;
    following.release(source);
    let is_covered = !group.is_handed_over(call.vote.leader_id.term)
        && call.last.is_none_or(|last| group.ends_with(&last))
        && following.join(source, &call.vote, call.address);
    if is_covered && call.last.is_some() {
        // It has caught up, and a leader of an earlier version may send it no heartbeat.
        group.led();
    }
    is_covered
}
