//! One round of a dispatcher: collects the changes for its entry, and limits its work.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::Poll;

use duramen_env::planted::{Planted, is_planted};
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, LedgerId, Offset, TopicId, TopicPartition};

use crate::call::{Reply, Ticket, WorkerReply};
use crate::error::{QueueError, ReadError};
use crate::filter::Filter;
use crate::format::{Attachment, Change, Encoder, LedgerChange, StoredRecord};
use crate::limits;
use crate::outbox::Outgoing;
use crate::partition::{Destination, Now, Partition, first_appended_since};
use crate::policy::Start;
use crate::private::Owner;
use crate::records::{EntryContents, Records};

/// The phases of a round. Each has its own share of the work, and what earlier ones left unused.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    /// Executes calls.
    Calls = 1,
    /// Handles timers and jobs, and examines records.
    Prepare = 2,
    /// Leases messages to waiting workers.
    Deliver = 3,
}

pub(crate) struct Round<'a> {
    pub(crate) now: Now,
    pub(crate) partition: &'a dyn Partition,
    pub(crate) records: &'a mut Records,
    /// The offsets that queues may examine.
    pub(crate) offsets: Range<Offset>,
    /// Open messages of all queues.
    pub(crate) open_messages: usize,
    /// Size of the unsent outputs, including those of this round.
    pub(crate) outbox_bytes: u64,
    /// The same for each topic that has some.
    pub(crate) unsent: BTreeMap<TopicId, u64>,
    pub(crate) draft: Draft,
    /// See [`Partition::cold_end`].
    pub(crate) cold_end: Offset,
    /// Whether the current queue must retry soon: it waits for the tier, for room, or for paused rules.
    pub(crate) awaits_tier: bool,
    /// The last record that the current queue has missed in its step.
    pub(crate) missed: Option<Offset>,
}

/// The results of a round so far.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    pub(crate) changes: Encoder,
    /// Attachments and outputs. They are last in the entry, because the dispatcher can apply them
    /// only when it knows the entry's id.
    pub(crate) contents: EntryContents,
    pub(crate) replies: Vec<(Ticket, Result<Reply, QueueError>)>,
    pub(crate) responses: Vec<WorkerReply>,
    work: usize,
}

