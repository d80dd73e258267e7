//! Compares the model with the ledger, and with what the queue reports.

use super::*;
use crate::format::State as Written;
use crate::ledger::Ledger;

#[track_caller]
pub(super) fn assert_same(found: &PlainRecord, expected: &PlainRecord) {
    assert_eq!(found.value, expected.value);
    assert_eq!(found.key, expected.key);
    assert_eq!(found.headers, expected.headers);
}

impl Model {
    /// Also learns the delays that the queue has chosen.
    pub(super) fn compare_ledger(&mut self, ledger: &Ledger) {
        let offsets: Vec<_> = ledger.messages.iter().map(|(offset, _)| offset.get()).collect();
        assert_eq!(offsets, self.find(|_| true), "the open messages");
        assert_eq!(ledger.frontier, at(self.frontier));
        assert_eq!(End::ALL.map(|end| ledger.totals.get(end)), self.ended, "{:?}", End::ALL);
        for (found, (offset, it)) in ledger.messages.values().zip(&mut self.open) {
            let has_state = match (found.state, &it.state) {
                (Written::Ready, State::Ready) | (Written::Deferred, State::Deferred) => true,
                (Written::Leased { lease_ms }, State::Leased(it)) => {
                    it.length == u64::from(lease_ms)
                }
                (Written::Waiting { due }, State::Waiting(range)) => {
                    range.contains(&due.millis_since(START))
                }
                (Written::Dead { cause, at, needs_copy }, state) => {
                    *state == State::Dead { cause, at: at.millis_since(START), needs_copy }
                }
                _ => false,
            };
            let has_counts = found.deliveries == it.deliveries
                && found.failures == it.failures
                && found.redrives == it.redrives;
            assert!(has_state && has_counts, "{offset} is {found:?} instead of {it:?}");
            if let Written::Waiting { due } = found.state {
                let due = due.millis_since(START);
                it.state = State::Waiting(due..=due);
            }
        }
    }

    fn status(&self, message: &Message) -> Status {
        let is_parked = || self.line(message.key).first().is_some_and(|it| self.open[it].is_dead());
        match message.state {
            State::Leased(_) => Status::Leased,
            State::Dead { .. } => Status::Dead,
            State::Ready if is_parked() => Status::Parked,
            State::Ready => Status::Ready,
            State::Waiting(_) if self.is_due(message) => Status::Ready,
            State::Waiting(_) | State::Deferred => Status::Waiting,
        }
    }

    pub(super) fn compare_page(&self, page: &Page) {
        assert!(page.messages.len() >= self.open.len());
        for (found, (offset, it)) in page.messages.iter().zip(&self.open) {
            assert_eq!((found.record.offset, &found.error), (at(*offset), &it.error));
            assert_eq!((found.deliveries, found.failures), (it.deliveries, it.failures));
            if it.stored.is_too_large() {
                assert_same(&found.record, &PlainRecord::default());
            } else {
                assert_same(&found.record, &it.stored.record);
            }
            // A due message has no place in its key's order until the queue makes it ready.
            if !(self.is_due(it) && found.status == Status::Parked) {
                assert_eq!(found.status, self.status(it), "the status of {offset}");
            }
            if let Some(lease) = it.lease().filter(|_| !self.rules.has_sessions()) {
                assert_eq!(found.time.unwrap().millis_since(START), lease.end.max(self.now));
                assert_eq!(found.worker, lease.worker);
            }
            self.reach_variant("status", &found.status);
        }
    }

    pub(super) fn compare_summary(&self, found: &Summary) {
        self.assert_oldest_lives();
        assert_eq!(found.backlog, self.log_end() - self.frontier);
        let all: Vec<_> = self.open.values().map(|it| self.status(it)).collect();
        for (status, count) in [
            (Status::Ready, found.ready),
            (Status::Leased, found.leased),
            (Status::Waiting, found.waiting),
            (Status::Dead, found.dead),
            (Status::Parked, found.parked),
        ] {
            assert_eq!(count, all.iter().filter(|it| **it == status).count() as u64, "{status:?}");
        }
    }

    /// Returns what producers may add. The broker refuses them, so these runs produce regardless.
    pub(super) fn room(&self) -> Length {
        if !self.rules.has_length() || !self.rules.is("overflow", "reject") {
            return Length::UNLIMITED;
        }
        let ready = self.upcoming();
        let most = self.rules.most("max.length").saturating_add(self.credit());
        Length {
            messages: most.saturating_sub(ready.len()) as u64,
            bytes: self.rules.most("max.length.bytes").saturating_sub(self.bytes(&ready)) as u64,
        }
    }

    pub(super) fn compare_fullness(&self, is_full: bool) {
        let room = self.room();
        assert_eq!(is_full, room.messages == 0 || room.bytes == 0, "the room is {room:?}");
        if is_full {
            self.reach("producers refused");
        }
    }
}
