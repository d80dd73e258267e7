//! The coordinator's record of heartbeats. It is not replicated.
//!
//! Times are from the coordinator's monotonic clock. Nothing here removes a member directly: a
//! timeout creates a [`Proposal`], which is checked again when it is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::command::{Action, ExpiryCause};
use crate::epoch::MemberEpoch;
use crate::group::{Excess, Group};
use crate::member::Member;
use crate::name::{GroupName, MemberId};
use crate::outcome::{Effect, Refusal};
use crate::state::State;

/// If a proposal has not been applied or rejected after this time, it is repeated.
const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// An action that the coordinator should propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The group.
    pub group: GroupName,
    /// The action.
    pub action: Action,
}

/// The sessions of all members of a shard.
///
/// The size is limited by the state: there is one session per member and one entry per group.
#[derive(Debug, Default)]
pub struct Sessions {
    sessions: BTreeMap<(GroupName, MemberId), Session>,
    /// When to check each session: when it expires or earlier.
    queue: BTreeSet<(Duration, GroupName, MemberId)>,
    fenced: BTreeMap<GroupName, (MemberId, Duration)>,
    /// The groups whose last planned resolution was incomplete.
    excess: BTreeMap<GroupName, Excess>,
}

#[derive(Clone, Copy, Debug)]
struct Session {
    heard: Duration,
    length: Duration,
    /// The epoch of the oldest unreleased revocation, and its deadline.
    revocation: Option<(MemberEpoch, Duration)>,
    /// The time of its entry in the queue.
    queued: Duration,
    /// The member epoch for which a removal was proposed. A newer epoch invalidates the proposal.
    expiring: Option<MemberEpoch>,
}

impl Session {
    fn end(&self) -> Duration {
        self.heard.saturating_add(self.length)
    }

    fn due(&self) -> Duration {
        self.revocation.map_or(self.end(), |(_, until)| until.min(self.end()))
    }
}

impl Sessions {
    /// Creates the sessions of a new coordinator. It does not know the last heartbeats, so every
    /// member gets a full session timeout and a full revocation timeout from `now` on.
    #[must_use]
    pub fn adopt(state: &State, now: Duration) -> Self {
        let mut sessions = Self::default();
        // Members of classic groups have their sessions in `classic::Rebalance`.
        for (name, group) in state.groups().filter(|(_, group)| group.generation().is_none()) {
            for (id, member) in group.members() {
                sessions.open(name, id, member, now);
                sessions.time_revocation(name, group, id, now);
            }
        }
        sessions
    }

    /// Like [`adopt`](Self::adopt), for a coordinator that has missed effects. Its proposed removals
    /// can still be applied, so those members get no new session.
    #[must_use]
    pub fn restarted(&self, state: &State, now: Duration) -> Self {
        let mut next = Self::adopt(state, now);
        for ((name, id), session) in &self.sessions {
            let member = state.group(name).and_then(|group| group.member(id));
            if member.is_some_and(|member| session.expiring == Some(member.epoch)) {
                next.close(name, id);
                next.insert(name, id, *session);
            }
        }
        next
    }

    /// Handles a heartbeat. Returns the member's current epoch. If the member has a different one,
    /// it must receive its assignment.
    ///
    /// # Errors
    /// The same as [`Group::check_member`]: the sender is not a member.
    pub fn heartbeat(
        &mut self,
        state: &State,
        at: (&GroupName, &MemberId),
        epoch: MemberEpoch,
        now: Duration,
    ) -> Result<MemberEpoch, Refusal> {
        let group = state.group(at.0).ok_or(Refusal::UnknownGroup)?;
        match group.check_member(at.1, epoch) {
            Err(refusal) => {
                self.fenced.insert(at.0.clone(), (at.1.clone(), now));
                Err(refusal)
            }
            Ok(member) => {
                let key = (at.0.clone(), at.1.clone());
                match self.sessions.get_mut(&key) {
                    // Keep the earlier entry in the queue. It is corrected when it is due.
                    Some(session) => session.heard = now.max(session.heard),
                    None => self.open(at.0, at.1, member, now),
                }
                Ok(member.epoch)
            }
        }
    }

