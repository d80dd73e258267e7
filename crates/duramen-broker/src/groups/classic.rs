//! Coordinates the groups of the classic protocol: keeps their rebalances in memory, replicates the
//! results and answers the waiting members. The rules are in `duramen_group::classic`.

pub(crate) mod calls;
mod moved;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use duramen_group::classic::{
    Answer, ClassicError, ClassicPhase, Effect, Generation, Rebalance, Timing,
};
use duramen_group::{Action, Change, GroupName, MemberId, Phase, State};
use duramen_types::{ErrorKind, FeatureLevel, Term};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::pauses::Pauses;
use super::shard::Shard;
use crate::error::BrokerError;
use crate::limits;

use self::moved::Known;

/// The classic groups of a shard that this node coordinates.
#[derive(Debug)]
pub(super) struct ClassicGroups {
    timing: Timing,
    groups: BTreeMap<GroupName, Coordinated>,
    /// The time at which each group has to be settled.
    queue: BTreeSet<(Duration, GroupName)>,
    /// Approximate memory of all groups in bytes.
    bytes: usize,
    pauses: Pauses,
    last_call: u64,
    calls: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// Generations to replicate, in order.
    stores: VecDeque<(GroupName, u64, Action)>,
    /// The members whose partitions the coordinator assigns; see [`moved`].
    moved: BTreeMap<(GroupName, MemberId), Known>,
}

#[derive(Debug)]
struct Coordinated {
    rebalance: Rebalance,
    /// The time of its entry in the queue.
    queued: Option<Duration>,
    /// Approximate memory of the group in bytes.
    bytes: usize,
}

impl ClassicGroups {
    /// Continues with the groups of the previous coordinator.
    pub(super) fn adopt(state: &State, timing: Timing, now: Duration) -> Self {
        let mut groups = Self {
            timing,
            groups: BTreeMap::new(),
            queue: BTreeSet::new(),
            bytes: 0,
            pauses: Pauses::default(),
            last_call: 0,
            calls: BTreeMap::new(),
            stores: VecDeque::new(),
            moved: BTreeMap::new(),
        };
        for (name, group) in state.groups() {
            if group.generation().is_some_and(|generation| !generation.members.is_empty()) {
                drop(groups.change(state, name, now, |_| ((), Vec::new())));
            }
        }
        groups
    }

    /// Calls a function on a group and applies its effects. Afterwards, removes the group if it has
    /// no members and no unfinished work, because its replicated state is then complete.
    fn change<T>(
        &mut self,
        state: &State,
        name: &GroupName,
        now: Duration,
        change: impl FnOnce(&mut Rebalance) -> (T, Vec<Effect>),
    ) -> Result<T, ClassicError> {
        if has_moved(state, name) {
            if let Some(group) = self.groups.remove(name) {
                if let Some(queued) = group.queued {
                    self.queue.remove(&(queued, name.clone()));
                }
                self.bytes -= group.bytes;
                self.follow(name, group.rebalance.abandon());
            }
            return Err(ClassicError::Moved { was_member: false });
        }
        let group = self.groups.entry(name.clone()).or_insert_with(|| {
            let stored = state.group(name).and_then(duramen_group::Group::generation);
            let new = Generation::default();
            let rebalance = Rebalance::adopt(stored.unwrap_or(&new), self.timing, now);
            Coordinated { rebalance, queued: None, bytes: 0 }
        });
        group.rebalance.set_horizon(self.pauses.horizon(now));
        let (result, effects) = change(&mut group.rebalance);
        let before = std::mem::replace(&mut group.bytes, group.rebalance.bytes());
        self.bytes = self.bytes - before + group.bytes;
        let (due, is_idle) = (group.rebalance.next_due(), group.rebalance.is_idle());
        if due != group.queued {
            if let Some(queued) = std::mem::replace(&mut group.queued, due) {
                self.queue.remove(&(queued, name.clone()));
            }
            self.queue.extend(due.map(|due| (due, name.clone())));
        }
        if is_idle && let Some(group) = self.groups.remove(name) {
            self.bytes -= group.bytes;
        }
        self.follow(name, effects);
        Ok(result)
    }

