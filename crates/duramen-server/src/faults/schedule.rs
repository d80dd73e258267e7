//! Determines when faults start and end, and on which node. This depends only on the plan and the
//! seed.
//!
//! Occurrence k of a fault starts at `start + k × every`, plus a random delay of up to `jitter ×
//! every`. It ends after `for`. Each random choice depends on the seed, the fault's index in the
//! plan and k.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_env::{Random, SeededRandom};

use super::draw::{MILLION, between, mix};
use super::plan::{Fault, Plan, Target};

/// One occurrence of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    /// A unique id.
    pub id: u64,
    /// The fault's index in the plan, starting at 0.
    pub fault: usize,
    /// When it starts, relative to the time when the cluster was ready.
    pub at: Duration,
    /// The target. `Any` has been replaced with a random node.
    pub target: Target,
}

/// A start or an end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// An occurrence starts.
    Begin(Occurrence),
    /// An occurrence ends.
    End {
        /// Its id.
        id: u64,
    },
}

/// The future starts and ends.
#[derive(Debug)]
pub struct Schedule {
    plan: Plan,
    seed: u64,
    nodes: u64,
    /// Sorted by time and then by the order in the plan.
    due: BTreeMap<(Duration, usize, u64), Due>,
}

#[derive(Clone, Copy, Debug)]
enum Due {
    Begin,
    End { fault: usize },
}

impl Schedule {
    /// Creates the schedule of a plan for the nodes 1 to `nodes`.
    pub fn new(plan: Plan, seed: u64, nodes: u64) -> Self {
        let mut schedule = Self { plan, seed, nodes, due: BTreeMap::new() };
        for fault in 0..schedule.plan.faults.len() {
            schedule.expect(fault, 0);
        }
        schedule
    }

    /// When the next change is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.due.first_key_value().map(|((at, ..), _)| *at)
    }

    /// Returns the changes that are due, in order.
    pub fn step(&mut self, now: Duration) -> Vec<Change> {
        let mut changes = Vec::new();
        while let Some(first) = self.due.first_entry()
            && first.key().0 <= now
        {
            let ((at, fault, number), due) = first.remove_entry();
            match due {
                Due::Begin => changes.push(self.begin(at, fault, number)),
                Due::End { fault } => changes.push(Change::End { id: id(fault, number) }),
            }
        }
        changes
    }

    fn begin(&mut self, at: Duration, fault: usize, number: u64) -> Change {
        if let Some(length) = self.plan.faults.get(fault).and_then(|fault| fault.length) {
            // Ends come after starts at the same time.
            self.due.insert((at + length, usize::MAX - fault, number), Due::End { fault });
        }
        self.expect(fault, number + 1);
        let target = match self.plan.faults.get(fault).map(|fault| &fault.target) {
            Some(Target::Any) | None => {
                let node = self.random(fault, number, 1).below(self.nodes) + 1;
                Target::Node(node)
            }
            Some(target) => target.clone(),
        };
        Change::Begin(Occurrence { id: id(fault, number), fault, at, target })
    }

    /// Schedules the start of an occurrence, if there is one.
    fn expect(&mut self, place: usize, number: u64) {
        let Some(fault) = self.plan.faults.get(place) else { return };
        if let Some(at) = self.begin_of(fault, place, number) {
            self.due.insert((at, place, number), Due::Begin);
        }
    }

    fn begin_of(&self, fault: &Fault, place: usize, number: u64) -> Option<Duration> {
        if number >= fault.times.unwrap_or(u64::MAX) {
            return None;
        }
        let every = match (fault.every, number) {
            (Some(every), _) => every,
            (None, 0) => Duration::ZERO,
            (None, _) => return None,
        };
        let late = every.checked_mul(fault.jitter_ppm)? / MILLION;
        let drawn = between(&self.random(place, number, 0), (Duration::ZERO, late));
        let turns = every.checked_mul(u32::try_from(number).ok()?)?;
        fault.start.checked_add(turns)?.checked_add(drawn)
    }

    fn random(&self, fault: usize, number: u64, purpose: u64) -> SeededRandom {
        SeededRandom::new(mix(self.seed, &[id(fault, number), purpose]))
    }
}

/// Returns the id of an occurrence.
fn id(fault: usize, number: u64) -> u64 {
    (u64::try_from(fault).unwrap_or(u64::MAX) << 32) | (number & u64::from(u32::MAX))
}

/// Returns the fault's index in the plan for the id of an occurrence.
pub fn fault_of(id: u64) -> usize {
    usize::try_from(id >> 32).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: &str = r#"
        [[fault]]
        kind = "kill"
        start = "1s"
        every = "10s"
        jitter = 0.5
        times = 3

        [[fault]]
        kind = "freeze"
        start = "2s"
        for = "3s"
        target = 2

        [[fault]]
        kind = "lost_ack"
        every = "7s"
        for = "5s"
    "#;

    fn course(seed: u64, end: u64) -> Vec<Change> {
        let mut schedule = Schedule::new(Plan::parse(PLAN).unwrap(), seed, 3);
        let mut changes = Vec::new();
        while let Some(due) = schedule.next_due().filter(|due| due.as_secs() < end) {
            changes.extend(schedule.step(due));
        }
        changes
    }

    fn begins(changes: &[Change], wanted: usize) -> Vec<&Occurrence> {
        let mut begun = Vec::new();
        for change in changes {
            if let Change::Begin(occurrence) = change
                && occurrence.fault == wanted
            {
                begun.push(occurrence);
            }
        }
        begun
    }

    #[test]
    fn schedule_depends_on_the_seed() {
        assert_eq!(course(7, 60), course(7, 60));
        assert_ne!(course(7, 60), course(8, 60));
    }

    #[test]
    fn schedule_does_not_depend_on_the_number_of_steps() {
        let mut schedule = Schedule::new(Plan::parse(PLAN).unwrap(), 7, 3);
        assert_eq!(schedule.step(Duration::from_millis(59_999)), course(7, 60));
    }

    #[test]
    fn occurrences_have_valid_times_and_nodes() {
        for seed in 0..50 {
            let changes = course(seed, 100);
            let kills = begins(&changes, 0);
            assert_eq!(kills.len(), 3);
            for (number, kill) in (0..).zip(kills) {
                let low = 1_000 + 10_000 * number;
                let at = kill.at.as_millis();
                assert!(low <= at && at <= low + 5_000, "{kill:?}");
                let Target::Node(node) = kill.target else { panic!("{kill:?}") };
                assert!((1..=3).contains(&node));
            }
            let frozen = begins(&changes, 1);
            assert_eq!((frozen.len(), &frozen[0].target), (1, &Target::Node(2)));
            let lost = begins(&changes, 2);
            assert_eq!(lost.len(), 15, "at 0, 7, … 98");
            assert!(lost.iter().all(|begun| begun.target == Target::All));
            let ends = changes.iter().filter(|change| matches!(change, Change::End { .. })).count();
            assert_eq!(ends, 1 + 14);
        }
    }

    #[test]
    fn additional_fault_does_not_affect_earlier_ones() {
        let kills = |text: &str| {
            let mut schedule = Schedule::new(Plan::parse(text).unwrap(), 7, 3);
            let changes = schedule.step(Duration::from_secs(60));
            begins(&changes, 0).into_iter().cloned().collect::<Vec<_>>()
        };
        let more = format!("{PLAN}\n[[fault]]\nkind = 'kill'\nevery = '1s'\njitter = 1\n");
        assert_eq!(kills(PLAN), kills(&more));
    }
}
