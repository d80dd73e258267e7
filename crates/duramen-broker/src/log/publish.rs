//! Stores records for clients that know nothing of partitions, leaders or sequence numbers.
//!
//! The node acts as an idempotent producer for them. A call borrows one producer id per partition
//! and sends one batch at a time, so it can repeat a batch whose outcome is unknown.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::Topic;
use duramen_queue::Destination;
use duramen_record::{PlainRecord, ProducerStamp};
use duramen_types::{
    FeatureLevel, Offset, PartitionId, ProducerEpoch, Sequence, Timestamp, TopicPartition,
};
use tokio::time::{Instant, sleep};

use super::Log;
use super::produce::build;
use super::produce::checks::{Checks, check_timestamps};
use crate::access::authorize::{Caller, Operation};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::Produced;
use crate::limits;
use crate::parallel::in_parallel;

/// Where and when a record was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    /// The record's partition.
    pub partition: PartitionId,
    /// Its offset.
    pub offset: Offset,
    /// When the leader appended it.
    pub append_time: Timestamp,
}

/// Is called each time that records wait for space on a disk or in memory.
pub type OnBlocked<'a> = &'a (dyn Fn() + Sync);

impl Log {
    /// Stores records in a topic, and returns their positions in the order of the records.
    ///
    /// A key selects its partition; all records without a key share a random one. Each record is
    /// stored at most once, even if the leader changes. Concurrent calls are not ordered.
    ///
    /// # Errors
    /// [`BrokerError`]. Some records may be stored, unless a record or the call is invalid.
    #[boxed]
    pub async fn publish(
        &self,
        session: &Session,
        topic: &str,
        records: Vec<PlainRecord>,
    ) -> Result<Vec<Published>, BrokerError> {
        self.publish_with(session, topic, records, None).await
    }

    /// With `admitted`, the caller has checked the lengths of queues, and waits while a disk is full.
    pub(crate) async fn publish_with(
        &self,
        session: &Session,
        topic: &str,
        records: Vec<PlainRecord>,
        admitted: Option<OnBlocked<'_>>,
    ) -> Result<Vec<Published>, BrokerError> {
        session.admit_write(|| records.iter().map(PlainRecord::memory_bytes).sum()).await?;
        let topic = self.gate.open_topic(session, Operation::Write, topic).await?;
        let local = self.gate.local()?;
        local.metadata().state().require(FeatureLevel::TWO)?;
        check_records(&self.checks, &topic, &records).await?;
        // The others get the node's time.
        let given = records.iter().map(|it| it.timestamp).filter(|it| *it != Timestamp::EPOCH);
        check_timestamps(local, &topic, given)?;
        let any = PartitionId::new(u32::try_from(local.env.random.next_u64() >> 32).unwrap_or(0));
        let mut parts: BTreeMap<_, (Vec<usize>, Vec<PlainRecord>)> = BTreeMap::new();
        for (index, record) in records.into_iter().enumerate() {
            let part = parts.entry(destination(&topic).partition_for(&record, any)).or_default();
            part.0.push(index);
            part.1.push(record);
        }
        let deadline = Instant::now() + limits::PRODUCE_TIMEOUT_DEFAULT;
        let call =
            Publication { log: self, local, caller: session, topic: &topic, deadline, admitted };
        let stored = in_parallel(parts.iter().map(|(id, part)| call.store(*id, &part.1))).await;
        let mut all = Vec::new();
        for ((indexes, _), positions) in parts.values().zip(stored) {
            all.extend(indexes.iter().zip(positions?));
        }
        all.sort_unstable_by_key(|(index, _)| **index);
        Ok(all.into_iter().map(|(_, position)| position).collect())
    }
}