    /// Handles a heartbeat of a member that treats the response as a lease. Returns the member's
    /// current epoch, and the part of a full session on which the member must not rely.
    ///
    /// The lease ends at the member's revocation deadline. A proposed removal cannot be withdrawn,
    /// so neither the lease nor the session is extended after it.
    ///
    /// # Errors
    /// The same as [`heartbeat`](Self::heartbeat).
    pub fn renew_lease(
        &mut self,
        state: &State,
        at: (&GroupName, &MemberId),
        epoch: MemberEpoch,
        now: Duration,
    ) -> Result<(MemberEpoch, Duration), Refusal> {
        let key = (at.0.clone(), at.1.clone());
        if let Some(session) = self.sessions.get(&key)
            && let Some(expiring) = session.expiring
            && let Some(group) = state.group(at.0)
            && group.check_member(at.1, epoch).is_ok_and(|member| member.epoch == expiring)
        {
            return Ok((expiring, session.length));
        }
        let epoch = self.heartbeat(state, at, epoch, now)?;
        let withheld = |session: &Session| session.end().saturating_sub(session.due());
        Ok((epoch, self.sessions.get(&key).map_or(Duration::ZERO, withheld)))
    }

    /// Handles the effects of a command. `state` must include the command.
    pub fn observe(&mut self, state: &State, effects: &[Effect], now: Duration) {
        let mut moved = BTreeSet::new();
        for effect in effects {
            match effect {
                Effect::MemberJoined { group, member } => {
                    if let Some(found) = state.group(group).and_then(|g| g.member(member)) {
                        self.close(group, member);
                        self.open(group, member, found, now);
                        moved.insert((group, member));
                    }
                }
                Effect::MemberRemoved { group, member, .. } => {
                    if state.group(group).is_none_or(|g| g.member(member).is_none()) {
                        self.close(group, member);
                    }
                }
                Effect::AssignmentChanged { group, member } => {
                    moved.insert((group, member));
                }
                Effect::GroupRemoved { group } => {
                    self.fenced.remove(group);
                    self.excess.remove(group);
                }
                Effect::ResolutionDue { .. } | Effect::TargetDue { .. } => {}
            }
        }
        for (name, member) in moved {
            if let Some(group) = state.group(name) {
                self.time_revocation(name, group, member, now);
            }
        }
    }

    /// Returns proposals for members whose timeout has expired, at most `most`.
    pub fn due(&mut self, state: &State, now: Duration, most: usize) -> Vec<Proposal> {
        let mut due = Vec::new();
        while due.len() < most {
            let Some(first) = self.queue.first().filter(|first| first.0 <= now).cloned() else {
                break;
            };
            self.queue.remove(&first);
            let key = (first.1, first.2);
            let Some(session) = self.sessions.get_mut(&key) else { continue };
            let Some(member) = state.group(&key.0).and_then(|group| group.member(&key.1)) else {
                self.sessions.remove(&key);
                continue;
            };
            let ended = session.due() <= now;
            if ended {
                session.expiring = Some(member.epoch);
                let cause = if session.end() <= now {
                    ExpiryCause::Session
                } else {
                    ExpiryCause::Revocation
                };
                let action = Action::Expire { member: key.1.clone(), epoch: member.epoch, cause };
                due.push(Proposal { group: key.0.clone(), action });
            }
            session.queued = if ended { now.saturating_add(PROPOSE_AGAIN) } else { session.due() };
            self.queue.insert((session.queued, key.0, key.1));
        }
        due
    }

