//! A topic that keeps its identity when its name is used again.

use std::sync::Arc;

use bytes::Bytes;
use duramen_proto::v1::ErrorCode;
use duramen_types::{PartitionId, TopicId};

use crate::failure::Failure;
use crate::{ClientError, TopicDescription};

/// A topic with the id that it had when a producer or consumer was created. All requests contain
/// this id.
#[derive(Clone, Debug)]
pub(crate) struct PinnedTopic {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    pub(crate) partitions: u32,
}

impl From<&TopicDescription> for PinnedTopic {
    fn from(topic: &TopicDescription) -> Self {
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        Self { name: topic.name.as_str().into(), id: topic.id, partitions }
    }
}

impl PinnedTopic {
    /// Fails if the topic's name now has another id.
    pub(crate) fn check_id(&self, current: TopicId) -> Result<(), ClientError> {
        if current == self.id { Ok(()) } else { Err(self.recreated(current.as_bytes())) }
    }

    /// Returns the id for requests.
    pub(crate) fn id_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.id.as_bytes())
    }

    /// Returns the error for a topic that was deleted and created again.
    pub(crate) fn recreated(&self, current: &[u8]) -> ClientError {
        ClientError::TopicRecreated {
            topic: Arc::clone(&self.name),
            expected: self.id,
            current: TopicId::from_slice(current),
        }
    }

    /// Converts a failure to the error for the topic's user.
    pub(crate) fn error(&self, partition: PartitionId, failure: Failure) -> ClientError {
        let Failure::Refused(error) = failure else { return failure.into_error() };
        let topic = Arc::clone(&self.name);
        match error.code() {
            ErrorCode::UnknownTopic => ClientError::UnknownTopic { topic },
            ErrorCode::UnknownPartition => ClientError::UnknownPartition { topic, partition },
            ErrorCode::UnknownTopicId => self.recreated(&error.current_topic_id),
            _ => Failure::Refused(error).into_error(),
        }
    }
}
