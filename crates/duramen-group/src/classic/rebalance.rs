//! The coordinator's view of one classic group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::answer::{Answer, ClassicError, Joined, JoinedMember, Synced};
use super::generation::{Blob, Generation, GenerationMember};
use super::member::{ClassicMember, MEMBER_BYTES};
use super::requests::SyncCall;
use super::stores::Stores;
use crate::name::{InstanceId, MemberId};

/// Generations have 31 bits, and the next one after the last is 1.
pub(super) const GENERATION_MAX: u32 = i32::MAX.unsigned_abs();

/// The phase of a classic group; see the diagram in the parent module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassicPhase {
    /// It has no members.
    Empty,
    /// Members join the next generation.
    Joining,
    /// The leader computes the assignment.
    Syncing,
    /// All members have their assignment.
    Stable,
}

/// Settings of the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long the first rebalance of an empty group waits for more members.
    pub initial_delay: Duration,
}

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Answer a call.
    Answer(u64, Answer),
    /// Replicate a generation, and then call [`Rebalance::stored`] with the number.
    Store(u64, Generation),
    /// Like `Store`, but the members of the generation leave the classic protocol.
    Move(u64, Generation),
}

/// The time in which members can join the next generation.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    /// The end of the window, unless it is extended.
    until: Duration,
    /// The latest possible end.
    latest: Duration,
    /// Whether the group was empty, so that the number of members is unknown.
    is_first: bool,
    /// Whether members have joined since the window began or was extended.
    has_grown: bool,
}

/// The coordinator's view of one classic group. The caller must apply all returned effects, and
/// call [`Self::settle`] at [`Self::next_due`].
#[derive(Clone, Debug)]
pub struct Rebalance {
    timing: Timing,
    pub(super) phase: ClassicPhase,
    pub(super) generation: u32,
    pub(super) protocol_type: Arc<str>,
    pub(super) protocol: Arc<str>,
    pub(super) leader: Option<MemberId>,
    pub(super) members: BTreeMap<MemberId, ClassicMember>,
    pub(super) instances: BTreeMap<InstanceId, MemberId>,
    /// Member ids that were issued but not yet used to join (KIP-394), with their expiry times.
    pub(super) invited: BTreeMap<MemberId, Duration>,
    window: Window,
    /// Whether the members leave the classic protocol when all have joined.
    pub(super) is_moving: bool,
    /// Members that have not requested their assignment by this time are removed.
    sync_until: Duration,
    /// Later deadlines remove no members; see [`Self::set_horizon`].
    horizon: Duration,
    stores: Stores,
    /// The store request with the assignments for which members are waiting.
    awaited_store: Option<u64>,
    /// Store requests with the calls to answer when they are done.
    pub(super) held_answers: Vec<(u64, u64, Answer)>,
    pub(super) effects: Vec<Effect>,
}

impl Rebalance {
    /// Continues with a stored generation, or with the default one for a new group. Resets the
    /// session timeout of every member.
    #[must_use]
    pub fn adopt(stored: &Generation, timing: Timing, now: Duration) -> Self {
        let member = |(id, found): (&MemberId, &_)| {
            (id.clone(), ClassicMember::adopt(found, &stored.protocol, now))
        };
        let members: BTreeMap<_, _> = stored.members.iter().map(member).collect();
        let instance = |(id, member): (&MemberId, &ClassicMember)| {
            member.instance.clone().map(|instance| (instance, id.clone()))
        };
        Self {
            timing,
            phase: if members.is_empty() { ClassicPhase::Empty } else { ClassicPhase::Stable },
            generation: stored.number,
            protocol_type: Arc::clone(&stored.protocol_type),
            protocol: Arc::clone(&stored.protocol),
            leader: stored.leader.clone(),
            instances: members.iter().filter_map(instance).collect(),
            members,
            invited: BTreeMap::new(),
            window: Window::default(),
            is_moving: false,
            sync_until: Duration::MAX,
            horizon: Duration::MAX,
            stores: Stores::after(stored.number),
            awaited_store: None,
            held_answers: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Returns the phase.
    #[must_use]
    pub const fn phase(&self) -> ClassicPhase {
        self.phase
    }

    /// Returns the kind of group, such as `consumer`; empty if it never had members.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns the chosen assignor; empty if there is none.
    #[must_use]
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// Returns the members.
    pub fn members(&self) -> impl Iterator<Item = (&MemberId, &ClassicMember)> {
        self.members.iter()
    }

    /// Approximate memory of the group in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let members: usize = self.members.values().map(ClassicMember::bytes).sum();
        MEMBER_BYTES * (1 + self.invited.len()) + members
    }

    /// Returns the members in their stored form.
    #[must_use]
    pub fn describe_members(&self) -> BTreeMap<MemberId, GenerationMember> {
        let members = self.members.iter();
        members.map(|(id, member)| (id.clone(), member.store(&self.protocol))).collect()
    }

    /// Whether the group has no state except for the stored generation.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.phase == ClassicPhase::Empty && self.invited.is_empty() && self.stores.are_done()
    }

