//! The encoding of queues in commands and snapshots.

use bytes::Bytes;
use duramen_auth::Owner;
use duramen_proto::internal as proto;
use duramen_types::{LedgerId, NodeId, QueueId, Timestamp};

use super::{decode_settings, decode_topic_id, encode_id, encode_settings};
use crate::error::DecodeError;
use crate::lifetime::{LifetimeChange, LifetimeStep, Usage};
use crate::owners::Owners;
use crate::queue::{Holder, Queue, QueueChange, Subscription};

pub(super) fn encode_change(change: &QueueChange) -> proto::MetadataQueue {
    let topics = change.topics.iter().map(|(topic, weight)| proto::QueueTopic {
        topic_id: encode_id(topic.as_bytes()),
        weight: *weight,
        ..proto::QueueTopic::default()
    });
    proto::MetadataQueue {
        name: change.name.clone(),
        id: change.id.get(),
        topics: topics.collect(),
        set: encode_settings(&change.set),
        unset: change.unset.clone(),
        author: encode_owner(change.author.as_ref()),
        ..with_holder(change.holder)
    }
}

pub(super) fn decode_change(change: proto::MetadataQueue) -> Result<QueueChange, DecodeError> {
    let topics = change.topics.iter().map(|it| Ok((decode_topic_id(&it.topic_id)?, it.weight)));
    Ok(QueueChange {
        name: change.name,
        id: QueueId::new(change.id),
        topics: topics.collect::<Result<_, DecodeError>>()?,
        set: decode_settings(change.set),
        unset: change.unset,
        author: decode_owner(&change.author)?,
        holder: decode_holder(change.holder_node, change.holder_connection),
    })
}

pub(super) fn encode_queue(queue: &Queue) -> proto::MetadataQueue {
    let topics = queue.topics.iter().map(|(topic, subscription)| proto::QueueTopic {
        topic_id: encode_id(topic.as_bytes()),
        weight: subscription.weight,
        ledger: subscription.ledger.get(),
        partitions: subscription.partitions,
    });
    proto::MetadataQueue {
        name: queue.name.clone(),
        id: queue.id.get(),
        topics: topics.collect(),
        set: encode_settings(&queue.settings),
        dead_topic_owner: encode_owner(queue.owners.dead_topic.as_ref()),
        dead_exchange_owner: encode_owner(queue.owners.dead_exchange.as_ref()),
        forward_owner: encode_owner(queue.owners.forward.as_ref()),
        rules_owner: encode_owner(queue.owners.rules.as_ref()),
        push_owner: encode_owner(queue.owners.push.as_ref()),
        ..with_holder(queue.holder)
    }
}

pub(super) fn decode_queue(queue: proto::MetadataQueue) -> Result<Queue, DecodeError> {
    let topics = queue.topics.into_iter().map(|topic| {
        let proto::QueueTopic { topic_id, weight, ledger, partitions } = topic;
        let subscription = Subscription { ledger: LedgerId::new(ledger), weight, partitions };
        Ok((decode_topic_id(&topic_id)?, subscription))
    });
    Ok(Queue {
        name: queue.name,
        id: QueueId::new(queue.id),
        topics: topics.collect::<Result<_, DecodeError>>()?,
        settings: decode_settings(queue.set),
        holder: decode_holder(queue.holder_node, queue.holder_connection),
        owners: Owners {
            dead_topic: decode_owner(&queue.dead_topic_owner)?,
            dead_exchange: decode_owner(&queue.dead_exchange_owner)?,
            forward: decode_owner(&queue.forward_owner)?,
            rules: decode_owner(&queue.rules_owner)?,
            push: decode_owner(&queue.push_owner)?,
        },
    })
}

pub(super) fn encode_lifetime(change: &LifetimeChange) -> proto::ChangeLifetime {
    let mut wire = proto::ChangeLifetime {
        name: change.name.clone(),
        id: change.id.get(),
        expected: encode_settings(&change.expected),
        ..proto::ChangeLifetime::default()
    };
    match &change.step {
        LifetimeStep::Use(at, usage) => {
            wire.used_at = Some(at.as_millis());
            wire.usage = usage.map_or("", Usage::name).into();
        }
        LifetimeStep::Delete { topics, dead_letter_queue } => {
            wire.topic_ids = topics.iter().map(|id| encode_id(id.as_bytes())).collect();
            wire.dead_letter_queue = dead_letter_queue.map(QueueId::get);
        }
    }
    wire
}

pub(super) fn decode_lifetime(wire: proto::ChangeLifetime) -> Result<LifetimeChange, DecodeError> {
    let usage = Usage::parse(&wire.usage);
    if usage.is_none() && !wire.usage.is_empty() {
        return Err(DecodeError::Field { field: "usage" });
    }
    let step = match wire.used_at {
        Some(millis) => LifetimeStep::Use(Timestamp::from_millis(millis), usage),
        None => LifetimeStep::Delete {
            topics: wire
                .topic_ids
                .iter()
                .map(|id| decode_topic_id(id))
                .collect::<Result<_, _>>()?,
            dead_letter_queue: wire.dead_letter_queue.map(QueueId::new),
        },
    };
    Ok(LifetimeChange {
        name: wire.name,
        id: QueueId::new(wire.id),
        expected: decode_settings(wire.expected),
        step,
    })
}

fn encode_owner(owner: Option<&Owner>) -> Bytes {
    owner.map(Owner::encode).unwrap_or_default().into()
}

fn decode_owner(bytes: &[u8]) -> Result<Option<Owner>, DecodeError> {
    let decoded = (!bytes.is_empty()).then(|| Owner::decode(bytes));
    decoded.transpose().map_err(|_| DecodeError::Field { field: "owner" })
}

fn with_holder(holder: Option<Holder>) -> proto::MetadataQueue {
    let (holder_node, holder_connection) =
        holder.map_or((0, 0), |it| (it.node.get(), it.connection));
    proto::MetadataQueue { holder_node, holder_connection, ..proto::MetadataQueue::default() }
}

fn decode_holder(node: u64, connection: u64) -> Option<Holder> {
    (node != 0).then(|| Holder { node: NodeId::new(node), connection })
}
