//! A member of a group that commits its offsets and its outputs together.
//!
//! Invariant: between two batches, the position of each partition follows its committed offset. If
//! a batch is not known to be committed, the member joins the group again to restore this.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_proto::v1;
use duramen_types::{Offset, TopicPartition};
use futures::FutureExt as _;

use super::core::Core;
use super::part::Part;
use super::{GroupConsumer, GroupEvents};
use crate::cluster::coordinator::of_group;
use crate::queue::message::wire_output;
use crate::retry::Attempts;
use crate::{ClientError, ConsumerRecord, ProducerRecord, limits};

/// A member of a consumer group that reads records and stores their outputs **exactly once**.
///
/// The cluster stores the outputs of a batch and commits its offsets in one call: either both take
/// effect, or neither. After a crash, a batch may be *processed* again, so other effects of the
/// program should be idempotent.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{GroupOptions, GroupSubscription, ProducerRecord};
///
/// let topics = GroupSubscription::topics(["orders"]);
/// let mut pipeline = client.pipeline("billing", topics, GroupOptions::default()).await?;
/// while let Some(batch) = pipeline.next_batch(500).await.transpose()? {
///     let invoices = batch.records().iter().map(|order| {
///         ("invoices", ProducerRecord::new(format!("invoice for {:?}", order.value)))
///     });
///     let invoices: Vec<_> = invoices.collect();
///     batch.commit(invoices).await?;
/// }
/// pipeline.close().await
/// # }
/// ```
#[derive(Debug)]
pub struct Pipeline {
    pub(super) consumer: GroupConsumer,
    /// The error that has ended the last batch early.
    error: Option<ClientError>,
}

/// Records that a [`Pipeline`] commits together. If the batch is dropped, or its commit fails or is
/// cancelled, the pipeline joins its group again and continues at the committed offsets.
#[derive(Debug)]
#[must_use = "the records are read again unless the batch is committed"]
pub struct PipelineBatch<'a> {
    consumer: &'a mut GroupConsumer,
    records: Vec<ConsumerRecord>,
    /// The partition of each record and the number of its grant. Empty after the commit.
    grants: Vec<(TopicPartition, u64)>,
}

/// The offsets that commit a batch, and the member that has read it.
pub(crate) struct Advance {
    pub(crate) group: Arc<str>,
    pub(crate) member_id: String,
    pub(crate) offsets: BTreeMap<TopicPartition, v1::AdvancedOffset>,
}

/// The result of [`PipelineBatch::commit`]. The pipeline continues in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The outputs are stored, and the offsets are committed.
    Committed,
    /// The member has lost a partition, or its offset was changed. The batch is read again, unless
    /// an attempt whose response was lost has committed it.
    Fenced,
}

impl Pipeline {
    pub(crate) const fn new(consumer: GroupConsumer) -> Self {
        Self { consumer, error: None }
    }

    /// Waits for a record, and returns it with those that are available at once: at most
    /// `records_max`, and about 1 MiB. Returns `None` after the pipeline has failed. Cancel safe.
    ///
    /// The errors are those of [`GroupConsumer::next`].
    pub async fn next_batch(
        &mut self,
        records_max: usize,
    ) -> Option<Result<PipelineBatch<'_>, ClientError>> {
        if let Some(error) = self.error.take() {
            return Some(Err(error));
        }
        let mut record = match self.consumer.next().await? {
            Ok(record) => record,
            Err(error) => return Some(Err(error)),
        };
        let (mut records, mut grants) = (Vec::new(), Vec::new());
        let (mut bytes, mut partitions) = (0, 0);
        loop {
            let (plain, ticket) = record.into_parts();
            let grant = ticket.into_grant();
            bytes += plain.size_bytes();
            partitions += usize::from(grants.last() != Some(&grant));
            records.push(plain);
            grants.push(grant);
            if records.len() >= records_max
                || bytes >= limits::PIPELINE_BATCH_BYTES
                || partitions >= limits::COMMIT_PARTITIONS_MAX
            {
                break;
            }
            match self.consumer.next().now_or_never().flatten() {
                Some(Ok(next)) => record = next,
                last => {
                    self.error = last.and_then(Result::err);
                    break;
                }
            }
        }
        Some(Ok(PipelineBatch { consumer: &mut self.consumer, records, grants }))
    }

    /// The same as [`GroupConsumer::events`].
    #[must_use]
    pub fn events(&self) -> GroupEvents {
        self.consumer.events()
    }

    /// Leaves the group, so that other members take over at once.
    ///
    /// # Errors
    /// The same as [`GroupConsumer::close`].
    pub async fn close(self) -> Result<(), ClientError> {
        self.consumer.close().await
    }

    /// The same as [`GroupConsumer::close_for_restart`].
    ///
    /// # Errors
    /// The same as [`GroupConsumer::close`].
    pub async fn close_for_restart(self) -> Result<(), ClientError> {
        self.consumer.close_for_restart().await
    }
}

