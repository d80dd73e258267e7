//! Creates and counts streams.

use std::time::Duration;

use duramen_broker::{BrokerError, PartitionName, Position, Session};
use duramen_metadata::{Settings, Topic};
use duramen_types::{MetadataIndex, PartitionId};

use crate::error::Failure;
use crate::labels::{Declared, ID, topic_name};
use crate::node::Node;
use crate::queues::Counts;

pub(crate) fn partition_of(topic: &Topic) -> PartitionName {
    PartitionName {
        topic: topic.name.clone(),
        topic_id: topic.id,
        partition: PartitionId::new(0),
        metadata_index: MetadataIndex::ZERO,
    }
}

impl Node {
    pub(crate) async fn create_stream(
        &self,
        session: &Session,
        name: &str,
        labels: &Settings,
    ) -> Result<(), BrokerError> {
        let mut labels = labels.clone();
        labels.insert(ID.to_owned(), format!("{:08x}", self.random_id()));
        self.broker.queues().create_stream(session, name, labels, self.topic_settings()).await
    }

    /// All retained messages of a stream are ready.
    pub(crate) async fn count_stream(&self, stream: &Declared) -> Result<Counts, Failure> {
        let topic = self.known_topic(&topic_name(stream.name(), 0));
        let topic = topic.ok_or_else(|| Failure::no_queue(stream.local_name()))?;
        let partition = partition_of(&topic);
        let log = self.broker.log();
        let locate =
            |position| log.locate_anywhere(&self.own, (&partition, position), Duration::ZERO);
        let (first, _) = locate(Position::First).await?;
        let (end, _) = locate(Position::Last(0)).await?;
        let ready = u32::try_from(end.distance_from(first)).unwrap_or(u32::MAX);
        Ok(Counts { ready, ..Counts::default() })
    }
}
