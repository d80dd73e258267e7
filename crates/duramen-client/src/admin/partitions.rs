//! Adds partitions, moves their leaders and deletes their records.

use duramen_proto::v1::{self, ErrorCode};
use duramen_types::{NodeId, Offset, PartitionId};

use super::{Admin, TopicDescription, is_in_doubt, named};
use crate::ClientError;
use crate::cluster::{Route, attempt_until};
use crate::retry::Attempts;

impl Admin {
    /// Adds partitions to a topic until it has `total`. This cannot be undone.
    ///
    /// Running producers and consumers use the new partitions within about 20 seconds. Most keys
    /// then have another partition, so their new records can be processed before their old ones.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`]; [`ClientError::Refused`] with `INVALID_REQUEST` if the topic
    /// already has that many partitions, or with `NOT_ENOUGH_NODES`.
    pub async fn add_partitions(
        &self,
        topic: &str,
        total: u32,
    ) -> Result<TopicDescription, ClientError> {
        let cluster = &self.cluster;
        let mut attempts = Attempts::new("add partitions", cluster.options.request_timeout);
        let result = cluster
            .call_any_counted(&mut attempts, |node| async move {
                let (topic, metadata_index) = (topic.to_owned(), cluster.metadata_index());
                let request = v1::AddPartitionsRequest { topic, partitions: total, metadata_index };
                node.admin().add_partitions(request).await
            })
            .await;
        match result {
            Ok(answer) => {
                cluster.saw_metadata_index(answer.metadata_index);
                self.describe_topic(topic).await
            }
            Err(error) if is_in_doubt(&error, &attempts, &[ErrorCode::InvalidRequest]) => {
                let has_grown = |found: &TopicDescription| found.partitions.len() == total as usize;
                self.look_up(topic, has_grown).await.ok_or(error)
            }
            Err(error) => Err(named(topic, error)),
        }
    }

    /// Transfers the leadership of a partition to the replica on a node, which also becomes the
    /// preferred leader. The balancer may choose another one later, unless it is paused.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`]; [`ClientError::Refused`] with `INVALID_REQUEST` if the node has
    /// no replica or is down. After [`ClientError::Timeout`], it may take over once it has caught up.
    pub async fn move_leader(
        &self,
        topic: &str,
        partition: PartitionId,
        to: NodeId,
    ) -> Result<(), ClientError> {
        let cluster = &self.cluster;
        let result = cluster
            .call_any("move the leader", |node| async move {
                let request = v1::MoveLeaderRequest {
                    topic: topic.to_owned(),
                    partition: partition.get(),
                    to: to.get(),
                    metadata_index: cluster.metadata_index(),
                };
                node.admin().move_leader(request).await
            })
            .await;
        cluster.saw_metadata_index(result.map_err(|error| named(topic, error))?.metadata_index);
        Ok(())
    }

    /// Deletes the records of a partition before an offset, permanently. Returns the first remaining
    /// offset.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`]; [`ClientError::Refused`]
    /// with `OFFSET_OUT_OF_RANGE` if the offset is after the high watermark.
    pub async fn delete_records(
        &self,
        topic: &str,
        partition: PartitionId,
        before: Offset,
    ) -> Result<Offset, ClientError> {
        let cluster = &self.cluster;
        let topic = cluster.pin_topic(topic).await?;
        let mut attempts = Attempts::new("delete records", cluster.options.request_timeout);
        let mut route = Route::default();
        loop {
            let request = v1::DeleteRecordsRequest {
                topic: topic.name.to_string(),
                topic_id: topic.id_bytes(),
                partition: partition.get(),
                before: before.get(),
                metadata_index: cluster.metadata_index(),
            };
            let node = cluster.node(&route.next(cluster, &topic, partition));
            let call = Box::pin(async { node.admin().delete_records(request).await });
            let failure = match attempt_until(attempts.attempt_deadline(), &node, call).await {
                Ok(answer) => {
                    cluster.saw_metadata_index(answer.metadata_index);
                    return Ok(Offset::new(answer.log_start_offset));
                }
                Err(failure) if failure.is_transient() => failure,
                Err(failure) => return Err(topic.error(partition, failure)),
            };
            let is_redirected = cluster.follow_redirect(&topic, partition, &failure);
            route.failures = if is_redirected { 0 } else { route.failures + 1 };
            attempts.again(failure, cluster.random()).await?;
            cluster.refresh(&topic).await?;
        }
    }
}
