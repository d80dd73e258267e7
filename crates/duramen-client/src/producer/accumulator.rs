//! The open and the waiting batches of one partition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_record::{BatchBuilder, HeaderRef, RecordRef};
use duramen_types::PartitionId;
use tokio::time::Instant;

use super::delivery::{Completer, Delivery, Outcome};
use super::end_of;
use super::linger::LingerDeadline;
use super::options::ProducerOptions;
use super::sealed::{Permits, Taken};
use crate::monitor::Monitor;
use crate::{ClientError, limits};

/// A batch that is being filled or is full.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) builder: BatchBuilder,
    pub(super) completer: Completer,
    pub(super) permits: Permits,
    /// When its first record was added.
    pub(super) since: Instant,
    /// How long it lingers, once that is decided.
    pub(super) linger: Option<Duration>,
}

impl Open {
    /// Creates an empty batch with capacity for `bytes`.
    fn new(options: &ProducerOptions, bytes: usize, monitor: &Arc<Monitor>) -> Self {
        Self {
            builder: BatchBuilder::with_capacity(options.compression, bytes),
            completer: Completer::new(monitor),
            permits: Permits::default(),
            since: Instant::now(),
            linger: None,
        }
    }

    fn fits(&self, bytes: usize, options: &ProducerOptions) -> bool {
        self.builder.size_bytes().saturating_add(bytes) <= options.batch_bytes
    }
}

/// The result of appending a record.
pub(super) struct Append {
    pub(super) delivery: Delivery,
    /// Whether the worker must be notified.
    pub(super) wake: bool,
}

/// The next batch to send.
pub(super) enum NextBatch {
    /// A batch.
    Batch(Box<Open>),
    /// A batch becomes ready at this time.
    At(Instant),
    /// There is no batch.
    Nothing,
}

/// The batches of one partition, oldest first. Their permits limit the memory.
#[derive(Debug, Default)]
pub(super) struct Accumulator {
    full: VecDeque<Open>,
    open: Option<Open>,
    /// Pending outcomes of the waiting batches and of those that the worker has taken.
    unresolved: VecDeque<Arc<Outcome>>,
    /// The number of batches opened so far.
    batches: u64,
    /// Size of the last closed batch. The next batch starts with this capacity.
    last_bytes: usize,
    /// The number of the last batch that must not linger.
    urgent: Option<u64>,
    monitor: Arc<Monitor>,
}

impl Accumulator {
    pub(super) fn new(monitor: &Arc<Monitor>) -> Self {
        Self { monitor: Arc::clone(monitor), ..Self::default() }
    }

    /// Makes the open batch due. It accepts further records until the worker takes it.
    pub(super) fn end_linger(&mut self) {
        self.urgent = Some(self.batches);
    }

    /// Appends a record of at most `bytes` to the open batch, or to a new one if it does not fit.
    pub(super) fn append<'h>(
        &mut self,
        partition: PartitionId,
        record: RecordRef<'_>,
        headers: impl ExactSizeIterator<Item = HeaderRef<'h>> + Clone,
        (taken, bytes): (Taken<'_>, usize),
        options: &ProducerOptions,
    ) -> Result<Append, ClientError> {
        let mut wake = false;
        if let Some(open) = self.close_if(|open| !open.fits(bytes, options)) {
            self.full.push_back(open);
            wake = true;
        }
        if self.open.is_none() {
            wake = true;
        }
        let open =
            self.open.get_or_insert_with(|| Open::new(options, self.last_bytes, &self.monitor));
        let was_small = open.builder.size_bytes() < limits::SMALL_BATCH_BYTES;
        let index = match open.builder.append(record, headers.clone()) {
            Ok(index) => index,
            // The timestamp is too far from the batch's first one, so start a new batch.
            Err(_) if !open.builder.is_empty() => {
                self.last_bytes = open.builder.size_bytes();
                let fresh = Open::new(options, self.last_bytes, &self.monitor);
                self.full.push_back(std::mem::replace(open, fresh));
                wake = true;
                open.builder.append(record, headers)?
            }
            Err(error) => return Err(error.into()),
        };
        // The worker may have held it back.
        wake |= was_small && open.builder.size_bytes() >= limits::SMALL_BATCH_BYTES;
        open.permits.absorb(taken);
        self.monitor.records_sent.add(1);
        let delivery = Delivery {
            outcome: Arc::clone(open.completer.outcome()),
            partition,
            index,
            timestamp: record.timestamp,
            waker: None,
        };
        delivery.outcome.records.store(index + 1, Ordering::Relaxed);
        if index == 0 {
            self.batches += 1;
            self.forget_resolved();
            self.unresolved.push_back(Arc::clone(&delivery.outcome));
        }
        Ok(Append { delivery, wake })
    }

    /// The number of the batch that a record of this size would be added to.
    pub(super) fn batch_number(&self, bytes: usize, options: &ProducerOptions) -> u64 {
        let fits = self.open.as_ref().is_some_and(|open| open.fits(bytes, options));
        self.batches + u64::from(!fits)
    }

