//! A shard of consumer groups on this node: its state and its coordination.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_env::Env;
use duramen_env::panics::{lock, poisoned};
use duramen_group::classic::Timing;
use duramen_group::{
    Action, Applied, Change, Command, Effect, Group, GroupName, MemberEpoch, MemberId, Outcome,
    Refusal, Sessions, State,
};
use duramen_node::{LocalNode, MetadataCopy};
use duramen_raft::{
    FailStop, Proposal, Proposed, RaftGroup, RestoreError, StateImage, StateMachine,
};
use duramen_types::{FeatureLevel, MetadataIndex, PartitionId, Term, Timestamp, TopicPartition};
use tokio::sync::{Notify, watch};

use super::claims::Claims;
use super::classic::ClassicGroups;
use super::transactions::finished_verdict;
use super::unfinished::Unfinished;
use crate::compute::ComputeSlots;
use crate::error::BrokerError;
use crate::options::GroupOptions;
use crate::{limits, metrics};

/// The applied state of a shard.
#[derive(Debug)]
pub(crate) struct ShardCopy {
    state: RwLock<State>,
    /// The pending effects for the coordinator; `None` if this node does not coordinate the shard.
    effects: Mutex<Option<Effects>>,
    pub(super) wake: Notify,
}

/// The effects of commands since the coordinator last took them.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) list: Vec<Effect>,
    /// There were too many effects. The coordinator has to derive them from the state.
    pub(super) overflowed: bool,
}

impl ShardCopy {
    pub(crate) fn new() -> Arc<Self> {
        let state = RwLock::new(State::default());
        Arc::new(Self { state, effects: Mutex::new(None), wake: Notify::new() })
    }

    /// Returns the state. The guard must not be held across an `await`.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(poisoned)
    }

    /// Starts or stops collecting effects.
    fn gather(&self, gather: bool) {
        *lock(&self.effects) = gather.then(Effects::default);
    }

    /// Returns the effects since the last call.
    pub(super) fn take_effects(&self) -> Effects {
        lock(&self.effects).as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Creates the state machine that updates this state.
    pub(crate) fn machine(self: &Arc<Self>, fail_stop: FailStop) -> Box<dyn StateMachine> {
        Box::new(Machine { copy: Arc::clone(self), fail_stop })
    }
}

struct Machine {
    copy: Arc<ShardCopy>,
    fail_stop: FailStop,
}

impl Machine {
    /// Applies a command. Readers do not wait for a slow one, because it is applied to a clone.
    /// Only this machine changes the state, so the clone misses no change.
    fn execute(&mut self, command: &Command) -> Applied {
        let mut state = self.copy.state.write().unwrap_or_else(poisoned);
        if !state.is_slow(&command.change) {
            return state.apply(command);
        }
        drop(state);
        let mut next = self.copy.state().clone();
        let applied = next.apply(command);
        self.replace(next);
        applied
    }

    fn replace(&mut self, state: State) {
        let mut current = self.copy.state.write().unwrap_or_else(poisoned);
        let before = std::mem::replace(&mut *current, state);
        drop(current);
        // Freeing a full shard takes time, so this happens without the lock.
        drop(before);
    }
}

fn decode(state: &[u8]) -> Result<State, RestoreError> {
    State::decode(state).map_err(|source| RestoreError { source: source.into() })
}

impl Machine {
    fn apply_decoded(&mut self, command: &Command) -> Bytes {
        let finished = finished_verdict(&self.copy.state(), &command.change);
        // Only the coordinator counts, so that the counters of all nodes can be added.
        if let Some(verdict) = finished.filter(|_| lock(&self.copy.effects).is_some()) {
            metrics::transaction_finished(verdict);
        }
        let applied = self.execute(command);
        if !applied.effects.is_empty()
            && let Some(effects) = lock(&self.copy.effects).as_mut()
        {
            effects.overflowed |= effects.list.len() >= limits::GROUP_EFFECTS_MAX;
            if effects.overflowed {
                effects.list.clear();
            } else {
                effects.list.extend(applied.effects);
            }
        }
        applied.outcome.encode().into()
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: MetadataIndex, command: &[u8]) -> Bytes {
        match Command::decode(command) {
            Ok(command) => self.apply_decoded(&command),
            Err(error) => {
                // The command was written by a later version, so this node does not understand it.
                let reason = format!("could not apply index {index} of a group shard: {error}");
                self.fail_stop.fail(reason);
                Bytes::new()
            }
        }
    }

