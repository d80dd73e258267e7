//! Decodes and encodes the messages between members of a consumer group. The broker uses them to
//! describe groups and to move members to server-side assignment. Messages that cannot be decoded
//! count as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_broker::{Broker, Session};
use duramen_types::{PartitionId, TopicId, TopicPartition};

use crate::format::{DecodeError, Reader, Wire, Writer};
use crate::messages::{ConsumerAssignment, ConsumerSubscription, ConsumerTopic};

/// The protocol type of consumer groups.
pub(crate) const CONSUMER: &str = "consumer";

/// The newest known version of the messages. Later ones only add fields at the end.
const VERSION_MAX: i16 = 3;

fn read<T: Wire>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut from = Reader::new(bytes, 0, false);
    let version = i16::read(&mut from)?;
    T::read(&mut from.of_version(version.clamp(0, VERSION_MAX), false))
}

/// Encodes a message in its oldest version, which all clients support.
fn write(message: &impl Wire) -> Bytes {
    let mut to = Writer::new(0, false);
    message.write(&mut to);
    let (mut message, mut bytes) = (to.finish(), BytesMut::new());
    bytes.put_i16(0);
    while let Some(piece) = message.pop() {
        bytes.put(piece);
    }
    bytes.freeze()
}

/// Returns the topics in a member's subscription.
pub(crate) fn subscribed_topics(metadata: &Bytes) -> BTreeSet<Arc<str>> {
    let subscription = read::<ConsumerSubscription>(metadata.clone());
    let topics = subscription.map(|subscription| subscription.topics).unwrap_or_default();
    topics.into_iter().map(Arc::from).collect()
}

/// Returns the partitions that a member owns according to its subscription. Unknown topics are
/// skipped.
pub(crate) fn owned_partitions(
    broker: &Broker,
    session: &Session,
    metadata: &Bytes,
) -> BTreeSet<TopicPartition> {
    let subscription = read::<ConsumerSubscription>(metadata.clone()).unwrap_or_default();
    known_partitions(broker, session, subscription.owned_partitions).into_iter().collect()
}

/// Returns the partitions in a member's assignment. Unknown topics are skipped.
pub(crate) fn assigned_partitions(
    broker: &Broker,
    session: &Session,
    assignment: &Bytes,
) -> Vec<TopicPartition> {
    let assignment = read::<ConsumerAssignment>(assignment.clone()).unwrap_or_default();
    known_partitions(broker, session, assignment.assigned_partitions)
}

fn known_partitions(
    broker: &Broker,
    session: &Session,
    topics: Vec<ConsumerTopic>,
) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for ConsumerTopic { topic, partitions: assigned } in topics {
        let found =
            broker.groups().group_partition(session, &topic, TopicId::NIL, PartitionId::ZERO);
        let Ok(TopicPartition { topic, .. }) = found else { continue };
        let known = assigned.into_iter().filter_map(|partition| u32::try_from(partition).ok());
        let known =
            known.map(|partition| TopicPartition { topic, partition: PartitionId::new(partition) });
        partitions.extend(known);
    }
    partitions
}

/// Encodes a subscription for a member of another protocol.
pub(crate) fn subscription(topics: &BTreeSet<Arc<str>>) -> Bytes {
    let topics = topics.iter().map(|topic| topic.to_string()).collect();
    write(&ConsumerSubscription { topics, ..Default::default() })
}

/// Encodes an assignment from the coordinator.
pub(crate) fn assignment(broker: &Broker, partitions: &[TopicPartition]) -> Bytes {
    let names = broker.topics().topic_names(partitions.iter().map(|partition| partition.topic));
    let mut topics: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
    for TopicPartition { topic, partition } in partitions {
        if let (Some(name), Ok(partition)) = (names.get(topic), i32::try_from(partition.get())) {
            topics.entry(name).or_default().push(partition);
        }
    }
    let topic =
        |(name, partitions): (&String, _)| ConsumerTopic { topic: name.clone(), partitions };
    let assigned_partitions = topics.into_iter().map(topic).collect();
    write(&ConsumerAssignment { assigned_partitions, user_data: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_is_read_in_every_version() {
        let topics: BTreeSet<Arc<str>> = ["a".into(), "b".into()].into();
        assert_eq!(subscribed_topics(&subscription(&topics)), topics);
        // Version 3 as a Java client sends it, and a later one with an extra field.
        for (version, more) in [(3, 0), (9, 4)] {
            let mut to = Writer::new(3, false);
            let names = topics.iter().map(|topic| topic.to_string()).collect();
            ConsumerSubscription { topics: names, ..Default::default() }.write(&mut to);
            let (mut message, mut bytes) = (to.finish(), BytesMut::new());
            bytes.put_i16(version);
            while let Some(piece) = message.pop() {
                bytes.put(piece);
            }
            bytes.put_bytes(7, more);
            assert_eq!(subscribed_topics(&bytes.freeze()), topics);
        }
        assert!(subscribed_topics(&Bytes::from_static(b"opaque")).is_empty());
    }
}
