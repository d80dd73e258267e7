//! Makes the decisions for all queues of a partition, on its leader.
//!
//! The dispatcher changes its own copy of the ledgers at once. If the entry of a round is not
//! committed, the dispatcher must be discarded and a new one built from the replica's ledgers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{LedgerEntry, LedgerId, MetadataIndex, Offset, TopicPartition};

use crate::CacheMemory;
use crate::call::{Call, Reply, Ticket, WorkerReply};
use crate::error::{QueueError, ReadError};
use crate::format::{Change, Rule};
use crate::ledger::Ledger;
use crate::ledgers::{Ledgers, to_reference};
use crate::limits::COLD_INTERVAL;
use crate::partition::{Now, Partition};
use crate::policy::Policy;
use crate::queue::Queue;
use crate::records::Records;
use crate::round::{Draft, Phase, Round};
use crate::sender::{SendOutcome, Sender, Sending};

/// What the metadata says about a partition. The metadata must be at least as new as
/// [`Ledgers::metadata_index`], because ledgers without a policy are deleted.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// The policy of each queue that reads the partition.
    pub policies: BTreeMap<LedgerId, Arc<Policy>>,
    /// For the queues that get only the records which match a rule: their rules, ordered by name.
    pub rules: BTreeMap<LedgerId, Arc<[Rule]>>,
    /// A client has deleted the records before this offset. Their open messages end too.
    pub first_offset: Offset,
    /// The index of that metadata.
    pub index: MetadataIndex,
}

/// The results of a round. Nothing else may be sent before the entry is committed.
#[derive(Debug, Default)]
pub struct Decisions {
    /// The next ledger entry; `None` if nothing has changed.
    pub entry: Option<Bytes>,
    /// The replies to calls.
    pub replies: Vec<(Ticket, Result<Reply, QueueError>)>,
    /// The replies of workers to waiting requests.
    pub responses: Vec<WorkerReply>,
    /// The outputs to send.
    pub sendings: Vec<Sending>,
}

/// The leader's state of all queues of a partition.
#[derive(Debug)]
pub struct Dispatcher {
    queues: Queues,
    /// Definitions that the next round applies.
    definitions: Option<Definitions>,
    calls: VecDeque<(Ticket, LedgerId, Call)>,
    /// Whether the calls of the last round left no budget for the queues. The next round then
    /// executes no calls.
    are_queues_delayed: bool,
    /// Definitions with a new queue whose start is being searched in the tier, and when to try again.
    postponed: Option<(Duration, Definitions)>,
    sender: Sender,
    records: Records,
    /// The attachments and outputs of the entry in flight.
    contents: Vec<Change>,
    /// The high watermark of the last round.
    end_offset: Offset,
    open_messages: usize,
}

#[derive(Debug, Default)]
struct Queues {
    running: BTreeMap<LedgerId, Box<Queue>>,
    /// The ledgers of the previous leader, until the first round has their policies.
    inherited: BTreeMap<LedgerId, Arc<Ledger>>,
    newest: LedgerId,
    /// When each queue has work to do. Idle queues cost nothing in a round.
    timers: BTreeSet<(Duration, LedgerId)>,
    /// The queues that wait for new records.
    waiting: BTreeSet<LedgerId>,
    /// The queues that reject producers.
    full: BTreeSet<LedgerId>,
    /// A client has deleted the records before this offset.
    first_offset: Offset,
}

impl Dispatcher {
    /// Takes over from the previous leader. All leases start again. `cache` counts the memory
    /// of opened batches for all dispatchers of a node.
    #[must_use]
    pub fn new(ledgers: Ledgers, definitions: Definitions, cache: Arc<CacheMemory>) -> Self {
        let (newest, open_messages) = (ledgers.newest(), ledgers.open_messages());
        Self {
            queues: Queues { inherited: ledgers.ledgers, newest, ..Queues::default() },
            definitions: Some(definitions),
            calls: VecDeque::new(),
            are_queues_delayed: false,
            postponed: None,
            sender: Sender::new(ledgers.outbox),
            records: Records::new(cache),
            contents: Vec::new(),
            end_offset: Offset::ZERO,
            open_messages,
        }
    }

    /// Creates, changes and deletes ledgers in the next round.
    pub fn define(&mut self, definitions: Definitions) {
        self.definitions = Some(definitions);
    }

    /// Adds a call. A later round returns its reply.
    pub fn submit(&mut self, ticket: Ticket, ledger: LedgerId, call: Call) {
        self.calls.push_back((ticket, ledger, call));
    }

