//! Grants, renews and ends the locks of sessions.
//!
//! A lock is in the ledger before its worker hears of it. Only its end is in the leader's memory, and
//! a new leader restarts it, so it never ends earlier than its worker was told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};

use super::free::other_home;
use super::messages::Messages;
use crate::error::QueueError;
use crate::format::{LedgerChange, Lock, Message, Session, State};
use crate::ledger::Ledger;
use crate::limits;
use crate::policy::key_hash;
use crate::round::{Phase, Round};
use crate::session_call::{Granted, SessionLock};

/// The lease of a session's message, which the end of the lock cuts short.
pub(super) const WITH_THE_LOCK: Duration = Duration::from_millis(u32::MAX as u64);

pub(super) fn lasts_with_the_lock(message: &Message) -> bool {
    message.state == State::Leased { lease_ms: u32::MAX }
}

/// When each lock ends, on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Locks {
    ends: BTreeMap<NonZeroU64, Duration>,
    by_end: BTreeSet<(Duration, NonZeroU64)>,
    by_token: BTreeMap<u64, NonZeroU64>,
    /// The tokens of the last locks that have ended.
    ended: VecDeque<u64>,
}

impl Locks {
    pub(super) fn of(ledger: &Ledger, now: Duration) -> Self {
        let mut locks = Self::default();
        if is_planted(Planted::ForgetSessionLocks) {
            return locks;
        }
        for (key, session) in &ledger.sessions.all {
            session.lock.iter().for_each(|lock| locks.start(*key, *lock, now));
        }
        locks
    }

    fn start(&mut self, key: NonZeroU64, lock: Lock, now: Duration) {
        self.remove(key, lock);
        let end = now + Duration::from_millis(lock.lease_ms.into());
        self.ends.insert(key, end);
        self.by_end.insert((end, key));
        self.by_token.insert(lock.token, key);
    }

    fn remove(&mut self, key: NonZeroU64, lock: Lock) {
        if let Some(end) = self.ends.remove(&key) {
            self.by_end.remove(&(end, key));
        }
        self.by_token.remove(&lock.token);
    }

    /// Returns another token instead of a used one, so that a late call revives no former holder.
    pub(super) fn unused(&self, mut token: u64) -> u64 {
        while self.ended.contains(&token) {
            token = token.wrapping_add(1);
        }
        token
    }

    pub(super) fn contains(&self, key: NonZeroU64) -> bool {
        self.ends.contains_key(&key)
    }

    pub(super) fn left(&self, key: NonZeroU64, now: Duration) -> Duration {
        self.ends.get(&key).map_or(Duration::ZERO, |end| end.saturating_sub(now))
    }

    pub(super) fn due(&self) -> Option<Duration> {
        self.by_end.first().map(|(end, _)| *end)
    }

    /// Returns the hashed key of a session, if the lock is valid.
    pub(super) fn held(
        &self,
        round: &Round<'_>,
        lock: &SessionLock,
    ) -> Result<NonZeroU64, QueueError> {
        let key = key_hash(&lock.name);
        let is_valid = (self.by_token.get(&lock.token) == Some(&key)
            || is_planted(Planted::AcceptOldSessionToken))
            && !self.left(key, round.now.monotonic).is_zero();
        is_valid.then_some(key).ok_or(QueueError::SessionLost)
    }

    /// Restarts the lock that an earlier attempt of a call has got.
    pub(super) fn lock_again(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        token: u64,
    ) -> Option<Granted> {
        self.start_lock(messages, round, messages.session(*self.by_token.get(&token)?))
    }

    /// Returns `None` if the session is locked, or a worker has one of its messages for a step.
    pub(super) fn lock(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        name: &[u8],
        token: u64,
        lease: Option<Duration>,
    ) -> Result<Option<Granted>, QueueError> {
        if let Some(home) = other_home(round, name) {
            return Err(QueueError::invalid("key", format!("has its session in partition {home}")));
        }
        let key = key_hash(name);
        if self.contains(key) || !messages.index.keys.leased(key).is_empty() {
            return Ok(None);
        }
        let is_full =
            round.open_messages + limits::SESSION_WEIGHT > limits::PARTITION_OPEN_MESSAGES_MAX;
        if self.ends.len() >= limits::LOCKED_SESSIONS_MAX
            || (is_full && !messages.ledger.sessions.all.contains_key(&key))
        {
            return Err(QueueError::TooManySessions);
        }
        let lease_ms =
            u32::try_from(lease.unwrap_or(messages.policy.lease).as_millis()).unwrap_or(u32::MAX);
        Ok(self.start_lock(
            messages,
            round,
            Session {
                name: name.to_vec(),
                lock: Some(Lock { token, lease_ms, written: 0 }),
                ..messages.session(key)
            },
        ))
    }

    /// A renewal is committed too, because a deposed leader must not extend a lock.
    pub(super) fn start_lock(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        session: Session,
    ) -> Option<Granted> {
        let (key, lock, name) = (key_hash(&session.name), session.lock?, session.name.clone());
        self.start(key, lock, round.now.monotonic);
        messages.write(round, LedgerChange::Session(key, Box::new(session)));
        Some(Granted {
            lock: SessionLock { name, token: lock.token },
            lease: Duration::from_millis(lock.lease_ms.into()),
            waited: Duration::ZERO,
        })
    }

    pub(super) fn expire(&mut self, messages: &mut Messages, round: &mut Round<'_>) {
        while round.has_budget(Phase::Prepare)
            && let Some(&(end, key)) = self.by_end.first()
            && end <= round.now.monotonic
        {
            self.unlock(messages, round, key, true);
        }
    }

    pub(super) fn unlock(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        key: NonZeroU64,
        is_expired: bool,
    ) {
        for (place, offset) in messages.index.keys.leased(key).into_iter().enumerate() {
            let Some(message) = messages.message(offset) else { continue };
            let message = Message { is_unanswered: true, ..message };
            // The worker may not have reached the later messages.
            if is_expired && place == 0 {
                messages.fail(round, offset, message, None);
            } else {
                messages.set(round, offset, Message { state: State::Ready, ..message });
            }
        }
        let mut session = messages.session(key);
        if let Some(lock) = session.lock.take() {
            self.remove(key, lock);
            self.ended.truncate(limits::ENDED_LOCKS - 1);
            self.ended.push_front(lock.token);
        }
        messages.write(round, LedgerChange::Session(key, Box::new(session)));
    }
}

impl Messages {
    /// Checks that a call expects the kind of queue that this is.
    pub(super) fn check_sessions(&self, expects_them: bool) -> Result<(), QueueError> {
        match (self.policy.has_sessions, expects_them) {
            (true, false) => Err(QueueError::invalid(
                "queue",
                "has sessions=on, so its workers must accept a session, or receive with the state",
            )),
            (false, true) => Err(QueueError::invalid("queue", "needs the setting sessions=on")),
            _ => Ok(()),
        }
    }

    pub(super) fn session(&self, key: NonZeroU64) -> Session {
        self.ledger.sessions.all.get(&key).cloned().unwrap_or_default()
    }
}
