//! The state shared by the nodes, the clients and the faults of a simulation. All of it is used by
//! one thread.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::Write as _;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use duramen_client::Message;
use duramen_env::store::SimStore;
use duramen_env::{Disk, SimDisk};
use duramen_log::verify_dir;
use duramen_types::{NodeId, PartitionId, Timestamp, TopicId};
use xxhash_rust::xxh3::Xxh3;

use super::clients::RETRY;
use super::fault::Tally;
use super::group_book::GroupBook;
use super::load::Load;
use super::plan::Plan;
use super::progress::Progress;
use super::second_life::{Event, LostCluster, Timeline};
use super::security::Processes;
use super::wires::Wires;
use super::witness::{Witness, group_name};
use crate::tiered::Probe;
use crate::workload::Recorder;

/// Start of the simulated time: 2026-01-01T00:00:00Z.
pub(crate) const EPOCH: Timestamp = Timestamp::from_millis(1_767_225_600_000);

/// Maximum time for founding the cluster and creating the topics.
const START_WITHIN: Duration = Duration::from_secs(30);

/// Maximum time after the faults until every partition accepts records, without help.
const SERVE_WITHIN: Duration = Duration::from_secs(30);

/// Maximum time for the outcome of the last records: the longest delivery timeout with a margin.
const DRAIN_WITHIN: Duration = Duration::from_secs(50);

/// Maximum time without load until lost replicas are replaced and all replicas are identical.
pub(super) const CONVERGE_WITHIN: Duration = Duration::from_secs(60);

/// Maximum time for reading all records.
const READ_WITHIN: Duration = Duration::from_secs(60);

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// The cluster is founded and the topics are created.
    Starting,
    /// Faults are injected.
    Faults,
    /// All faults have ended, and every partition must become available.
    Healing,
    /// No new records are sent. The outcomes of earlier records are awaited.
    Draining,
    /// New consumers read all records again.
    Reading,
}

/// A partition. The checker identifies it by its position in the list.
#[derive(Clone, Debug)]
pub(super) struct KeyName {
    pub(super) topic: usize,
    pub(super) id: TopicId,
    pub(super) partition: PartitionId,
}

impl KeyName {
    /// Returns the name of its Raft group.
    pub(super) fn group(&self) -> String {
        group_name(self.id, self.partition)
    }
}

/// The log with a flipped bit.
pub(super) struct Flipped {
    pub(super) disk: SimDisk,
    pub(super) file: PathBuf,
}

impl Flipped {
    /// Returns whether a reader could still encounter the damage.
    fn damage(&self) -> Option<String> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        // A quarantined log has moved, and a trimmed segment no longer exists.
        if !disk.exists(&self.file).unwrap_or(true) {
            return None;
        }
        match verify_dir(&disk, self.file.parent()?, &mut |_| {}) {
            Ok(report) if report.problems.is_empty() => None,
            Ok(report) => Some(format!("{}: {:?}", self.file.display(), report.problems)),
            Err(error) => Some(format!("{}: {error}", self.file.display())),
        }
    }
}

/// The events of a run, one per line.
pub(super) struct Trace {
    is_printed: bool,
    hash: Xxh3,
}

impl Trace {
    /// Returns the hash of all lines.
    pub(super) fn hash(&self) -> u64 {
        self.hash.digest()
    }
}

/// The state shared by all parts of a simulation.
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) phase: Cell<Phase>,
    pub(super) entered: Cell<Duration>,
    pub(super) trace: RefCell<Trace>,
    pub(super) store: SimStore,
    pub(super) probe: Probe,
    pub(super) wires: Wires,
    pub(super) processes: Processes,
    pub(super) progress: Progress,
    pub(super) legacy: RefCell<LostCluster>,
    pub(super) timeline: RefCell<Timeline>,
    /// The topics whose deletion was acknowledged.
    pub(super) deleted: RefCell<Vec<TopicId>>,
    /// The loads that are not set up yet. The faults wait for them.
    pub(super) unready: RefCell<BTreeSet<Load>>,
    /// The loads that have done too little so far. The draining waits for them.
    pub(super) unfinished: RefCell<BTreeSet<Load>>,
    pub(super) recorder: Recorder,
    pub(super) group: GroupBook,
    /// How often each counted event of the loads and checks has happened.
    pub(super) counts: RefCell<BTreeMap<String, u64>>,
    pub(super) witness: RefCell<Witness>,
    pub(super) tally: RefCell<Tally>,
    pub(super) keys: RefCell<Vec<KeyName>>,
    /// Number of producers that have not finished.
    pub(super) producing: Cell<usize>,
    /// Number of other clients that have not finished.
    pub(super) consuming: Cell<usize>,
    /// When all faults had ended.
    pub(super) healed_at: Cell<Duration>,
    /// Number of nodes in the cluster.
    pub(super) members: Cell<u64>,
    /// The nodes with replicas of each key, after all moves are complete.
    pub(super) assignment: RefCell<BTreeMap<u32, Vec<NodeId>>>,
    /// Number of replica moves to start.
    pub(super) moves_wanted: Cell<u32>,
    /// Partitions that have not been available since the faults ended.
    pub(super) unserved: RefCell<BTreeSet<u32>>,
    /// Time from then until every partition was available, and until all replicas were identical.
    pub(super) served_after: Cell<Option<Duration>>,
    pub(super) converged_after: Cell<Option<Duration>>,
    /// The node that has lost its disk.
    pub(super) wiped: Cell<Option<NodeId>>,
    /// Further time to converge, in which a leader may wait for a promoted replica that was lost.
    pub(super) promotion_wait: Cell<Duration>,
    /// The place of a flipped bit. If no reader encounters it, the run continues until the scrubber
    /// finds it.
    pub(super) flipped: RefCell<Option<Flipped>>,
    /// Number of acknowledged records.
    pub(super) acknowledged: Cell<u64>,
    /// The partition of the last acknowledged record, until it is read.
    pub(super) acknowledged_key: Cell<Option<u32>>,
    violations: RefCell<Vec<String>>,
    outside: Cell<Duration>,
}

