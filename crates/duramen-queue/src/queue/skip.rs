//! Skips the messages before a start. Unlike a reset, this replays nothing, and later deliveries are taken
//! back in a separate call.

use duramen_types::Offset;

use super::messages::Messages;
use crate::call::Reply;
use crate::error::ReadError;
use crate::format::{End, LedgerChange, Message, State};
use crate::policy::Start;
use crate::round::{Phase, Round};

impl Messages {
    pub(super) fn skip(&mut self, round: &mut Round<'_>, to: Start) -> Result<Reply, ReadError> {
        let to = round.resolve(to)?;
        let mut removed = to.distance_from(self.ledger.frontier);
        if removed > 0 {
            self.write(round, LedgerChange::Count(End::Canceled, removed));
            self.write(round, LedgerChange::Frontier(to));
        }
        while let Some(offset) = self.ledger.messages.first().filter(|first| *first < to) {
            if !round.has_budget(Phase::Prepare) {
                return Ok(Reply::Purged { removed, next: Some(to) });
            }
            self.remove(round, offset, End::Canceled);
            removed += 1;
        }
        Ok(Reply::Purged { removed, next: None })
    }

    /// Takes back the deliveries that a worker could still finish, also those whose lease has expired.
    pub(super) fn revoke_from(&mut self, round: &mut Round<'_>, mut first: Offset) -> Reply {
        loop {
            let Some((offset, &message)) = self.ledger.messages.starting_at(first).next() else {
                return Reply::Purged { removed: 0, next: None };
            };
            if !round.has_budget(Phase::Prepare) {
                return Reply::Purged { removed: 0, next: Some(offset) };
            }
            match message.state {
                State::Leased { .. } => self.revoke(round, offset, message),
                State::Ready | State::Waiting { .. } if message.is_unanswered => {
                    self.set(round, offset, Message { is_unanswered: false, ..message });
                }
                _ => round.spend(1),
            }
            first = offset.next();
        }
    }
}
