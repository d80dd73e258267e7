//! A node's copy of the registry. It is read from the partition's leader when a call needs it.

use std::sync::Arc;

use duramen_node::with_causes;
use duramen_record::split_batches;
use duramen_schema::{Record, Registry};
use duramen_types::{Offset, TopicId, TopicPartition};
use tokio::time::Instant;

use super::Schemas;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::Answer;
use crate::forward::values::Fetched;
use crate::limits;
use crate::log::Log;
use crate::log::record::plain_records;

#[derive(Debug, Default)]
pub(super) struct RegistryCopy {
    topic: TopicId,
    registry: Arc<Registry>,
    next_offset: Offset,
    /// The copy has all changes that were acknowledged before this time. It is `None` while the
    /// copy is between two complete states.
    current_at: Option<Instant>,
}

impl Schemas {
    /// Returns the state with all changes that were acknowledged before the call, and the offset after
    /// its last record. Calls that wait together share one read. Cancellation keeps the progress.
    pub(super) async fn catch_up(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
    ) -> Result<(Arc<Registry>, Offset), BrokerError> {
        let arrived = Instant::now();
        let mut copy = self.copy.lock().await;
        let empty = || RegistryCopy { topic: id.topic, ..RegistryCopy::default() };
        if copy.topic != id.topic {
            *copy = empty();
        }
        if copy.current_at.is_none_or(|at| at <= arrived) {
            let started = Instant::now();
            copy.current_at = None;
            Box::pin(copy.read_to_end(&self.log, local, id)).await?;
            // Compaction has removed a tombstone that this node has not read.
            if !copy.registry.is_complete() {
                *copy = empty();
                Box::pin(copy.read_to_end(&self.log, local, id)).await?;
                Arc::make_mut(&mut copy.registry)
                    .accept_recovered(&local.writer.cluster.to_string());
            }
            if !copy.registry.is_complete() {
                let reason = "the records of the schema registry are incomplete".to_owned();
                return Err(BrokerError::Storage { reason });
            }
            copy.current_at = Some(started);
        }
        Ok((Arc::clone(&copy.registry), copy.next_offset))
    }
}

impl RegistryCopy {
    async fn read_to_end(
        &mut self,
        log: &Log,
        local: &Arc<ServingNode>,
        id: TopicPartition,
    ) -> Result<(), BrokerError> {
        loop {
            let (offset, bytes) = (self.next_offset, limits::FETCH_BYTES_DEFAULT);
            let fetched = match log.fetch_at_leader(local, None, id, offset, bytes).await {
                Ok(Answer::Fetched(fetched)) => fetched,
                Ok(_) => return Err(BrokerError::UnexpectedAnswer),
                // The log may start after records that compaction has removed.
                Err(BrokerError::OffsetOutOfRange { log_start_offset, .. })
                    if offset < log_start_offset =>
                {
                    self.next_offset = log_start_offset;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let end = fetched.high_watermark;
            if offset < end {
                let slot = log.opening_reads.reserve().await;
                let (records, next) = slot.run("schema-records", move || decode(&fetched)).await?;
                let registry = Arc::make_mut(&mut self.registry);
                records.into_iter().for_each(|record| registry.apply(record));
                self.next_offset = next;
            }
            if self.next_offset >= end {
                return Ok(());
            }
        }
    }
}

/// Returns the first records of a response, and the offset at which to continue.
fn decode(fetched: &Fetched) -> Result<(Vec<Record>, Offset), BrokerError> {
    let mut batches = Vec::new();
    for batch in fetched.batches.iter().cloned().flat_map(split_batches) {
        let batch = batch?;
        // The marker of a transaction is not a record of the registry.
        if !batch.header().attributes.is_control() {
            batches.push(batch.bytes().clone());
        }
    }
    let plain = plain_records(&batches, fetched.start_offset, fetched.next_offset)?;
    let records = plain.records.iter().map(|record| {
        let key = record.key.as_deref().unwrap_or_default();
        Record::decode(key, record.value.as_deref()).map_err(|error| {
            let (offset, problem) = (record.offset, with_causes(&error));
            BrokerError::Storage { reason: format!("record {offset} of the schemas: {problem}") }
        })
    });
    Ok((records.collect::<Result<_, _>>()?, plain.next_offset))
}