impl World {
    pub(super) fn new(plan: Plan, prints_trace: bool) -> Rc<Self> {
        let trace = Trace { is_printed: prints_trace, hash: Xxh3::new() };
        let operators = 1 + usize::from(plan.has(Load::Group));
        Rc::new(Self {
            producing: Cell::new(plan.producers.len() + usize::from(plan.has(Load::Kafka))),
            consuming: Cell::new(plan.consumers.len() + plan.members.len() + operators),
            members: Cell::new(plan.nodes),
            store: SimStore::new(plan.seed),
            probe: Probe::default(),
            wires: Wires::default(),
            processes: Processes::default(),
            progress: Progress::default(),
            legacy: RefCell::default(),
            timeline: RefCell::default(),
            deleted: RefCell::default(),
            unready: RefCell::default(),
            unfinished: RefCell::default(),
            plan,
            phase: Cell::new(Phase::Starting),
            entered: Cell::default(),
            trace: RefCell::new(trace),
            recorder: Recorder::default(),
            group: GroupBook::default(),
            counts: RefCell::default(),
            witness: RefCell::default(),
            tally: RefCell::default(),
            keys: RefCell::default(),
            healed_at: Cell::default(),
            assignment: RefCell::default(),
            moves_wanted: Cell::default(),
            unserved: RefCell::default(),
            served_after: Cell::default(),
            converged_after: Cell::default(),
            wiped: Cell::default(),
            promotion_wait: Cell::default(),
            flipped: RefCell::default(),
            acknowledged: Cell::default(),
            acknowledged_key: Cell::default(),
            violations: RefCell::default(),
            outside: Cell::default(),
        })
    }

    /// Whether the nodes use the store.
    pub(super) fn has_tier(&self) -> bool {
        self.plan.tier_interval.is_some()
    }

