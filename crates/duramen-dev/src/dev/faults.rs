//! Translates the schedule of a plan into actions on nodes and keeps counts. It only makes
//! decisions; the caller reports and executes them.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_server::faults::{
    Change, Kind, Occurrence, Order, Plan, Report, Schedule, Shape, Target, fault_of, mix,
};
use duramen_types::plural;

/// An action to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FaultEffect {
    /// Send an order to a node.
    Order {
        /// The node.
        node: u64,
        /// The order.
        order: Order,
    },
    /// Kill a node and restart it later.
    Kill {
        /// The node.
        node: u64,
        /// How long the node stays down.
        down: Duration,
        /// The id of the fault's occurrence.
        id: u64,
    },
    /// Freeze or resume a node's process.
    Freeze {
        /// The node.
        node: u64,
        /// Whether to freeze it.
        still: bool,
        /// The id of the fault's occurrence.
        id: u64,
    },
    /// Look up the leader of a partition, so that the fault can start.
    Find {
        /// The occurrence.
        occurrence: Occurrence,
    },
    /// Report an event of a fault.
    Say(FaultEvent),
}

/// An event of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FaultEvent {
    /// The fault's number in the plan, starting at 1.
    pub(super) fault: usize,
    /// Its kind.
    pub(super) kind: Kind,
    /// `begin`, `end`, `hit` or `skipped`.
    pub(super) what: &'static str,
    /// The time since the cluster was ready; for `begin`, the scheduled time.
    pub(super) at: Duration,
    /// The affected node; `None` = all nodes.
    pub(super) node: Option<u64>,
    /// The number of affected operations.
    pub(super) count: u64,
    /// Additional information, may be empty.
    pub(super) detail: String,
}

/// The faults of a running cluster.
#[derive(Debug)]
pub(super) struct Faults {
    plan: Plan,
    schedule: Schedule,
    seed: u64,
    nodes: u64,
    /// When the cluster became ready.
    since: Option<Duration>,
    /// The active faults with their nodes.
    active: BTreeMap<u64, Vec<u64>>,
    counts: BTreeMap<Kind, u64>,
}

impl Faults {
    /// Creates the faults of a plan for the nodes 1 to `nodes`.
    pub(super) fn new(plan: Plan, seed: u64, nodes: u64) -> Self {
        let counts = plan.faults.iter().map(|fault| (fault.action.kind, 0)).collect();
        let schedule = Schedule::new(plan.clone(), seed, nodes);
        Self { plan, schedule, seed, nodes, since: None, active: BTreeMap::new(), counts }
    }

    /// The seed of all random choices.
    pub(super) const fn seed(&self) -> u64 {
        self.seed
    }

    /// The number of hits for each kind in the plan.
    pub(super) const fn counts(&self) -> &BTreeMap<Kind, u64> {
        &self.counts
    }

    /// The seed for a node's random choices after its nth start.
    pub(super) fn node_seed(&self, node: u64, start: u64) -> u64 {
        mix(self.seed, &[node, start])
    }

    /// Starts the schedule when the cluster is ready.
    pub(super) fn begin(&mut self, now: Duration) {
        self.since = Some(now);
    }

    /// When the next action is due.
    pub(super) fn next_due(&self) -> Option<Duration> {
        Some(self.since? + self.schedule.next_due()?)
    }

    /// Returns the actions that are due.
    pub(super) fn step(&mut self, now: Duration) -> Vec<FaultEffect> {
        let Some(since) = self.since else { return Vec::new() };
        let at = now.saturating_sub(since);
        let mut effects = Vec::new();
        for change in self.schedule.step(at) {
            match change {
                Change::Begin(occurrence) => match &occurrence.target {
                    Target::Leader { .. } => effects.push(FaultEffect::Find { occurrence }),
                    Target::Node(node) => {
                        let nodes = vec![*node];
                        self.inject(&occurrence, nodes, &mut effects);
                    }
                    Target::All | Target::Any => {
                        let nodes = (1..=self.nodes).collect();
                        self.inject(&occurrence, nodes, &mut effects);
                    }
                },
                Change::End { id } => self.end(id, at, &mut effects),
            }
        }
        effects
    }

    /// Starts a fault after its leader was looked up. Skips it if there is no leader.
    pub(super) fn found(
        &mut self,
        occurrence: &Occurrence,
        leader: Option<u64>,
    ) -> Vec<FaultEffect> {
        let mut effects = Vec::new();
        match leader {
            Some(node) => self.inject(occurrence, vec![node], &mut effects),
            None => {
                let detail = format!("{} is unknown", occurrence.target);
                effects.extend(self.say(occurrence.id, "skipped", occurrence.at, None, detail));
            }
        }
        effects
    }

