//! Sends beats to all other nodes, and handles their answers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::{FeatureLevel, LogIndex, NodeId, ReplicaId};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use super::freshness::{Freshness, LogEnd, end_of_voter};
use super::{Mark, Session};
use crate::network::Links;
use crate::registry::RaftGroups;
use crate::types::GroupId;
use crate::{limits, wire};

/// The beats of this node. The ticker owns them.
pub(crate) struct Beats {
    links: Arc<Links>,
    /// The nodes whose link is up.
    peers: BTreeMap<NodeId, Peer>,
    freshness: Freshness,
}

struct Peer {
    session: Arc<Session>,
    /// Unanswered beats, the oldest first.
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    seq: u64,
    sent: Instant,
    answer: oneshot::Receiver<pb::BeatReply>,
}

impl Beats {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        Self { links, peers: BTreeMap::new(), freshness: Freshness::default() }
    }

    /// The beats to a node, if it answers them.
    pub(crate) fn session(&self, node: NodeId) -> Option<&Arc<Session>> {
        self.peers.get(&node).filter(|peer| !peer.is_silent()).map(|peer| &peer.session)
    }

    /// Handles the answers that have arrived, and the links that have come up. Returns whether a
    /// node has become reachable.
    pub(crate) fn receive(&mut self, groups: &RaftGroups) -> bool {
        let mut has_returned = false;
        let mut ends = Vec::new();
        self.peers.retain(|node, peer| {
            let was_silent = peer.is_silent();
            let on_answer = |asked_at: Instant, reply: &pb::BeatReply| {
                self.links.note_round_trip(*node, asked_at.elapsed());
                if let Some(index) = reply.metadata_end.map(LogIndex::new) {
                    ends.push((*node, LogEnd { index, asked_at }));
                }
            };
            let is_intact = peer.take_answers(groups, on_answer).is_some();
            // A node whose link has ended stays silent until it has a new one.
            if was_silent && is_intact && !peer.is_silent() {
                self.links.set_silent(*node, false);
                has_returned = true;
            }
            is_intact
        });
        self.note_metadata_ends(groups, ends);
        let levels = self.links.levels();
        self.peers.retain(|node, _| levels.contains_key(node));
        for (node, level) in levels {
            self.peers.entry(node).or_insert_with(|| {
                has_returned = true;
                self.links.set_silent(node, false);
                let session = Arc::new(Session::new(level < FeatureLevel::SEVEN));
                Peer { session, waiting: VecDeque::new() }
            });
        }
        has_returned
    }

    /// Compares the applied metadata with the logs of other nodes, and with this node's own.
    fn note_metadata_ends(&mut self, groups: &RaftGroups, mut ends: Vec<(NodeId, LogEnd)>) {
        let Some(group) = groups.get(GroupId::Metadata) else { return };
        let own = self.links.own_node();
        // A node that cannot call this one does not wait for it before it confirms a change.
        ends.retain(|(node, _)| self.links.reports_unreachable(*node, own) != Some(true));
        let asked_at = Instant::now();
        if let Some(index) = end_of_voter(&group) {
            ends.push((own, LogEnd { index, asked_at }));
        }
        let applied_end = group.replica.progress.borrow().applied_end;
        for (node, end) in ends {
            self.freshness.note(node, end, applied_end);
        }
        // A replica that has just been created knows no voters.
        if !group.membership().voters.is_empty() {
            let is_majority = |nodes: &[NodeId]| group.has_majority(|node| nodes.contains(&node));
            *lock(&groups.metadata_as_of) = self.freshness.as_of(is_majority);
        }
    }

    /// Sends a beat to each node that answers.
    pub(crate) fn send(&mut self) {
        self.peers.retain(|node, peer| {
            if peer.is_silent() {
                return true;
            }
            let (beat, sent) = (peer.session.next_beat(), Instant::now());
            let seq = beat.seq;
            let Some(answer) = self.links.beat(*node, beat) else { return false };
            peer.waiting.push_back(Waiting { seq, sent, answer });
            self.links.set_silent(*node, peer.is_silent());
            true
        });
    }
}

impl Peer {
    fn is_silent(&self) -> bool {
        self.waiting.len() >= limits::BEATS_UNANSWERED_MAX
    }

    /// Returns `None` if an answer is lost.
    fn take_answers(
        &mut self,
        groups: &RaftGroups,
        mut on_answer: impl FnMut(Instant, &pb::BeatReply),
    ) -> Option<()> {
        while let Some(oldest) = self.waiting.front_mut() {
            let reply = match oldest.answer.try_recv() {
                Err(TryRecvError::Empty) => break,
                reply => reply.ok().filter(|reply| !reply.lost)?,
            };
            for address in &reply.awake {
                if let Some(group) = groups.get(wire::group_from_wire(address).ok()?) {
                    let (liveness, member) = (&group.replica.liveness, address.to_replica);
                    liveness.covers.refused(ReplicaId::new(member), &self.session, oldest.seq);
                    liveness.attention.mark(Mark::Check);
                }
            }
            self.session.answered(oldest.seq, oldest.sent);
            on_answer(oldest.sent, &reply);
            self.waiting.pop_front();
        }
        Some(())
    }
}
