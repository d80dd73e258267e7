//! Counts and shows messages without changing them.

use std::collections::BTreeSet;

use duramen_record::PlainRecord;
use duramen_types::{Offset, Timestamp};

use super::keys::Role;
use super::messages::Messages;
use super::{CallError, Queue};
use crate::call::Peek;
use crate::error::{QueueError, ReadError};
use crate::filter::Filter;
use crate::format::{End, Message, State};
use crate::limits;
use crate::partition::Now;
use crate::records::Found;
use crate::report::{Page, Peeked, Status, Summary};
use crate::round::{Phase, Round};
use crate::routes::Selected;

/// Workers that a summary names.
const WORKERS_SHOWN: usize = 100;

impl Queue {
    pub(super) fn summary(&self, round: &mut Round<'_>) -> Result<Box<Summary>, ReadError> {
        let (index, ledger) = (&self.messages.index, &self.messages.ledger);
        let due = index.waiting.range(..(round.now.reached, Offset::ZERO)).count();
        let waiting = index.waiting.len() - due + index.deferred;
        let not_ready = waiting + index.leases.len() + index.dead.len() + index.keys.parked;
        let holders = index.leases.values().filter_map(|lease| lease.worker.as_deref());
        let takers = self.waiters.workers();
        let workers: BTreeSet<_> = holders.chain(takers).filter(|name| !name.is_empty()).collect();
        let oldest = match self.messages.next_to_deliver(round) {
            Some(offset) => self.messages.append_time(round, offset)?,
            None => None,
        };
        round.spend((due + index.leases.len() + index.dead.len()) / 16);
        Ok(Box::new(Summary {
            backlog: round.offsets.end.distance_from(ledger.frontier),
            ready: (ledger.messages.len() - not_ready) as u64,
            leased: index.leases.len() as u64,
            waiting: waiting as u64,
            dead: index.dead.len() as u64,
            parked: index.keys.parked as u64,
            ended: ledger.totals,
            first_offset: self.messages.first_alive().unwrap_or(ledger.frontier),
            oldest,
            workers: workers.into_iter().take(WORKERS_SHOWN).map(str::to_owned).collect(),
            outbox_bytes: round.outbox_bytes,
            job: ledger.job.as_deref().cloned(),
        }))
    }
}

impl Messages {
    /// The first message that lacks only a worker, or the first record that is not examined.
    pub(super) fn next_to_deliver(&self, round: &Round<'_>) -> Option<Offset> {
        let due = self.index.waiting.first().filter(|(due, _)| *due < round.now.reached);
        let backlog = Some(self.ledger.frontier).filter(|next| *next < round.offsets.end);
        let (ready, suspect) = (self.index.ready.oldest(), self.index.suspects.first());
        [ready, suspect, self.index.outgoing.first(), due.map(|(_, offset)| *offset), backlog]
            .into_iter()
            .flatten()
            .min()
    }

    /// The first open message that is not dead.
    pub(super) fn first_alive(&self) -> Option<Offset> {
        let mut messages = self.ledger.messages.iter();
        messages.find(|(_, it)| !matches!(it.state, State::Dead { .. })).map(|(offset, _)| offset)
    }

