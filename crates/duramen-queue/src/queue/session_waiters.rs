//! Answers the calls that wait for a session, or for its messages.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::Offset;

use super::keys::Role;
use super::locks::WITH_THE_LOCK;
use super::waiters::ROOM_INTERVAL;
use super::{CallError, Queue};
use crate::call::{DeliveryId, Reply, Take, Taken, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, DeadCause, LedgerChange, Message, State};
use crate::limits;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::session_call::{Accept, Granted, SessionLock, SessionReply};

#[derive(Debug)]
pub(super) struct SessionWaiter {
    pub(super) ticket: Ticket,
    wish: Wish,
    since: Duration,
    deadline: Duration,
}

#[derive(Debug)]
pub(super) enum Wish {
    Accept(Accept),
    /// Without a `Take`, the call only watches.
    Messages(SessionLock, Option<Take>),
}

impl Wish {
    fn unfulfilled(&self) -> Result<Reply, QueueError> {
        match self {
            Self::Accept(Accept { name: Some(_), .. }) => Err(QueueError::SessionLocked),
            Self::Accept(_) => Ok(Reply::Session(SessionReply::Granted(None))),
            Self::Messages(_, Some(_)) => Ok(Reply::Taken(Taken::default())),
            Self::Messages(_, None) => Ok(Reply::Available(false)),
        }
    }

    const fn token(&self) -> u64 {
        match self {
            Self::Accept(Accept { token, .. }) | Self::Messages(SessionLock { token, .. }, _) => {
                *token
            }
        }
    }
}

impl Queue {
    /// Ends an earlier call of the same worker, whose reply nobody would read.
    pub(super) fn add_session_waiter(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        wait: Duration,
        wish: Wish,
    ) {
        let earlier = self.session_waiters.extract_if(.., |it| it.wish.token() == wish.token());
        round.draft.replies.extend(earlier.map(|it| (it.ticket, it.wish.unfulfilled())));
        let since = round.now.monotonic;
        self.session_waiters.push(SessionWaiter {
            ticket,
            wish,
            since,
            deadline: since.saturating_add(wait),
        });
    }

    /// Takes back the deliveries that have not reached the holder of their session.
    pub(super) fn release_lost(
        &mut self,
        round: &mut Round<'_>,
        key: NonZeroU64,
        open: &BTreeSet<DeliveryId>,
    ) {
        let resets = self.ledger.origin.resets;
        for offset in self.index.keys.leased(key) {
            if let Some(message) = self.message(offset)
                && !open.contains(&DeliveryId { resets, offset, number: message.deliveries })
                && self.ledger.deferred.get(offset).is_none()
            {
                self.set(
                    round,
                    offset,
                    Message { state: State::Ready, is_unanswered: true, ..message },
                );
            }
        }
    }

    pub(super) fn serve_sessions(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        let Err(needs_session) = self.check_sessions(false) else { return Ok(()) };
        round
            .draft
            .replies
            .extend(self.waiters.drain(..).map(|it| (it.ticket, Err(needs_session.clone()))));
        if self.session_waiters.is_empty() {
            return Ok(());
        }
        self.promote_due(round);
        self.find_keys(round)?;
        self.examine(round, |queue, _| {
            queue.index.ready.len() + queue.index.keys.blocked < limits::SURVEYED_MESSAGES
        })?;
        self.fulfill_wishes(round)?;
        if !self.session_waiters.is_empty() && self.has_backlog(round) {
            self.examine(round, |_, _| true)?;
            self.fulfill_wishes(round)?;
        }
        let grace = if round.has_budget(Phase::Prepare) && !self.grants_tier_grace(round) {
            Duration::ZERO
        } else {
            limits::EXAMINE_GRACE
        };
        let now = round.now.monotonic;
        let late =
            self.session_waiters.extract_if(.., |it| now >= it.deadline.saturating_add(grace));
        round.draft.replies.extend(late.map(|it| (it.ticket, it.wish.unfulfilled())));
        Ok(())
    }

    /// Reads the keys of the messages from before the queue had sessions. One without a key dies.
    pub(super) fn find_keys(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        while round.has_budget(Phase::Deliver)
            && let Some(offset) = self.index.keyless.first()
            && let Some(message) = self.message(offset)
            && self.load_or_wait(round, offset)
        {
            if let Found::Record(stored) = self.record(round, offset)?
                && let Some(key) = self.policy.key(&stored.record)
            {
                self.set(round, offset, Message { key: Some(key), ..message });
            } else {
                self.dead_letter(round, offset, message, DeadCause::Rejected);
                let error = format!(
                    "a session needs a key, which is missing or has more than {} bytes",
                    limits::SESSION_NAME_BYTES_MAX
                );
                round.attach(self.id, offset, Attachment::Error(error));
            }
        }
        Ok(())
    }

