//! The actor that determines the order of a partition's records. It checks sequences, gathers
//! batches into entries, and proposes them.
//!
//! While entries are in flight, arriving batches are gathered into the next entry. So many small
//! producers share one Raft entry, one append and one sync. An idle partition proposes at once.
//! Batches are proposed in the same term in which they were checked. After a change of leader, all
//! requests in flight fail, and their sequences are forgotten.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use duramen_raft::{
    Applied, Batches, Check, Progress, Proposal, ProposeError, Proposed, RaftGroup,
};
use duramen_transaction::{Step, Transaction};
use duramen_types::{Offset, Term, Timestamp};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::Instant;

use super::condition::{self, Rejection};
use super::gathering::{self, Gathering};
use super::overlay::{Overlay, Verdict};
use super::{ProduceItem, QueuedBytes};
use crate::error::BrokerError;
use crate::forward::values::Produced;
use crate::limits;
use crate::pace::{Pace, holding};

/// A completed entry: its outcome, and the requests that wait for it.
struct CompletedEntry {
    number: u64,
    term: Term,
    items: Vec<ProduceItem>,
    outcome: Result<Applied, ProposeError>,
}

type InFlightEntry = Pin<Box<dyn Future<Output = CompletedEntry> + Send>>;
type PendingDuplicate = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(super) struct Actor {
    group: Arc<RaftGroup>,
    items: mpsc::Receiver<ProduceItem>,
    bytes: Arc<QueuedBytes>,
    pace: Arc<Pace>,
    overlay: Overlay,
    term: Term,
    /// Until this time, entries are proposed without a check of the leader's lease.
    lease_until: Instant,
    next_number: u64,
    in_flight: FuturesUnordered<InFlightEntry>,
    /// Retries of batches that are appended but not committed yet.
    duplicates: FuturesUnordered<PendingDuplicate>,
    /// Requests for the next entry.
    gathered: Gathering,
}