    /// Forgets a call whose caller has left, if it waits for messages. Returns whether it did.
    pub fn withdraw(&mut self, ticket: Ticket, ledger: LedgerId) -> bool {
        self.queues.running.get_mut(&ledger).is_some_and(|queue| queue.withdraw(ticket))
    }

    /// Reports the outcome of a [`Sending`].
    pub fn sent(&mut self, destination: TopicPartition, outcome: SendOutcome) {
        self.sender.outcomes.push((destination, outcome));
    }

    /// Returns the time at which the next round is due, on the monotonic clock.
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        if self.definitions.is_some() || !self.calls.is_empty() || self.sender.has_work() {
            return Some(Duration::ZERO);
        }
        let timer = self.queues.timers.first().map(|(time, _)| *time);
        timer
            .into_iter()
            .chain(self.records.wake_at())
            .chain(self.postponed.as_ref().map(|(time, _)| *time))
            .min()
    }

    /// Returns an offset if a round is also due when the high watermark exceeds it.
    #[must_use]
    pub fn awaited_offset(&self) -> Option<Offset> {
        (!self.queues.waiting.is_empty()).then_some(self.end_offset)
    }

    /// Whether a queue has its maximum length, and rejects producers.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.queues.full.is_empty()
    }

    /// Does a limited amount of the work that is due. If the result has an entry,
    /// [`Self::committed`] must be called before the next round.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn round(&mut self, now: Now, partition: &dyn Partition) -> Result<Decisions, ReadError> {
        let offsets = partition.offsets();
        self.records.expire(now.monotonic);
        self.records.loaded_bytes = 0;
        self.records.message_bytes_max = partition.message_bytes_max();
        let mut round = Round {
            now,
            partition,
            records: &mut self.records,
            offsets: offsets.start.max(self.queues.first_offset)..offsets.end,
            open_messages: self.open_messages,
            outbox_bytes: self.sender.outbox.bytes,
            unsent: self.sender.unsent(),
            draft: Draft::default(),
            cold_end: partition.cold_end(),
            awaits_tier: false,
            missed: None,
        };
        let postponed = self.postponed.take_if(|(time, _)| *time <= now.monotonic);
        if let Some(definitions) = self.definitions.take().or(postponed.map(|(_, it)| it)) {
            if !self.queues.define(&mut round, definitions.clone())? {
                self.definitions = Some(definitions.clone());
            }
            self.postponed =
                round.awaits_tier.then_some((now.monotonic + COLD_INTERVAL, definitions));
        }
        while !self.are_queues_delayed
            && round.has_budget(Phase::Calls)
            && let Some((ticket, ledger, call)) = self.calls.pop_front()
        {
            self.queues.execute(&mut round, ticket, ledger, call)?;
        }
        self.are_queues_delayed = !round.has_budget(Phase::Prepare);
        if std::mem::replace(&mut self.end_offset, offsets.end) < offsets.end {
            for id in self.queues.waiting.clone() {
                self.queues.wake(id, now.monotonic);
            }
        }
        self.queues.step(&mut round)?;
        let sendings = self.sender.step(&mut round)?;
        self.open_messages = round.open_messages;
        let Draft { mut changes, contents, replies, responses, .. } = round.draft;
        self.records.make_room();
        self.contents = contents.into_changes().collect();
        self.contents.iter().cloned().for_each(|change| changes.push(change));
        let entry = Some(Bytes::from(changes.finish())).filter(|entry| !entry.is_empty());
        Ok(Decisions { entry, replies, responses, sendings })
    }

    /// Reports that the entry of the last round is committed.
    pub fn committed(&mut self, entry: LedgerEntry) {
        for change in std::mem::take(&mut self.contents) {
            match to_reference(change, entry) {
                Change::Ledger(id, change) => {
                    if let Some(queue) = self.queues.running.get_mut(&id) {
                        queue.messages.ledger.apply(&change);
                    }
                }
                Change::Route(destination, change) => self.sender.add(destination, &change),
                Change::Delete(_) | Change::Metadata(_) => {}
            }
        }
    }

    /// Compares each queue's index with one that is rebuilt from its ledger.
    #[cfg(test)]
    pub(crate) fn assert_indexes_match_ledgers(&self) {
        self.queues.running.values().for_each(|queue| queue.assert_index_matches_ledger());
    }

    /// Returns the leader's copy of the replicated state.
    #[cfg(test)]
    pub(crate) fn ledgers(&self) -> Ledgers {
        let copies =
            self.queues.running.iter().map(|(id, it)| (*id, Arc::new(it.messages.ledger.clone())));
        let mut ledgers = Ledgers::of(copies.collect(), self.queues.newest);
        assert_eq!(ledgers.open_messages(), self.open_messages);
        ledgers.outbox = self.sender.outbox.clone();
        ledgers
    }
}