    /// Calls a function that only extends the session of a member. The size and the due time of the
    /// group are not updated, because that visits every member. The group is therefore settled
    /// earlier than necessary, which updates its due time.
    fn extend_session<T>(
        &mut self,
        state: &State,
        name: &GroupName,
        now: Duration,
        extend: impl FnOnce(&mut Rebalance) -> T,
    ) -> Result<T, ClassicError> {
        match self.groups.get_mut(name) {
            Some(group) if !has_moved(state, name) => Ok(extend(&mut group.rebalance)),
            _ => self.change(state, name, now, |group| (extend(group), Vec::new())),
        }
    }

    fn follow(&mut self, name: &GroupName, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer(call, answer) => {
                    // The client may have disconnected.
                    drop(self.calls.remove(&call).map(|waiting| waiting.send(answer)));
                }
                Effect::Store(store, generation) => {
                    let action = Action::SetGeneration(Arc::new(generation));
                    self.stores.push_back((name.clone(), store, action));
                }
                Effect::Move(store, generation) => {
                    let action = Action::MoveMembers(Arc::new(generation));
                    self.stores.push_back((name.clone(), store, action));
                }
            }
        }
    }

    /// Returns a group with members or unfinished work.
    fn find(&self, name: &GroupName) -> Option<&Rebalance> {
        self.groups.get(name).map(|group| &group.rebalance)
    }

    /// Returns the phases of the active groups. The replicated state has only the results of their
    /// rebalances.
    pub(super) fn phases(&self) -> BTreeMap<GroupName, Phase> {
        let phase = |group: &Coordinated| match group.rebalance.phase() {
            ClassicPhase::Empty => Phase::Empty,
            ClassicPhase::Joining => Phase::Assigning,
            ClassicPhase::Syncing => Phase::Reconciling,
            ClassicPhase::Stable => Phase::Stable,
        };
        self.groups.iter().map(|(name, group)| (name.clone(), phase(group))).collect()
    }

    /// Registers a call that waits for an answer. Fails if `bytes` would exceed the memory limit.
    fn register(&mut self, bytes: usize) -> Result<(u64, oneshot::Receiver<Answer>), BrokerError> {
        if self.bytes.saturating_add(bytes) > limits::CLASSIC_BYTES_MAX {
            return Err(BrokerError::Overloaded);
        }
        let (sender, receiver) = oneshot::channel();
        self.last_call += 1;
        self.calls.insert(self.last_call, sender);
        Ok((self.last_call, receiver))
    }

    /// Returns when [`Self::settle`] must be called.
    fn next_run(&mut self, now: Duration) -> Option<Duration> {
        self.pauses.next_run(now, self.queue.first().map(|first| first.0))
    }

    /// Settles all groups that are due.
    fn settle(&mut self, state: &State, now: Duration) {
        let is_member = |group: &GroupName, member: &MemberId| {
            state.group(group).is_some_and(|found| found.member(member).is_some())
        };
        self.moved.retain(|(group, member), _| is_member(group, member));
        let horizon = self.pauses.horizon(now);
        // The caller holds the shard's lock, so this must end even if a group is due again at once.
        let due = self.queue.iter().take_while(|(due, _)| *due <= horizon).count();
        for _ in 0..due {
            let Some((_, name)) = self.queue.pop_first() else { return };
            if let Some(group) = self.groups.get_mut(&name) {
                group.queued = None;
            }
            drop(self.change(state, &name, now, |group| ((), group.settle(now))));
        }
    }
}

/// Whether a group has members of another protocol.
fn has_moved(state: &State, name: &GroupName) -> bool {
    let group = state.group(name).filter(|group| group.generation().is_none());
    group.is_some_and(|group| group.members().next().is_some())
}

