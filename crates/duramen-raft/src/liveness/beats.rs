//! Sends beats to all other nodes, and handles their answers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::internal as pb;
use duramen_types::{FeatureLevel, NodeId, ReplicaId};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use super::{Mark, Session};
use crate::network::Links;
use crate::registry::RaftGroups;
use crate::{limits, wire};

/// The beats of this node. The ticker owns them.
pub(crate) struct Beats {
    links: Arc<Links>,
    /// The nodes whose link is up.
    peers: BTreeMap<NodeId, Peer>,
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
    pub(crate) const fn new(links: Arc<Links>) -> Self {
        Self { links, peers: BTreeMap::new() }
    }

    /// The beats to a node, if it answers them.
    pub(crate) fn session(&self, node: NodeId) -> Option<&Arc<Session>> {
        self.peers.get(&node).filter(|peer| !peer.is_silent()).map(|peer| &peer.session)
    }

    /// Handles the answers that have arrived, and the links that have come up. Returns whether a
    /// node has become reachable.
    pub(crate) fn receive(&mut self, groups: &RaftGroups) -> bool {
        let mut has_returned = false;
        self.peers.retain(|node, peer| {
            let was_silent = peer.is_silent();
            let is_intact =
                peer.take_answers(groups, |took| self.links.note_round_trip(*node, took)).is_some();
            if was_silent && !(is_intact && peer.is_silent()) {
                self.links.set_silent(*node, false);
                has_returned |= is_intact;
            }
            is_intact
        });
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
    fn take_answers(&mut self, groups: &RaftGroups, on_answer: impl Fn(Duration)) -> Option<()> {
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
            on_answer(oldest.sent.elapsed());
            self.waiting.pop_front();
        }
        Some(())
    }
}
