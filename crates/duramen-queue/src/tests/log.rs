//! A partition in memory, and the destinations of its outputs.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::task::Poll;

use ::bytes::Bytes;
use duramen_record::{Batch, BatchBuilder, Compression, split_batches};
use duramen_types::{
    FeatureLevel, PartitionId, ProducerId, Sequence, Term, TopicId, TopicPartition,
};

use super::*;

/// The only partition of the topic `out`.
pub(super) const OUT: TopicPartition =
    TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(0) };

#[derive(Default)]
pub(super) struct Log {
    /// The user who starts all jobs.
    pub(super) user: &'static str,
    pub(super) offsets: Range<Offset>,
    pub(super) entries: BTreeMap<LedgerEntry, (Bytes, Timestamp)>,
    batches: BTreeMap<Offset, StoredBatches>,
    next_entry: u64,
    /// The number of partitions, unless it is one.
    pub(super) partition_count: Option<u32>,
    /// The feature level, unless it is the newest.
    pub(super) level: Option<FeatureLevel>,
    /// The size of the largest deliverable message, unless it is the usual one.
    pub(super) message_bytes_max: Option<usize>,
    /// The records before this offset are only in the tier.
    pub(super) cold_end: Offset,
    pub(super) is_store_down: bool,
    /// If it is set, a batch of the tier can be read only in the round after its first request.
    pub(super) loads: Option<RefCell<Loads>>,
    pub(super) lacks_room: bool,
    /// The work of rules for each record.
    pub(super) rule_work: usize,
    /// Whether the sponsors of copies lack their permission.
    pub(super) denies_copies: bool,
    /// The number of copies that the quota still admits; `None` without a quota.
    pub(super) copies_left: Cell<Option<usize>>,
}

#[derive(Default)]
pub(super) struct Loads {
    started: BTreeSet<Offset>,
    finished: BTreeSet<Offset>,
}

impl Loads {
    pub(super) fn finish(&mut self) {
        self.finished = std::mem::take(&mut self.started);
    }
}

pub(super) fn batch(records: &[PlainRecord], compression: Compression) -> Batch {
    let mut builder = BatchBuilder::new(compression);
    for record in records {
        record.append_to(&mut builder).unwrap();
    }
    Batch::parse(builder.finish(None).unwrap()).unwrap()
}

impl Log {
    pub(super) fn append(&mut self, batch: &Batch, append_time: Timestamp) {
        let (mut bytes, base) = (batch.bytes().to_vec(), self.offsets.end);
        duramen_record::stamp(&mut bytes, base, Term::new(1)).unwrap();
        self.batches.insert(base, StoredBatches { batches: bytes.into(), append_time });
        self.offsets.end = base.saturating_add(batch.header().record_count.into());
    }

    /// Replaces the batches at these offsets with one batch without records, as compaction does.
    pub(super) fn remove(&mut self, offsets: Range<Offset>) {
        let count = offsets.end.distance_from(offsets.start).try_into().unwrap();
        let batches = duramen_record::empty_batch(offsets.start, count, Term::new(1)).unwrap();
        self.batches.retain(|base, _| !offsets.contains(base));
        self.batches.insert(offsets.start, StoredBatches { batches, append_time: START });
        self.offsets.end = self.offsets.end.max(offsets.end);
    }

    pub(super) fn append_entry(&mut self, payload: Bytes, time: Timestamp) -> LedgerEntry {
        let entry = LedgerEntry::new(self.next_entry);
        self.entries.insert(entry, (payload, time));
        self.next_entry += 1;
        entry
    }

    /// The end of the log, as a later log start.
    pub(super) fn end(&self) -> Carry {
        let start_entry = LedgerEntry::new(self.next_entry);
        Carry { start_offset: self.offsets.end, start_entry, from: at(0) }
    }

    pub(super) fn trim(&mut self, to: Carry) {
        self.offsets.start = to.start_offset;
        self.batches = self.batches.split_off(&to.start_offset);
        self.entries = self.entries.split_off(&to.start_entry);
    }

    fn find(&self, offset: Offset) -> Option<&StoredBatches> {
        let (_, stored) = self.batches.range(..=offset).next_back()?;
        self.offsets.contains(&offset).then_some(stored)
    }
}

/// A rule matches the values that contain its text. Its action appends its name. The rule `ttl` also
/// sets a time to live.
impl Routes for Log {
    fn select(&self, candidate: &Candidate<'_>, work: &mut usize) -> Selected {
        let record = candidate.record;
        *work += self.rule_work;
        if record.header("marked").is_some() {
            return Selected::Unchanged;
        }
        let rules: Vec<_> =
            candidate.rules.iter().filter(|it| value(record).contains(&it.text)).collect();
        let mut copies = rules.iter().filter(|it| it.has_action).map(|rule| {
            let mut copy = record.clone();
            copy.value = Some(format!("{}+{}", value(record), rule.name).into());
            copy.set_header("marked", "");
            if rule.name == "ttl" {
                copy.set_header(headers::TTL, "60000");
            }
            copy
        });
        match copies.next() {
            Some(first) => Selected::Copies(first, copies.collect()),
            None if rules.is_empty() => Selected::Nothing,
            None => Selected::Unchanged,
        }
    }

    fn charge_rules(&self, _: &str, requests: usize) -> Duration {
        Duration::from_secs(requests as u64)
    }

