//! Measures this node, compares it with the others, and publishes the result.
//!
//! Each node judges only itself, and only availability depends on the judgement. The leaders of a
//! sick node resign (`group/resign.rs`).

mod copying;
mod diagnosis;
mod syncs;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::rare::Rare;
use duramen_proto::internal as pb;
use duramen_types::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::copying::CopyHistory;
pub use self::copying::Copying;
use self::diagnosis::{Course, Signs, too_distant};
pub(crate) use self::syncs::{RunningSync, SyncWatch};
use crate::condition::{NodeCondition, Sickness};
use crate::fail_stop::FailStop;
use crate::network::Links;
use crate::registry::RaftGroups;
use crate::types::GroupId;
use crate::{limits, metrics};

/// Checks the health of a node. The ticker owns it.
pub(crate) struct Monitor {
    pub(crate) own: NodeId,
    pub(crate) syncs: Arc<SyncWatch>,
    pub(crate) copying: Arc<CopyHistory>,
    pub(crate) condition: watch::Sender<NodeCondition>,
    pub(crate) fail_stop: FailStop,
    pub(crate) past: Past,
}

/// What the monitor remembers.
#[derive(Default)]
pub(crate) struct Past {
    checked_at: Option<Instant>,
    /// The recent ticks that were late, and by how much.
    delays: VecDeque<(Instant, Duration)>,
    had_metadata: bool,
    /// For how many checks a sync has been late, as a time.
    late_for: Duration,
    backlogs: Vec<pb::Backlog>,
    backlogs_at: Option<Instant>,
    course: Course,
}

/// Rounds up to a power of two, so that the other nodes are rarely told of a change.
fn coarse_ms(time: Duration) -> u32 {
    time.as_millis().max(32).next_power_of_two().try_into().unwrap_or(u32::MAX)
}

impl Monitor {
    /// Handles a tick that was due at a time. Returns whether the node has just become sick.
    pub(crate) fn tick(
        &mut self,
        due: Instant,
        groups: &RaftGroups,
        links: &Links,
        leaders: usize,
    ) -> bool {
        let now = Instant::now();
        if now > due + limits::TICK {
            self.past.delays.push_back((now, now - due));
        }
        if self.past.checked_at.is_some_and(|at| now < at + limits::HEALTH_INTERVAL) {
            return false;
        }
        self.past.checked_at = Some(now);
        let before = self.past.course.sickness;
        let health = self.check(now, groups, links, leaders);
        self.condition.send_if_modified(|condition| {
            let has_changed = condition.health != health;
            condition.health = health;
            has_changed
        });
        let sickness = self.past.course.sickness;
        metrics::health(sickness.is_some(), self.copying.of(self.own).unwrap_or_default().bytes);
        match sickness {
            _ if sickness == before => {}
            Some(cause) => {
                Rare::NodeStepsAside.reach();
                tracing::warn!("this node steps aside: {cause}");
            }
            None => tracing::info!("this node is healthy again"),
        }
        sickness.is_some() && before.is_none()
    }

    fn check(
        &mut self,
        now: Instant,
        groups: &RaftGroups,
        links: &Links,
        leaders: usize,
    ) -> pb::NodeHealth {
        let (answering, silent): (Vec<_>, Vec<_>) =
            links.nodes().into_iter().partition(|node| links.answers(*node));
        let metadata = groups.get(GroupId::Metadata);
        let has_metadata = metadata.as_ref().is_some_and(|group| group.has_leader());
        self.past.had_metadata |= has_metadata;
        self.past.delays.retain(|(at, _)| now < *at + limits::HEALTH_MEMORY);
        let delays: Duration = self.past.delays.iter().map(|(_, delay)| *delay).sum();
        let signs = Signs {
            own: self.own,
            nodes: answering.len() + silent.len() + 1,
            peers: answering.iter().map(|node| links.health(*node).unwrap_or_default()).collect(),
            late_peers: silent.iter().filter_map(|node| links.health(*node)).collect(),
            oldest_sync: self.syncs.oldest(),
            usual_sync: self.syncs.usual(),
            has_lost_metadata: self.past.had_metadata && !has_metadata,
            is_excused: self.past.course.is_excused(delays),
        };
        let delay_ms =
            self.past.delays.iter().map(|(_, delay)| coarse_ms(*delay)).max().unwrap_or(0);
        links.note_delay(delay_ms);
        let round_trips: Vec<_> = answering.iter().map(|it| (*it, links.round_trip(*it))).collect();
        let distant = too_distant(&round_trips, signs.nodes);
        self.past.course.observe(signs.symptom(), links.patience() / 2);
        self.stop_if_failed(signs.oldest_sync);
        // This visits each replica that is behind.
        if self.past.backlogs_at.is_none_or(|at| now >= at + 4 * limits::HEALTH_INTERVAL) {
            self.past.backlogs = links.backlogs();
            self.past.backlogs_at = Some(now);
        }
        let reported = signs.peers.iter().flat_map(|peer| &peer.backlogs);
        self.copying.record(now, reported.chain(&self.past.backlogs));
        let running = Some(signs.oldest_sync).filter(|age| *age >= limits::SYNC_SLOW);
        pb::NodeHealth {
            sickness: self.past.course.sickness.map(Sickness::to_wire).unwrap_or_default().into(),
            recovering: self.past.course.is_recovering(),
            sync_ms: signs.usual_sync.max(running).map(coarse_ms),
            delay_ms,
            // The followers of a leader that is stuck are not to blame.
            has_metadata: metadata.is_some_and(|it| it.is_led_within(limits::MAJORITY_SILENCE_MAX)),
            unreachable: silent.into_iter().map(NodeId::get).collect(),
            distant: distant.into_iter().map(NodeId::get).collect(),
            backlogs: self.past.backlogs.clone(),
            leaders: leaders as u64,
        }
    }

    /// Stops the node if a sync never ends. The time in which the process was paused does not count.
    fn stop_if_failed(&mut self, oldest_sync: Duration) {
        self.past.late_for = (self.past.late_for + limits::HEALTH_INTERVAL).min(oldest_sync);
        if self.past.late_for >= limits::SYNC_FAILED {
            self.fail_stop.fail(hang_reason(oldest_sync));
        }
    }
}

/// Says why a node with a sync of this age stops.
pub(crate) fn hang_reason(age: Duration) -> String {
    format!("the disk hangs: a sync has not ended after {}s", age.as_secs())
}
