//! Fetches from many partitions at once, and waits until one of them has new records.

mod empty;
mod planning;

use std::sync::Arc;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_env::Boxed;
use duramen_net::{Account, Charge};
use duramen_raft::{FetchedBatches, Progress};
use duramen_types::{Offset, Term};
use futures::FutureExt as _;
use futures::future::select_all;
use tokio::time::Instant;

use super::Log;
use super::fetch::{FetchLimits, Isolation, PartitionName, Reader};
use crate::access::session::SelfMetered;
use crate::error::BrokerError;
use crate::forward::values::Fetched;
use crate::{limits, metrics};

/// A partition to read.
#[derive(Clone, Debug)]
pub struct FetchTarget {
    /// The partition.
    pub partition: PartitionName,
    /// The leader epoch that the client expects; `None` skips the check.
    pub leader_epoch: Option<Term>,
    /// The offset to read from.
    pub offset: Offset,
    /// The approximate maximum size in bytes; at least one batch is read.
    pub bytes_max: u64,
    /// What the client sees of transactions.
    pub isolation: Isolation,
    /// The client's rack; may be empty.
    pub rack: Arc<str>,
}

impl Log {
    /// Reads from partitions in the given order, up to a total size. Waits if there are not enough
    /// records. Returns a result for each partition, without empty batches. An error ends the wait,
    /// and so does `interrupted`.
    #[boxed]
    pub async fn fetch_many(
        &self,
        session: &SelfMetered,
        targets: &[FetchTarget],
        wanted: FetchLimits,
        account: &Account,
        interrupted: Boxed<'_>,
    ) -> Vec<Result<Fetched, BrokerError>> {
        let bytes_max = wanted.most_bytes();
        let bytes_min = wanted.bytes_min.clamp(1, bytes_max);
        let deadline = Instant::now() + wanted.wait_max.min(limits::FETCH_WAIT_MAX);
        let mut opened = Vec::with_capacity(targets.len());
        for target in targets {
            opened.push(self.open_target(session, target).await);
        }
        let is_all = opened.iter().all(Result::is_ok);
        planning::limit_next_reads(targets, &mut opened, bytes_max);
        let mut cursors = Cursor::at_start(targets, &opened);
        planning::start_first_reads(&cursors, bytes_max);
        // While the fetch waits, it only counts the new bytes, so that their memory is free for
        // other clients.
        let (mut counted, mut skip_bytes) = (0, limits::FETCH_SKIP_BYTES_MAX);
        let mut end = std::pin::pin!(tokio::time::timeout_at(deadline, interrupted).map(drop));
        let mut has_ended = false;
        let mut parts = loop {
            let (parts, bytes) =
                read_parts(&mut cursors, bytes_max - counted, account, &mut skip_bytes).await;
            // If a partition has more records than the response may contain, waiting does not help.
            let is_final = |part: &Result<Fetched, BrokerError>| match part {
                Ok(part) => part.next_offset < part.high_watermark || part.nearer_node.is_some(),
                Err(_) => true,
            };
            let is_enough = counted + bytes >= bytes_min
                || !is_all
                || cursors.iter().zip(&parts).any(|(it, part)| !it.is_loading && is_final(part));
            if is_enough || has_ended || Instant::now() >= deadline {
                break parts;
            }
            counted += bytes;
            drop(parts);
            let changes = cursors.iter().map(|it| it.changed().boxed());
            let changes = std::iter::once(end.as_mut().boxed()).chain(changes);
            has_ended = select_all(changes).await.1 == 0;
        };
        if counted > 0 {
            drop(parts);
            cursors = Cursor::at_start(targets, &opened);
            skip_bytes = limits::FETCH_SKIP_BYTES_MAX;
            (parts, _) = read_parts(&mut cursors, bytes_max, account, &mut skip_bytes).await;
        }
        planning::start_left_out_reads(&cursors, &parts, bytes_max);
        for (cursor, part) in cursors.iter().zip(&parts) {
            if let bytes @ 1.. =
                part.iter().flat_map(|it| &it.batches).map(Bytes::len).sum::<usize>()
            {
                cursor.reader.count_fetched(bytes);
            }
        }
        let mut parts = parts.into_iter();
        let mut next_part = || parts.next().expect("every reader has a cursor");
        opened.into_iter().map(|reader| reader.and_then(|_| next_part())).collect()
    }