    /// When to call `due` again. There may be nothing due at that time.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        self.queue.first().map(|first| first.0)
    }

    /// Returns the time of a member's last heartbeat and the end of its session.
    #[must_use]
    pub fn session(&self, group: &GroupName, member: &MemberId) -> Option<(Duration, Duration)> {
        let session = self.sessions.get(&(group.clone(), member.clone()))?;
        Some((session.heard, session.end()))
    }

    /// Returns the deadline for releasing revoked partitions, or `None` if there are none.
    #[must_use]
    pub fn revocation_end(&self, group: &GroupName, member: &MemberId) -> Option<Duration> {
        let session = self.sessions.get(&(group.clone(), member.clone()))?;
        session.revocation.map(|(_, until)| until)
    }

    /// Returns the last consumer that was told that it is not a member, and when.
    #[must_use]
    pub fn last_fenced(&self, group: &GroupName) -> Option<(&MemberId, Duration)> {
        self.fenced.get(group).map(|(member, when)| (member, *when))
    }

    /// Records the members whose subscriptions exceed a limit.
    pub fn set_excess(&mut self, group: &GroupName, excess: Excess) {
        if excess.is_empty() {
            self.excess.remove(group);
        } else {
            self.excess.insert(group.clone(), excess);
        }
    }

    /// Returns the groups with subscriptions that exceed a limit.
    #[must_use]
    pub fn excess(&self) -> &BTreeMap<GroupName, Excess> {
        &self.excess
    }

    /// Copies the information about one group, for reading it without a lock.
    #[must_use]
    pub fn view(&self, state: &State, name: &GroupName) -> Self {
        let first = state.group(name).and_then(|group| group.members().next());
        let following =
            first.into_iter().flat_map(|(id, _)| self.sessions.range((name.clone(), id.clone())..));
        let sessions = following.take_while(|((group, _), _)| group == name);
        Self {
            sessions: sessions.map(|(key, session)| (key.clone(), *session)).collect(),
            queue: BTreeSet::new(),
            fenced: BTreeMap::from_iter(self.fenced.get(name).map(|it| (name.clone(), it.clone()))),
            excess: BTreeMap::from_iter(self.excess.get(name).map(|it| (name.clone(), it.clone()))),
        }
    }

    fn open(&mut self, group: &GroupName, id: &MemberId, member: &Member, now: Duration) {
        let length = Duration::from_millis(u64::from(member.session_ms));
        let queued = now.saturating_add(length);
        let session = Session { heard: now, length, revocation: None, queued, expiring: None };
        self.insert(group, id, session);
    }

    fn insert(&mut self, group: &GroupName, id: &MemberId, session: Session) {
        self.queue.insert((session.queued, group.clone(), id.clone()));
        self.sessions.insert((group.clone(), id.clone()), session);
    }

    fn close(&mut self, group: &GroupName, id: &MemberId) {
        let key = (group.clone(), id.clone());
        if let Some(session) = self.sessions.remove(&key) {
            self.queue.remove(&(session.queued, key.0, key.1));
        }
    }

    /// Starts, resumes or cancels a member's revocation timer. The timer restarts when the
    /// oldest revoked partition is released.
    fn time_revocation(&mut self, name: &GroupName, group: &Group, id: &MemberId, now: Duration) {
        let key = (name.clone(), id.clone());
        let (Some(session), Some(member)) = (self.sessions.get_mut(&key), group.member(id)) else {
            return;
        };
        let revoked = group.holdings.revocations(id).map(|(_, epoch)| epoch).min();
        if session.revocation.map(|(epoch, _)| epoch) != revoked {
            let length = Duration::from_millis(u64::from(member.revocation_ms));
            session.revocation = revoked.map(|epoch| (epoch, now.saturating_add(length)));
            let due = session.due();
            if due < session.queued {
                self.queue.remove(&(session.queued, key.0.clone(), key.1.clone()));
                session.queued = due;
                self.queue.insert((due, key.0, key.1));
            }
        }
    }
}

#[cfg(test)]
mod tests;
