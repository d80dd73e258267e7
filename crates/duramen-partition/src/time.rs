//! The cluster's time: the time on which a majority of the nodes' clocks agree.
//!
//! Append times and the deletion of old records must not depend on a single clock. Nodes therefore
//! compare their clocks, and use the median if a majority of all clocks agrees with it. Between two
//! comparisons, time follows the monotonic clock, so that a clock that jumps has no effect.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::Clock;
use duramen_env::panics::poisoned;
use duramen_types::{NodeId, Timestamp};

use crate::limits;

/// The cluster's time as this node knows it. Clones share it.
#[derive(Clone, Debug)]
pub struct ClusterTime {
    clock: Arc<dyn Clock>,
    known: Arc<Mutex<Known>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// The cluster's time when this node's monotonic clock started, as of the last comparison in
    /// which a majority agreed.
    origin: Option<Timestamp>,
    /// Like `origin`, but according to the latest median of any comparison. The median of two clocks is
    /// the later one, so one wrong clock never makes this too early.
    latest_origin: Option<Timestamp>,
    /// Whether a majority agrees, and this node's clock is part of it.
    is_confirmed: bool,
    /// When the clocks were first seen to differ, on the monotonic clock.
    disputed_at: Option<Duration>,
    /// How many other nodes the last comparison could ask.
    asked: Option<usize>,
}

/// How this node's clock compares with those of the other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockState {
    /// No majority of the clocks is known to agree, because nodes cannot be reached or are of an
    /// earlier version, or because too many clocks are wrong.
    #[default]
    Unknown,
    /// The clock agrees with a majority.
    Right,
    /// A majority agrees on another time.
    Wrong,
}

/// The result of a comparison of clocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clocks {
    /// The state of this node's clock.
    pub state: ClockState,
    /// How far the clock of each node is ahead of the median, in milliseconds. Nodes whose clock is
    /// not known are missing.
    pub ahead_ms: BTreeMap<NodeId, i64>,
}

impl Clocks {
    /// Whether a node's clock agrees with a majority.
    #[must_use]
    pub fn is_right(&self, node: NodeId) -> bool {
        let ahead = self.ahead_ms.get(&node);
        self.state != ClockState::Unknown && ahead.is_some_and(|ahead| is_close(*ahead))
    }
}

