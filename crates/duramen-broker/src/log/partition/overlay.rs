//! Tracks the batches of idempotent producers that are proposed but not yet appended.

use std::collections::BTreeMap;

use duramen_raft::{BatchId, Check};
use duramen_types::{ProducerEpoch, ProducerId, Sequence};

/// How to handle an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is the next batch: propose it.
    Propose,
    /// The same batch, or a conditional one before it, is in flight, and its outcome is unknown.
    InFlight,
    /// The result depends on the batches that the producer has appended.
    Appended(Check),
    /// There is a gap after the batches in flight.
    Gap(Sequence),
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    epoch: ProducerEpoch,
    next: Sequence,
    entries: u32,
    /// Whether the last batch has a condition. If that fails, the log would also reject the entry of
    /// the producer's next batch, which other producers may share.
    is_conditional: bool,
}

/// Producers with entries in flight. Cleared when the leader changes.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    pending: BTreeMap<ProducerId, Pending>,
}

impl Overlay {
    /// Returns the number of producers with entries in flight.
    pub(super) fn producers(&self) -> usize {
        self.pending.len()
    }

    /// Decides how to handle a batch, given the result of the check against the appended batches.
    pub(super) fn judge(&self, batch: &BatchId, appended: Check) -> Verdict {
        let Some(pending) = self.pending.get(&batch.producer) else {
            return if appended == Check::Next {
                Verdict::Propose
            } else {
                Verdict::Appended(appended)
            };
        };
        if pending.is_conditional {
            return match appended {
                Check::Duplicate(_) | Check::Fenced { .. } => Verdict::Appended(appended),
                _ => Verdict::InFlight,
            };
        }
        if pending.epoch != batch.epoch {
            let newer = batch.epoch > pending.epoch && batch.base_sequence == Sequence::ZERO;
            return if newer { Verdict::Propose } else { Verdict::Appended(appended) };
        }
        if batch.base_sequence == pending.next {
            return Verdict::Propose;
        }
        match appended {
            Check::Duplicate(_) | Check::Fenced { .. } => Verdict::Appended(appended),
            Check::Next => Verdict::InFlight,
            _ if is_before(batch.base_sequence, pending.next) => Verdict::InFlight,
            _ => Verdict::Gap(pending.next),
        }
    }

    pub(super) fn proposed(&mut self, batch: &BatchId) {
        let next = batch.base_sequence.advance(batch.records);
        let pending = self.pending.entry(batch.producer).or_insert(Pending {
            epoch: batch.epoch,
            next,
            entries: 0,
            is_conditional: false,
        });
        pending.epoch = batch.epoch;
        pending.next = next;
        pending.entries += 1;
    }

    /// Like [`Self::proposed`], but no batch of the producer may follow until this one is settled.
    pub(super) fn proposed_conditionally(&mut self, batch: &BatchId) {
        self.proposed(batch);
        if let Some(pending) = self.pending.get_mut(&batch.producer) {
            pending.is_conditional = true;
        }
    }

    pub(super) fn settled(&mut self, batch: &BatchId) {
        if let Some(pending) = self.pending.get_mut(&batch.producer) {
            pending.entries = pending.entries.saturating_sub(1);
            if pending.entries == 0 {
                self.pending.remove(&batch.producer);
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.pending.clear();
    }
}

/// Whether a sequence number precedes another. Sequence numbers wrap around.
fn is_before(a: Sequence, b: Sequence) -> bool {
    let distance = b.distance_from(a);
    distance > 0 && distance <= Sequence::MAX / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(epoch: u16, base_sequence: u32) -> BatchId {
        BatchId {
            producer: ProducerId::new(1),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(base_sequence),
            records: 10,
        }
    }

    #[test]
    fn batch_can_follow_another_one_in_flight() {
        let mut overlay = Overlay::default();
        assert_eq!(overlay.judge(&batch(0, 0), Check::Next), Verdict::Propose);
        overlay.proposed(&batch(0, 0));
        let unknown = Check::UnknownProducer;
        assert_eq!(overlay.judge(&batch(0, 10), unknown), Verdict::Propose);
        overlay.proposed(&batch(0, 10));
        assert_eq!(overlay.judge(&batch(0, 0), Check::Next), Verdict::InFlight);
        assert_eq!(overlay.judge(&batch(0, 10), unknown), Verdict::InFlight);
        assert_eq!(overlay.judge(&batch(0, 30), unknown), Verdict::Gap(Sequence::new(20)));
        overlay.settled(&batch(0, 0));
        overlay.settled(&batch(0, 10));
        assert_eq!(overlay.judge(&batch(0, 20), Check::Next), Verdict::Propose);
    }

    #[test]
    fn no_batch_follows_a_conditional_one_in_flight() {
        let mut overlay = Overlay::default();
        overlay.proposed_conditionally(&batch(0, 0));
        assert_eq!(overlay.judge(&batch(0, 0), Check::Next), Verdict::InFlight);
        assert_eq!(overlay.judge(&batch(0, 10), Check::UnknownProducer), Verdict::InFlight);
        assert_eq!(overlay.judge(&batch(1, 0), Check::Next), Verdict::InFlight);
        let duplicate = Check::Duplicate(duramen_types::Offset::ZERO);
        assert_eq!(overlay.judge(&batch(0, 0), duplicate), Verdict::Appended(duplicate));
        // After a conflict, the sequence number is still the next one.
        overlay.settled(&batch(0, 0));
        assert_eq!(overlay.judge(&batch(0, 0), Check::Next), Verdict::Propose);
    }

    #[test]
    fn newer_epoch_restarts_the_sequence() {
        let mut overlay = Overlay::default();
        overlay.proposed(&batch(0, 0));
        let check = Check::UnknownProducer;
        assert_eq!(overlay.judge(&batch(1, 0), check), Verdict::Propose);
        assert_eq!(overlay.judge(&batch(1, 10), check), Verdict::Appended(check));
    }

    #[test]
    fn sequence_comparison_handles_wraparound() {
        assert!(is_before(Sequence::new(Sequence::MAX), Sequence::new(5)));
        assert!(!is_before(Sequence::new(5), Sequence::new(Sequence::MAX)));
        assert!(!is_before(Sequence::new(5), Sequence::new(5)));
    }
}
