//! What a replica does in each tick: it sends heartbeats as the leader, and starts elections
//! otherwise.

use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use futures::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::RaftGroup;
use crate::hibernation::Stage;
use crate::{limits, metrics};

impl RaftGroup {
    /// Called by the shared ticker. The leader sends heartbeats. Another replica starts an election
    /// if its election timeout has passed and `campaigns` is not zero. Returns whether this replica
    /// is the leader. Never waits: a group that cannot take a message immediately is busy, and
    /// therefore alive. A stopping node lets the other voters campaign first.
    pub(crate) fn tick(&self, now: Instant, campaigns: &mut u32) -> bool {
        let now = self.clock.at_ms(now);
        let heard = self.clock.heard_ms.load(Ordering::Relaxed);
        let timeout = self.clock.timeout_ms.load(Ordering::Relaxed);
        let interval = u64::try_from(limits::HEARTBEAT_INTERVAL.as_millis()).unwrap_or(u64::MAX);
        if self.hibernation.stage() == Stage::Asleep {
            // Each beat checks whether this replica is still the leader.
            self.clock.heard_ms.store(now, Ordering::Relaxed);
            return true;
        }
        if self.hibernation.is_vouched() {
            if now.saturating_sub(heard) < timeout {
                return false;
            }
            self.hibernation.set_vouched(false);
        }
        if self.is_stopped() {
            return false;
        }
        let (is_leader, may_campaign, alone) = {
            let metrics = self.watched.server.borrow_watched();
            let membership = metrics.membership_config.membership();
            let mut voters = membership.voter_ids();
            let me = self.replica.id.get();
            let is_voter = membership.voter_ids().any(|id| id == me);
            let alone = is_voter && voters.all(|id| id == me);
            // Until its removal is committed, a voter may be the only one that has this entry. It
            // then refuses its vote to the others, and must lead again to complete the change.
            let committed = metrics.committed_membership_config.membership();
            let is_leaving = !is_voter
                && committed.voter_ids().any(|id| id == me)
                && !is_planted(Planted::CampaignOnlyAsEffectiveVoter);
            (metrics.state == ServerState::Leader, is_voter || is_leaving, alone)
        };
        if is_leader {
            self.heard_from_leader();
            if self.hibernation.stage() == Stage::Waking && self.is_answered() {
                self.hibernation.awoke();
            }
            let last = self.clock.beat_ms.load(Ordering::Relaxed);
            if now.saturating_sub(last) >= interval {
                self.clock.beat_ms.store(now, Ordering::Relaxed);
                drop(self.raft.trigger().heartbeat().now_or_never());
            }
            return true;
        }
        if self.hibernation.stage() != Stage::Awake {
            self.hibernation.resign();
        }
        let timeout = if alone { 0 } else { timeout };
        if may_campaign && now.saturating_sub(heard) >= timeout {
            if !alone {
                // It must campaign in the end, because it may have the only complete log.
                let overdue = Duration::from_millis(now.saturating_sub(heard) - timeout);
                if self.condition.borrow().is_stopping && overdue < limits::ELECTION_TIMEOUT_MAX {
                    return false;
                }
                let Some(left) = campaigns.checked_sub(1) else {
                    self.clock.postpone(&*self.replica.env.random);
                    return false;
                };
                *campaigns = left;
            }
            self.restart_election_timeout();
            metrics::election();
            // With pre-vote, so that a healthy leader is not disturbed.
            drop(self.raft.trigger().elect(true).now_or_never());
        }
        false
    }
}