    /// Returns the simulated time, on every host.
    pub(super) fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.outside.get())
    }

    /// Sets the time for code that runs between two steps, outside of any host.
    pub(super) fn set_outside(&self, now: Duration) {
        self.outside.set(now);
    }

    /// Adds a line to the trace.
    pub(super) fn note(&self, event: impl Display) {
        let line = format!("{} {event}", self.now().as_millis());
        let mut trace = self.trace.borrow_mut();
        trace.hash.update(line.as_bytes());
        trace.hash.update(b"\n");
        if trace.is_printed {
            // A failed assertion ends the process, so no line may wait.
            drop(writeln!(std::io::stdout(), "{line}"));
        }
    }

    /// Counts an event.
    pub(super) fn count(&self, event: &str) {
        *self.counts.borrow_mut().entry(event.to_owned()).or_default() += 1;
    }

    /// Records a violation of a guarantee, which ends the run.
    pub(super) fn violated(&self, what: impl Into<String>) {
        let what = what.into();
        self.note(format_args!("VIOLATION {what}"));
        let at = self.now().as_millis();
        self.violations.borrow_mut().push(format!("at {at} ms: {what}"));
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.borrow().clone()
    }

    pub(super) fn is_violated(&self) -> bool {
        !self.violations.borrow().is_empty()
    }

    pub(super) fn is_at_least(&self, phase: Phase) -> bool {
        self.phase.get() >= phase
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.entered.set(self.now());
        if phase == Phase::Faults {
            self.timeline.borrow_mut().set_up_at = self.now();
        }
        self.note(format_args!("phase {phase:?}"));
    }

    /// Checks that the current phase does not take too long.
    pub(super) fn check_phase(&self, now: Duration) {
        let phase = self.phase.get();
        let longest = match phase {
            Phase::Faults => return,
            Phase::Starting => START_WITHIN,
            Phase::Healing => SERVE_WITHIN,
            Phase::Draining => DRAIN_WITHIN + CONVERGE_WITHIN + self.promotion_wait.get(),
            Phase::Reading => READ_WITHIN,
        };
        if now.saturating_sub(self.entered.get()) > longest && !self.is_violated() {
            let unserved = self.unserved.borrow();
            let unready = self.unready.borrow();
            let unfinished = self.unfinished.borrow();
            self.violated(format!(
                "{phase:?} took longer than {} s; unavailable keys: {unserved:?}, unready loads: {unready:?}, \
                 unfinished loads: {unfinished:?}, running producers: {}, other clients: {}",
                longest.as_secs(), self.producing.get(), self.consuming.get()
            ));
        }
    }

    /// Returns the key of a partition.
    pub(super) fn key(&self, topic: usize, partition: PartitionId) -> Option<u32> {
        let keys = self.keys.borrow();
        let at = keys.iter().position(|key| key.topic == topic && key.partition == partition)?;
        u32::try_from(at).ok()
    }

    /// Returns the key of a topic's partition 0. Its other partitions have the following keys.
    pub(super) fn first_key(&self, topic: usize) -> u32 {
        self.plan.topics[..topic].iter().map(|topic| topic.partitions).sum()
    }

    /// Records that a load is set up, and waits until the faults begin.
    pub(super) async fn begin(&self, load: Load) {
        self.unready.borrow_mut().remove(&load);
        self.reached(Phase::Faults).await;
    }

    /// Records that a call has succeeded. A sick minority must not keep such calls from succeeding.
    pub(super) fn advance(&self, calls: &str) {
        if let Err(stall) = self.progress.advance(calls, self.now()) {
            self.violated(stall);
        }
    }

    /// Records that a partition has just answered. A planned power failure may wait for that.
    pub(super) fn answered(&self, topic: &str, partition: u32) {
        self.acknowledged_key.set(self.plan.topic(topic).map(|at| self.first_key(at) + partition));
    }

    /// Records that a group may commit an offset from now on.
    pub(super) fn may_commit(&self, group: &str, topic: &str, partition: PartitionId, offset: u64) {
        let event = Event::Reached(group.to_owned());
        self.timeline.borrow_mut().add(self.now(), event, topic, partition.get(), offset);
    }

    /// Records an accepted commit of a group that never goes back.
    pub(super) fn committed(&self, group: &str, topic: &str, partition: PartitionId, offset: u64) {
        let event = Event::Committed(group.to_owned());
        self.timeline.borrow_mut().add(self.now(), event, topic, partition.get(), offset);
    }

    /// Records the messages of a call that began at `asked`.
    pub(super) fn leased(&self, queue: &str, asked: Duration, messages: &[Message]) {
        let mut timeline = self.timeline.borrow_mut();
        for it in messages {
            let event = Event::Leased(queue.to_owned());
            timeline.add(asked, event, &it.topic, it.partition.get(), it.offset.get());
        }
    }

    /// Returns for how long a node has been sick, if one is.
    pub(super) fn sick_for(&self) -> Option<Duration> {
        let episode = self.plan.sickness?.episode;
        let time = self.now().checked_sub(self.entered.get() + episode.at)?;
        (self.phase.get() == Phase::Faults && time < episode.lasts).then_some(time)
    }

    /// Repeats an attempt until it succeeds. Fails with its last error if that takes too long for a
    /// healthy cluster.
    pub(super) async fn insist<T, E: Display>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, String> {
        let deadline = self.now() + SERVE_WITHIN * 3 / 4;
        loop {
            match Box::pin(attempt()).await {
                Ok(value) => return Ok(value),
                Err(error) if self.now() > deadline => {
                    return Err(format!("could not {what}: {error}"));
                }
                Err(error) => self.note(format_args!("could not {what} yet: {error}")),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns whether the clients must stop sending and polling.
    pub(super) fn is_load_over(&self) -> bool {
        self.is_at_least(Phase::Draining) || self.is_violated()
    }

    /// Describes the damage of a flipped bit, if it has not been found yet.
    pub(super) fn unfound_flip(&self) -> Option<String> {
        self.flipped.borrow().as_ref()?.damage()
    }

    /// Waits until the run has reached a phase or a guarantee was violated.
    pub(super) async fn reached(&self, phase: Phase) {
        while !self.is_at_least(phase) && !self.is_violated() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