    fn append_time(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<Option<Timestamp>, ReadError> {
        if !self.has_copy(round, offset) {
            return round.partition.append_time(offset);
        }
        match self.record(round, offset)? {
            Found::Record(stored) => Ok(Some(stored.append_time)),
            Found::TooLarge | Found::Trimmed | Found::Skipped => Ok(None),
        }
    }

    /// Lists open messages, followed by the records that are not examined yet.
    pub(super) fn peek(&self, round: &mut Round<'_>, peek: &Peek) -> Result<Page, CallError> {
        let filter = Filter::parse(&peek.filter)?;
        let count = peek.messages_max.clamp(1, limits::CALL_MESSAGES_MAX);
        let end = match peek.status {
            Some(Status::Leased | Status::Dead) => self.ledger.frontier,
            _ => round.offsets.end,
        };
        let open = self.ledger.messages.starting_at(peek.from).map(|(offset, _)| offset);
        let backlog = (peek.from.max(self.ledger.frontier).get()..end.get()).map(Offset::new);
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for offset in open.chain(backlog) {
            if messages.len() == count || !round.has_budget(Phase::Prepare) {
                return Ok(Page { messages, next: Some(offset) });
            }
            round.spend(1);
            let now = round.now;
            let is_wanted =
                |message| peek.status.is_none_or(|it| it == self.status(offset, &message, now));
            if !self.message(offset).is_none_or(is_wanted) {
                continue;
            }
            if !self.can_read(round, offset) {
                if offset == peek.from {
                    return Err(QueueError::Examining(offset).into());
                }
                return Ok(Page { messages, next: Some(offset) });
            }
            let Ok(message) = self.current_or_expected(round, offset)? else { continue };
            if !is_wanted(message) {
                continue;
            }
            let peeked = self.peeked(round, offset, message)?;
            if round.matches(&filter, &peeked.record) {
                bytes += peeked.record.memory_bytes() + peeked.error.len() + peeked.worker.len();
                if bytes > limits::REPLY_BYTES_MAX && !messages.is_empty() {
                    return Ok(Page { messages, next: Some(offset) });
                }
                messages.push(peeked);
            }
        }
        Ok(Page { messages, next: None })
    }

    /// Returns an open message, or what a record that is not examined yet would become now.
    /// Duplicates are not recognized before they are examined.
    pub(super) fn current_or_expected(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<Result<Message, End>, ReadError> {
        if let Some(message) = self.message(offset) {
            return Ok(Ok(message));
        }
        Ok(match self.record(round, offset)? {
            Found::Trimmed => Err(End::Trimmed),
            Found::Skipped => Err(End::Filtered),
            Found::TooLarge => Ok(Message::default()),
            Found::Record(it)
                if !round.passes(&self.policy.filter, &it)
                    || self.select(round, &it) == Selected::Nothing =>
            {
                Err(End::Filtered)
            }
            Found::Record(it) if self.is_expired(&it, &Message::default(), round.now) => {
                Err(End::Expired)
            }
            Found::Record(it) => Ok(self.new_message(round, &it)),
        })
    }

    fn status(&self, offset: Offset, message: &Message, now: Now) -> Status {
        match message.state {
            State::Leased { .. } => Status::Leased,
            State::Dead { .. } => Status::Dead,
            State::Deferred => Status::Waiting,
            State::Waiting { due } if due >= now.reached => Status::Waiting,
            State::Waiting { .. } | State::Ready => match self.index.blocker(offset, message) {
                Some(head) if head.role == Role::Dead => Status::Parked,
                _ => Status::Ready,
            },
        }
    }

    pub(super) fn peeked(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
    ) -> Result<Peeked, ReadError> {
        let found = self.record(round, offset)?;
        let mut peeked = self.peeked_without_record(round, offset, message)?;
        if let Found::Record(stored) = found {
            peeked.record = self.preview(round, stored, &message);
        }
        Ok(peeked)
    }

    pub(super) fn peeked_without_record(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
    ) -> Result<Peeked, ReadError> {
        let (now, lease) = (round.now, self.index.leases.get(offset));
        let lease_end = lease.map(|lease| {
            let left_ms = lease.end.saturating_sub(now.monotonic).as_millis();
            now.time.saturating_add_millis(left_ms.try_into().unwrap_or(i64::MAX))
        });
        let (time, cause) = match message.state {
            State::Deferred | State::Ready | State::Leased { .. } => (lease_end, None),
            State::Waiting { due } => (Some(due), None),
            State::Dead { cause, at, .. } => (Some(at), Some(cause)),
        };
        Ok(Peeked {
            record: PlainRecord { offset, ..PlainRecord::default() },
            status: self.status(offset, &message, now),
            deliveries: message.deliveries,
            failures: message.failures,
            redrives: message.redrives,
            time,
            worker: lease.and_then(|lease| lease.worker.as_deref()).unwrap_or_default().to_owned(),
            cause,
            error: self.error_text(round, offset)?,
        })
    }
}