impl Queues {
    /// Returns `false` if some rules did not fit the entry. The round then has no budget for calls and queues.
    fn define(&mut self, round: &mut Round<'_>, new: Definitions) -> Result<bool, ReadError> {
        let first_offset = new.first_offset.min(round.offsets.end);
        round.offsets.start = round.offsets.start.max(first_offset);
        self.first_offset = self.first_offset.max(first_offset);
        for (id, queue) in self.running.extract_if(.., |id, _| !new.policies.contains_key(id)) {
            self.timers.remove(&(queue.timer.unwrap_or_default(), id));
            self.full.remove(&id);
            self.waiting.remove(&id);
            self.inherited.insert(id, Arc::new(queue.close(round)));
        }
        // A recovery of the cluster can lose the deletion of a queue whose ledger is gone. Such a
        // queue begins again. Older metadata may only lack the deletion so far.
        let is_current = new.index.get() >= self.newest.get();
        let mut is_complete = true;
        for (id, policy) in new.policies {
            let rules = new.rules.get(&id).map(|it| &**it);
            let forwarded = policy.forwarded();
            let must_wait = rules.is_some() && !round.has_budget(Phase::Prepare);
            let mut from = round.offsets.end;
            if let Some(ledger) = self.inherited.remove(&id) {
                let queue = Queue::new(id, Arc::unwrap_or_clone(ledger), &policy, round.now);
                self.running.insert(id, Box::new(queue));
                self.wake(id, round.now.monotonic);
            } else if id > self.newest || (is_current && !self.running.contains_key(&id)) {
                if must_wait {
                    is_complete = false;
                    continue;
                }
                from = Offset::ZERO;
                let Ok(start) = round.locate_cold(policy.start) else { continue };
                self.newest = self.newest.max(id);
                self.running.insert(id, Box::new(Queue::begin(round, id, &policy, start)?));
                if policy.is_eager() {
                    self.wake(id, round.now.monotonic);
                }
            }
            let Some(queue) = self.running.get_mut(&id) else { continue };
            let is_changed = queue.messages.define(policy, first_offset, round.now);
            let has_routing = queue.messages.ledger.routing.has(rules, forwarded);
            if !has_routing && must_wait {
                is_complete = false;
            } else if !has_routing {
                queue.messages.define_routing(round, rules, from);
            }
            if is_changed || !has_routing {
                self.wake(id, round.now.monotonic);
            }
        }
        for (id, ledger) in std::mem::take(&mut self.inherited) {
            round.open_messages -= ledger.load();
            round.write(Change::Delete(id));
        }
        if new.index.get() > self.newest.get() {
            self.newest = LedgerId::new(new.index.get());
            round.write(Change::Metadata(new.index));
        }
        Ok(is_complete)
    }

    fn execute(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        id: LedgerId,
        call: Call,
    ) -> Result<(), ReadError> {
        round.spend(1);
        let queue = self.running.get_mut(&id).ok_or(QueueError::UnknownLedger);
        match call.check().and(queue) {
            Ok(queue) => queue.execute(round, ticket, call)?,
            Err(error) => round.draft.replies.push((ticket, Err(error))),
        }
        self.wake(id, round.now.monotonic);
        Ok(())
    }

    /// Lets the due queues work, starting with the one that has been due for longest.
    fn step(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        let now = round.now.monotonic;
        let due: Vec<_> =
            self.timers.iter().copied().take_while(|(time, _)| *time <= now).collect();
        for (time, id) in due {
            if !round.has_budget(Phase::Prepare) {
                break;
            }
            self.timers.remove(&(time, id));
            let Some(queue) = self.running.get_mut(&id) else { continue };
            queue.timer = queue.step(round)?.map(|time| time.max(now));
            self.timers.extend(queue.timer.map(|time| (time, id)));
            include(&mut self.waiting, id, queue.awaits_records());
            include(&mut self.full, id, queue.messages.is_full(round));
        }
        Ok(())
    }

    fn wake(&mut self, id: LedgerId, now: Duration) {
        let Some(queue) = self.running.get_mut(&id) else { return };
        let time = queue.timer.map_or(now, |time| time.min(now));
        if let Some(old) = queue.timer.replace(time) {
            self.timers.remove(&(old, id));
        }
        self.timers.insert((time, id));
    }
}

fn include(set: &mut BTreeSet<LedgerId>, id: LedgerId, is_member: bool) {
    if is_member {
        set.insert(id);
    } else {
        set.remove(&id);
    }
}
