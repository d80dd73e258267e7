//! The Rust consumer behind a Python consumer, with or without a group.

use std::sync::Arc;

use duramen_client::{self as sdk, ClientError, ConsumerRecord, GroupConsumer, Offset};
use duramen_client::{PartitionId, Start};
use futures::FutureExt;

use crate::idle::Check;

pub(crate) const CLOSED: ClientError = ClientError::Closed { what: "consumer" };

pub(crate) enum Source {
    Plain(Box<sdk::Consumer>),
    Member(Box<GroupConsumer>),
    Closed,
}

/// A partition that a consumer reads.
#[derive(PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: PartitionId,
}

impl Place {
    pub(crate) fn has(&self, record: &ConsumerRecord) -> bool {
        record.partition == self.partition && record.topic == self.topic
    }
}

impl Source {
    pub(crate) async fn seek(&mut self, place: &Place, to: Start) -> Result<(), ClientError> {
        match self {
            Self::Plain(consumer) => consumer.seek(place.partition, to).await,
            Self::Member(member) => member.seek(&place.topic, place.partition, to).await,
            Self::Closed => Err(CLOSED),
        }
    }

    pub(crate) fn pause(&mut self, place: &Place) -> Result<(), ClientError> {
        match self {
            Self::Plain(consumer) => consumer.pause(place.partition),
            Self::Member(member) => member.pause(&place.topic, place.partition),
            Self::Closed => Err(CLOSED),
        }
    }

    pub(crate) fn resume(&mut self, place: &Place) -> Result<(), ClientError> {
        match self {
            Self::Plain(consumer) => consumer.resume(place.partition),
            Self::Member(member) => member.resume(&place.topic, place.partition),
            Self::Closed => Err(CLOSED),
        }
    }

    pub(crate) fn position(&self, place: &Place) -> Result<Option<Offset>, ClientError> {
        match self {
            Self::Plain(consumer) => consumer.position(place.partition).map(Some),
            Self::Member(member) => member.position(&place.topic, place.partition),
            Self::Closed => Err(CLOSED),
        }
    }

    /// Returns the partitions with their topics. A plain consumer reads `topic`.
    pub(crate) fn assignment(&self, topic: &str) -> Result<Vec<(String, u32)>, ClientError> {
        match self {
            Self::Plain(consumer) => {
                Ok(consumer.partitions().map(|id| (topic.to_owned(), id.get())).collect())
            }
            Self::Member(member) => Ok(member.assignment().iter().map(pair).collect()),
            Self::Closed => Err(CLOSED),
        }
    }

    pub(crate) fn is_idle(&self) -> Check {
        match self {
            Self::Plain(consumer) => consumer.is_idle().boxed(),
            Self::Member(member) => member.is_idle().boxed(),
            Self::Closed => std::future::ready(Ok(true)).boxed(),
        }
    }
}

/// Returns a partition as Python names it.
pub(crate) fn pair(named: &sdk::NamedPartition) -> (String, u32) {
    (named.topic.to_string(), named.partition.get())
}
