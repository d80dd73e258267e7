//! A series is several messages of one key that a worker has leased together. The key stays busy until
//! all these leases have ended. Only a first message whose lease was shortened returns before that.

use duramen_types::Offset;

use super::keys::{Rank, Role};
use super::messages::Messages;
use crate::format::{End, Message, State};
use crate::round::Round;

impl Messages {
    /// Returns the next message of a series. It must follow `last` by offset and by priority, so that a
    /// redelivery keeps the order.
    pub(super) fn next_in_series(&self, last: Offset, message: &Message) -> Option<Offset> {
        if self.index.keys.first_of(message.key?, Rank::Leased, last.next()).is_some() {
            return None;
        }
        let next = self
            .index
            .keys
            .first_unleased(message.key?)
            .filter(|it| it.role == Role::Ready)?
            .offset;
        (next > last && self.index.ready.place(next) > self.index.ready.place(last)).then_some(next)
    }

    fn first_of_key(&self, message: &Message, rank: Rank) -> Option<Offset> {
        // The holder of a session settles its messages in any order.
        self.index.keys.first_of(
            message.key.filter(|_| !self.policy.has_sessions)?,
            rank,
            Offset::ZERO,
        )
    }

    /// Whether a message follows one of its key that has this rank.
    pub(super) fn follows(&self, offset: Offset, message: &Message, rank: Rank) -> bool {
        self.first_of_key(message, rank).is_some_and(|first| first < offset)
    }

    /// Whether an earlier message of a series has returned to the queue, or is with another worker.
    pub(super) fn is_overtaking(&self, offset: Offset, message: &Message) -> bool {
        let ranks: &[Rank] = match message.state {
            State::Leased { .. } => &[Rank::Started],
            State::Dead { .. } => &[],
            _ => &[Rank::Leased, Rank::Started],
        };
        let mut earlier = ranks
            .iter()
            .filter_map(|rank| self.first_of_key(message, *rank))
            .filter(|first| *first < offset);
        // A redriven dead letter was skipped, so the later messages do not wait for it.
        earlier.any(|first| self.message(first).is_some_and(|it| it.redrives == 0))
    }

    /// Ends a lease without counting a failure.
    pub(super) fn revoke(&mut self, round: &mut Round<'_>, offset: Offset, message: Message) {
        self.set(round, offset, Message { state: State::Ready, is_unanswered: false, ..message });
    }

    /// Takes back the later messages of a series, if they must wait for a message that has failed.
    pub(super) fn break_series(&mut self, round: &mut Round<'_>, failed: Offset) {
        let waiting = self
            .message(failed)
            .filter(|it| self.policy.is_ordered(it) && !self.policy.has_sessions);
        let Some(key) = waiting.and_then(|it| it.key) else { return };
        let later = self.index.keys.first_of(key, Rank::Leased, failed);
        let later_series = later.and_then(|it| self.series.get(it));
        // It had returned ahead, so the later ones are with another worker.
        if later_series.is_some() && later_series != self.series.get(failed) {
            return self.return_ahead(failed);
        }
        while let Some(offset) = self.index.keys.first_of(key, Rank::Leased, failed)
            && let Some(message) = self.message(offset)
        {
            self.revoke(round, offset, message);
        }
    }

    /// Lets the first message of a series return while its worker still has later ones, as in SQS.
    pub(super) fn return_ahead(&mut self, offset: Offset) {
        let Some(message) = self.message(offset) else { return };
        let is_first = self.first_of_key(&message, Rank::Started) == Some(offset);
        let has_later = self.first_of_key(&message, Rank::Leased).is_some();
        if let Some(key) = message.key
            && message.state == State::Ready
            && is_first
            && has_later
        {
            self.index.let_pass(key, offset);
        }
    }

    /// Ends the messages that were finished early, after one of their key was settled or has expired.
    pub(super) fn continue_series(&mut self, round: &mut Round<'_>, settled: &Message) {
        while let Some(offset) = self.first_of_key(settled, Rank::Leased)
            && self.index.leases.get(offset).is_some_and(|lease| lease.is_done)
        {
            if self.follows(offset, settled, Rank::Started)
                && let Some(message) = self.message(offset)
            {
                self.revoke(round, offset, message);
            } else {
                self.end(round, offset, End::Done);
            }
        }
    }

    /// Ends a message on behalf of a user. Later ones of its series may have waited for that.
    pub(super) fn remove(&mut self, round: &mut Round<'_>, offset: Offset, end: End) {
        let Some(message) = self.message(offset) else { return };
        self.end(round, offset, end);
        self.continue_series(round, &message);
    }

    /// Whether the worker whose lease has expired can have the message back.
    pub(super) fn can_resume(&self, offset: Offset, message: &Message) -> bool {
        let own = self.series.get(offset);
        let is_own = |leased| own.is_some() && self.series.get(leased) == own;
        message.is_unanswered
            // The time of the delivery is gone with the lease, so the timeout would start again.
            && self.policy.worker_timeout.is_none()
            && self.lease_room() > 0
            && self.first_of_key(message, Rank::Leased).is_none_or(is_own)
    }
}