/// Rejects an invalid record before any other record is stored.
async fn check_records(
    checks: &Checks,
    topic: &Topic,
    records: &[PlainRecord],
) -> Result<(), BrokerError> {
    let bytes_max = topic.config().max_message_bytes as usize;
    let large = records.iter().filter(|record| record.memory_bytes() > bytes_max);
    for record in large.chain(records.iter().find(|record| record.key.is_none())) {
        let batch = build(std::slice::from_ref(record), None, Timestamp::EPOCH)?;
        checks.check(&batch, bytes_max).await?.check_keys(topic)?;
    }
    Ok(())
}

/// Returns how many of the first records certainly fit into one batch; at least one.
pub(crate) fn fitting(records: &[PlainRecord], bytes_max: usize) -> usize {
    // The overhead of a record in memory exceeds its encoding and the header of a batch.
    let mut bytes = 0;
    let fits = |record: &&PlainRecord| {
        bytes += record.memory_bytes();
        bytes <= bytes_max
    };
    records.iter().take_while(fits).count().max(1)
}

struct Publication<'a> {
    log: &'a Log,
    local: &'a ServingNode,
    caller: &'a Caller,
    topic: &'a Topic,
    deadline: Instant,
    admitted: Option<OnBlocked<'a>>,
}

impl Publication<'_> {
    async fn store(
        &self,
        id: TopicPartition,
        mut records: &[PlainRecord],
    ) -> Result<Vec<Published>, BrokerError> {
        let mut stamp = match self.log.idle_producers.take(id) {
            Some(stamp) => stamp,
            None => ProducerStamp {
                id: self.log.producer_ids.next(self.local).await?,
                epoch: ProducerEpoch::ZERO,
                base_sequence: Sequence::ZERO,
            },
        };
        let mut loan = Loan { idle: &self.log.idle_producers, id, next: next_epoch(stamp) };
        let bytes_max = self.topic.config().max_message_bytes as usize;
        let mut positions = Vec::with_capacity(records.len());
        while !records.is_empty() {
            let count = fitting(records, bytes_max.min(limits::PUBLISH_BATCH_BYTES));
            let batch = build(&records[..count], Some(stamp), self.local.host.time().now())?;
            let Produced { base_offset, append_time, .. } = self.send(id, batch).await?;
            positions.extend((0..count as u64).map(|index| Published {
                partition: id.partition,
                offset: base_offset.saturating_add(index),
                append_time,
            }));
            stamp.base_sequence = stamp.base_sequence.advance(u32::try_from(count).unwrap_or(0));
            records = &records[count..];
        }
        loan.next = Some(stamp);
        Ok(positions)
    }

    /// Repeats a batch until it is stored or rejected, or until the deadline.
    async fn send(&self, id: TopicPartition, batch: Bytes) -> Result<Produced, BrokerError> {
        let mut may_be_stored = false;
        loop {
            self.check_topic_exists()?;
            let Self { log, local, caller, admitted, .. } = *self;
            let sending = async {
                match admitted {
                    Some(_) => log.produce_at_leader(local, Some(caller), id, batch.clone()).await,
                    None => log.offer_at_leader(local, Some(caller), id, batch.clone()).await,
                }
            };
            let error = match tokio::time::timeout_at(self.deadline, sending).await {
                Ok(Ok(produced)) => return Ok(produced),
                Ok(Err(error)) => error,
                Err(_) => BrokerError::UnknownOutcome,
            };
            self.check_topic_exists()?;
            may_be_stored |= matches!(error, BrokerError::UnknownOutcome);
            let blocked = admitted
                .filter(|_| matches!(error, BrokerError::DiskFull))
                .inspect(|notify| notify());
            let is_temporary = blocked.is_some()
                || matches!(
                    error,
                    BrokerError::UnknownOutcome
                        | BrokerError::NoLeader
                        | BrokerError::NotLeader { .. }
                        | BrokerError::Overloaded
                );
            let pause = error.retry_after().max(limits::FORWARD_RETRY);
            if !is_temporary || local.host.is_cut_off() || Instant::now() + pause >= self.deadline {
                return Err(if may_be_stored { BrokerError::UnknownOutcome } else { error });
            }
            sleep(pause).await;
        }
    }

    /// This node has known the topic, so its absence means that it was deleted.
    fn check_topic_exists(&self) -> Result<(), BrokerError> {
        if self.local.metadata().state().topic_by_id(self.topic.id).is_none() {
            return Err(BrokerError::UnknownTopic { name: self.topic.name.clone() });
        }
        Ok(())
    }
}

