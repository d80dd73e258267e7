//! Checks the deliveries of a cloud's queue. Each acknowledged message must arrive unchanged, but not
//! while it is hidden, after its deletion, or ahead of its group.
//!
//! A range `held` lasts from the beginning of the call that delivered a message until now.

use std::ops::Range;
use std::time::Duration;

use super::LEASE;

const GROUPS: usize = 3;

/// How the guarantees of the protocols differ.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promises {
    pub(super) is_ordered: bool,
    pub(super) deduplicates: bool,
    /// Otherwise, a deletion after the end of the lease may succeed without an effect.
    pub(super) refuses_old_receipts: bool,
    /// Whether an update after the end of the lease stores the message again.
    pub(super) updates_copy: bool,
}

#[derive(Default)]
struct Entry {
    is_acknowledged: bool,
    hidden_until: Duration,
    may_be_deleted: bool,
    deleted_at: Option<Duration>,
    /// The updates that are not known to have kept the record.
    unsure_updates: u32,
}

/// What the clients know about each message.
pub(super) struct Book {
    promises: Promises,
    entries: Vec<Entry>,
}

pub(super) const fn group_of(number: usize) -> usize {
    number % GROUPS
}

pub(super) fn text_of(number: usize) -> String {
    format!("{number}·").repeat(1 + number % 40)
}

fn is_within_lease(held: &Range<Duration>) -> bool {
    held.end < held.start + LEASE
}

impl Book {
    pub(super) const fn new(promises: Promises) -> Self {
        Self { promises, entries: Vec::new() }
    }

    /// Returns the number of a new message. The calls for all earlier ones must have ended.
    pub(super) fn add(&mut self) -> usize {
        self.entries.push(Entry::default());
        self.entries.len() - 1
    }

    pub(super) fn acknowledge(&mut self, number: usize) {
        self.entries[number].is_acknowledged = true;
    }

    /// Checks a response, and returns the numbers of its messages.
    pub(super) fn deliver<'a>(
        &mut self,
        texts: impl Iterator<Item = &'a str>,
        held: Range<Duration>,
    ) -> Result<Vec<usize>, String> {
        let mut numbers = Vec::new();
        for text in texts {
            let number = text.split('·').next().and_then(|it| it.parse().ok());
            let number = number
                .filter(|it| *it < self.entries.len() && text == text_of(*it))
                .ok_or_else(|| format!("{text:?} was delivered"))?;
            let is_ahead = |it: &usize| *it < number && group_of(*it) == group_of(number);
            if self.promises.is_ordered
                && let Some(first) = self.open().filter(is_ahead).find(|it| !numbers.contains(it))
            {
                return Err(format!("message {number} has overtaken {first}"));
            }
            let entry = &mut self.entries[number];
            if !self.promises.updates_copy || entry.unsure_updates == 0 {
                if entry.deleted_at.is_some_and(|at| at < held.start) {
                    return Err(format!("message {number} was delivered after its deletion"));
                }
                // A slow response may be older than the lease of the other worker.
                if is_within_lease(&held) && held.end < entry.hidden_until {
                    return Err(format!("message {number} was delivered while it was hidden"));
                }
            }
            entry.hidden_until = entry.hidden_until.max(held.start + LEASE);
            numbers.push(number);
        }
        Ok(numbers)
    }

    pub(super) fn abandon(&mut self, numbers: &[usize]) {
        for number in numbers {
            self.entries[*number].hidden_until = Duration::ZERO;
        }
    }

    pub(super) fn begin_update(&mut self, number: usize) {
        self.entries[number].unsure_updates += 1;
    }

    /// Records an update that has kept its receipt.
    pub(super) fn end_update(&mut self, number: usize, until: Duration, held: Range<Duration>) {
        let entry = &mut self.entries[number];
        entry.unsure_updates -= 1;
        if is_within_lease(&held) {
            entry.hidden_until = entry.hidden_until.max(until);
        }
    }

    pub(super) fn begin_deletion(&mut self, number: usize) {
        self.entries[number].may_be_deleted = true;
    }

    pub(super) fn end_deletion(&mut self, number: usize, held: Range<Duration>) {
        if self.promises.refuses_old_receipts || is_within_lease(&held) {
            self.entries[number].deleted_at.get_or_insert(held.end);
        }
    }

    /// Checks that the queue is right to be empty.
    pub(super) fn check_empty(&self) -> Result<(), String> {
        let lost: Vec<_> = self.open().collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("the messages {lost:?} are lost")) }
    }

    /// Returns the messages that the queue must still have.
    fn open(&self) -> impl Iterator<Item = usize> {
        let entries = self.entries.iter().enumerate();
        entries.filter(|(_, it)| it.is_acknowledged && !it.may_be_deleted).map(|(number, _)| number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(book: &mut Book, text: &str, at: Duration) -> String {
        book.deliver([text].into_iter(), at..at).err().unwrap_or_default()
    }

    #[test]
    fn finds_each_broken_promise() {
        let book = &mut Book::new(Promises { is_ordered: true, ..Promises::default() });
        for _ in 0..=GROUPS {
            let number = book.add();
            book.acknowledge(number);
        }
        assert!(problem(book, "0·changed", LEASE).contains("changed"));
        assert!(problem(book, &text_of(GROUPS), LEASE).contains("overtaken"));
        assert_eq!(problem(book, &text_of(0), LEASE), "");
        assert!(problem(book, &text_of(0), LEASE).contains("hidden"));
        book.begin_deletion(0);
        book.end_deletion(0, LEASE..LEASE);
        assert!(problem(book, &text_of(0), 3 * LEASE).contains("deletion"));
        assert_eq!(book.check_empty(), Err("the messages [1, 2, 3] are lost".to_owned()));
    }
}
