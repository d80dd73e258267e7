//! A partition that an import fills.

use duramen_client::{Client, ClientError, GroupOffset, NamedPartition, Offset};
use duramen_command::error::CliError;
use duramen_kafka::{KafkaSource, SourceBatches};
use indicatif::ProgressBar;

use super::progress::Progress;

pub(super) struct Target<'a> {
    pub(super) client: &'a Client,
    /// The group whose offsets contain the progress.
    pub(super) group: &'a str,
    pub(super) bar: &'a ProgressBar,
    pub(super) partition: NamedPartition,
    /// The progress and the offsets of the partition before this round.
    pub(super) saved: Option<Progress>,
    /// Earlier records may be deleted or compacted.
    pub(super) start: Offset,
    pub(super) end: Offset,
}

impl Target<'_> {
    pub(super) async fn source_bounds(
        &self,
        source: &mut KafkaSource,
    ) -> Result<(Offset, Offset), CliError> {
        source
            .bounds(&self.partition.topic, self.partition.partition.get())
            .await
            .map_err(CliError::failed)
    }

    /// Reads the source at an offset before its end.
    pub(super) async fn fetch(
        &self,
        source: &mut KafkaSource,
        next: Offset,
    ) -> Result<SourceBatches, CliError> {
        let read = source.fetch(&self.partition.topic, self.partition.partition.get(), next).await;
        match read.map_err(CliError::failed)? {
            read if read.next_offset > next => Ok(read),
            _ => Err(self.failed(&format!("the Kafka cluster returns no records from {next} on"))),
        }
    }

    /// Removes the gap before the first record, if the user may.
    pub(super) async fn start_at(&self, first: Offset) -> Result<(), CliError> {
        match self
            .client
            .admin()
            .delete_records(&self.partition.topic, self.partition.partition, first)
            .await
        {
            Ok(_) | Err(ClientError::Denied { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn save(&self, progress: Progress) -> Result<(), CliError> {
        let offset = GroupOffset {
            metadata: progress.text(),
            ..GroupOffset::new(self.partition.clone(), progress.target)
        };
        let refused = self.client.groups().commit(self.group, &[offset], None).await?;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error.into()))
    }

    pub(super) fn failed(&self, reason: &str) -> CliError {
        CliError::Failed(format!(
            "partition {} of {}: {reason}",
            self.partition.partition, self.partition.topic
        ))
    }

    pub(super) fn foreign(&self) -> CliError {
        self.failed("it contains other records. Delete the topic to import it from the beginning")
    }
}