/// Returns a producer when its call ends, even if the call fails or is cancelled.
struct Loan<'a> {
    idle: &'a IdleProducers,
    id: TopicPartition,
    next: Option<ProducerStamp>,
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if let Some(stamp) = self.next {
            self.idle.put(self.id, stamp);
        }
    }
}

/// Returns the stamp that is valid whether or not the last batch was stored.
fn next_epoch(stamp: ProducerStamp) -> Option<ProducerStamp> {
    let epoch = Some(stamp.epoch.get() + 1).filter(|epoch| *epoch < i16::MAX.cast_unsigned())?;
    Some(ProducerStamp { epoch: ProducerEpoch::new(epoch), base_sequence: Sequence::ZERO, ..stamp })
}

/// Producers without a call, with their next sequence numbers. Reusing them keeps
/// the partitions' tables of producers small.
#[derive(Debug, Default)]
pub(crate) struct IdleProducers(Mutex<BTreeMap<(TopicPartition, u64), (ProducerStamp, Instant)>>);

impl IdleProducers {
    fn take(&self, partition: TopicPartition) -> Option<ProducerStamp> {
        let mut idle = lock(&self.0);
        loop {
            let key = *idle.range((partition, 0)..=(partition, u64::MAX)).next()?.0;
            let (stamp, since) = idle.remove(&key)?;
            if since.elapsed() < limits::IDLE_PRODUCER_LIFE {
                return Some(stamp);
            }
        }
    }

    fn put(&self, partition: TopicPartition, stamp: ProducerStamp) {
        let mut idle = lock(&self.0);
        if idle.len() >= limits::IDLE_PRODUCERS_MAX {
            // Most entries belong to deleted or quiet partitions. The others get new ids.
            idle.clear();
        }
        idle.insert((partition, stamp.id.get()), (stamp, Instant::now()));
    }
}

pub(crate) fn destination(topic: &Topic) -> Destination {
    let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    Destination { topic: topic.id, partitions }
}

#[cfg(test)]
mod tests {
    use duramen_types::{ProducerId, TopicId};

    use super::*;

    #[test]
    fn batches_fit_the_limit() {
        let record = PlainRecord { value: Some(vec![0; 300].into()), ..PlainRecord::default() };
        let records = vec![record; 10];
        assert_eq!([1, 1_024, 1 << 20].map(|bytes| fitting(&records, bytes)), [1, 2, 10]);
        assert!(build(&records[..2], None, Timestamp::EPOCH).unwrap().len() <= 1_024);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_producer_is_lent_once_and_expires() {
        let idle = IdleProducers::default();
        let [first, second] = [0, 1]
            .map(|id| TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(id) });
        let stamp = |id| ProducerStamp {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::ZERO,
            base_sequence: Sequence::new(3),
        };
        idle.put(first, stamp(7));
        assert_eq!([second, first, first].map(|it| idle.take(it)), [None, Some(stamp(7)), None]);
        drop(Loan { idle: &idle, id: first, next: next_epoch(stamp(7)) });
        let fenced = idle.take(first).unwrap();
        assert_eq!((fenced.id.get(), fenced.epoch.get(), fenced.base_sequence.get()), (7, 1, 0));
        (0..=limits::IDLE_PRODUCERS_MAX as u64).for_each(|id| idle.put(first, stamp(id)));
        assert!(lock(&idle.0).len() <= limits::IDLE_PRODUCERS_MAX);
        tokio::time::advance(limits::IDLE_PRODUCER_LIFE).await;
        assert_eq!(idle.take(first), None);
    }
}