impl Shard {
    /// Calls a function on a classic group and wakes up the task that applies its effects.
    fn change_classic<T>(
        &self,
        term: Term,
        name: &GroupName,
        change: impl FnOnce(&mut Rebalance, Duration) -> (T, Vec<Effect>),
    ) -> Result<T, BrokerError> {
        let now = self.now();
        let changed = self.with_lead(term, |state, lead| {
            lead.classic.change(state, name, now, |group| change(group, now))
        });
        self.classic_wake.notify_one();
        changed.ok_or(BrokerError::NoLeader)?.map_err(BrokerError::Classic)
    }

    /// Calls a function that only extends the session of a member of a classic group.
    fn extend_classic_session<T>(
        &self,
        term: Term,
        name: &GroupName,
        extend: impl FnOnce(&mut Rebalance, Duration) -> T,
    ) -> Result<T, BrokerError> {
        let now = self.now();
        let extended = self.with_lead(term, |state, lead| {
            lead.classic.extend_session(state, name, now, |group| extend(group, now))
        });
        extended.ok_or(BrokerError::NoLeader)?.map_err(BrokerError::Classic)
    }

    /// Starts a call that adds this many bytes to a group, and waits for its answer.
    async fn call_classic(
        &self,
        term: Term,
        name: &GroupName,
        bytes: usize,
        start: impl FnOnce(&mut Rebalance, Duration, u64) -> Vec<Effect>,
    ) -> Result<Answer, BrokerError> {
        self.require(FeatureLevel::ONE)?;
        let registered = self.with_lead(term, |_, lead| lead.classic.register(bytes));
        let (call, answer) = registered.ok_or(BrokerError::NoLeader)??;
        let started = self.change_classic(term, name, |group, now| ((), start(group, now, call)));
        if let Err(error) = started {
            self.with_lead(term, |_, lead| lead.classic.calls.remove(&call));
            return Err(error);
        }
        tokio::select! {
            biased;
            // The call is dropped without an answer when this node stops coordinating the group.
            answer = answer => answer.map_err(|_| BrokerError::NoLeader),
            () = self.until_majority_lost() => Err(BrokerError::NoLeader),
        }
    }
}

