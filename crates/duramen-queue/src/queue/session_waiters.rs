//! Answers the calls that wait for a session, or for its messages.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::Offset;

use super::CallError;
use super::keys::Role;
use super::locks::{Locks, WITH_THE_LOCK};
use super::messages::Messages;
use super::waiters::ROOM_INTERVAL;
use crate::call::{DeliveryId, Reply, Take, Taken, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{LedgerChange, Message, State};
use crate::limits;
use crate::round::{Phase, Round};
use crate::session_call::{Accept, Granted, SessionAction, SessionCall, SessionLock, SessionReply};

#[derive(Debug)]
struct SessionWaiter {
    ticket: Ticket,
    wish: Wish,
    since: Duration,
    deadline: Duration,
}

#[derive(Debug)]
enum Wish {
    Accept(Accept),
    /// Without a `Take`, the call only watches.
    Messages(SessionLock, Option<Take>),
    Steps(Take),
    /// Watches for a free session with a message.
    Free,
}

impl Wish {
    fn unfulfilled(&self) -> Result<Reply, QueueError> {
        match self {
            Self::Accept(Accept { name: Some(_), .. }) => Err(QueueError::SessionLocked),
            Self::Accept(_) => Ok(Reply::Session(SessionReply::Granted(None))),
            Self::Messages(_, Some(_)) => Ok(Reply::Taken(Taken::default())),
            Self::Steps(_) => Ok(Reply::Session(SessionReply::Steps(Taken::default(), Vec::new()))),
            Self::Messages(_, None) | Self::Free => Ok(Reply::Available(false)),
        }
    }

    const fn token(&self) -> Option<u64> {
        match self {
            Self::Accept(Accept { token, .. }) | Self::Messages(SessionLock { token, .. }, _) => {
                Some(*token)
            }
            Self::Steps(_) | Self::Free => None,
        }
    }
}

/// The locks of sessions, and the calls that wait for a lock or for its messages.
#[derive(Debug)]
pub(super) struct Sessions {
    pub(super) locks: Locks,
    calls: Vec<SessionWaiter>,
}

impl Sessions {
    pub(super) const fn new(locks: Locks) -> Self {
        Self { locks, calls: Vec::new() }
    }

    pub(super) const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.calls.iter().map(|it| it.ticket)
    }

    pub(super) fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.calls.extract_if(.., |it| it.ticket == ticket).count() > 0
    }

    /// Returns `None` if the call waits.
    pub(super) fn answer(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        ticket: Ticket,
        call: SessionCall,
    ) -> Result<Option<Reply>, CallError> {
        messages.check_sessions(true)?;
        let wait = call.wait();
        let (lock, action) = match call {
            SessionCall::Accept(accept) => {
                let accept = Accept { token: self.locks.unused(accept.token), ..accept };
                self.add(round, ticket, wait, Wish::Accept(accept));
                return Ok(None);
            }
            SessionCall::List { since, skip } => {
                return Ok(Some(Reply::Session(SessionReply::Names(
                    messages.session_names(round, since, skip)?,
                ))));
            }
            SessionCall::Count(since) => {
                let count = messages.count_sessions(round, since)?;
                return Ok(Some(Reply::Session(SessionReply::Count(count))));
            }
            SessionCall::Peek(name) => {
                let state = messages.state(round, crate::policy::key_hash(&name))?;
                return Ok(Some(Reply::Session(SessionReply::State(state))));
            }
            SessionCall::Steps(take) => {
                self.add(round, ticket, wait, Wish::Steps(take));
                return Ok(None);
            }
            SessionCall::Watch(_) => {
                self.add(round, ticket, wait, Wish::Free);
                return Ok(None);
            }
            SessionCall::Held(lock, action) => (lock, action),
        };
        let key = self.locks.held(round, &lock);
        Ok(match action {
            SessionAction::Take(take, open) => {
                messages.release_lost(round, key?, &open.into_iter().collect());
                self.add(round, ticket, wait, Wish::Messages(lock, Some(take)));
                None
            }
            SessionAction::Watch(_) => {
                self.add(round, ticket, wait, Wish::Messages(lock, None));
                None
            }
            SessionAction::Renew => Some(Reply::Session(SessionReply::Granted(
                self.locks.start_lock(messages, round, messages.session(key?)),
            ))),
            SessionAction::Release => {
                key.into_iter().for_each(|key| self.locks.unlock(messages, round, key, false));
                Some(Reply::Done)
            }
            SessionAction::GetState => {
                Some(Reply::Session(SessionReply::State(messages.state(round, key?)?)))
            }
            SessionAction::SetState(state, number) => {
                messages.set_state(round, key?, state, number)?;
                Some(Reply::Done)
            }
        })
    }

    /// Ends an earlier call of the same worker, whose reply nobody would read.
    fn add(&mut self, round: &mut Round<'_>, ticket: Ticket, wait: Duration, wish: Wish) {
        let earlier = self
            .calls
            .extract_if(.., |it| wish.token().is_some() && it.wish.token() == wish.token());
        round.draft.replies.extend(earlier.map(|it| (it.ticket, it.wish.unfulfilled())));
        let since = round.now.monotonic;
        self.calls.push(SessionWaiter {
            ticket,
            wish,
            since,
            deadline: since.saturating_add(wait),
        });
    }

    pub(super) fn serve(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        if self.calls.is_empty() {
            return Ok(());
        }
        messages.promote_due(round);
        messages.find_keys(round)?;
        messages.examine(round, |it, _| {
            it.index.ready.len() + it.index.keys.blocked < limits::SURVEYED_MESSAGES
        })?;
        self.fulfill_wishes(messages, round)?;
        if !self.calls.is_empty() && messages.has_backlog(round) {
            messages.examine(round, |_, _| true)?;
            self.fulfill_wishes(messages, round)?;
        }
        let grace = if round.has_budget(Phase::Prepare) && !messages.grants_tier_grace(round) {
            Duration::ZERO
        } else {
            limits::EXAMINE_GRACE
        };
        let now = round.now.monotonic;
        let late = self.calls.extract_if(.., |it| now >= it.deadline.saturating_add(grace));
        round.draft.replies.extend(late.map(|it| (it.ticket, it.wish.unfulfilled())));
        Ok(())
    }

    fn fulfill_wishes(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        messages.find_keys(round)?;
        let mut may_have_free = true;
        for waiter in std::mem::take(&mut self.calls) {
            let waited = round.now.monotonic.saturating_sub(waiter.since);
            let reply = match &waiter.wish {
                // A message whose key is not read yet may be the first of any session.
                _ if !round.has_budget(Phase::Deliver) || !messages.index.keyless.is_empty() => {
                    Ok(None)
                }
                Wish::Accept(accept) => {
                    self.accept(messages, round, accept, &mut may_have_free).map(|it| {
                        Some(Reply::Session(SessionReply::Granted(Some(Granted { waited, ..it? }))))
                    })
                }
                Wish::Messages(lock, take) => {
                    self.take_of_session(messages, round, lock, take.as_ref(), waited)
                }
                Wish::Steps(take) => {
                    Ok(messages.take_steps(round, &self.locks, take, waited)?.map(Reply::Session))
                }
                Wish::Free => {
                    let has_free = messages.first_free(&self.locks).is_some();
                    Ok((has_free && messages.lease_room() > 0).then_some(Reply::Available(true)))
                }
            };
            match reply {
                Ok(Some(reply)) => round.reply(waiter.ticket, reply),
                Ok(None) => self.calls.push(waiter),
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
        messages: &mut Messages,
        round: &mut Round<'_>,
        accept: &Accept,
        may_have_free: &mut bool,
    ) -> Result<Option<Granted>, CallError> {
        if let Some(granted) = self.locks.lock_again(messages, round, accept.token) {
            return Ok(Some(granted));
        }
        if let Some(name) = &accept.name {
            return Ok(self.locks.lock(messages, round, name, accept.token, accept.lease)?);
        }
        if *may_have_free && let Some(free) = messages.next_free(round, &self.locks)? {
            let name = free.record.key.unwrap_or_default();
            return Ok(self.locks.lock(messages, round, &name, accept.token, accept.lease)?);
        }
        *may_have_free = false;
        Ok(None)
    }

    fn take_of_session(
        &self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        lock: &SessionLock,
        take: Option<&Take>,
        waited: Duration,
    ) -> Result<Option<Reply>, CallError> {
        let key = self.locks.held(round, lock)?;
        if messages.next_of_session(key).is_none() {
            return Ok(None);
        }
        let Some(take) = take else { return Ok(Some(Reply::Available(true))) };
        let worker = (!take.worker.is_empty()).then(|| Arc::<str>::from(take.worker.as_str()));
        // The worker's next call must be able to list all of them.
        let room = limits::CALL_MESSAGES_MAX.saturating_sub(messages.index.keys.leased(key).len());
        let (mut deliveries, mut bytes) = (Vec::new(), 0);
        while deliveries.len() < take.messages_max.max(1).min(room)
            && round.has_budget(Phase::Deliver)
            && let Some((offset, message)) = messages.next_of_session(key)
            && messages.load_or_wait(round, offset)
        {
            let Some(stored) = messages.deliverable(round, offset, message)? else { continue };
            bytes += stored.record.memory_bytes();
            if deliveries.is_empty() {
                messages.write(round, LedgerChange::Worker(take.worker.clone()));
            } else if bytes > take.bytes_max.min(limits::REPLY_BYTES_MAX) {
                break;
            }
            deliveries.push(messages.deliver(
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
    pub(super) fn due(&self, messages: &Messages, round: &Round<'_>) -> Option<Duration> {
        let Some(deadline) = self.calls.iter().map(|it| it.deadline).min() else {
            return self.locks.due();
        };
        let more_room = (messages.ledger.frontier < round.offsets.end)
            .then_some(round.now.monotonic + ROOM_INTERVAL);
        [
            (!round.awaits_tier).then_some(deadline),
            self.locks.due(),
            messages.promotion_due(round),
            more_room,
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

impl Messages {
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

    fn next_of_session(&self, key: NonZeroU64) -> Option<(Offset, Message)> {
        let next = self
            .index
            .keys
            .first_unleased(key)
            .filter(|it| it.role == Role::Ready && self.lease_room() > 0)?;
        Some((next.offset, self.message(next.offset)?))
    }
}
