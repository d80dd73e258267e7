//! Skips the messages before a start. Unlike a reset, this replays nothing and keeps later leases.

use super::messages::Messages;
use crate::call::Reply;
use crate::error::ReadError;
use crate::format::{End, LedgerChange};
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
}