fn is_close(ahead_ms: i64) -> bool {
    u128::from(ahead_ms.unsigned_abs()) <= limits::CLOCK_TOLERANCE.as_millis()
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

impl ClusterTime {
    /// Creates the time of a node that has not compared its clock yet.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, known: Arc::default() }
    }

    fn known(&self) -> Known {
        *self.known.lock().unwrap_or_else(poisoned)
    }

    fn since(&self, origin: Timestamp) -> Timestamp {
        origin.saturating_add_millis(millis(self.clock.monotonic()))
    }

    /// Returns the cluster's time. Until it is known, returns the time of this node's clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.known().origin.map_or_else(|| self.clock.now(), |origin| self.since(origin))
    }

    /// Returns the cluster's time if this node's clock agrees with a majority. Only then may the
    /// node delete anything because of its age.
    #[must_use]
    pub fn confirmed(&self) -> Option<Timestamp> {
        let known = self.known();
        known.origin.filter(|_| known.is_confirmed).map(|origin| self.since(origin))
    }

    /// Returns the cluster's time. Until it is known, returns the later of this node's clock and the
    /// latest median, so that one wrong clock makes nothing expire early.
    #[must_use]
    pub fn at_latest(&self) -> Timestamp {
        let known = self.known();
        match (known.origin, known.latest_origin) {
            (Some(origin), _) => self.since(origin),
            (None, Some(latest)) => self.since(latest).max(self.clock.now()),
            (None, None) => self.clock.now(),
        }
    }

    /// Whether a majority of the clocks has agreed since this node started.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.known().origin.is_some()
    }

    /// Whether this node should not start to lead yet, because it may soon know the time. Either it
    /// has not asked all `reachable` nodes, or their clocks differ and another node may be starting.
    #[must_use]
    pub fn awaits_more_clocks(&self, reachable: usize) -> bool {
        let known = self.known();
        if known.origin.is_some() {
            return false;
        }
        let is_recent = |at| self.clock.monotonic() < at + limits::CLOCK_DISPUTE_WAIT;
        known.asked.is_some_and(|asked| asked < reachable)
            || known.disputed_at.is_some_and(is_recent)
    }

    /// Records how many other nodes were reachable when the last comparison began.
    pub fn note_asked(&self, reachable: usize) {
        self.known.lock().unwrap_or_else(poisoned).asked = Some(reachable);
    }

    /// Returns the append time of the entry after one with the time `last`.
    ///
    /// Append times normally do not decrease. If `may_decrease` is set, a time far in the future is
    /// corrected once the cluster's time is known. Until then, the latest median so far is
    /// used: a late append time only delays retention, but an early one deletes records too soon.
    #[must_use]
    pub fn append_time(&self, last: Timestamp, may_decrease: bool) -> Timestamp {
        let (known, now) = (self.known(), self.now());
        let is_far_ahead = last > now.saturating_add_millis(millis(limits::APPEND_TIME_AHEAD_MAX));
        match (known.origin, known.latest_origin) {
            (Some(_), _) if may_decrease && is_far_ahead => now,
            (None, Some(latest)) if may_decrease => self.since(latest).max(now).max(last),
            _ => now.max(last),
        }
    }

    /// Returns the time that this node's clock would have shown when its monotonic clock started.
    #[must_use]
    pub fn own_origin(&self) -> Timestamp {
        self.clock.now().saturating_add_millis(-millis(self.clock.monotonic()))
    }

    /// Compares this node's clock with those of others. `clocks` contains the time that each of
    /// them showed when this node's monotonic clock started; `nodes` is the number of nodes in the
    /// cluster, or 0 if it is not known yet.
    pub fn compare(
        &self,
        own: NodeId,
        mut clocks: BTreeMap<NodeId, Timestamp>,
        nodes: usize,
    ) -> Clocks {
        let own_origin = self.own_origin();
        clocks.insert(own, own_origin);
        let mut sorted: Vec<Timestamp> = clocks.values().copied().collect();
        sorted.sort_unstable();
        // If a majority agrees, the median is one of its clocks.
        let median = sorted.get(sorted.len() / 2).copied().unwrap_or(own_origin);
        let ahead = |clock: &Timestamp| clock.as_millis().saturating_sub(median.as_millis());
        let ahead_ms: BTreeMap<_, _> =
            clocks.iter().map(|(node, clock)| (*node, ahead(clock))).collect();
        let agreeing = ahead_ms.values().filter(|ahead| is_close(**ahead)).count();
        let state = match ahead_ms.get(&own) {
            _ if nodes == 0 || agreeing <= nodes / 2 => ClockState::Unknown,
            Some(ahead) if is_close(*ahead) => ClockState::Right,
            _ => ClockState::Wrong,
        };
        let mut known = self.known.lock().unwrap_or_else(poisoned);
        if state != ClockState::Unknown {
            known.origin = Some(median);
        }
        if clocks.len() == nodes {
            // No further clock can come.
            known.disputed_at = None;
        } else if agreeing < clocks.len() && known.disputed_at.is_none() {
            known.disputed_at = Some(self.clock.monotonic());
        }
        known.latest_origin = known.latest_origin.max(Some(median));
        known.is_confirmed = state == ClockState::Right;
        Clocks { state, ahead_ms }
    }
}

#[cfg(test)]
mod tests {
    use duramen_env::SimClock;

    use super::*;

    const DAY: i64 = 24 * 60 * 60 * 1_000;
    /// The correct time.
    const TIME: i64 = 1_000 * DAY;

    /// The first node's time, whose clock is ahead by some milliseconds.
    fn node(ahead_ms: i64) -> (Arc<SimClock>, ClusterTime) {
        let clock = Arc::new(SimClock::new(Timestamp::from_millis(TIME + ahead_ms)));
        (Arc::clone(&clock), ClusterTime::new(clock))
    }

    /// Compares the first node's clock with those of the next ones, in a cluster of this size.
    fn compare(time: &ClusterTime, others: &[i64], nodes: usize) -> Clocks {
        let clock = |ahead: &i64| Timestamp::from_millis(TIME + ahead);
        let others = (2..).map(NodeId::new).zip(others.iter().map(clock));
        time.compare(NodeId::new(1), others.collect(), nodes)
    }