    /// Returns the next time at which [`Self::settle`] must be called.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        let sessions = self.members.values().filter(|member| !member.is_waiting());
        let window = (self.phase == ClassicPhase::Joining).then_some(self.window.until);
        let awaits_sync = self.members.values().any(|it| !it.has_synced && !it.is_waiting());
        let sync = (self.phase == ClassicPhase::Syncing && awaits_sync).then_some(self.sync_until);
        let due = sessions.map(|member| member.expires).chain(self.invited.values().copied());
        due.chain(window).chain(sync).min()
    }

    /// Handles a request for an assignment.
    #[must_use]
    pub fn sync(&mut self, now: Duration, sync: SyncCall) -> Vec<Effect> {
        let call = sync.call;
        if let Err(error) = self.try_sync(now, sync) {
            self.answer(call, Answer::Sync(Err(error)));
        }
        self.settle(now)
    }

    fn try_sync(&mut self, now: Duration, mut sync: SyncCall) -> Result<(), ClassicError> {
        self.check(&sync.member, sync.instance.as_ref(), sync.generation)?;
        let fits = |given: &Option<Arc<str>>, ours: &Arc<str>| given.iter().all(|it| it == ours);
        if !fits(&sync.protocol_type, &self.protocol_type) || !fits(&sync.protocol, &self.protocol)
        {
            return Err(ClassicError::InconsistentProtocol);
        }
        match self.phase {
            ClassicPhase::Empty => return Err(ClassicError::UnknownMember),
            ClassicPhase::Joining => return Err(ClassicError::Rebalancing),
            ClassicPhase::Syncing | ClassicPhase::Stable => {}
        }
        let member = self.members.get_mut(&sync.member).ok_or(ClassicError::UnknownMember)?;
        member.touch(now);
        member.has_synced = true;
        let before = member.syncing.replace(sync.call);
        if let Some(before) = before {
            self.answer(before, Answer::Sync(Err(ClassicError::Rebalancing)));
        }
        if self.phase == ClassicPhase::Stable {
            self.answer_syncs(now);
        } else if self.leader.as_ref() == Some(&sync.member) && self.awaited_store.is_none() {
            for (id, member) in &mut self.members {
                let assigned = sync.assignments.remove(id).unwrap_or_default();
                (member.assignment, member.partitions) = (assigned.assignment, assigned.partitions);
            }
            self.awaited_store = Some(self.store());
        }
        Ok(())
    }

    /// Handles the end of an attempt to replicate a generation.
    #[must_use]
    pub fn stored(&mut self, now: Duration, store: u64, is_stored: bool) -> Vec<Effect> {
        self.stores.finish(store, is_stored);
        let held = std::mem::take(&mut self.held_answers);
        for (awaited, call, answer) in held {
            match awaited == store {
                true if is_stored => self.answer(call, answer),
                true => self.answer(call, Answer::Join(Err(ClassicError::NotStored))),
                false => self.held_answers.push((awaited, call, answer)),
            }
        }
        if self.awaited_store == Some(store) {
            self.awaited_store = None;
            if is_stored {
                self.phase = ClassicPhase::Stable;
                self.answer_syncs(now);
            } else {
                self.cancel_syncs(now, &ClassicError::NotStored);
                self.prepare(now);
            }
        }
        self.settle(now)
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// [`ClassicError`]: the member has to join again.
    pub fn heartbeat(
        &mut self,
        now: Duration,
        (member, instance): (&MemberId, Option<&InstanceId>),
        generation: i32,
    ) -> Result<(), ClassicError> {
        self.check(member, instance, generation)?;
        self.touch(now, member);
        match self.phase {
            ClassicPhase::Empty => Err(ClassicError::UnknownMember),
            ClassicPhase::Joining => Err(ClassicError::Rebalancing),
            ClassicPhase::Syncing | ClassicPhase::Stable => Ok(()),
        }
    }

    /// Checks whether a client may commit offsets. Returns the stored generation that the commit
    /// must name, or `None` if the group has no members.
    ///
    /// # Errors
    /// [`ClassicError`]: the client is not a member, or has to join again.
    pub fn check_commit(
        &mut self,
        now: Duration,
        (member, instance): (Option<&MemberId>, Option<&InstanceId>),
        generation: i32,
    ) -> Result<Option<u32>, ClassicError> {
        if generation < 0 && self.members.is_empty() {
            return Ok(None);
        }
        let member = member.ok_or(ClassicError::UnknownMember)?;
        self.check(member, instance, generation)?;
        self.touch(now, member);
        match self.phase {
            ClassicPhase::Syncing => Err(ClassicError::Rebalancing),
            // The current generation may have ended before it was stored.
            ClassicPhase::Joining => {
                self.stores.generation().map(Some).ok_or(ClassicError::Rebalancing)
            }
            ClassicPhase::Empty | ClassicPhase::Stable => Ok(Some(self.generation)),
        }
    }

    fn touch(&mut self, now: Duration, member: &MemberId) {
        if let Some(member) = self.members.get_mut(member) {
            member.touch(now);
        }
    }

    /// Checks the sender of a request and its generation.
    fn check(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
        generation: i32,
    ) -> Result<(), ClassicError> {
        self.check_instance(member, instance)?;
        if !self.members.contains_key(member) {
            return Err(ClassicError::UnknownMember);
        }
        if i64::from(generation) != i64::from(self.generation) {
            return Err(ClassicError::IllegalGeneration);
        }
        Ok(())
    }

    pub(super) fn check_instance(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(), ClassicError> {
        match instance.map(|instance| self.instances.get(instance)) {
            None => Ok(()),
            Some(None) => Err(ClassicError::UnknownMember),
            Some(Some(known)) if known != member => Err(ClassicError::Fenced),
            Some(Some(_)) => Ok(()),
        }
    }

    /// Suspends the members' deadlines after this time, because their requests may be unread.
    pub const fn set_horizon(&mut self, horizon: Duration) {
        self.horizon = horizon;
    }

    /// Removes expired members, and completes the join phase if it is over.
    #[must_use]
    pub fn settle(&mut self, now: Duration) -> Vec<Effect> {
        let horizon = now.min(self.horizon);
        self.invited.retain(|_, expires| *expires > horizon);
        let is_late = self.phase == ClassicPhase::Syncing && horizon >= self.sync_until;
        let gone = |member: &ClassicMember| {
            !member.is_waiting() && (member.expires <= horizon || (is_late && !member.has_synced))
        };
        let silent = self.members.iter().filter(|(_, member)| gone(member));
        for id in silent.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.remove(now, &id);
        }
        if self.phase == ClassicPhase::Joining && self.is_window_over(now) {
            self.complete(now);
        }
        std::mem::take(&mut self.effects)
    }

    /// Returns the longest rebalance timeout of the members.
    fn patience(&self) -> Duration {
        self.members.values().map(|member| member.rebalance).max().unwrap_or_default()
    }

    /// Starts a rebalance.
    pub(super) fn prepare(&mut self, now: Duration) {
        if self.phase == ClassicPhase::Syncing {
            self.cancel_syncs(now, &ClassicError::Rebalancing);
        }
        let is_first = self.phase == ClassicPhase::Empty;
        let latest = now.saturating_add(self.patience());
        let first = now.saturating_add(self.timing.initial_delay).min(latest);
        let until = if is_first { first } else { latest };
        self.window = Window { until, latest, is_first, has_grown: false };
        self.phase = ClassicPhase::Joining;
        self.awaited_store = None;
    }

    /// Records that a member was added.
    pub(super) const fn grow(&mut self) {
        self.window.has_grown = true;
    }

    fn is_window_over(&mut self, now: Duration) -> bool {
        if self.members.is_empty() {
            return true;
        }
        if !self.window.is_first {
            let have_joined = self.members.values().all(|member| member.joining.is_some());
            return now.min(self.horizon) >= self.window.until
                || (have_joined && self.invited.is_empty());
        }
        if now < self.window.until {
            return false;
        }
        if !self.window.has_grown || self.window.until >= self.window.latest {
            return true;
        }
        let until = now.saturating_add(self.timing.initial_delay).min(self.window.latest);
        self.window = Window { until, has_grown: false, ..self.window };
        until <= now
    }

    /// Begins the next generation with the members that have joined.
    fn complete(&mut self, now: Duration) {
        if std::mem::take(&mut self.is_moving) {
            return self.finish_move();
        }
        let is_absent = |member: &ClassicMember| member.joining.is_none();
        let late = self.members.iter().filter(|(_, it)| is_absent(it) && it.instance.is_none());
        for id in late.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.forget(&id);
        }
        let leads = |id: &MemberId| self.members.get(id).is_some_and(|member| !is_absent(member));
        if !self.leader.as_ref().is_some_and(leads) {
            let joined = self.members.iter().find(|(_, member)| !is_absent(member));
            self.leader = joined.map(|(id, _)| id.clone());
        }
        if self.leader.is_none() && !self.members.is_empty() {
            // Only static members that have not joined are left. They stay until their sessions
            // expire.
            self.window.until = now.saturating_add(self.patience());
            self.window.is_first = false;
            return;
        }
        self.generation = self.generation % GENERATION_MAX + 1;
        self.protocol = self.choose_protocol();
        if self.members.is_empty() {
            self.phase = ClassicPhase::Empty;
            self.store();
            return;
        }
        self.phase = ClassicPhase::Syncing;
        self.sync_until = now.saturating_add(self.patience());
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let answer = self.joined(&id, false);
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.has_synced = false;
            if let Some(call) = member.joining.take() {
                member.touch(now);
                self.answer(call, Answer::Join(Ok(answer)));
            }
        }
    }

    /// Returns a member's response for the current generation. The leader's response contains all
    /// members.
    pub(super) fn joined(&self, id: &MemberId, skips_assignment: bool) -> Joined {
        let member = |(id, member): (&MemberId, &ClassicMember)| JoinedMember {
            id: id.clone(),
            instance: member.instance.clone(),
            metadata: match member.protocol(&self.protocol) {
                Some(chosen) => Arc::clone(&chosen.metadata),
                None => Blob::default(),
            },
        };
        let is_leader = self.leader.as_ref() == Some(id);
        Joined {
            generation: self.generation,
            protocol_type: Arc::clone(&self.protocol_type),
            protocol: Arc::clone(&self.protocol),
            leader: self.leader.clone(),
            member: id.clone(),
            members: if is_leader { self.members.iter().map(member).collect() } else { vec![] },
            skips_assignment,
        }
    }

    /// Asks the caller to replicate the current generation. Returns the number of the request.
    pub(super) fn store(&mut self) -> u64 {
        let (store, generation) = self.next_store();
        self.effects.push(Effect::Store(store, generation));
        store
    }

    /// Returns the number and the contents of a new store request.
    pub(super) fn next_store(&mut self) -> (u64, Generation) {
        let generation = Generation {
            number: self.generation,
            protocol_type: Arc::clone(&self.protocol_type),
            protocol: Arc::clone(&self.protocol),
            leader: self.leader.clone(),
            members: self.describe_members(),
        };
        (self.stores.begin(self.generation), generation)
    }

    fn answer_syncs(&mut self, now: Duration) {
        let (kind, protocol) = (Arc::clone(&self.protocol_type), Arc::clone(&self.protocol));
        for member in self.members.values_mut() {
            let Some(call) = member.syncing.take() else { continue };
            member.touch(now);
            let synced = Synced {
                protocol_type: Arc::clone(&kind),
                protocol: Arc::clone(&protocol),
                assignment: Arc::clone(&member.assignment),
                partitions: None,
            };
            self.effects.push(Effect::Answer(call, Answer::Sync(Ok(synced))));
        }
    }

    pub(super) fn answer(&mut self, call: u64, answer: Answer) {
        self.effects.push(Effect::Answer(call, answer));
    }
}