    fn apply_if_quick(&mut self, _: MetadataIndex, command: &[u8]) -> Option<Bytes> {
        let command = Command::decode(command).ok()?;
        let is_slow = self.copy.state().is_slow(&command.change);
        (!is_slow).then(|| self.apply_decoded(&command))
    }

    fn snapshot(&self) -> StateImage {
        let state = self.copy.state().clone();
        StateImage::new(move |to| state.encode_to(to))
    }

    fn check(&self, state: &[u8]) -> Result<(), RestoreError> {
        decode(state).map(|_| ())
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), RestoreError> {
        self.replace(decode(state)?);
        Ok(())
    }

    fn advanced(&mut self, _: MetadataIndex) {
        self.copy.wake.notify_one();
    }
}

/// The state of this node as the coordinator of a shard.
pub(super) struct Lead {
    pub(super) term: Term,
    /// When the sessions were restarted from the replicated state.
    pub(super) since: Duration,
    pub(super) sessions: Sessions,
    /// The current stream of each member, and a channel to notify it of a new assignment.
    streams: BTreeMap<(GroupName, MemberId), (u64, watch::Sender<u64>)>,
    /// The partitions that each member of Kafka's consumer protocol has received and not released.
    pub(super) may_own: BTreeMap<(GroupName, MemberId), BTreeSet<TopicPartition>>,
    /// Where the last heartbeat of each such member came from.
    pub(super) hosts: BTreeMap<(GroupName, MemberId), Arc<str>>,
    /// The groups of the classic protocol.
    pub(super) classic: ClassicGroups,
}

/// A shard of consumer groups with a replica on this node.
pub(crate) struct Shard {
    pub(super) id: PartitionId,
    pub(super) env: Env,
    pub(super) group: Arc<RaftGroup>,
    pub(super) copy: Arc<ShardCopy>,
    lead: Mutex<Option<Lead>>,
    streams_made: AtomicU64,
    /// Limits the threads that read large groups or check patterns.
    readers: ComputeSlots,
    timing: Timing,
    /// How long a group without members and commits is kept.
    pub(super) retention: Duration,
    pub(super) metadata: Arc<MetadataCopy>,
    /// Wakes up the task that applies the effects of classic groups.
    pub(super) classic_wake: Notify,
    pub(crate) claims: Claims,
    pub(crate) unfinished: Unfinished,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A proposed command.
pub(super) struct Submitted(Proposed);

impl Submitted {
    /// Waits for the outcome. A refusal is returned as an error.
    pub(super) async fn outcome(self) -> Result<Outcome, BrokerError> {
        let applied = self.0.outcome().await?;
        match Outcome::decode(&applied.outcome) {
            Ok(Outcome::Refused(refusal)) => Err(BrokerError::Group(refusal)),
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(BrokerError::Storage { reason: error.to_string() }),
        }
    }
}

impl Shard {
    pub(crate) fn new(
        local: &LocalNode,
        options: &GroupOptions,
        id: PartitionId,
        group: Arc<RaftGroup>,
        copy: Arc<ShardCopy>,
    ) -> Self {
        Self {
            id,
            env: local.env.clone(),
            group,
            copy,
            lead: Mutex::new(None),
            streams_made: AtomicU64::new(0),
            readers: ComputeSlots::new(local.env.tasks.clone(), limits::GROUP_COMPUTATIONS_MAX),
            timing: Timing { initial_delay: options.initial_delay },
            retention: options.retention,
            metadata: Arc::clone(&local.writer.copy),
            classic_wake: Notify::new(),
            claims: Claims::default(),
            unfinished: Unfinished::default(),
        }
    }