impl Actor {
    pub(super) fn new(
        group: Arc<RaftGroup>,
        items: mpsc::Receiver<ProduceItem>,
        bytes: Arc<QueuedBytes>,
        pace: Arc<Pace>,
    ) -> Self {
        Self {
            group,
            items,
            bytes,
            pace,
            overlay: Overlay::default(),
            term: Term::ZERO,
            lease_until: Instant::now(),
            next_number: 0,
            in_flight: FuturesUnordered::new(),
            duplicates: FuturesUnordered::new(),
            gathered: Gathering::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let is_disk_behind = self.group.is_disk_behind();
            let is_node_busy = self.pace.is_busy();
            if !is_disk_behind && self.gathered.is_due(self.in_flight.len(), is_node_busy) {
                if self.gathered.is_small() {
                    self.pace.wait_for_round(&self.group).await;
                    // Adds the requests that have arrived meanwhile.
                    if let Ok(item) = self.items.try_recv() {
                        self.gather(item);
                    }
                }
                // A new term drops what was gathered.
                if !self.gathered.is_empty() {
                    self.propose_gathered().await;
                }
                continue;
            }
            let room = self.gathered.has_room();
            tokio::select! {
                biased;
                Some(entry) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.complete(entry);
                }
                Some(()) = self.duplicates.next(), if !self.duplicates.is_empty() => {}
                item = self.items.recv(), if room => match item {
                    Some(item) => self.gather(item),
                    None => return,
                },
                () = disk_pause(), if is_disk_behind => {
                    self.check_term();
                }
            }
        }
    }

    /// Gathers a request and others that are waiting, up to the size of an entry.
    fn gather(&mut self, item: ProduceItem) {
        let Some(term) = self.check_term() else {
            self.answer(item, Err(BrokerError::NoLeader));
            return;
        };
        self.accept(item, term);
        while self.gathered.has_room() {
            let Ok(item) = self.items.try_recv() else { return };
            self.accept(item, term);
        }
    }

    /// Returns the term in which this replica may accept batches. If the term has changed, forgets
    /// everything that was in flight.
    fn check_term(&mut self) -> Option<Term> {
        let term = self.group.serving_term();
        if term != Some(self.term) {
            self.term = term.unwrap_or_default();
            self.overlay.clear();
            for item in self.gathered.clear() {
                self.answer(item, Err(BrokerError::NoLeader));
            }
        }
        term
    }

    fn accept(&mut self, item: ProduceItem, term: Term) {
        if let Some(batch) = item.producer {
            let check = self.group.check_producer(&batch, self.overlay.producers());
            match self.overlay.judge(&batch, check) {
                Verdict::Propose if item.expected.is_some() => {
                    self.overlay.proposed_conditionally(&batch);
                }
                Verdict::Propose => self.overlay.proposed(&batch),
                // The first attempt may still be committed.
                Verdict::InFlight => {
                    return self.answer(item, Err(BrokerError::UnknownOutcome));
                }
                Verdict::Gap(expected) => {
                    let found = batch.base_sequence;
                    let error = BrokerError::OutOfOrderSequence { found, expected };
                    return self.reject(item, error);
                }
                Verdict::Appended(check) => return self.answer_appended(item, check, term),
            }
        }
        self.gathered.add(item);
    }

    fn answer_appended(&mut self, item: ProduceItem, check: Check, term: Term) {
        let error = match (check, item.producer) {
            (Check::Duplicate(offset), _) if item.expected.is_some_and(|it| it != offset) => {
                condition::sequence_in_use(offset)
            }
            (Check::Duplicate(base_offset), _) => {
                return self.answer_duplicate(item, base_offset, term);
            }
            (Check::OutOfOrder { expected }, Some(batch)) => {
                BrokerError::OutOfOrderSequence { found: batch.base_sequence, expected }
            }
            (Check::Fenced { current }, _) => BrokerError::ProducerFenced { current },
            (Check::UnknownProducer, _) => BrokerError::UnknownProducer,
            (Check::NoRoom, _) => BrokerError::TooManyProducers,
            (Check::Next | Check::OutOfOrder { .. }, _) => BrokerError::NoLeader,
        };
        self.reject(item, error);
    }

    /// Rejects a batch because of its producer's history. A leader without a lease may have been
    /// replaced and lack the latest batches, so it sends the producer to the new leader instead.
    fn reject(&self, item: ProduceItem, error: BrokerError) {
        let is_current = self.group.read_lease().is_some();
        self.answer(item, Err(if is_current { error } else { BrokerError::NoLeader }));
    }

    /// Answers a retry after the first attempt has been committed under this leader.
    fn answer_duplicate(&mut self, mut item: ProduceItem, base_offset: Offset, term: Term) {
        let end = base_offset.saturating_add(u64::from(item.records));
        self.bytes.remove(item.bytes);
        // These bytes are no longer counted, so they must not stay in memory.
        item.batches = Bytes::new();
        item.summaries = Vec::new();
        let group = Arc::clone(&self.group);
        self.duplicates.push(Box::pin(async move {
            let is_there = || {
                item.producer.is_some_and(|batch| {
                    group.check_producer(&batch, 0) == Check::Duplicate(base_offset)
                })
            };
            let is_stored = tokio::select! {
                biased;
                is_stored = is_committed(group.progress(), end, term, is_there) => is_stored,
                () = group.abandoned(term) => false,
            };
            let answer = if is_stored {
                debug_assert!(
                    end <= group.progress().borrow().high_watermark,
                    "a retry is acknowledged before its records are committed"
                );
                // The batch may have been appended by an earlier leader. Its epoch and append time
                // are unknown if it was trimmed or cannot be read here.
                let appended = group.appended_at(base_offset).await.ok().flatten();
                let (term, append_time) = appended.unwrap_or((Term::ZERO, Timestamp::MIN));
                let place = Place { base_offset, records: item.records, duplicate: true };
                Ok(produced(&group, term, place, append_time))
            } else {
                Err(BrokerError::UnknownOutcome)
            };
            // The client may have disconnected.
            drop(item.reply.send(answer));
        }));
    }

    /// Proposes the gathered requests as one entry.
    async fn propose_gathered(&mut self) {
        // Without a lease, Raft would reject this entry but might accept the next one. The retry of
        // a producer without idempotence would then be stored out of order.
        if Instant::now() >= self.lease_until {
            self.lease_until = self.group.wait_for_write_lease().await;
        }
        let (mut items, records) = self.gathered.take();
        debug_assert!(
            items.iter().map(|item| item.records).sum::<u32>() == records,
            "the acknowledged offsets would differ from those of the entry"
        );
        let max_timestamp =
            items.iter().map(|item| item.max_timestamp).max().unwrap_or(Timestamp::MIN);
        let payload = gathering::payload(&mut items);
        let summaries =
            items.iter_mut().flat_map(|item| std::mem::take(&mut item.summaries)).collect();
        let batches = Batches { payload, summaries, records, max_timestamp };
        let proposal = match gathering::expected_offset(&items) {
            Some(expected) => Proposal::BatchesAt(expected, Box::new(batches)),
            None => Proposal::Batches(batches),
        };
        let (term, number) = (self.term, self.next_number);
        self.next_number += 1;
        let to_begin = items.iter_mut().filter_map(|item| item.begins.take().map(|it| *it));
        match self.propose_after(to_begin.collect(), proposal).await {
            Ok(proposed) => {
                let permit = self.pace.count_entry();
                self.in_flight.push(Box::pin(await_commit(number, term, items, proposed, permit)));
            }
            Err(error) => {
                self.complete(CompletedEntry { number, term, items, outcome: Err(error) })
            }
        }
    }

    /// Proposes batches in the same round as the start of their transactions. The log rejects them
    /// if a transaction has not begun.
    async fn propose_after(
        &mut self,
        mut to_begin: Vec<Transaction>,
        batches: Proposal,
    ) -> Result<Proposed, ProposeError> {
        // Each request that was queued before the first of them was appended asks for this.
        to_begin.dedup();
        self.group.with_transactions(|all| {
            to_begin.retain(|it| all.open_of(it.producer.id) != Some(it));
        });
        for transaction in to_begin {
            let begin = Proposal::Transaction(Box::new(Step::Begin(transaction)));
            drop(self.group.propose(begin, self.term).await?);
        }
        self.group.propose(batches, self.term).await
    }

    /// Answers all requests of an entry.
    fn complete(&mut self, entry: CompletedEntry) {
        let current = entry.term == self.term;
        if current {
            for batch in entry.items.iter().filter_map(|item| item.producer) {
                self.overlay.settled(&batch);
            }
        }
        match entry.outcome {
            Ok(applied) if !applied.rejected => {
                let mut base_offset = applied.base_offset;
                for item in entry.items {
                    let records = item.records;
                    let place = Place { base_offset, records, duplicate: false };
                    let answer = produced(&self.group, entry.term, place, applied.append_time);
                    base_offset = base_offset.saturating_add(u64::from(records));
                    self.answer(item, Ok(answer));
                }
            }
            Ok(applied) if let Some(expected) = gathering::expected_offset(&entry.items) => {
                let log_start_offset = self.group.progress().borrow().log_start_offset;
                let rejection = Rejection { expected, end: applied.base_offset, log_start_offset };
                for item in entry.items {
                    let check = item.producer.map(|batch| self.group.check_producer(&batch, 0));
                    self.answer(item, Err(rejection.error(check)));
                }
            }
            outcome => {
                let error = outcome.err().unwrap_or(ProposeError::Stopped);
                tracing::debug!(
                    group = %self.group.id(),
                    entry = entry.number,
                    %error,
                    "an entry of batches was not committed"
                );
                for item in entry.items {
                    self.answer(item, Err(error.into()));
                }
            }
        }
    }

    fn answer(&self, item: ProduceItem, answer: Result<Produced, BrokerError>) {
        self.bytes.remove(item.bytes);
        // The client may have disconnected.
        drop(item.reply.send(answer));
    }
}