    fn fulfill_wishes(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        self.find_keys(round)?;
        let mut may_have_free = true;
        for waiter in std::mem::take(&mut self.session_waiters) {
            let waited = round.now.monotonic.saturating_sub(waiter.since);
            let reply = match &waiter.wish {
                // A message whose key is not read yet may be the first of any session.
                _ if !round.has_budget(Phase::Deliver) || !self.index.keyless.is_empty() => {
                    Ok(None)
                }
                Wish::Accept(accept) => self.accept(round, accept, &mut may_have_free).map(|it| {
                    Some(Reply::Session(SessionReply::Granted(Some(Granted { waited, ..it? }))))
                }),
                Wish::Messages(lock, take) => {
                    self.take_of_session(round, lock, take.as_ref(), waited)
                }
            };
            match reply {
                Ok(Some(reply)) => round.reply(waiter.ticket, reply),
                Ok(None) => self.session_waiters.push(waiter),
                Err(CallError::Rejected(error)) => {
                    round.draft.replies.push((waiter.ticket, Err(error)))
                }
                Err(CallError::Read(error)) => return Err(error),
            }
        }
        Ok(())
    }

    fn accept(
        &mut self,
        round: &mut Round<'_>,
        accept: &Accept,
        may_have_free: &mut bool,
    ) -> Result<Option<Granted>, CallError> {
        if let Some(granted) = self.lock_again(round, accept.token) {
            return Ok(Some(granted));
        }
        if let Some(name) = &accept.name {
            return Ok(self.lock(round, name, accept.token, accept.lease)?);
        }
        while *may_have_free
            && round.has_budget(Phase::Deliver)
            && let Some((offset, message)) = self.first_free()
            && self.load_or_wait(round, offset)
        {
            if let Some(stored) = self.deliverable(round, offset, message)? {
                // A queue that had an order before has hashed keys of any length.
                if self.policy.key(&stored.record).is_none() {
                    self.set(round, offset, Message { key: None, ..message });
                    self.find_keys(round)?;
                    continue;
                }
                return Ok(self.lock(
                    round,
                    &stored.record.key.unwrap_or_default(),
                    accept.token,
                    accept.lease,
                )?);
            }
        }
        *may_have_free = false;
        Ok(None)
    }

    fn first_free(&self) -> Option<(Offset, Message)> {
        let mut heads =
            self.index.ready.iter().filter_map(|(offset, _)| Some((offset, self.message(offset)?)));
        heads.find(|(_, it)| it.key.is_some_and(|key| !self.locks.contains(key)))
    }

    fn next_of_session(&self, key: NonZeroU64) -> Option<(Offset, Message)> {
        let next = self
            .index
            .keys
            .first_unleased(key)
            .filter(|it| it.role == Role::Ready && self.lease_room() > 0)?;
        Some((next.offset, self.message(next.offset)?))
    }

    fn take_of_session(
        &mut self,
        round: &mut Round<'_>,
        lock: &SessionLock,
        take: Option<&Take>,
        waited: Duration,
    ) -> Result<Option<Reply>, CallError> {
        let key = self.held(round, lock)?;
        if self.next_of_session(key).is_none() {
            return Ok(None);
        }
        let Some(take) = take else { return Ok(Some(Reply::Available(true))) };
        let worker = (!take.worker.is_empty()).then(|| Arc::<str>::from(take.worker.as_str()));
        // The worker's next call must be able to list all of them.
        let room = limits::CALL_MESSAGES_MAX.saturating_sub(self.index.keys.leased(key).len());
        let (mut deliveries, mut bytes) = (Vec::new(), 0);
        while deliveries.len() < take.messages_max.max(1).min(room)
            && round.has_budget(Phase::Deliver)
            && let Some((offset, message)) = self.next_of_session(key)
            && self.load_or_wait(round, offset)
        {
            let Some(stored) = self.deliverable(round, offset, message)? else { continue };
            bytes += stored.record.memory_bytes();
            if deliveries.is_empty() {
                self.write(round, LedgerChange::Worker(take.worker.clone()));
            } else if bytes > take.bytes_max.min(limits::REPLY_BYTES_MAX) {
                break;
            }
            deliveries.push(self.deliver(
                round,
                message,
                stored.record,
                WITH_THE_LOCK,
                worker.clone(),
            ));
        }
        let lease = self.locks.left(key, round.now.monotonic);
        Ok((!deliveries.is_empty()).then_some(Reply::Taken(Taken {
            deliveries,
            lease,
            waited,
            is_suspect: false,
        })))
    }

    /// Returns the time at which the sessions need the next round.
    pub(super) fn sessions_due(&self, round: &Round<'_>) -> Option<Duration> {
        let Some(deadline) = self.session_waiters.iter().map(|it| it.deadline).min() else {
            return self.locks.due();
        };
        let more_room = (self.ledger.frontier < round.offsets.end)
            .then_some(round.now.monotonic + ROOM_INTERVAL);
        [
            Some(deadline).filter(|_| !round.awaits_tier),
            self.locks.due(),
            self.promotion_due(round),
            more_room,
        ]
        .into_iter()
        .flatten()
        .min()
    }
}