/// Replicates generations and ends sessions until this node no longer coordinates the shard.
pub(super) async fn run(shard: &Shard, term: Term) {
    let mut pending = FuturesUnordered::new();
    loop {
        while pending.len() < limits::GROUP_PROPOSALS_MAX {
            let next = shard.with_lead(term, |_, lead| lead.classic.stores.pop_front());
            let Some((group, store, action)) = next.flatten() else { break };
            let change = Change::Group { group: group.clone(), action };
            let submitted = shard.submit(term, change).await;
            pending.push(async move {
                let outcome = match submitted {
                    Ok(submitted) => submitted.outcome().await,
                    Err(error) => Err(error),
                };
                (group, store, outcome)
            });
        }
        let now = shard.now();
        let due = shard.with_lead(term, |_, lead| lead.classic.next_run(now));
        let Some(due) = due else { return };
        let wait = due.unwrap_or(Duration::MAX).saturating_sub(now);
        tokio::select! {
            biased;
            Some((group, store, outcome)) = pending.next() => {
                // After a change of the coordinator, the members join again.
                if let Err(error) = &outcome && error.kind() != ErrorKind::Retry {
                    tracing::warn!(%group, %error, "could not replicate a generation of a group");
                }
                let is_stored = outcome.is_ok();
                let told = shard.change_classic(term, &group, |group, now| {
                    ((), group.stored(now, store, is_stored))
                });
                // The group may have members of another protocol by now, and then needs no answer.
                if matches!(told, Err(BrokerError::NoLeader)) {
                    return;
                }
            }
            () = shard.classic_wake.notified() => {}
            () = tokio::time::sleep(wait.min(limits::GROUP_RETIRE_INTERVAL)) => {
                let now = shard.now();
                if shard.with_lead(term, |state, lead| lead.classic.settle(state, now)).is_none() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_group::Command;
    use duramen_group::classic::{GenerationMember, JoinCall, Protocol};
    use duramen_types::Timestamp;

    use super::*;

    fn join(number: usize) -> JoinCall {
        let member = MemberId::new(&format!("member-{number}")).unwrap();
        JoinCall {
            call: 0,
            member: None,
            new_id: member,
            instance: None,
            client: "".into(),
            host: "".into(),
            session: Duration::from_secs(10),
            rebalance: Duration::from_secs(10),
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: vec![0; 1 << 20].into(),
                topics: BTreeSet::new(),
            }],
            keeps: BTreeSet::new(),
            confirms_id: false,
            can_skip_assignment: false,
        }
    }

    #[test]
    fn members_of_classic_groups_use_bounded_memory() {
        let (state, timing) = (State::default(), Timing { initial_delay: Duration::ZERO });
        let mut groups = ClassicGroups::adopt(&state, timing, Duration::ZERO);
        let mut joined = 0;
        loop {
            let (join, name) = (join(joined), GroupName::new(&format!("group-{joined}")).unwrap());
            let Ok((call, _answer)) = groups.register(join.bytes()) else { break };
            let join = JoinCall { call, ..join };
            let start = |group: &mut Rebalance| ((), group.join(Duration::ZERO, join));
            groups.change(&state, &name, Duration::ZERO, start).unwrap();
            joined += 1;
        }
        assert_eq!(joined, limits::CLASSIC_BYTES_MAX / (1 << 20) - 1);
        groups.settle(&state, Duration::from_secs(60));
        assert!(groups.bytes < 1 << 20, "{} bytes without members", groups.bytes);
    }

    /// Returns a state with one member, whose session lasts ten seconds.
    fn one_member() -> (State, GroupName, MemberId) {
        let (name, member) = (GroupName::new("group").unwrap(), MemberId::new("member").unwrap());
        let stored = GenerationMember { session_ms: 10_000, ..GenerationMember::default() };
        let members = BTreeMap::from([(member.clone(), stored)]);
        let generation = Generation { number: 1, members, ..Generation::default() };
        let action = Action::SetGeneration(Arc::new(generation));
        let change = Change::Group { group: name.clone(), action };
        let mut state = State::default();
        state.apply(&Command { at: Timestamp::EPOCH, change });
        (state, name, member)
    }

    #[test]
    fn classic_members_are_not_removed_directly_after_a_pause() {
        let (state, name, _) = one_member();
        let (mut now, timing) = (Duration::from_secs(60), Timing { initial_delay: Duration::ZERO });
        let mut groups = ClassicGroups::adopt(&state, timing, Duration::ZERO);
        groups.next_run(Duration::ZERO);
        // A waiting request of another client settles the group before the timer does.
        groups.change(&state, &name, now, |group| ((), group.settle(now))).unwrap();
        while groups.find(&name).unwrap().members().count() == 1 {
            now = groups.next_run(now).unwrap();
            groups.settle(&state, now);
        }
        assert_eq!(now, Duration::from_secs(60) + limits::COORDINATOR_PAUSE_GRACE);
    }

    #[test]
    fn heartbeat_visits_only_its_own_member() {
        let (state, name, member) = one_member();
        let (at, timing) = (Duration::from_secs, Timing { initial_delay: Duration::ZERO });
        let mut groups = ClassicGroups::adopt(&state, timing, at(0));
        // A visit of all members would correct this size, and find a later due time.
        groups.groups.get_mut(&name).unwrap().bytes += 1;
        groups.bytes += 1;
        let (bytes, queue) = (groups.bytes, BTreeSet::from([(at(10), name.clone())]));
        let heartbeat = |group: &mut Rebalance| group.heartbeat(at(5), (&member, None), 1);
        groups.extend_session(&state, &name, at(5), heartbeat).unwrap().unwrap();
        assert_eq!((groups.bytes, &groups.queue), (bytes, &queue));

        groups.settle(&state, at(10));
        assert_eq!(groups.queue, BTreeSet::from([(at(15), name.clone())]));
        assert_eq!(groups.find(&name).unwrap().members().count(), 1);
        groups.settle(&state, at(15));
        assert_eq!(groups.find(&name).unwrap().members().count(), 0);
    }
}