    fn inject(&mut self, occurrence: &Occurrence, nodes: Vec<u64>, effects: &mut Vec<FaultEffect>) {
        let Some(fault) = self.plan.faults.get(occurrence.fault) else { return };
        let (id, at, action) = (occurrence.id, occurrence.at, fault.action.clone());
        let (kind, down) = (action.kind, fault.down);
        if kind.shape() != Shape::Once {
            let node = if nodes.len() == 1 { nodes.first().copied() } else { None };
            effects.extend(self.say(id, "begin", at, node, length(fault.length)));
        }
        for node in &nodes {
            let node = *node;
            effects.push(match kind {
                Kind::Kill => FaultEffect::Kill { node, down, id },
                Kind::Freeze => FaultEffect::Freeze { node, still: true, id },
                Kind::LeaderChange => {
                    let partition = match &occurrence.target {
                        Target::Leader { topic, partition } => Some((topic.clone(), *partition)),
                        _ => None,
                    };
                    FaultEffect::Order { node, order: Order::HandOver { id, partition } }
                }
                _ => {
                    FaultEffect::Order { node, order: Order::Begin { id, action: action.clone() } }
                }
            });
        }
        if !matches!(kind, Kind::Kill | Kind::LeaderChange) {
            self.active.insert(id, nodes);
        }
    }

    fn end(&mut self, id: u64, at: Duration, effects: &mut Vec<FaultEffect>) {
        let Some(nodes) = self.active.remove(&id) else { return };
        let is_freeze = self.kind(id) == Some(Kind::Freeze);
        for node in &nodes {
            let node = *node;
            effects.push(match is_freeze {
                true => FaultEffect::Freeze { node, still: false, id },
                false => FaultEffect::Order { node, order: Order::End { id } },
            });
        }
        let node = if nodes.len() == 1 { nodes.first().copied() } else { None };
        effects.extend(self.say(id, "end", at, node, String::new()));
    }

    /// Returns the orders for a node that was just started.
    pub(super) fn orders_for(&self, node: u64) -> Vec<Order> {
        let here = self.active.iter().filter(|(_, nodes)| nodes.contains(&node));
        let orders = here.filter_map(|(id, _)| {
            let action = self.plan.faults.get(fault_of(*id))?.action.clone();
            (action.kind != Kind::Freeze).then_some(Order::Begin { id: *id, action })
        });
        orders.collect()
    }

    /// Handles a node's report. If the node could not transfer its leadership, it is killed.
    pub(super) fn reported(
        &mut self,
        now: Duration,
        node: u64,
        report: Report,
    ) -> Vec<FaultEffect> {
        match report {
            Report::Hit { id, count, detail } => {
                if self.kind(id).is_some_and(|kind| kind.shape() == Shape::Once) {
                    self.active.remove(&id);
                }
                self.hit(now, id, node, count, detail).into_iter().collect()
            }
            Report::Moved { id, led: 0, .. } => {
                let at = self.at(now);
                let why = "the node is not a leader".to_owned();
                self.say(id, "skipped", at, Some(node), why).into_iter().collect()
            }
            Report::Moved { id, moved: 0, .. } => {
                vec![FaultEffect::Kill { node, down: Duration::ZERO, id }]
            }
            Report::Moved { id, led, moved } => {
                let detail = format!("{moved} of {}", plural(led, "partition"));
                self.hit(now, id, node, 1, detail).into_iter().collect()
            }
        }
    }

    /// Converts a time to the time since the cluster was ready.
    fn at(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since.unwrap_or(now))
    }

    /// Records that an action was executed.
    pub(super) fn hit(
        &mut self,
        now: Duration,
        id: u64,
        node: u64,
        count: u64,
        detail: String,
    ) -> Option<FaultEffect> {
        let kind = self.kind(id)?;
        *self.counts.entry(kind).or_default() += count;
        let mut said = self.say(id, "hit", self.at(now), Some(node), detail)?;
        if let FaultEffect::Say(said) = &mut said {
            said.count = count;
        }
        Some(said)
    }

    /// Records that an action was skipped because the node is not running.
    pub(super) fn missed(&self, now: Duration, id: u64, node: u64) -> Option<FaultEffect> {
        self.say(id, "skipped", self.at(now), Some(node), "the node is not running".to_owned())
    }

    fn kind(&self, id: u64) -> Option<Kind> {
        self.plan.faults.get(fault_of(id)).map(|fault| fault.action.kind)
    }

    fn say(
        &self,
        id: u64,
        what: &'static str,
        at: Duration,
        node: Option<u64>,
        detail: String,
    ) -> Option<FaultEffect> {
        let (kind, fault) = (self.kind(id)?, fault_of(id) + 1);
        Some(FaultEffect::Say(FaultEvent { fault, kind, what, at, node, count: 0, detail }))
    }
}