impl Round<'_> {
    /// Whether a record can be read next. Otherwise, starts to load it from the tier.
    pub(crate) fn can_read(&self, offset: Offset) -> bool {
        offset >= self.cold_end || self.records.contains(offset) || self.partition.is_loaded(offset)
    }

    /// Like [`Self::can_read`]. After a miss, the current queue awaits the tier.
    pub(crate) fn load_or_wait(&mut self, offset: Offset) -> bool {
        let is_loaded = self.can_read(offset);
        if !is_loaded {
            self.miss(offset);
        }
        is_loaded
    }

    /// Lets the current queue await a record of the tier.
    pub(crate) const fn miss(&mut self, offset: Offset) {
        self.awaits_tier = true;
        self.missed = Some(offset);
    }

    /// Whether each open message in the tier needs a copy, on which leaders below level 14 rely.
    pub(crate) fn must_copy_cold(&self) -> bool {
        self.partition.level() < FeatureLevel::FOURTEEN
            || is_planted(Planted::CopyColdBacklog)
            || is_planted(Planted::CountCopiesAsRecords)
    }

    /// Replaces a time in the tier with its offset. Fails while the search is under way.
    pub(crate) fn locate_cold(&mut self, start: Start) -> Result<Start, QueueError> {
        let Start::Time(time) = start else { return Ok(start) };
        match self.partition.find_cold(time) {
            Poll::Ready(found) => Ok(found.map_or(start, Start::Offset)),
            Poll::Pending => {
                self.awaits_tier = true;
                Err(QueueError::Examining(self.cold_end))
            }
        }
    }

    pub(crate) const fn has_budget(&self, phase: Phase) -> bool {
        self.draft.work + (self.records.loaded_bytes >> 10) < phase as usize * limits::PHASE_WORK
    }

    pub(crate) const fn spend(&mut self, work: usize) {
        self.draft.work += work;
    }

    /// Whether a record matches a filter. Each of the filter's tests may search all headers.
    pub(crate) fn matches(&mut self, filter: &Filter, record: &PlainRecord) -> bool {
        self.spend(filter.tests() * record.headers.len() / limits::COMPARISONS_PER_WORK);
        filter.matches(record)
    }

    /// Whether a record passes the filter of its queue. The original of a private record has passed it.
    pub(crate) fn passes(&mut self, filter: &Filter, stored: &StoredRecord) -> bool {
        stored.is_private || self.matches(filter, &stored.record)
    }

    pub(crate) fn write(&mut self, change: Change) {
        self.spend(match &change {
            Change::Ledger(_, LedgerChange::Worker(name)) => 1 + name.len() / 64,
            Change::Ledger(_, LedgerChange::Sponsor(user)) => 1 + user.len() / 64,
            Change::Ledger(_, LedgerChange::Job(job)) => 8 + job.selection.filter.len() / 64,
            Change::Ledger(_, LedgerChange::Session(_, it)) => 1 + it.name.len() / 64,
            Change::Ledger(_, LedgerChange::Reroute(it)) => {
                2 + 2 * it.added.load() + it.removed.len()
            }
            _ => 1,
        });
        self.draft.changes.push(change);
    }

    pub(crate) fn attach(&mut self, ledger: LedgerId, offset: Offset, attachment: Attachment) {
        self.spend(attachment.bytes().div_ceil(64));
        self.draft.contents.attachments.insert((ledger, offset, attachment.kind()), attachment);
    }

    pub(crate) const fn has_outbox_room(&self) -> bool {
        self.outbox_bytes < limits::OUTBOX_BYTES_MAX
    }

    /// Topics that are behind leave most of the second half of the outbox to the others.
    pub(crate) fn has_room_to_forward(&self, topic: TopicId) -> bool {
        let is_crowded = self.outbox_bytes >= limits::OUTBOX_BYTES_MAX / 2;
        let most = if is_crowded { limits::FORWARDED_BYTES / 16 } else { limits::FORWARDED_BYTES };
        self.has_outbox_room() && self.unsent.get(&topic).is_none_or(|bytes| *bytes < most)
    }

    pub(crate) fn output(&mut self, destination: TopicPartition, record: PlainRecord) {
        self.add_output(destination, Outgoing { record, is_private: false });
    }

    /// Appends a record to this partition of a topic, for one reader only.
    pub(crate) fn output_private(&mut self, topic: TopicId, owner: Owner, mut record: PlainRecord) {
        owner.sign(&mut record);
        let destination = TopicPartition { topic, partition: self.partition.name().1 };
        self.add_output(destination, Outgoing { record, is_private: true });
    }

    fn add_output(&mut self, destination: TopicPartition, output: Outgoing) {
        let bytes = output.record.memory_bytes();
        self.spend(bytes.div_ceil(64));
        self.outbox_bytes += bytes as u64;
        *self.unsent.entry(destination.topic).or_default() += bytes as u64;
        self.draft.contents.outputs.entry(destination).or_default().push(output);
    }

    /// Sends the copy of a record of this partition.
    pub(crate) fn output_to_topic(&mut self, topic: Destination, mut record: PlainRecord) {
        self.name_cause(record.offset, &mut record);
        self.output(topic.partition_for(&record, self.partition.name().1), record);
    }

    /// Lets a copy in a conversation or a trace name its original.
    pub(crate) fn name_cause(&self, original: Offset, copy: &mut PlainRecord) {
        let marks = [crate::headers::CONVERSATION, crate::headers::TRACE_PARENT];
        if marks.iter().any(|name| copy.header(name).is_some()) {
            let (topic, partition) = self.partition.name();
            copy.set_header(crate::headers::CAUSE, format!("{topic}/{partition}/{original}"));
        }
    }

    pub(crate) fn reply(&mut self, ticket: Ticket, reply: Reply) {
        self.draft.replies.push((ticket, Ok(reply)));
    }

    pub(crate) fn resolve(&self, start: Start) -> Result<Offset, ReadError> {
        match start {
            Start::Earliest => Ok(self.offsets.start),
            Start::Latest => Ok(self.offsets.end),
            Start::Offset(offset) => Ok(offset.max(self.offsets.start).min(self.offsets.end)),
            Start::Time(time) => first_appended_since(self.partition, self.offsets.clone(), time),
        }
    }
}