    /// Returns how long the open batch lingers. This is decided once, because the deadline moves on.
    pub(super) fn linger(&mut self, deadline: &LingerDeadline, longest: Duration) -> Duration {
        let Some(open) = &mut self.open else { return longest };
        *open.linger.get_or_insert_with(|| deadline.linger(open.since, longest))
    }

    /// Takes the oldest batch that is full, or has waited for `linger` and has `bytes_min`.
    pub(super) fn take_due(
        &mut self,
        now: Instant,
        linger: Duration,
        bytes_min: usize,
    ) -> NextBatch {
        if let Some(full) = self.full.pop_front() {
            return NextBatch::Batch(Box::new(full));
        }
        let Some(since) = self.open.as_ref().map(|open| open.since) else {
            return NextBatch::Nothing;
        };
        let at = end_of(since, linger);
        let is_urgent = self.urgent == Some(self.batches);
        if at > now && !is_urgent {
            return NextBatch::At(at);
        }
        let due = self.close_if(|open| is_urgent || open.builder.size_bytes() >= bytes_min);
        due.map_or(NextBatch::Nothing, |open| NextBatch::Batch(Box::new(open)))
    }

    /// Takes the oldest batch if it was opened before `then`.
    pub(super) fn take_older(&mut self, then: Instant) -> Option<Open> {
        if self.full.front().is_some_and(|full| full.since < then) {
            return self.full.pop_front();
        }
        self.close_if(|open| open.since < then)
    }

    /// Takes all batches.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Open> {
        std::mem::take(&mut self.full).into_iter().chain(self.close_if(|_| true))
    }

    /// Closes and takes the open batch if it meets the condition.
    fn close_if(&mut self, condition: impl FnOnce(&Open) -> bool) -> Option<Open> {
        let open = self.open.take_if(|open| condition(open))?;
        self.last_bytes = open.builder.size_bytes();
        Some(open)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_none() && self.full.is_empty()
    }

    /// Returns the pending outcomes.
    pub(super) fn unresolved(&mut self) -> Vec<Arc<Outcome>> {
        self.forget_resolved();
        self.unresolved.iter().map(Arc::clone).collect()
    }

    /// Returns the number of records whose outcome is pending.
    pub(super) fn unresolved_records(&self) -> u64 {
        let pending = self.unresolved.iter().filter(|outcome| !outcome.is_resolved());
        pending.map(|outcome| u64::from(outcome.records.load(Ordering::Relaxed))).sum()
    }

    fn forget_resolved(&mut self) {
        while self.unresolved.front().is_some_and(|outcome| outcome.is_resolved()) {
            self.unresolved.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_record::record_bytes;
    use duramen_types::Timestamp;
    use futures::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;

    fn append(accumulator: &mut Accumulator, len: usize, timestamp: i64) -> bool {
        let value = vec![7; len];
        let timestamp = Timestamp::from_millis(timestamp);
        let record = RecordRef { key: None, value: Some(&value), timestamp };
        let (headers, options) = ([].into_iter(), ProducerOptions::default());
        let room = Arc::new(Semaphore::new(len));
        let taken = Taken::take(&room, len).now_or_never().unwrap();
        let bytes = record_bytes(record.key, record.value, headers.clone());
        let partition = PartitionId::new(0);
        let append = accumulator.append(partition, record, headers, (taken, bytes), &options);
        assert_eq!(room.available_permits(), 0, "the batch holds all permits");
        append.unwrap().wake
    }

    #[test]
    fn worker_is_woken_for_a_new_batch_and_when_it_is_no_longer_small() {
        let mut batches = Accumulator::default();
        let wakes = [1, 1, limits::SMALL_BATCH_BYTES, 1].map(|len| append(&mut batches, len, 0));
        assert_eq!(wakes, [true, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn batch_keeps_its_deadline_when_a_later_one_sets_the_next() {
        let deadline = LingerDeadline::default();
        let longest = Duration::from_millis(5) + limits::TIMER_DELAY;
        let mut partitions = [(); 3].map(|()| Accumulator::default());
        for batches in &mut partitions {
            append(batches, 1, 0);
            batches.linger(&deadline, longest);
            tokio::time::advance(Duration::from_millis(3)).await;
        }
        assert_eq!(partitions.map(|mut it| it.linger(&deadline, longest).as_millis()), [5, 2, 5]);
    }

    #[test]
    fn new_batch_starts_with_the_size_of_the_last_one() {
        type Close = fn(&mut Accumulator);
        let closings: [(&str, Close); 4] = [
            ("ripe", |batches| drop(batches.take_due(Instant::now(), Duration::ZERO, 0))),
            ("old", |batches| drop(batches.take_older(Instant::now() + Duration::from_secs(1)))),
            ("flushed", |batches| drop(batches.take_all())),
            ("other timestamps", |batches| _ = append(batches, 10, i64::MAX)),
        ];
        for (how, close) in closings {
            let mut batches = Accumulator::default();
            append(&mut batches, 700_000, 0);
            append(&mut batches, 600_000, 0);
            assert!(batches.last_bytes > 700_000, "the first batch was full");
            drop(batches.take_all());
            append(&mut batches, 10, i64::MIN);
            close(&mut batches);
            assert!(batches.last_bytes < 200, "{how}: capacity for {}", batches.last_bytes);
        }
    }
}