/// Waits before the next check whether the disk has caught up.
async fn disk_pause() {
    tokio::time::sleep(limits::DISK_PAUSE).await;
}

/// Waits until the outcome of an earlier attempt is known. The attempt ends at `end` in the log of
/// the leader of `term`. It was committed, or a later leader may have truncated it. In that case,
/// other records may have been committed at its offsets, so `is_there` checks whether the log still
/// contains this attempt.
async fn is_committed(
    mut progress: watch::Receiver<Progress>,
    end: Offset,
    term: Term,
    is_there: impl FnOnce() -> bool,
) -> bool {
    let decided = progress
        .wait_for(|progress| progress.high_watermark >= end || progress.leader_term > term)
        .await
        .is_ok_and(|progress| progress.high_watermark >= end);
    decided && is_there()
}

async fn await_commit(
    number: u64,
    term: Term,
    items: Vec<ProduceItem>,
    proposed: Proposed,
    permit: Option<OwnedSemaphorePermit>,
) -> CompletedEntry {
    CompletedEntry { number, term, items, outcome: holding(permit, proposed.outcome()).await }
}

struct Place {
    base_offset: Offset,
    records: u32,
    duplicate: bool,
}

fn produced(group: &RaftGroup, term: Term, place: Place, append_time: Timestamp) -> Produced {
    let (synced_replicas, replicas) = group.quorum();
    Produced {
        base_offset: place.base_offset,
        last_offset: place.base_offset.saturating_add(u64::from(place.records.saturating_sub(1))),
        append_time,
        leader_epoch: term,
        log_start_offset: group.progress().borrow().log_start_offset,
        duplicate: place.duplicate,
        synced_replicas,
        replicas,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: Offset = Offset::new(8);
    const TERM: Term = Term::new(3);

    async fn after(high_watermark: u64, leader_term: u64, is_there: bool) -> bool {
        let (sender, receiver) = watch::channel(Progress::default());
        let decided = is_committed(receiver, END, TERM, move || is_there);
        sender.send_modify(|progress| {
            progress.high_watermark = Offset::new(high_watermark);
            progress.leader_term = Term::new(leader_term);
        });
        decided.await
    }

    #[tokio::test]
    async fn first_attempt_counts_if_it_is_committed() {
        assert!(after(8, 3, true).await);
        // The next leader has committed it.
        assert!(after(9, 4, true).await);
    }

    #[tokio::test]
    async fn truncated_first_attempt_does_not_count() {
        assert!(!after(7, 4, true).await);
        // Other records were committed at its offsets.
        assert!(!after(8, 4, false).await);
    }
}