    /// Returns a future that completes when a partition no longer spans from `log_start` to the
    /// target's offset, or gets another leader. It keeps no file open. Returns `None` if this has
    /// happened already, or if a fetch would fail.
    #[must_use]
    pub fn watch_partition(
        &self,
        target: &FetchTarget,
        log_start: Offset,
    ) -> Option<Boxed<'static>> {
        let (local, name) = (self.gate.local().ok()?, &target.partition);
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition).ok()?;
        let reader = Reader::open(self, local, &found).ok()?;
        reader.check_epoch(target.leader_epoch).ok()?;
        let known = (target.offset, reader.leader_epoch());
        // The log itself starts before `log_start` while it still has deleted records.
        let has_changed = move |now: &Progress| {
            now.log_start_offset > log_start || (now.high_watermark, now.leader_term) != known
        };
        if has_changed(&reader.progress()) {
            return None;
        }
        let mut progress = reader.group().progress();
        Some(Box::pin(async move { drop(progress.wait_for(has_changed).await) }))
    }

    async fn open_target(
        &self,
        session: &SelfMetered,
        target: &FetchTarget,
    ) -> Result<Reader, BrokerError> {
        let reader = self.reader_in_rack(session, &target.partition, &target.rack).await?;
        reader.check_epoch(target.leader_epoch)?;
        Ok(reader.with_isolation(target.isolation).reading_ahead(self))
    }
}

/// The progress of a fetch in one partition.
struct Cursor<'a> {
    reader: &'a Reader,
    offset: Offset,
    bytes_left: u64,
    /// Whether the last pass has left the partition out, because it waits for the tier.
    is_loading: bool,
}

impl<'a> Cursor<'a> {
    /// Waits until another read may return more.
    async fn changed(&self) {
        if self.is_loading {
            drop(self.reader.load(self.offset).await);
        } else {
            self.reader.wait_past(self.offset).await;
        }
    }

    /// Returns a cursor for each partition that could be opened.
    fn at_start(targets: &[FetchTarget], opened: &'a [Result<Reader, BrokerError>]) -> Vec<Self> {
        let cursors = targets.iter().zip(opened).filter_map(|(target, reader)| {
            let reader = reader.as_ref().ok()?;
            Some(Self {
                reader,
                offset: target.offset,
                bytes_left: target.bytes_max,
                is_loading: false,
            })
        });
        cursors.collect()
    }
}