    #[test]
    fn majority_of_all_nodes_decides_which_clock_is_right() {
        let state = |own, others: &[i64], nodes| compare(&node(own).1, others, nodes).state;
        assert_eq!(state(0, &[2_000, 40 * DAY], 3), ClockState::Right);
        assert_eq!(state(40 * DAY, &[0, 2_000], 3), ClockState::Wrong);
        assert_eq!(state(-40 * DAY, &[0, 0, DAY, 0], 5), ClockState::Wrong);
        assert_eq!(state(40 * DAY, &[], 1), ClockState::Right, "there is no other clock");
        for (own, others, nodes) in [(0, [40 * DAY].as_slice(), 2), (0, &[DAY, 2 * DAY], 3)] {
            assert_eq!(state(own, others, nodes), ClockState::Unknown, "all disagree");
        }
        assert_eq!(state(0, &[], 3), ClockState::Unknown, "no other node answers");
        assert_eq!(state(0, &[], 0), ClockState::Unknown, "the metadata has not arrived yet");
        assert_eq!(state(0, &[0], 3), ClockState::Right, "one node is down");
        let clocks = compare(&node(0).1, &[0, 40 * DAY], 3);
        let right = [1, 2, 3, 4].map(|node| clocks.is_right(NodeId::new(node)));
        assert_eq!(right, [true, true, false, false]);
    }

    #[test]
    fn node_that_has_just_appeared_is_asked_before_leading() {
        let (_, time) = node(0);
        time.note_asked(0);
        assert!(time.awaits_more_clocks(1));
        time.note_asked(1);
        assert!(!time.awaits_more_clocks(1), "an old node does not tell its clock");
        compare(&time, &[0], 3);
        assert!(!time.awaits_more_clocks(2));
    }

    #[test]
    fn dispute_is_awaited_only_while_a_clock_is_missing() {
        let (_, time) = node(0);
        compare(&time, &[DAY], 3);
        assert!(time.awaits_more_clocks(1));
        compare(&time, &[DAY, 2 * DAY], 3);
        assert!(!time.awaits_more_clocks(2));
    }

    #[test]
    fn jump_of_the_clock_does_not_change_the_time() {
        let (clock, time) = node(0);
        assert_eq!(time.confirmed(), None, "nothing is deleted before the first comparison");
        compare(&time, &[0, 0], 3);
        clock.set_wall(Timestamp::from_millis(TIME + 40 * DAY));
        clock.advance(Duration::from_millis(500));
        let now = Timestamp::from_millis(TIME + 500);
        assert_eq!((time.now(), time.confirmed()), (now, Some(now)));
        compare(&time, &[0, 0], 3);
        assert_eq!((time.now(), time.confirmed()), (now, None), "a wrong clock deletes nothing");
        compare(&time, &[], 3);
        assert_eq!((time.now(), time.confirmed()), (now, None));
        clock.set_wall(now);
        compare(&time, &[0, 0], 3);
        assert_eq!(time.confirmed(), Some(now), "it recovers by itself");
    }

    #[test]
    fn append_time_in_the_far_future_is_not_continued() {
        let (_, time) = node(0);
        let at = |ahead_ms| Timestamp::from_millis(TIME + ahead_ms);
        assert_eq!(time.append_time(at(4_000 * DAY), true), at(4_000 * DAY), "not compared yet");
        compare(&time, &[0, 0], 3);
        assert_eq!(time.append_time(at(4_000 * DAY), true), at(0));
        assert_eq!(
            time.append_time(at(4_000 * DAY), false),
            at(4_000 * DAY),
            "old nodes refuse it"
        );
        assert_eq!(time.append_time(at(2_000), true), at(2_000));
        assert_eq!(time.append_time(at(-2_000), true), at(0));
    }

    #[test]
    fn clock_that_two_others_contradict_is_not_followed_before_a_majority_agrees() {
        let (_, time) = node(0);
        assert_eq!(compare(&time, &[0, DAY], 4).state, ClockState::Unknown);
        let now = Timestamp::from_millis(TIME);
        assert_eq!(time.append_time(now, true), now);
    }

    #[test]
    fn clock_that_is_behind_does_not_age_records_while_no_majority_agrees() {
        let (_, time) = node(-40 * DAY);
        assert_eq!(compare(&time, &[0], 3).state, ClockState::Unknown);
        // The other node misses the next comparison.
        compare(&time, &[], 3);
        let last = Timestamp::from_millis(TIME - 30 * DAY);
        assert_eq!(time.append_time(last, true), Timestamp::from_millis(TIME));
    }

    #[test]
    fn latest_time_is_the_later_clock_until_a_majority_agrees() {
        let at = |ahead_ms| Timestamp::from_millis(TIME + ahead_ms);
        for (own, latest) in [(-DAY, 0), (DAY, DAY)] {
            let (_, time) = node(own);
            compare(&time, &[0], 3);
            assert_eq!(time.at_latest(), at(latest));
            compare(&time, &[0, 0], 3);
            assert_eq!(time.at_latest(), at(0));
        }
    }
}