impl PipelineBatch<'_> {
    /// The records, at least one. Those of a partition are in offset order.
    #[must_use]
    pub fn records(&self) -> &[ConsumerRecord] {
        &self.records
    }

    /// Stores records in their topics and commits the batch: either all of it, or nothing. The
    /// outputs may be empty, and may take 8 MiB together. An output without a partition goes to
    /// that of its key.
    ///
    /// # Errors
    /// [`ClientError::Denied`], a rejected output, or a timeout. No error can cause duplicates or a
    /// loss, so the program may continue with the next batch.
    pub async fn commit(
        self,
        outputs: impl IntoIterator<Item = (impl Into<String>, ProducerRecord)>,
    ) -> Result<BatchOutcome, ClientError> {
        let outputs = outputs.into_iter().map(|(topic, record)| wire_output(topic.into(), record));
        let outputs = outputs.collect();
        let Some(advance) = self.advance() else { return Ok(BatchOutcome::Fenced) };
        let request = v1::CommitWithOutputsRequest {
            group: advance.group.to_string(),
            member_id: advance.member_id.clone(),
            offsets: advance.offsets.values().cloned().collect(),
            outputs,
        };
        let cluster = &self.consumer.shared.terms.cluster;
        let mut attempts = Attempts::new("commit with outputs", cluster.options.request_timeout);
        let call = cluster.call_coordinator(&mut attempts, &advance.group, |node| {
            let request = request.clone();
            async move { node.outputs().commit_with_outputs(request).await }
        });
        match call.await.map_err(|error| of_group(&advance.group, error)) {
            Ok(_) => {}
            Err(error) if is_member_fenced(&error) => return Ok(BatchOutcome::Fenced),
            Err(error) => return Err(error),
        }
        self.mark_committed(&advance);
        Ok(BatchOutcome::Committed)
    }

    /// Returns what commits the batch, or `None` if the member has lost a partition.
    pub(crate) fn advance(&self) -> Option<Advance> {
        let core = self.consumer.shared.lock();
        let offsets = self.offsets(&core)?;
        Some(Advance { group: Arc::clone(&core.group), member_id: core.member_id.clone(), offsets })
    }

    /// Lets the pipeline continue after the batch.
    pub(crate) fn mark_committed(mut self, advance: &Advance) {
        let mut core = self.consumer.shared.lock();
        for ((key, life), record) in self.grants.drain(..).zip(&self.records) {
            if let Some(part) = core.parts.get_mut(&key).filter(|part| part.life == life) {
                part.progress.committed(Offset::new(advance.offsets[&key].to_offset));
            }
            core.done(key, life, record.offset);
        }
    }

    /// Returns the offsets after the records, or `None` if the member has lost a partition.
    fn offsets(&self, core: &Core) -> Option<BTreeMap<TopicPartition, v1::AdvancedOffset>> {
        let runs = self.grants.chunk_by(PartialEq::eq).map(|run| run[0]);
        runs.map(|grant| {
            let part = granted(core, grant)?;
            let (end, leader_epoch) = part.progress.returned_end()?;
            let offset = v1::AdvancedOffset {
                partition: Some(part.name.to_wire()),
                since: part.since,
                from_offset: part.progress.last_committed()?.get(),
                to_offset: end.get(),
                leader_epoch: leader_epoch.get(),
            };
            Some((grant.0, offset))
        })
        .collect()
    }
}

impl Drop for PipelineBatch<'_> {
    fn drop(&mut self) {
        let shared = &self.consumer.shared;
        let mut core = shared.lock();
        if self.grants.iter().any(|grant| granted(&core, *grant).is_some()) {
            core.restart();
        }
        drop(core);
        // After a commit, the member may release revoked partitions.
        shared.changed.notify_one();
    }
}

fn granted(core: &Core, (key, life): (TopicPartition, u64)) -> Option<&Part> {
    core.parts.get(&key).filter(|part| part.life == life)
}

/// Whether the coordinator has rejected the member or its offsets.
pub(crate) fn is_member_fenced(error: &ClientError) -> bool {
    matches!(error, ClientError::GroupFenced { .. } | ClientError::GroupChanged { .. })
        || error.code() == Some(v1::ErrorCode::UnknownGroup)
}