    /// Checks that the cluster has at least this feature level.
    pub(crate) fn require(&self, level: FeatureLevel) -> Result<(), BrokerError> {
        Ok(self.metadata.state().require(level)?)
    }

    /// Returns the state. The guard must not be held across an `await`.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.copy.state()
    }

    /// Returns the term in which this node coordinates the shard, if it does.
    pub(crate) fn term(&self) -> Option<Term> {
        let term = self.group.serving_term()?;
        lock(&self.lead).as_ref().is_some_and(|lead| lead.term == term).then_some(term)
    }

    /// Returns the coordinator's monotonic time.
    pub(super) fn now(&self) -> Duration {
        self.env.clock.monotonic()
    }

    /// Returns the cluster's time.
    pub(super) fn wall(&self) -> Timestamp {
        self.group.time().now()
    }

    /// Starts to coordinate the shard.
    pub(super) fn lead(&self, term: Term) {
        self.copy.gather(true);
        let state = self.state();
        let since = self.now();
        let mut lead = lock(&self.lead);
        let (sessions, classic) = match lead.take() {
            Some(before) if before.term == term => {
                (before.sessions.restarted(&state, since), before.classic)
            }
            _ => (Sessions::adopt(&state, since), ClassicGroups::adopt(&state, self.timing, since)),
        };
        let (streams, may_own, hosts) = Default::default();
        *lead = Some(Lead { term, since, sessions, streams, may_own, hosts, classic });
    }

    /// Stops coordinating the shard. All member streams end.
    pub(super) fn give_up_lead(&self) {
        self.copy.gather(false);
        *lock(&self.lead) = None;
    }

    /// Proposes a change. The changes of one caller are proposed in order. Fails if the shard has
    /// no room for it, or if it is too large for the replicas.
    pub(super) async fn submit(
        &self,
        term: Term,
        change: Change,
    ) -> Result<Submitted, BrokerError> {
        self.state().check_room(&change).map_err(BrokerError::Group)?;
        let command = Command { at: self.wall(), change };
        self.require(command.needs())?;
        let proposal = Proposal::Command(command.encode().into());
        Ok(Submitted(self.group.propose(proposal, term).await?))
    }

    /// Proposes an action on a group and waits for the outcome.
    #[boxed]
    pub(super) async fn propose(
        &self,
        term: Term,
        group: &GroupName,
        action: Action,
    ) -> Result<Outcome, BrokerError> {
        let change = Change::Group { group: group.clone(), action };
        tokio::select! {
            biased;
            outcome = async { self.submit(term, change).await?.outcome().await } => outcome,
            () = self.until_majority_lost() => Err(BrokerError::UnknownOutcome),
        }
    }

    /// Returns once the other replicas have probably elected another coordinator. A call that waited
    /// any longer would keep its member from finding that one.
    pub(super) async fn until_majority_lost(&self) {
        loop {
            tokio::time::sleep(limits::COORDINATOR_CHECK_INTERVAL).await;
            if self.group.has_lost_majority() {
                return;
            }
        }
    }

    /// Resets a member's session timeout. Returns the member's epoch.
    pub(super) fn heard(
        &self,
        term: Term,
        at: (&GroupName, &MemberId),
        epoch: MemberEpoch,
    ) -> Result<MemberEpoch, BrokerError> {
        let now = self.now();
        let heard =
            self.with_lead(term, |state, lead| lead.sessions.heartbeat(state, at, epoch, now));
        heard.ok_or(BrokerError::NoLeader)?.map_err(BrokerError::Group)
    }