/// Reads at each cursor and advances it. Also returns the total size in bytes.
async fn read_parts(
    cursors: &mut [Cursor<'_>],
    mut bytes_max: u64,
    account: &Account,
    skip_bytes: &mut u64,
) -> (Vec<Result<Fetched, BrokerError>>, u64) {
    let (mut parts, mut total) = (Vec::with_capacity(cursors.len()), 0);
    for cursor in cursors {
        let mut left = cursor.bytes_left.min(bytes_max.saturating_sub(total));
        if planning::is_left_for_later(cursor, total, bytes_max) {
            left = 0;
        }
        cursor.is_loading = left > 0 && cursor.reader.is_loading(cursor.offset);
        if cursor.is_loading {
            parts.push(Ok(cursor.reader.fetched(cursor.offset, cursor.reader.progress(), None)));
            continue;
        }
        let part =
            cursor.reader.read_records(cursor.offset, left, account, total == 0, skip_bytes).await;
        if let Ok(part) = &part {
            let bytes = part.batches.iter().map(Bytes::len).sum::<usize>() as u64;
            // Only the first batch of a response may exceed a limit.
            if total > 0 && bytes > left {
                // Otherwise, every further partition could also be read in vain.
                bytes_max = bytes_max.saturating_sub(bytes);
                parts.push(Ok(cursor.reader.fetched(
                    cursor.offset,
                    cursor.reader.progress(),
                    None,
                )));
                continue;
            }
            if total > 0
                && bytes == 0
                && left > 0
                && part.nearer_node.is_none()
                && part.next_offset < part.high_watermark
            {
                // There was no memory for its entry. The next ones may be as large.
                bytes_max = total;
            }
            cursor.offset = part.next_offset;
            cursor.bytes_left = cursor.bytes_left.saturating_sub(bytes);
            total += bytes;
        }
        parts.push(part);
    }
    (parts, total)
}

impl Reader {
    /// Compares the leader epoch that a client expects with the current one.
    ///
    /// # Errors
    /// [`BrokerError::LeaderEpoch`] if they differ.
    pub fn check_epoch(&self, known: Option<Term>) -> Result<(), BrokerError> {
        let current = self.leader_epoch();
        match known {
            Some(known) if known != current => Err(BrokerError::LeaderEpoch { known, current }),
            _ => Ok(()),
        }
    }

    /// Reads records, starting at an offset, without waiting for new ones. Only the first part of a
    /// response may wait for memory. A later part could deadlock on the memory of the first. Leaves
    /// out the batches without records.
    async fn read_part(
        &self,
        offset: Offset,
        bytes_max: u64,
        account: &Account,
        may_wait: bool,
    ) -> Result<Fetched, BrokerError> {
        self.wait_for_lease().await?;
        let now = self.progress();
        self.check_range(offset, now)?;
        if offset >= self.end(&now) || bytes_max == 0 || self.nearer_kafka_node().is_some() {
            return Ok(self.fetched(offset, now, None));
        }
        let read = match may_wait {
            true => Some(self.read(offset, bytes_max, account).await?),
            false => self.read_now(offset, bytes_max, account).await?,
        };
        // The lease may have expired during the wait for memory.
        self.wait_for_lease().await?;
        let Some((batches, charge)) = &read else { return Ok(self.fetched(offset, now, None)) };
        let is_plain = batches.is_plain;
        // The rest would keep the whole entry in memory.
        let may_keep = charge.bytes() <= limits::ENTRY_BYTES;
        metrics::read(charge.bytes());
        // The read includes records that were committed in the meantime.
        let fetched = self.fetched(offset, self.progress(), read);
        let (mut part, rest) = fetched.cut(bytes_max)?;
        if let Some(rest) = rest.filter(|_| may_keep) {
            self.keep_rest(rest, bytes_max);
        }
        if !(is_plain && part.batches.first().is_some_and(|it| empty::starts_at(it, offset))) {
            part.batches = empty::with_records(&part.batches, offset);
        }
        Ok(part)
    }

    /// Reads batches if there is memory for them.
    async fn read_now(
        &self,
        offset: Offset,
        bytes_max: u64,
        account: &Account,
    ) -> Result<Option<(FetchedBatches, Charge)>, BrokerError> {
        let wanted = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let taken = account.take(wanted.min(limits::FETCH_BYTES_MIN), wanted).now_or_never();
        let Some(mut charge) = taken else { return Ok(None) };
        let read = self.read_visible(offset, charge.bytes() as u64).await?;
        let bytes = read.batches.iter().map(Bytes::len).sum();
        Ok(charge.resize(bytes).then_some((read, charge)))
    }

    /// Waits until the record at an offset is visible, or this node is no longer the leader.
    async fn wait_past(&self, offset: Offset) {
        let mut progress = self.group().progress();
        while let Ok(left) = self.lease() {
            let changed = progress
                .wait_for(|now| self.end(now) > offset || now.leader_term != self.leader_epoch());
            if tokio::time::timeout(left, changed).await.is_ok() {
                return;
            }
        }
    }

    /// Returns the latest epoch up to the given one, and the offset after its last record. Clients
    /// use this to check whether the records that they have read are still in the log (KIP-101).
    /// Returns `None` if the given epoch is later than the current one.
    ///
    /// # Errors
    /// [`BrokerError`] if this node is no longer the leader.
    #[boxed]
    pub async fn epoch_end(&self, epoch: Term) -> Result<Option<(Term, Offset)>, BrokerError> {
        self.lease()?;
        let now = self.progress();
        if epoch >= self.leader_epoch() {
            let is_current = epoch == self.leader_epoch();
            return Ok(is_current.then_some((epoch, now.high_watermark)));
        }
        // Epochs never decrease from one record to the next.
        let (mut low, mut high) = (now.log_start_offset.get(), now.high_watermark.get());
        let mut found = epoch;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.term_at(Offset::new(middle)).await? {
                Some(term) if term > epoch => high = middle,
                Some(term) => (found, low) = (term, middle + 1),
                // The record was removed by retention.
                None => low = middle + 1,
            }
        }
        Ok(Some((found, Offset::new(low))))
    }
}