fn length(length: Option<Duration>) -> String {
    length.map_or_else(String::new, |length| format!("for {}", humantime::format_duration(length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    /// The faults of a plan, in a cluster of three nodes that is ready at 100 s.
    fn faults(plan: &str) -> Faults {
        let mut faults = Faults::new(Plan::parse(plan).unwrap(), 7, 3);
        assert_eq!((faults.next_due(), faults.step(secs(99))), (None, Vec::new()));
        faults.begin(secs(100));
        faults
    }

    /// Returns the actions without the reports.
    fn effects(effects: Vec<FaultEffect>) -> Vec<FaultEffect> {
        effects.into_iter().filter(|effect| !matches!(effect, FaultEffect::Say(_))).collect()
    }

    #[test]
    fn operation_faults_are_sent_to_all_nodes_including_restarted_ones() {
        let mut faults = faults("[[fault]]\nkind = 'lost_ack'\nstart = '5s'\nfor = '10s'\n");
        assert_eq!(faults.next_due(), Some(secs(105)));
        let begun = effects(faults.step(secs(105)));
        assert_eq!(begun.len(), 3);
        assert!(matches!(
            begun[2],
            FaultEffect::Order { node: 3, order: Order::Begin { id: 0, .. } }
        ));
        assert_eq!(faults.orders_for(2).len(), 1);
        let end = |node| FaultEffect::Order { node, order: Order::End { id: 0 } };
        assert_eq!(effects(faults.step(secs(115))), [end(1), end(2), end(3)]);
        assert_eq!((faults.orders_for(2), faults.next_due()), (Vec::new(), None));
        let report = Report::Hit { id: 0, count: 4, detail: "a/0".into() };
        assert_eq!(faults.reported(secs(116), 1, report).len(), 1);
        assert_eq!(faults.counts()[&Kind::LostAck], 4);
    }

    #[test]
    fn node_is_frozen_and_resumed() {
        let mut faults = faults("[[fault]]\nkind = 'freeze'\nfor = '2s'\ntarget = 2\n");
        let freeze = |still| FaultEffect::Freeze { node: 2, still, id: 0 };
        assert_eq!(effects(faults.step(secs(100))), [freeze(true)]);
        assert_eq!(faults.orders_for(2), []);
        assert_eq!(effects(faults.step(secs(102))), [freeze(false)]);
    }

    #[test]
    fn leader_is_looked_up_first() {
        let mut faults =
            faults("[[fault]]\nkind = 'kill'\ntarget = 'leader of a/1'\ndown = '3s'\n");
        let found = faults.step(secs(100));
        let [FaultEffect::Find { occurrence }] = &found[..] else { panic!("{found:?}") };
        let kill = FaultEffect::Kill { node: 3, down: secs(3), id: 0 };
        assert_eq!(faults.found(occurrence, Some(3)), [kill]);
        let skipped = faults.found(occurrence, None);
        let [FaultEffect::Say(said)] = &skipped[..] else { panic!("{skipped:?}") };
        assert_eq!((said.what, said.detail.as_str()), ("skipped", "the leader of a/1 is unknown"));
        assert_eq!(faults.counts()[&Kind::Kill], 0, "only executed faults are counted");
        assert!(faults.hit(secs(101), 0, 3, 1, String::new()).is_some());
        assert_eq!(faults.counts()[&Kind::Kill], 1);
    }

    #[test]
    fn leader_that_cannot_transfer_its_leadership_is_killed() {
        let mut faults = faults("[[fault]]\nkind = 'leader_change'\ntarget = 1\n");
        let order = Order::HandOver { id: 0, partition: None };
        assert_eq!(faults.step(secs(100)), [FaultEffect::Order { node: 1, order }]);
        let kill = FaultEffect::Kill { node: 1, down: Duration::ZERO, id: 0 };
        let moved = |led, moved| Report::Moved { id: 0, led, moved };
        assert_eq!(faults.reported(secs(101), 1, moved(2, 0)), [kill]);
        assert_eq!(effects(faults.reported(secs(101), 1, moved(0, 0))), []);
        faults.reported(secs(101), 1, moved(2, 2));
        assert_eq!(faults.counts()[&Kind::LeaderChange], 1);
    }

    #[test]
    fn failed_sync_does_not_fail_again_after_the_restart() {
        let mut faults = faults("[[fault]]\nkind = 'fsync_error'\ntarget = 1\n");
        assert_eq!(effects(faults.step(secs(100))).len(), 1);
        assert_eq!(faults.orders_for(1).len(), 1, "no sync has failed yet");
        faults.reported(secs(101), 1, Report::Hit { id: 0, count: 1, detail: "EIO".into() });
        assert_eq!(faults.orders_for(1), []);
    }
}
