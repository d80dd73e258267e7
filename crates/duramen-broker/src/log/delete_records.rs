//! Deletes the oldest records of a partition at a client's request.
//!
//! The metadata contains the first remaining offset. All replicas hide earlier records immediately,
//! and retention removes their segments later.

use duramen_boxed::boxed;
use duramen_metadata::{Command, ConfigKey, Outcome};
use duramen_types::{Offset, TopicPartition};

use super::Log;
use super::fetch::PartitionName;
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};

impl Log {
    /// Whether the `cleanup.policy` of a partition that this node leads allows deletions.
    ///
    /// # Errors
    /// [`BrokerError`], also if the caller may not delete its records.
    #[boxed]
    pub async fn allows_deletion(
        &self,
        session: &Session,
        name: &PartitionName,
    ) -> Result<bool, BrokerError> {
        let reader = self.open_reader(session, Operation::Delete, name).await?;
        let topic = self.gate.local()?.find_topic("", reader.topic_id())?;
        Ok(ConfigKey::CleanupPolicy.value_in(&topic.settings) != "compact")
    }

    /// Deletes the records of a partition before an offset, or all of them. This node must be the
    /// leader. Returns the first remaining offset.
    ///
    /// # Errors
    /// [`BrokerError`]; `OffsetOutOfRange` if the offset is after the high watermark.
    #[boxed]
    pub async fn delete_records(
        &self,
        session: &Session,
        name: &PartitionName,
        before: Option<Offset>,
    ) -> Result<Offset, BrokerError> {
        let reader = self.open_reader(session, Operation::Delete, name).await?;
        let local = self.gate.local()?;
        local.find("", reader.topic_id(), name.partition)?.check_writable()?;
        reader.lease()?;
        let now = reader.progress();
        let first_offset = before.unwrap_or(now.high_watermark);
        if first_offset <= now.log_start_offset {
            return Ok(now.log_start_offset);
        }
        reader.check_range(first_offset, now)?;
        let partition = TopicPartition { topic: reader.topic_id(), partition: name.partition };
        let command = Command::DeleteRecords { partition, first_offset };
        match local.writer.propose(&command).await?.1 {
            Outcome::TopicAltered { .. } => Ok(reader.progress().log_start_offset),
            outcome => Err(refused(outcome)),
        }
    }
}
