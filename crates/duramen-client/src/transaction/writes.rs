//! Collects the records of an open transaction in batches, and sends them and its offsets.
//!
//! A partition has one batch at a time, and nothing is in flight between two calls. So after a
//! successful flush, every record of the transaction is stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_proto::v1;
use duramen_record::{BatchBuilder, ProducerStamp, RecordRef, partition_for_key, record_bytes};
use duramen_types::{PartitionId, ProducerEpoch, ProducerId, Sequence, TopicPartition};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::OwnedMutexGuard;

use super::TransactionalProducer;
use super::session::{Outcome, Session, Target, is_fenced};
use crate::cluster::{LeaderCall, Node, of_group};
use crate::retry::Attempts;
use crate::{ClientError, ProducerRecord, limits};

/// The size of the records that a transaction keeps before it sends them.
const BUFFER_BYTES: usize = 8 << 20;

/// The partitions to which a transaction sends at the same time.
const CALLS_AT_ONCE: usize = 64;

/// The records of a transaction for one partition.
#[derive(Debug)]
struct PartitionWrites {
    target: Arc<Target>,
    partition: PartitionId,
    batch: BatchBuilder,
    /// The number of records that were sent before `batch`.
    sent: Sequence,
}

/// An open transaction. Dropping it rolls the transaction back, unless its outcome is known.
#[derive(Debug)]
pub(super) struct Writes {
    pub(super) session: OwnedMutexGuard<Session>,
    pub(super) outcome: Outcome,
    producer: TransactionalProducer,
    partitions: BTreeMap<TopicPartition, PartitionWrites>,
    /// The size of the records that were added since the last flush.
    bytes: usize,
    /// Chooses the partition of the records without a key, so that they keep their order.
    random: u32,
}

impl Writes {
    pub(super) fn new(
        producer: TransactionalProducer,
        mut session: OwnedMutexGuard<Session>,
    ) -> Self {
        let outcome = session.begin();
        let random = u32::try_from(producer.cluster.random().below(1 << 32)).unwrap_or(0);
        Self { session, outcome, producer, partitions: BTreeMap::new(), bytes: 0, random }
    }

    pub(super) async fn add(
        &mut self,
        topic: &str,
        record: &ProducerRecord,
    ) -> Result<(), ClientError> {
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        let bytes = record_bytes(key, value, record.header_refs());
        if bytes > limits::RECORD_BYTES_LIMIT {
            return Err(ClientError::RecordTooLarge { bytes, limit: limits::RECORD_BYTES_LIMIT });
        }
        let target = self.session.target(topic, record.partition).await?;
        let partition = self.place(&target, record)?;
        let id = TopicPartition { topic: target.topic.id, partition };
        let batch =
            self.partitions.get(&id).map(|writes| &writes.batch).filter(|it| !it.is_empty());
        let is_full = batch.is_some_and(|it| it.size_bytes() + bytes > target.batch_bytes);
        if is_full || self.bytes >= BUFFER_BYTES {
            Box::pin(self.flush()).await?;
        }
        let writes = self.partitions.entry(id).or_insert_with(|| {
            let batch = BatchBuilder::new(self.producer.compression);
            PartitionWrites { target, partition, batch, sent: Sequence::ZERO }
        });
        let timestamp = record.timestamp.unwrap_or_else(|| self.producer.cluster.env.clock.now());
        writes.batch.append(RecordRef { key, value, timestamp }, record.header_refs())?;
        self.bytes += bytes;
        Ok(())
    }

    fn place(&self, target: &Target, record: &ProducerRecord) -> Result<PartitionId, ClientError> {
        let count = target.topic.partitions;
        match (record.partition, &record.key) {
            (Some(partition), _) if partition.get() < count => Ok(partition),
            (Some(partition), _) => {
                let topic = Arc::clone(&target.topic.name);
                Err(ClientError::UnknownPartition { topic, partition })
            }
            (None, Some(key)) => Ok(partition_for_key(key, count)),
            (None, None) => Ok(PartitionId::new(self.random % count)),
        }
    }

    /// Sends all batches, and waits until they are stored.
    pub(super) async fn flush(&mut self) -> Result<(), ClientError> {
        if self.bytes == 0 {
            return Ok(());
        }
        let handle = self.session.handle_for_adding();
        let mut calls = Vec::new();
        for writes in self.partitions.values_mut().filter(|writes| !writes.batch.is_empty()) {
            let batch =
                std::mem::replace(&mut writes.batch, BatchBuilder::new(self.producer.compression));
            calls.push(writes.send(&self.producer, &handle, batch));
        }
        futures::stream::iter(calls).buffer_unordered(CALLS_AT_ONCE).try_collect::<()>().await?;
        self.bytes = 0;
        Ok(())
    }

    /// Sends offsets. The request needs no handle yet.
    pub(super) async fn add_offsets(
        &mut self,
        mut request: v1::AddOffsetsRequest,
    ) -> Result<(), ClientError> {
        request.handle = Some(self.session.handle_for_adding());
        let group: Arc<str> = request.group.as_str().into();
        let mut attempts =
            Attempts::new("add offsets", self.producer.cluster.options.request_timeout);
        let call = self.producer.cluster.call_coordinator(&mut attempts, &group, |node| {
            let request = request.clone();
            async move { node.transactions().add_offsets(request).await }
        });
        match Box::pin(call).await {
            Ok(_) => Ok(()),
            Err(error) if is_fenced(&error) => Err(error),
            Err(error) => Err(of_group(&group, error)),
        }
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.producer.roll_back_soon(&self.outcome);
    }
}

impl PartitionWrites {
    async fn send(
        &mut self,
        producer: &TransactionalProducer,
        handle: &v1::TransactionHandle,
        batch: BatchBuilder,
    ) -> Result<(), ClientError> {
        let epoch = u16::try_from(handle.producer_epoch)
            .map_err(|_| ClientError::Protocol { what: "producer epoch is out of range" })?;
        let stamp = ProducerStamp {
            id: ProducerId::new(handle.producer_id),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: self.sent,
        };
        self.sent = self.sent.advance(batch.record_count());
        let cluster = &*producer.cluster;
        let topic = &self.target.topic;
        let batch = batch.finish_transactional(stamp)?;
        let call = LeaderCall { cluster, topic, partition: self.partition, batch };
        let mut attempts = Attempts::new("add records", cluster.options.request_timeout)
            .wait_for_room(producer.waits_for_room);
        let add = |node: Arc<Node>, produce| {
            let request =
                v1::AddRecordsRequest { handle: Some(handle.clone()), produce: Some(produce) };
            async move { node.transaction_records().add_records(request).await }
        };
        let explain = |failure| topic.error(self.partition, failure);
        Box::pin(call.send(&mut attempts, add, explain)).await?;
        Ok(())
    }
}
