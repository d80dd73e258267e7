//! Decides which outputs the leader sends next.
//!
//! The content of a request is committed before the request is sent. Every leader therefore repeats
//! the same request with the same sequence numbers, and the destination stores it once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use duramen_env::planted::{Planted, is_planted};
use duramen_record::{BatchBuilder, BuildError, Compression, ProducerStamp};
use duramen_types::{ProducerEpoch, ProducerId, Sequence, TopicId, TopicPartition};

use crate::error::ReadError;
use crate::format::{Change, RouteChange};
use crate::limits;
use crate::outbox::{Outbox, Outgoing};
use crate::round::Round;

/// A produce request for outputs. Its outcome must be reported to the dispatcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sending {
    /// The partition that receives the outputs.
    pub destination: TopicPartition,
    /// The batches; `None` if the dispatcher first needs a producer id.
    pub batches: Option<Bytes>,
}

/// The outcome of a [`Sending`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The destination has the batches.
    Stored,
    /// The request failed, or its outcome is unknown. It is repeated.
    Failed,
    /// An unused producer id, because there was none or the destination has forgotten it.
    NewProducer(ProducerId),
    /// The destination's topic was deleted. Its outputs are discarded.
    Deleted,
}

#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) outbox: Outbox,
    /// Destinations that wait for their turn.
    line: VecDeque<TopicPartition>,
    /// Destinations that wait for another attempt. They get half of the requests, so that they cannot hold up the others.
    failed: VecDeque<TopicPartition>,
    /// Those of them with a request in flight.
    retried: BTreeSet<TopicPartition>,
    /// Destinations that wait or have a request in flight.
    active: BTreeSet<TopicPartition>,
    /// Number of records in each request in flight.
    in_flight: BTreeMap<TopicPartition, u32>,
    pub(crate) outcomes: Vec<(TopicPartition, SendOutcome)>,
}

impl Sender {
    pub(crate) fn new(mut outbox: Outbox) -> Self {
        if is_planted(Planted::NewSequenceAtTakeover) {
            outbox.routes.values_mut().for_each(|route| route.producer = None);
        }
        let unsent = outbox.routes.iter().filter(|(_, route)| !route.unsent.is_empty());
        let active: BTreeSet<_> = unsent.map(|(destination, _)| *destination).collect();
        let line = active.iter().copied().collect();
        Self {
            outbox,
            line,
            active,
            failed: VecDeque::new(),
            retried: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            outcomes: Vec::new(),
        }
    }

    /// Adds committed outputs.
    pub(crate) fn add(&mut self, destination: TopicPartition, unsent: &RouteChange) {
        self.outbox.apply(destination, unsent);
        if self.active.insert(destination) {
            self.line.push_back(destination);
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.outcomes.is_empty()
            || ((!self.line.is_empty() || self.may_retry())
                && self.in_flight.len() < limits::SENDS_IN_FLIGHT)
    }

    /// Returns the size of the unsent outputs for each topic.
    pub(crate) fn unsent(&self) -> BTreeMap<TopicId, u64> {
        let mut unsent = BTreeMap::new();
        for to in &self.active {
            *unsent.entry(to.topic).or_default() +=
                self.outbox.routes.get(to).map_or(0, |it| it.bytes);
        }
        unsent
    }

    fn may_retry(&self) -> bool {
        !self.failed.is_empty() && self.retried.len() < limits::SENDS_IN_FLIGHT / 2
    }

    fn next_destination(&mut self) -> Option<TopicPartition> {
        if !self.may_retry() {
            return self.line.pop_front();
        }
        let next = self.failed.pop_front();
        self.retried.extend(next);
        next
    }

    /// Records the outcomes of earlier requests and returns the next ones.
    pub(crate) fn step(&mut self, round: &mut Round<'_>) -> Result<Vec<Sending>, ReadError> {
        for (destination, outcome) in std::mem::take(&mut self.outcomes) {
            self.complete(round, destination, outcome);
        }
        let mut requests = Vec::new();
        while self.in_flight.len() < limits::SENDS_IN_FLIGHT
            && let Some(destination) = self.next_destination()
        {
            requests.push(Sending { destination, batches: self.start(round, destination)? });
        }
        Ok(requests)
    }

    fn complete(&mut self, round: &mut Round<'_>, to: TopicPartition, outcome: SendOutcome) {
        let Some(records) = self.in_flight.remove(&to) else { return };
        self.retried.remove(&to);
        match outcome {
            SendOutcome::Stored => self.write(round, to, RouteChange::Sent(records)),
            SendOutcome::NewProducer(id) => {
                self.write(round, to, RouteChange::Producer(id, Sequence::ZERO));
            }
            SendOutcome::Deleted => self.write(round, to, RouteChange::Delete),
            SendOutcome::Failed => return self.failed.push_back(to),
        }
        if self.outbox.routes.get(&to).is_some_and(|route| !route.unsent.is_empty()) {
            return self.line.push_back(to);
        }
        self.active.remove(&to);
        if self.outbox.routes.len() > limits::IDLE_ROUTES_MAX {
            self.write(round, to, RouteChange::Delete);
        }
    }

    fn start(
        &mut self,
        round: &mut Round<'_>,
        to: TopicPartition,
    ) -> Result<Option<Bytes>, ReadError> {
        self.in_flight.insert(to, 0);
        let Some(route) = self.outbox.routes.get(&to) else { return Ok(None) };
        let Some((id, base_sequence)) = route.producer else { return Ok(None) };
        let mut bytes = 0;
        let fitting = route.unsent.iter().take_while(|place| {
            bytes += place.bytes as usize;
            bytes <= 2 * limits::SEND_BYTES
        });
        let is_repeated = route.sending > 0;
        let entries = if is_repeated { route.sending } else { fitting.count().max(1) };
        let mut records = Vec::new();
        for place in route.unsent.iter().take(entries) {
            let outputs = round.records.entry(round.partition, place.entry)?.outputs.get(&to);
            records
                .extend_from_slice(outputs.ok_or_else(|| ReadError::new("outputs are missing"))?);
        }
        if !is_repeated {
            self.write(round, to, RouteChange::Send(entries));
        }
        self.in_flight.insert(to, u32::try_from(records.len()).map_err(ReadError::new)?);
        let stamp = ProducerStamp { id, epoch: ProducerEpoch::ZERO, base_sequence };
        build(&records, stamp).map(Some).map_err(ReadError::new)
    }

    fn write(&mut self, round: &mut Round<'_>, destination: TopicPartition, change: RouteChange) {
        self.outbox.apply(destination, &change);
        round.write(Change::Route(destination, change));
    }
}

/// Builds consecutive batches of one producer.
fn build(records: &[Outgoing], mut stamp: ProducerStamp) -> Result<Bytes, BuildError> {
    let mut batches = BytesMut::new();
    let mut records = records.iter().peekable();
    while let Some(first) = records.next() {
        let mut builder = BatchBuilder::new(Compression::None);
        first.record.append_to(&mut builder)?;
        // An append fails if the timestamps are too far apart for one batch.
        let mut append = |next: &&Outgoing| {
            next.is_private == first.is_private
                && builder.size_bytes() + next.record.memory_bytes() <= limits::SEND_BYTES
                && next.record.append_to(&mut builder).is_ok()
        };
        while records.next_if(&mut append).is_some() {}
        let next_sequence = stamp.base_sequence.advance(builder.record_count());
        let batch = if first.is_private {
            builder.finish_private(stamp)?
        } else {
            builder.finish(Some(stamp))?
        };
        batches.extend_from_slice(&batch);
        stamp.base_sequence = next_sequence;
    }
    Ok(batches.freeze())
}
