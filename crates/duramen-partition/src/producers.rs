//! The last batches of each idempotent producer. This state depends only on the appended log.
//!
//! A batch carries a producer id, an epoch and a base sequence. The table keeps the last five runs
//! of each producer, so that a retry is answered with the offset of the first attempt and is not
//! appended again (KIP-98). A run is one batch, or several consecutive ones in the same entry. A
//! request of many batches is therefore one run, and a producer may have five requests in flight.
//!
//! The table holds [`PRODUCERS_MAX`](limits::PRODUCERS_MAX) producers. When it is full, a new
//! producer replaces the one that has been idle for longest, if that one no longer retries.
//! Otherwise the new producer is rejected for now, because a retry of a forgotten producer could be
//! stored twice. Idle times are measured by the append times in the log, so all replicas forget the
//! same producers.
//!
//! `known producers + new producers in flight <= 2 * PRODUCERS_MAX`

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use duramen_env::planted::{Planted, is_planted};
use duramen_proto::internal as pb;
use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::limits;
use crate::transactions::ProducerState;

/// Identifies a batch or a run of batches: the producer, its epoch and the sequence numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    /// The producer.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
    /// Sequence number of the first record.
    pub base_sequence: Sequence,
    /// Number of records.
    pub records: u32,
}

impl BatchId {
    /// Adds the next batch, if it continues this run. Returns whether it does.
    #[must_use]
    pub fn extend(&mut self, next: &Self) -> bool {
        let continues = self.producer == next.producer
            && self.epoch == next.epoch
            && self.base_sequence.advance(self.records) == next.base_sequence;
        match self.records.checked_add(next.records) {
            Some(records) if continues && records <= RUN_RECORDS_MAX => {
                self.records = records;
                true
            }
            _ => false,
        }
    }
}

/// Maximum number of records in a run: half of all sequence numbers, which wrap around, so that
/// positions inside and outside the run stay distinct. Entries are far smaller.
const RUN_RECORDS_MAX: u32 = Sequence::MAX / 2;

/// How a batch relates to those that its producer has appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// It is the next batch: append it.
    Next,
    /// It was appended before, at this offset.
    Duplicate(Offset),
    /// It is not the next batch.
    OutOfOrder {
        /// The expected sequence number.
        expected: Sequence,
    },
    /// The producer has already appended with a newer epoch.
    Fenced {
        /// The newer epoch.
        current: ProducerEpoch,
    },
    /// The producer is unknown and this is not its first batch.
    UnknownProducer,
    /// This is the first batch of a producer, and the table is full of producers that may still
    /// retry.
    NoRoom,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    base_sequence: Sequence,
    records: u32,
    base_offset: Offset,
}

