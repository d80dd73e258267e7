//! Appends records only if their partition ends at an expected offset.
//!
//! The leader decides when it assigns offsets, and appends an empty entry if the end differs. The
//! caller gets its answer when that entry is committed, so a conflict is as durable as a record.

use duramen_boxed::boxed;
use duramen_types::{FeatureLevel, Offset};
use tokio::time::Instant;

use super::{NewBatches, ProduceRequest, Source};
use crate::access::authorize::Operation;
use crate::access::session::SelfMetered;
use crate::error::BrokerError;
use crate::forward::values::Produced;
use crate::log::Log;
use crate::log::partition::WriteQueue;

/// The result of a conditional append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// This attempt or an earlier one has stored the records at the expected offset.
    Stored(Produced),
    /// Other records have the expected offset, so no attempt can ever be stored.
    Conflict {
        /// The committed end of the log.
        end: Offset,
    },
}

impl Log {
    /// Appends records to a partition that this node leads, if it ends at `expected`. The records
    /// need a producer id, and cannot belong to a transaction.
    ///
    /// # Errors
    /// [`BrokerError`]. If the log ends before `expected`, that is `OffsetOutOfRange` and no
    /// conflict: the log may still grow to that offset, and then accept a delayed attempt.
    #[boxed]
    pub async fn append_at(
        &self,
        session: &SelfMetered,
        request: ProduceRequest,
        expected: Offset,
    ) -> Result<Appended, BrokerError> {
        let started = Instant::now();
        let local = self.gate.admit_user(session)?;
        let batches = request.payload.into_batches(local.host.time().now())?;
        local.metadata().wait_for(request.metadata_index).await?;
        // Otherwise the call would work or fail with the version of the current leader.
        local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        local.authorize_topic(session, Operation::Write, &request.topic, request.topic_id)?;
        let found = local.find_for_clients(&request.topic, request.topic_id, request.partition)?;
        let batches = NewBatches { batches, transaction: None, expected: Some(expected) };
        let queued =
            self.queue(local, &found, batches, Source::Client, request.refused_for).await?;
        let super::Queued { records, bytes, first_offset, .. } = queued;
        match queued.with_timeout(started, request.timeout).answer().await {
            Ok(produced) => {
                if let Some(replica) = local.replicas.get(found.id) {
                    WriteQueue::of(&replica).traffic.add_produced(records, bytes);
                }
                Ok(Appended::Stored(produced))
            }
            Err(BrokerError::OffsetOutOfRange { offset, log_start_offset, high_watermark }) => {
                if high_watermark > expected {
                    return Ok(Appended::Conflict { end: high_watermark });
                }
                let log_start_offset = log_start_offset.max(first_offset);
                Err(BrokerError::OffsetOutOfRange { offset, log_start_offset, high_watermark })
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the error for records without a producer id. Their retry would conflict with their own
/// first attempt.
pub(super) fn producer_missing() -> BrokerError {
    let rule = "is required for a conditional append; InitProducer returns one";
    BrokerError::invalid("producer_id", rule)
}
