//! A queue whose records are only in memory. It has the same dispatcher as any other queue, and
//! forgets each record when its message ends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{LedgerEntry, LedgerId, Offset, PartitionId, Timestamp};

use crate::CacheMemory;
use crate::call::{Call, Ticket};
use crate::dispatcher::{Decisions, Definitions, Dispatcher};
use crate::error::ReadError;
use crate::format::{self, Change, LedgerChange};
use crate::partition::{Admission, Destination, Now, Partition, Sponsor, StoredBatches};
use crate::policy::{Policy, Start};

const LEDGER: LedgerId = LedgerId::new(1);

/// A queue without a topic. It sends no outputs, and keeps no error texts.
#[derive(Debug)]
pub struct MemoryQueue {
    dispatcher: Dispatcher,
    log: Log,
}

impl MemoryQueue {
    /// The memory of a message besides its batch.
    const MESSAGE_BYTES: usize = 192;

    /// Creates a queue, which needs [`Self::define`] first. See [`Dispatcher::new`].
    #[must_use]
    pub fn new(cache: Arc<CacheMemory>) -> Self {
        let dispatcher = Dispatcher::new(Default::default(), Definitions::default(), cache);
        Self { dispatcher, log: Log::default() }
    }

    /// Sets the policy.
    pub fn define(&mut self, mut policy: Policy) {
        policy.start = Start::Earliest;
        let policies = [(LEDGER, Arc::new(policy))].into();
        self.dispatcher.define(Definitions { policies, ..Definitions::default() });
    }

    /// The offset of the next record.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.log.end
    }

    /// The memory of the messages.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.log.bytes + self.log.records.len() * Self::MESSAGE_BYTES
    }

    /// Adds a batch with one record, whose offset is [`Self::end`].
    pub fn append(&mut self, batch: Bytes, append_time: Timestamp) {
        self.log.bytes += batch.len();
        self.log.records.insert(self.log.end, StoredBatches { batches: batch, append_time });
        self.log.end = self.log.end.next();
    }

    /// See [`Dispatcher::submit`].
    pub fn submit(&mut self, ticket: Ticket, call: Call) {
        self.dispatcher.submit(ticket, LEDGER, call);
    }

    /// See [`Dispatcher::withdraw`].
    pub fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.dispatcher.withdraw(ticket, LEDGER)
    }

    /// See [`Dispatcher::wake_at`].
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        self.dispatcher.wake_at()
    }

    /// Does a round, and applies its entry.
    ///
    /// # Errors
    /// [`ReadError`] if a batch is invalid.
    pub fn round(&mut self, now: Now) -> Result<Decisions, ReadError> {
        let decisions = self.dispatcher.round(now, &self.log)?;
        for change in format::decode(decisions.entry.as_deref().unwrap_or_default()) {
            if let Change::Ledger(_, change) = change.map_err(ReadError::new)? {
                self.log.apply(&change);
            }
        }
        self.dispatcher.committed(LedgerEntry::ZERO);
        Ok(decisions)
    }
}

#[derive(Debug, Default)]
struct Log {
    records: BTreeMap<Offset, StoredBatches>,
    end: Offset,
    bytes: usize,
    frontier: Offset,
    /// The open messages from the frontier on. The frontier follows in the same entry.
    opened: BTreeSet<Offset>,
}

impl Log {
    fn apply(&mut self, change: &LedgerChange) {
        match change {
            LedgerChange::Set(run, _) => {
                self.opened.extend(run.offsets().filter(|it| *it >= self.frontier))
            }
            LedgerChange::End(run, _) => self.remove(run.range(), &BTreeSet::new()),
            LedgerChange::Frontier(next) => self.pass(self.frontier..*next),
            LedgerChange::Begin(origin) => self.pass(Offset::ZERO..origin.offset),
            _ => {}
        }
    }

    /// Moves the frontier, and removes the records that it skips.
    fn pass(&mut self, offsets: Range<Offset>) {
        self.frontier = offsets.end;
        let opened = std::mem::take(&mut self.opened);
        self.remove(offsets, &opened);
    }

    fn remove(&mut self, offsets: Range<Offset>, except: &BTreeSet<Offset>) {
        let removed = self.records.extract_if(offsets, |offset, _| !except.contains(offset));
        self.bytes -= removed.map(|(_, it)| it.batches.len()).sum::<usize>();
    }
}

impl crate::Routes for Log {}

impl Partition for Log {
    fn name(&self) -> (&str, PartitionId) {
        ("", PartitionId::ZERO)
    }

    fn offsets(&self) -> Range<Offset> {
        self.records.keys().next().map_or(self.end, |first| *first).min(self.frontier)..self.end
    }

    fn read(&self, offset: Offset) -> Result<Vec<StoredBatches>, ReadError> {
        Ok(self.records.get(&offset).cloned().into_iter().collect())
    }

    fn append_time(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        Ok(self.records.range(offset..).next().map(|(_, it)| it.append_time))
    }

    fn read_entry(&self, _: LedgerEntry) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    fn check_reply(&self, _: Ticket, _: &str, _: usize) -> Result<(), String> {
        Err("a queue in memory sends no replies".to_owned())
    }

    fn destination(&self, _: &str) -> Option<Destination> {
        None
    }

    fn user_of(&self, _: Ticket) -> Bytes {
        Bytes::new()
    }

    fn admit_copy(&self, _: Sponsor<'_>, _: &str) -> Admission {
        Admission::Denied
    }

    fn charge_copy(&self, _: Sponsor<'_>, _: usize) {}
}
