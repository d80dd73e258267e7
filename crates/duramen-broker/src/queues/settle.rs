//! Passes the outcomes of deliveries to the leaders of their partitions.

use std::collections::BTreeMap;

use duramen_boxed::boxed;
use duramen_node::find_fresh;
use duramen_queue::limits::{CALL_MESSAGES_MAX, SETTLE_BYTES_MAX};
use duramen_queue::{
    Call, Destination, Outcome, Output, QueueError, Reply, Settled, Settlement, Step,
};
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, PartitionId, Timestamp, TopicPartition};

use super::Queues;
use super::format::Receipt;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::gate::Gate;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;
use crate::log::publish::destination;
use crate::parallel::in_parallel;

/// Where a worker or a member of a group sends an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputTopic {
    /// The topic's name.
    pub topic: String,
    /// `None` chooses by the record's key, or else by the partition that was read.
    pub partition: Option<PartitionId>,
}

impl Queues {
    /// Records the outcomes of deliveries. Returns one result for each, in the same order.
    ///
    /// # Errors
    /// [`BrokerError`]. Some outcomes may be recorded, unless the request is invalid. Repeating the
    /// call is harmless.
    #[boxed]
    pub async fn settle(
        &self,
        session: &Session,
        name: &str,
        settlements: Vec<(Receipt, Outcome<OutputTopic>)>,
    ) -> Result<Vec<Settled>, BrokerError> {
        let bytes: usize = settlements.iter().map(|(_, outcome)| outcome.bytes()).sum();
        if settlements.len() > CALL_MESSAGES_MAX || bytes > SETTLE_BYTES_MAX {
            let rule =
                format!("must have at most {CALL_MESSAGES_MAX} items and {SETTLE_BYTES_MAX} bytes");
            return Err(BrokerError::invalid("settlements", rule));
        }
        session.count_write(bytes);
        // Another node may have issued the receipts of a ledger that this one does not know yet.
        let local = self.gate.admit(session, Operation::Read, Resource::Queue(name))?;
        let stored = settlements.iter().filter(|(receipt, _)| !receipt.partition.topic.is_nil());
        let newest = stored.map(|(receipt, _)| receipt.ledger.get()).max();
        find_fresh(local, |state| (Some(state.applied().get()) >= newest).then_some(())).await?;
        let open = self.open_queue(session, Operation::Read, name).await?;
        if settlements.iter().any(|(_, outcome)| matches!(outcome, Outcome::Step(_))) {
            open.check_steps()?;
        }

        let mut results = vec![Settled::LeaseLost; settlements.len()];
        let mut resolver = Resolver::new(&self.gate, session);
        let mut by_ledger: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for (place, (receipt, outcome)) in settlements.into_iter().enumerate() {
            let Receipt { partition, ledger, delivery: id } = receipt;
            if open.has_ledger(partition.topic, ledger) {
                let outcome = resolver.outcome(outcome, partition.partition).await?;
                let (places, settlements) = by_ledger.entry((partition, ledger)).or_default();
                places.push(place);
                settlements.push(Settlement { id, outcome });
            }
        }
        let (mut places, mut calls) = (Vec::new(), Vec::new());
        for (ledger, (its_places, settlements)) in by_ledger {
            let call = Call::Settle(settlements);
            call.check()?;
            if open.queue.holder.is_none() {
                local.find_by_id(ledger.0)?;
            }
            places.push(its_places);
            calls.push(open.call_within(ledger, call, limits::LEADER_WAIT));
        }
        for (places, reply) in places.into_iter().zip(in_parallel(calls).await) {
            match reply {
                Ok(Reply::Settled(all)) => {
                    places.into_iter().zip(all).for_each(|(at, it)| results[at] = it)
                }
                Ok(_) => return Err(BrokerError::UnexpectedAnswer),
                Err(BrokerError::Queue(QueueError::UnknownLedger)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }
}

/// Authorizes and checks the outputs of one call, and chooses their partitions.
pub(crate) struct Resolver<'a> {
    gate: &'a Gate,
    caller: &'a Caller,
    /// The topics so far, each with its `max.message.bytes`.
    topics: BTreeMap<String, (Destination, usize)>,
}

impl<'a> Resolver<'a> {
    pub(crate) const fn new(gate: &'a Gate, caller: &'a Caller) -> Self {
        Self { gate, caller, topics: BTreeMap::new() }
    }

    fn has_series(&self) -> Result<bool, BrokerError> {
        Ok(self.gate.local()?.metadata().level() >= FeatureLevel::TEN)
    }

    pub(super) async fn outcome(
        &mut self,
        outcome: Outcome<OutputTopic>,
        source: PartitionId,
    ) -> Result<Outcome<TopicPartition>, BrokerError> {
        Ok(match outcome {
            Outcome::Done { outputs, mut reply } => {
                let outputs = self.outputs(outputs, source).await?;
                reply.iter_mut().try_for_each(|reply| self.set_timestamp(reply))?;
                Outcome::Done { outputs, reply }
            }
            Outcome::Step(step) => {
                let Step { state, number, outputs, mut reply } = *step;
                let outputs = self.outputs(outputs, source).await?;
                reply.iter_mut().try_for_each(|reply| self.set_timestamp(reply))?;
                Outcome::Step(Box::new(Step { state, number, outputs, reply }))
            }
            Outcome::Retry { delay, error } => Outcome::Retry { delay, error },
            Outcome::Reject { error } => Outcome::Reject { error },
            Outcome::Release => Outcome::Release,
            Outcome::Return(headers, fate) => {
                self.gate.local()?.metadata().state().require(FeatureLevel::TWELVE)?;
                Outcome::Return(headers, fate)
            }
            Outcome::Extend(lease) => Outcome::Extend(lease),
            Outcome::Resume(lease) if self.has_series()? => Outcome::Resume(lease),
            Outcome::Resume(lease) => Outcome::Extend(Some(lease)),
            Outcome::DoneInTurn if self.has_series()? => Outcome::DoneInTurn,
            Outcome::DoneInTurn => Outcome::DONE,
        })
    }

    pub(super) async fn outputs(
        &mut self,
        named: Vec<Output<OutputTopic>>,
        source: PartitionId,
    ) -> Result<Vec<Output<TopicPartition>>, BrokerError> {
        let mut outputs = Vec::with_capacity(named.len());
        for output in named {
            outputs.push(self.output(output, source).await?);
        }
        Ok(outputs)
    }

    pub(crate) async fn output(
        &mut self,
        Output { destination: OutputTopic { topic: name, partition }, mut record }: Output<
            OutputTopic,
        >,
        source: PartitionId,
    ) -> Result<Output<TopicPartition>, BrokerError> {
        let (topic, bytes_max) = match self.topics.get(&name) {
            Some(known) => *known,
            None => {
                let topic = self.gate.open_topic(self.caller, Operation::Write, &name).await?;
                let bytes_max = topic.config().max_message_bytes as usize;
                *self.topics.entry(name.clone()).or_insert((destination(&topic), bytes_max))
            }
        };
        let bytes = record.memory_bytes();
        if bytes > bytes_max {
            return Err(BrokerError::TooLarge { bytes, bytes_max });
        }
        let destination = match partition {
            None => topic.partition_for(&record, source),
            Some(partition) => self.gate.local()?.find(&name, topic.topic, partition)?.id,
        };
        self.set_timestamp(&mut record)?;
        Ok(Output { destination, record })
    }

    /// Replaces a timestamp of 0 with the node's time, as a produce request does.
    fn set_timestamp(&self, record: &mut PlainRecord) -> Result<(), BrokerError> {
        if record.timestamp == Timestamp::EPOCH {
            record.timestamp = self.gate.local()?.host.time().now();
        }
        Ok(())
    }
}