    /// Like [`heard`](Self::heard), for a member with a stream. See [`Sessions::renew_lease`].
    pub(super) fn renew_lease(
        &self,
        term: Term,
        at: (&GroupName, &MemberId),
        epoch: MemberEpoch,
    ) -> Result<(MemberEpoch, Duration), BrokerError> {
        let now = self.now();
        let renewed =
            self.with_lead(term, |state, lead| lead.sessions.renew_lease(state, at, epoch, now));
        renewed.ok_or(BrokerError::NoLeader)?.map_err(BrokerError::Group)
    }

    /// Accesses the state and the coordination together, if this node still coordinates the shard
    /// in this term.
    pub(super) fn with_lead<T>(
        &self,
        term: Term,
        look: impl FnOnce(&State, &mut Lead) -> T,
    ) -> Option<T> {
        let state = self.state();
        let mut lead = lock(&self.lead);
        let lead = lead.as_mut().filter(|lead| lead.term == term)?;
        Some(look(&state, lead))
    }

    /// Reads a view of one group and its sessions without a lock, and outside the async threads if
    /// the group is large.
    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        name: &GroupName,
        read: impl FnOnce(&Group, &State, &Sessions) -> T + Send + 'static,
    ) -> Result<T, BrokerError> {
        let is_slow = self.state().group(name).is_some_and(Group::is_slow_to_read);
        let slot = if is_slow { Some(self.readers.reserve().await) } else { None };
        let term = self.term().ok_or(BrokerError::NoLeader)?;
        let views =
            self.with_lead(term, |state, lead| (state.view(name), lead.sessions.view(state, name)));
        let ((state, sessions), name) = (views.ok_or(BrokerError::NoLeader)?, name.clone());
        let work = move || {
            let group = state.group(&name).ok_or(BrokerError::Group(Refusal::UnknownGroup))?;
            Ok(read(group, &state, &sessions))
        };
        match slot {
            Some(slot) => slot.run("group-inspect", work).await,
            None => work(),
        }
    }

    /// Checks a new pattern outside the async threads.
    pub(super) async fn check_pattern(&self, pattern: &Arc<str>) -> Result<(), BrokerError> {
        let pattern = Arc::clone(pattern);
        let slot = self.readers.reserve().await;
        let checked = slot.run("group-pattern", move || super::resolve::check(&pattern)).await;
        checked.map_err(|rule| BrokerError::InvalidRequest { field: "pattern", rule })
    }

    /// Registers a member's stream and replaces an earlier one.
    pub(super) fn open_stream(
        &self,
        term: Term,
        at: (GroupName, MemberId),
    ) -> Option<(u64, watch::Receiver<u64>)> {
        let id = self.streams_made.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = watch::channel(0);
        self.with_lead(term, |_, lead| lead.streams.insert(at, (id, sender)))?;
        Some((id, receiver))
    }

    /// Removes a member's stream unless a newer one has replaced it.
    pub(super) fn close_stream(&self, at: &(GroupName, MemberId), id: u64) {
        if let Some(lead) = lock(&self.lead).as_mut()
            && lead.streams.get(at).is_some_and(|(current, _)| *current == id)
        {
            lead.streams.remove(at);
        }
    }

    /// Whether this is the member's current stream.
    pub(super) fn is_stream(&self, at: &(GroupName, MemberId), id: u64) -> bool {
        let lead = lock(&self.lead);
        lead.as_ref().and_then(|lead| lead.streams.get(at)).is_some_and(|(now, _)| *now == id)
    }
}

impl Lead {
    /// Notifies a member's stream of a new assignment.
    pub(super) fn tell(&self, group: &GroupName, member: &MemberId) {
        if let Some((_, stream)) = self.streams.get(&(group.clone(), member.clone())) {
            stream.send_modify(|changes| *changes += 1);
        }
    }
}

/// Whether an error means that the caller's information was outdated, rather than that the request
/// was invalid.
pub(super) const fn is_stale(error: &BrokerError) -> bool {
    matches!(
        error,
        BrokerError::Group(
            Refusal::StaleMetadata { .. } | Refusal::StaleTarget { .. } | Refusal::UnknownGroup
        )
    )
}
