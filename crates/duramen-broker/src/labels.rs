//! Authorizes the labels on which the AMQP listener acts.
//!
//! Every listener can write labels. A label that routes messages or lets a node delete a topic
//! therefore needs the same permission as the AMQP method that has this effect.

use duramen_metadata::{Queue, Settings, Topic};
use percent_encoding::percent_decode_str;

use crate::access::authorize::{Caller, Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// Of an exchange: the exchange for the messages that no binding matches.
pub const ALTERNATE: &str = "label.amqp.alternate-exchange";

/// Of an exchange, followed by a hash: one binding. The second word of the value is the
/// percent-encoded name of the destination.
pub const BINDING: &str = "label.amqp.to.";

/// Of a topic: its queue is temporary or being deleted, so a node may delete it in its own name.
pub const TEMPORARY: &str = "label.amqp.temporary";

/// Of a queue with several topics: their deletion has begun.
pub const DELETING: &str = "label.amqp.deleting";

/// Of a topic: the queue for which it was created, and with which it is deleted.
pub(crate) const CREATED_FOR: &str = "label.created-for-queue";

/// Whether the caller may give itself any permission. A restore has this one, and writes any label.
fn is_operator(local: &ServingNode, caller: &Caller) -> bool {
    local.guard.is_off() || local.guard.allows(caller, Operation::Alter, Resource::Cluster)
}

/// Returns the settings that a change adds, or whose values it replaces.
fn changed<'a>(
    before: &'a Settings,
    set: &'a Settings,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = set.iter().filter(|(key, value)| before.get(*key) != Some(*value));
    all.map(|(key, value)| (key.as_str(), value.as_str()))
}

/// Authorizes the new bindings and the new alternate of an exchange.
pub(crate) fn authorize_routes(
    local: &ServingNode,
    caller: &Caller,
    before: &Queue,
    after: &Queue,
) -> Result<(), BrokerError> {
    if !after.name.starts_with(EXCHANGE_PREFIX) || is_operator(local, caller) {
        return Ok(());
    }
    for (key, value) in changed(&before.settings, &after.settings) {
        if key == ALTERNATE {
            authorize_destination(local, caller, &[EXCHANGE_PREFIX, value].concat())?;
        } else if let Some(name) = value.split(' ').nth(1).filter(|_| key.starts_with(BINDING)) {
            authorize_destination(local, caller, &percent_decode_str(name).decode_utf8_lossy())?;
        }
    }
    Ok(())
}

fn authorize_destination(
    local: &ServingNode,
    caller: &Caller,
    name: &str,
) -> Result<(), BrokerError> {
    let (guard, queue) = (&local.guard, Resource::Queue(name));
    match name.strip_prefix(EXCHANGE_PREFIX) {
        None => guard.authorize_quietly(caller, Operation::Read, queue),
        // The default exchange leads to every queue.
        Some("") => guard.authorize_prefix(caller, Operation::Write, ResourceKind::Topic, ""),
        Some(_) => guard.authorize_quietly(caller, Operation::Describe, queue),
    }
}

/// Authorizes the deletion of the leftover topics that a queue begins to read. The labels of the
/// queue can make a node delete them.
pub(crate) fn authorize_leftovers(
    local: &ServingNode,
    caller: &Caller,
    before: &Queue,
    after: &Queue,
) -> Result<(), BrokerError> {
    if is_operator(local, caller) {
        return Ok(());
    }
    for id in after.topics.keys().filter(|id| !before.topics.contains_key(id)) {
        let Some(topic) = local.metadata().state().topic_by_id(*id).cloned() else { continue };
        if topic.settings.contains_key(TEMPORARY) && is_topic_of(&topic, &after.name) {
            local.guard.authorize_quietly(
                caller,
                Operation::Delete,
                Resource::Topic(&topic.name),
            )?;
        }
    }
    Ok(())
}

/// Authorizes the labels with which an existing topic is deleted together with a queue.
pub(crate) fn authorize_topic_labels(
    local: &ServingNode,
    caller: &Caller,
    name: &str,
    set: &Settings,
) -> Result<(), BrokerError> {
    let Some(topic) = local.metadata().state().topic(name).cloned() else { return Ok(()) };
    let deletes =
        changed(&topic.settings, set).any(|(key, _)| matches!(key, TEMPORARY | CREATED_FOR));
    if !deletes || is_operator(local, caller) {
        return Ok(());
    }
    local.guard.authorize_quietly(caller, Operation::Delete, Resource::Topic(name))
}

/// The start of the name of a queue that only stores an AMQP exchange. The listeners for other queue
/// systems neither list nor delete such a queue.
pub const EXCHANGE_PREFIX: &str = "amqp.exchange.";

/// Returns whether a topic was created for a queue of this name.
pub(crate) fn is_topic_of(topic: &Topic, queue: &str) -> bool {
    topic.settings.get(CREATED_FOR).is_some_and(|it| it == queue)
}