    fn topic_for_copies(&self, _: &str) -> Option<TopicId> {
        (!self.denies_copies).then_some(OUT.topic)
    }

    fn next_hop(&self, _: &str, topic: &str) -> Result<Hop<'_>, String> {
        if self.denies_copies {
            return Err("denied".to_owned());
        }
        let topic =
            topic.parse().map_or(OUT.topic, |it: u128| TopicId::from_bytes(it.to_be_bytes()));
        Ok(Hop {
            destination: Destination { topic, partitions: 1 },
            bytes_max: 1 << 20,
            is_compacted: false,
            readdress: Box::new(|_| {}),
        })
    }
}

impl Partition for Log {
    fn name(&self) -> (&str, PartitionId) {
        ("orders", PartitionId::new(3))
    }

    fn partition_count(&self) -> u32 {
        self.partition_count.unwrap_or(1)
    }

    fn level(&self) -> FeatureLevel {
        self.level.unwrap_or(FeatureLevel::NEWEST)
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max.unwrap_or(crate::limits::MESSAGE_BYTES_MAX)
    }

    fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    fn read(&self, offset: Offset) -> Result<Vec<StoredBatches>, ReadError> {
        assert!(self.is_loaded(offset), "record {offset} is read before it is loaded");
        Ok(self.find(offset).into_iter().cloned().collect())
    }

    fn cold_end(&self) -> Offset {
        self.cold_end
    }

    fn is_loaded(&self, offset: Offset) -> bool {
        if offset >= self.cold_end || offset < self.offsets.start {
            return true;
        }
        let Some(loads) = &self.loads else { return !self.is_store_down };
        loads.borrow_mut().started.insert(offset);
        loads.borrow().finished.contains(&offset)
    }

    fn has_room_for_copies(&self) -> bool {
        !self.lacks_room
    }

    fn find_cold(&self, time: Timestamp) -> Poll<Option<Offset>> {
        let found = self.batches.range(..self.cold_end).find(|(_, it)| it.append_time >= time);
        if self.is_store_down { Poll::Pending } else { Poll::Ready(found.map(|(base, _)| *base)) }
    }

    fn append_time(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        Ok(self.find(offset).map(|stored| stored.append_time))
    }

    fn read_entry(&self, entry: LedgerEntry) -> Result<Option<Bytes>, ReadError> {
        Ok(self.entries.get(&entry).map(|(payload, _)| payload.clone()))
    }

    fn check_reply(&self, _: Ticket, topic: &str, _: usize) -> Result<(), String> {
        if topic == "secret" { Err("denied".to_owned()) } else { Ok(()) }
    }

    fn destination(&self, topic: &str) -> Option<Destination> {
        (topic == "out").then_some(Destination { topic: OUT.topic, partitions: 1 })
    }

    fn queue_destination(
        &self,
        queue: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Destination, &'static str> {
        self.destination(queue).ok_or("unknown")
    }

    fn user_of(&self, _: Ticket) -> Bytes {
        self.user.into()
    }

    fn admit_copy(&self, sponsor: Sponsor<'_>, _: &str) -> Admission {
        if let Sponsor::Job(_, user) = sponsor {
            assert_eq!(user, self.user.as_bytes(), "the job has lost its user");
        }
        if self.denies_copies && !matches!(sponsor, Sponsor::Rules(_)) {
            return Admission::Denied;
        }
        if self.copies_left.get() == Some(0) { Admission::DiskFull } else { Admission::Now }
    }

    fn charge_copy(&self, _: Sponsor<'_>, _: usize) {
        self.copies_left.set(self.copies_left.get().map(|left| left.saturating_sub(1)));
    }
}

/// Stores the requests of idempotent producers. A request must be new or repeat the last one.
#[derive(Default)]
pub(super) struct Destinations {
    pub(super) records: Vec<PlainRecord>,
    pub(super) batches: Vec<Batch>,
    /// The last request and the next sequence number of each producer.
    producers: BTreeMap<ProducerId, (Bytes, Sequence)>,
}

impl Destinations {
    pub(super) fn store(&mut self, sending: &Sending) -> SendOutcome {
        let Some(request) = &sending.batches else {
            let id = ProducerId::new(self.producers.len() as u64);
            self.producers.insert(id, Default::default());
            return SendOutcome::NewProducer(id);
        };
        assert!(request.len() <= 20 << 20, "a request has much more than the largest message");
        let batches: Vec<_> = split_batches(request.clone()).map(Result::unwrap).collect();
        let stamp = |batch: &Batch| batch.header().producer.unwrap();
        let (last, next) = self.producers.get_mut(&stamp(&batches[0]).id).unwrap();
        if std::mem::replace(last, request.clone()) != request {
            for batch in batches {
                assert_eq!(stamp(&batch).base_sequence, *next);
                *next = next.advance(batch.header().record_count);
                let payload = batch.payload(usize::MAX).unwrap();
                let views = batch.records(&payload).map(Result::unwrap);
                self.records.extend(views.map(|view| PlainRecord::from_view(view, &payload)));
                self.batches.push(batch);
            }
        }
        SendOutcome::Stored
    }

    pub(super) fn values(&self) -> Vec<&str> {
        self.records.iter().map(value).collect()
    }
}