impl Run {
    /// Returns the offset of a batch, if all of it is in this run.
    fn find(&self, batch: &BatchId) -> Option<Offset> {
        let before = batch.base_sequence.distance_from(self.base_sequence);
        let end = before.checked_add(batch.records)?;
        (end <= self.records).then(|| self.base_offset.saturating_add(before.into()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Producer {
    epoch: ProducerEpoch,
    last_append: Timestamp,
    /// One to five runs, oldest first.
    runs: VecDeque<Run>,
}

impl Producer {
    fn next_sequence(&self) -> Sequence {
        self.runs.back().map_or(Sequence::ZERO, |run| run.base_sequence.advance(run.records))
    }
}

/// All producers of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Producers {
    by_id: BTreeMap<ProducerId, Producer>,
    /// The same producers, ordered by the time of their last append.
    by_age: BTreeSet<(Timestamp, ProducerId)>,
}

impl Producers {
    /// Compares a batch with its producer's history. `in_flight` is the number of producers whose
    /// batches are proposed but not yet appended.
    #[must_use]
    pub(crate) fn check(&self, batch: &BatchId, in_flight: usize, now: Timestamp) -> Check {
        let is_new = !self.by_id.contains_key(&batch.producer);
        match self.compare(batch) {
            Check::Next if is_new && !self.has_room(in_flight, now) => Check::NoRoom,
            check => check,
        }
    }

    /// Returns whether the table can take a new producer. Counts the producers in flight, so that
    /// the table never exceeds twice its limit.
    fn has_room(&self, in_flight: usize, now: Timestamp) -> bool {
        let known = self.by_id.len();
        (known < limits::PRODUCERS_MAX || self.oldest_idle(now).is_some())
            && known + in_flight < 2 * limits::PRODUCERS_MAX
    }

    /// Returns the producer that has been idle for longest, if it no longer retries.
    fn oldest_idle(&self, now: Timestamp) -> Option<ProducerId> {
        let kept_ms = i64::try_from(limits::PRODUCER_KEPT.as_millis()).unwrap_or(i64::MAX);
        let (last_append, id) = self.by_age.first()?;
        (last_append.saturating_add_millis(kept_ms) <= now).then_some(*id)
    }

    /// Like [`check`](Self::check), but assumes that there is room for new producers.
    fn compare(&self, batch: &BatchId) -> Check {
        let Some(producer) = self.by_id.get(&batch.producer) else {
            if is_planted(Planted::ForgetProducers) {
                return Check::Next;
            }
            return first_batch(batch, Check::UnknownProducer);
        };
        if batch.epoch < producer.epoch {
            return Check::Fenced { current: producer.epoch };
        }
        if batch.epoch > producer.epoch {
            return first_batch(batch, Check::OutOfOrder { expected: Sequence::ZERO });
        }
        if let Some(offset) = producer.runs.iter().rev().find_map(|run| run.find(batch)) {
            return Check::Duplicate(offset);
        }
        let expected = producer.next_sequence();
        if batch.base_sequence == expected { Check::Next } else { Check::OutOfOrder { expected } }
    }

    /// Returns whether each of several runs would be the next of its producer, if they were
    /// appended in this order. The leader has checked before that there is room for new producers.
    pub(crate) fn accepts(&self, runs: &[BatchId]) -> bool {
        match runs {
            [] => true,
            [run] => self.compare(run) == Check::Next,
            _ => {
                let known = runs.iter().filter_map(|run| {
                    self.by_id.get(&run.producer).map(|state| (run.producer, state.clone()))
                });
                let mut ahead = Self { by_id: known.collect(), by_age: BTreeSet::new() };
                runs.iter().all(|run| {
                    let next = ahead.compare(run) == Check::Next;
                    ahead.appended(run, Offset::ZERO, Timestamp::EPOCH);
                    next
                })
            }
        }
    }

    /// Corrects append times that are later than `now`. They were written by a leader
    /// whose clock was wrong, and these producers would never be forgotten.
    fn correct_times(&mut self, now: Timestamp) {
        while let Some((time, id)) = self.by_age.last().copied().filter(|(time, _)| *time > now) {
            self.by_age.remove(&(time, id));
            self.by_age.insert((now, id));
            if let Some(producer) = self.by_id.get_mut(&id) {
                producer.last_append = now;
            }
        }
    }

    /// Records an appended run.
    pub(crate) fn appended(&mut self, run: &BatchId, base_offset: Offset, time: Timestamp) {
        self.correct_times(time);
        let producer = self.by_id.entry(run.producer).or_insert_with(|| Producer {
            epoch: run.epoch,
            last_append: time,
            runs: VecDeque::with_capacity(limits::PRODUCER_RUNS),
        });
        if producer.epoch != run.epoch {
            producer.epoch = run.epoch;
            producer.runs.clear();
        }
        if producer.runs.len() == limits::PRODUCER_RUNS {
            producer.runs.pop_front();
        }
        self.by_age.remove(&(producer.last_append, run.producer));
        self.by_age.insert((time, run.producer));
        producer.last_append = time;
        producer.runs.push_back(Run {
            base_sequence: run.base_sequence,
            records: run.records,
            base_offset,
        });
        self.evict(time);
    }

    /// Forgets producers that no longer retry while the table exceeds its limit. Never keeps more
    /// than twice the limit.
    fn evict(&mut self, now: Timestamp) {
        while self.by_id.len() > limits::PRODUCERS_MAX {
            let may_evict = self.by_id.len() > 2 * limits::PRODUCERS_MAX;
            if !may_evict && self.oldest_idle(now).is_none() {
                return;
            }
            let Some((_, id)) = self.by_age.pop_first() else { return };
            self.by_id.remove(&id);
        }
    }

    /// Describes all producers, without their transactions.
    pub(crate) fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.by_id.iter().map(|(id, producer)| ProducerState {
            id: *id,
            epoch: producer.epoch,
            last_sequence: producer.next_sequence().advance(Sequence::MAX),
            last_append: producer.last_append,
            transaction_offset: None,
        })
    }

    pub(crate) fn to_wire(&self) -> Vec<pb::Producer> {
        self.by_id
            .iter()
            .map(|(id, producer)| pb::Producer {
                id: id.get(),
                epoch: u32::from(producer.epoch.get()),
                last_append: producer.last_append.as_millis(),
                runs: producer
                    .runs
                    .iter()
                    .map(|run| pb::ProducerRun {
                        base_sequence: run.base_sequence.get(),
                        records: run.records,
                        base_offset: run.base_offset.get(),
                    })
                    .collect(),
            })
            .collect()
    }

    pub(crate) fn from_wire(wire: Vec<pb::Producer>) -> Option<Self> {
        let mut by_id = BTreeMap::new();
        for producer in wire {
            let runs = producer.runs.iter().map(|run| Run {
                base_sequence: Sequence::new(run.base_sequence),
                records: run.records,
                base_offset: Offset::new(run.base_offset),
            });
            let state = Producer {
                epoch: ProducerEpoch::new(u16::try_from(producer.epoch).ok()?),
                last_append: Timestamp::from_millis(producer.last_append),
                runs: runs.collect(),
            };
            by_id.insert(ProducerId::new(producer.id), state);
        }
        let by_age = by_id.iter().map(|(id, producer)| (producer.last_append, *id)).collect();
        Some(Self { by_id, by_age })
    }
}

fn first_batch(batch: &BatchId, otherwise: Check) -> Check {
    if batch.base_sequence == Sequence::ZERO { Check::Next } else { otherwise }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn batch(epoch: u16, base_sequence: u32) -> BatchId {
        BatchId {
            producer: ProducerId::new(1),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(base_sequence),
            records: 10,
        }
    }

    fn check(producers: &Producers, batch: &BatchId) -> Check {
        producers.check(batch, 0, Timestamp::EPOCH)
    }

    fn with_batches(count: u32) -> Producers {
        let mut producers = Producers::default();
        for i in 0..count {
            let offset = Offset::new(u64::from(i) * 100);
            producers.appended(&batch(0, i * 10), offset, Timestamp::EPOCH);
        }
        producers
    }

    #[test]
    fn retry_is_answered_with_its_first_offset() {
        let producers = with_batches(3);
        assert_eq!(check(&producers, &batch(0, 10)), Check::Duplicate(Offset::new(100)));
        assert_eq!(check(&producers, &batch(0, 30)), Check::Next);
    }

    #[test]
    fn gaps_and_forgotten_batches_are_out_of_order() {
        let producers = with_batches(7);
        let expected = Sequence::new(70);
        assert_eq!(check(&producers, &batch(0, 80)), Check::OutOfOrder { expected });
        assert_eq!(check(&producers, &batch(0, 0)), Check::OutOfOrder { expected });
    }

    #[test]
    fn duplicate_is_found_only_if_the_whole_batch_is_in_a_run() {
        let mut run = batch(0, Sequence::MAX - 9);
        assert!(run.extend(&batch(0, 0)) && run.extend(&batch(0, 10)));
        assert!(!run.extend(&batch(0, 30)) && !run.extend(&batch(1, 20)));
        assert_eq!(run.records, 30);
        let mut producers = Producers::default();
        producers.appended(&run, Offset::new(100), Timestamp::EPOCH);
        let at = |base, records| check(&producers, &BatchId { records, ..batch(0, base) });
        assert_eq!(at(Sequence::MAX - 9, 30), Check::Duplicate(Offset::new(100)));
        assert_eq!(at(0, 10), Check::Duplicate(Offset::new(110)));
        assert_eq!(at(19, 1), Check::Duplicate(Offset::new(129)));
        assert_eq!(at(20, 10), Check::Next);
        let out_of_order = Check::OutOfOrder { expected: Sequence::new(20) };
        assert_eq!(at(10, 11), out_of_order, "the last record is new");
        assert_eq!(at(Sequence::MAX - 10, 2), out_of_order, "the first record is older");
    }

    #[test]
    fn new_epoch_starts_at_zero_and_fences_the_old_one() {
        let mut producers = with_batches(1);
        assert_eq!(check(&producers, &batch(1, 0)), Check::Next);
        producers.appended(&batch(1, 0), Offset::new(10), Timestamp::EPOCH);
        assert_eq!(
            check(&producers, &batch(0, 10)),
            Check::Fenced { current: ProducerEpoch::new(1) }
        );
    }

    #[test]
    fn unknown_producer_must_start_at_zero() {
        assert_eq!(check(&Producers::default(), &batch(0, 0)), Check::Next);
        assert_eq!(check(&Producers::default(), &batch(0, 10)), Check::UnknownProducer);
    }

    #[test]
    fn table_is_unchanged_by_encoding_and_decoding() {
        let producers = with_batches(7);
        assert_eq!(Producers::from_wire(producers.to_wire()), Some(producers));
    }

    /// Returns the first batch of a producer.
    fn first(producer: u64) -> BatchId {
        BatchId { producer: ProducerId::new(producer), ..batch(0, 0) }
    }

    /// Returns a full table. Each producer appended one millisecond after the previous one.
    fn full() -> Producers {
        let mut producers = Producers::default();
        for (id, time) in (0..limits::PRODUCERS_MAX as u64).zip(0..) {
            let time = Timestamp::from_millis(time);
            assert_eq!(producers.check(&first(id), 0, time), Check::Next);
            producers.appended(&first(id), Offset::new(id), time);
        }
        producers
    }

    #[test]
    fn new_producer_replaces_the_one_idle_for_longest_but_no_recent_one() {
        let kept = i64::try_from(limits::PRODUCER_KEPT.as_millis()).unwrap();
        let mut producers = full();
        let new = first(1 << 40);
        assert_eq!(producers.check(&new, 0, Timestamp::from_millis(kept - 1)), Check::NoRoom);
        // The first producer appends again, so the second has been idle for longest.
        let next = BatchId { base_sequence: Sequence::new(10), ..first(0) };
        assert_eq!(producers.check(&next, 0, Timestamp::from_millis(kept - 1)), Check::Next);
        producers.appended(&next, Offset::ZERO, Timestamp::from_millis(kept - 1));
        assert_eq!(producers.check(&new, 0, Timestamp::from_millis(kept)), Check::NoRoom);
        let now = Timestamp::from_millis(kept + 1);
        assert_eq!(producers.check(&new, 0, now), Check::Next);
        producers.appended(&new, Offset::ZERO, now);
        assert_eq!(producers.by_id.len(), limits::PRODUCERS_MAX);
        let is_known = |id| producers.by_id.contains_key(&ProducerId::new(id));
        assert!(is_known(0) && !is_known(1) && is_known(2) && is_known(1 << 40));
    }

    #[test]
    fn producers_from_the_future_are_forgotten_after_the_time_is_corrected() {
        let mut producers = Producers::default();
        let future = Timestamp::from_millis(1 << 50);
        for id in 0..limits::PRODUCERS_MAX as u64 {
            producers.appended(&first(id), Offset::ZERO, future);
        }
        let next = BatchId { base_sequence: Sequence::new(10), ..first(0) };
        producers.appended(&next, Offset::ZERO, Timestamp::EPOCH);
        let kept = i64::try_from(limits::PRODUCER_KEPT.as_millis()).unwrap();
        let new = first(1 << 40);
        assert_eq!(producers.check(&new, 0, Timestamp::from_millis(kept - 1)), Check::NoRoom);
        assert_eq!(producers.check(&new, 0, Timestamp::from_millis(kept)), Check::Next);
        assert_eq!(Producers::from_wire(producers.to_wire()), Some(producers));
    }

    #[test]
    fn new_producers_in_flight_never_evict_a_recent_one() {
        let mut producers = full();
        let max = limits::PRODUCERS_MAX as u64;
        // One producer is idle, so that there is room for a new one.
        let kept = i64::try_from(limits::PRODUCER_KEPT.as_millis()).unwrap();
        let now = Timestamp::from_millis(kept);
        let new = (max..4 * max).map(first);
        let accepted: Vec<_> = new
            .zip(0..)
            .take_while(|(new, in_flight)| producers.check(new, *in_flight, now) == Check::Next)
            .map(|(new, _)| new)
            .collect();
        assert_eq!(accepted.len(), limits::PRODUCERS_MAX);
        for new in accepted {
            producers.appended(&new, Offset::ZERO, now);
        }
        assert_eq!(producers.compare(&first(0)), Check::Next, "it was idle");
        assert_eq!(producers.compare(&first(1)), Check::Duplicate(Offset::new(1)));
    }

    #[test]
    fn table_never_exceeds_twice_its_limit() {
        let mut producers = full();
        let max = limits::PRODUCERS_MAX as u64;
        let now = Timestamp::from_millis(i64::try_from(max).unwrap());
        for id in max..2 * max {
            producers.appended(&first(id), Offset::ZERO, now);
        }
        assert_eq!(producers.compare(&first(0)), Check::Duplicate(Offset::ZERO));
        producers.appended(&first(2 * max), Offset::ZERO, now);
        assert_eq!(producers.by_id.len(), 2 * limits::PRODUCERS_MAX);
        assert_eq!(producers.by_age.len(), producers.by_id.len());
    }

    #[test]
    fn full_table_survives_its_encoding() {
        let producers = full();
        assert_eq!(Producers::from_wire(producers.to_wire()), Some(producers));
    }

    #[test]
    fn full_table_of_producers_fits_into_a_log_start() {
        let run =
            pb::ProducerRun { base_sequence: u32::MAX, records: u32::MAX, base_offset: u64::MAX };
        let runs = vec![run; limits::PRODUCER_RUNS];
        let epoch = u16::MAX.into();
        let largest = pb::Producer { id: u64::MAX, epoch, last_append: i64::MIN, runs };
        let state = pb::ReplicaState {
            ledgers: bytes::Bytes::new(),
            producers: vec![largest; 2 * limits::PRODUCERS_MAX],
            ..pb::ReplicaState::default()
        };
        assert!(state.encoded_len() < duramen_log::STATE_BYTES_MAX / 64);
    }
}
