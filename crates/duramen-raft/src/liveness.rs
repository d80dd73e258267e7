//! Liveness belongs to nodes: one *beat* between two nodes replaces the heartbeats of all groups.
//!
//! A leader asks the node of each follower to *cover* that replica. Each beat then tells the
//! follower that its leader is alive, and each answer renews the leader's read lease. A beat only
//! lists the covers that begin or end. A covered group without work *hibernates*, and has no timer.
//!
//! - Only Raft changes terms, votes and logs. Covers decide who campaigns and who serves reads.
//! - A leader ends its covers before it changes its vote, and when it stops or is stuck.
//! - A follower ends its cover before it campaigns or considers a vote, under the lock that answers
//!   beats. Unless the leader has handed over, it waits for [`LEADER_LEASE`] after the last beat.
//!   So an answer that does not list a replica proves that it has not helped another leader.
//! - A follower that has doubted its leader is covered again only after Raft has accepted a request
//!   of this leader, which also ends its campaign.
//! - Beats are numbered for each connection. After a gap, all its covers are void.
//!
//! [`LEADER_LEASE`]: crate::limits::LEADER_LEASE

mod attention;
mod beats;
mod follower;
mod freshness;
mod leader;
mod source;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::ReplicaId;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::attention::{Attention, Mark, WakeList};
pub(crate) use self::beats::Beats;
pub(crate) use self::follower::Following;
pub(crate) use self::leader::{Ask, Cover, Covers, Session, followed_by_majority};
#[cfg(feature = "fuzz")]
pub(crate) use self::source::call_from_wire;
pub(crate) use self::source::{BeatReceiver, Sources};
use crate::limits;
use crate::types::{GroupId, Vote};
use crate::waiters::Waiters;

/// The covers of one replica, and whether it hibernates.
#[derive(Debug)]
pub(crate) struct Liveness {
    pub(crate) attention: Attention,
    pub(crate) following: Following,
    pub(crate) covers: Covers,
    /// Notified when the replica changes its vote or stops.
    pub(crate) ended: Notify,
    /// The proposals that wait for the lease of openraft, and trust beats.
    pub(crate) renewals: Waiters,
}

impl Liveness {
    /// Creates the state of a replica with its saved vote.
    pub(crate) fn new(group: GroupId, vote: Option<Vote>, woken: Arc<WakeList>) -> Self {
        Self {
            attention: Attention::new(group, woken),
            following: Following::new(group, vote),
            covers: Covers::new(group),
            ended: Notify::new(),
            renewals: Waiters::default(),
        }
    }

    /// Allows covers for the leader of a saved vote.
    pub(crate) fn vote_saved(&self, vote: &Vote) {
        self.following.set_vote(Some(*vote));
        self.covers.set_vote(Some(*vote));
        self.attention.mark(Mark::Changed);
    }

    /// Ends all covers, and allows none until the next vote is saved.
    pub(crate) fn end(&self) {
        self.following.set_vote(None);
        self.covers.set_vote(None);
        self.ended.notify_waiters();
        self.attention.mark(Mark::Check);
    }

    /// When a beat has just confirmed a member, if that can replace the heartbeat before a proposal.
    pub(crate) fn renewed_by_beat(&self, member: ReplicaId, patience: Duration) -> Option<Instant> {
        let confirmed = self.covers.confirmed(member)?;
        (self.renewals.any() && confirmed.elapsed() < limits::BEAT_RECENT + patience)
            .then_some(confirmed)
    }
}
