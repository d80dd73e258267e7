//! Authorizes the labels on which listeners act.
//!
//! Every listener can write labels. A label that routes messages or lets a node delete a topic
//! therefore needs the same permission as the call that has this effect.

pub mod amqp;
pub mod policy;
pub mod pubsub;
pub mod servicebus;
pub mod sns;

use duramen_metadata::aliases::amqp::DEAD_EXCHANGE;
pub use duramen_metadata::aliases::topic_name;
use duramen_metadata::{DEAD_TOPIC, DeadExchange, Queue, QueueChange, Settings, Topic};
use duramen_topology::labels::{ALTERNATE, BINDING};
use duramen_topology::names::{self, EXCHANGE_PREFIX};
use duramen_types::label::{RETIRED, is_set};
use percent_encoding::percent_decode_str;

use crate::access::authorize::{Caller, Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// Of a topic: its queue is temporary or being deleted, so a node may delete it in its own name.
pub const TEMPORARY: &str = "label.amqp.temporary";

/// Of a topic: the queue for which it was created, and with which it is deleted.
pub(crate) const CREATED_FOR: &str = "label.created-for-queue";

/// Of a queue: the full name of its Pub/Sub dead-letter topic, which may be deleted and created again.
pub const DEAD_TOPIC_PATH: &str = "label.pubsub.dead.topic";

/// Whether the caller may give itself any permission. A restore has this one, and writes any label.
pub(crate) fn is_operator(local: &ServingNode, caller: &Caller) -> bool {
    local.guard.is_off() || local.guard.allows(caller, Operation::Alter, Resource::Cluster)
}

/// A backup has the settings of all users. They must not get the permissions of the operator.
pub(crate) fn is_restore(local: &ServingNode, caller: &Caller, change: &QueueChange) -> bool {
    let is_operator = local.guard.allows(caller, Operation::Alter, Resource::Cluster);
    let state = local.metadata().state();
    let is_restoring =
        |(id, _): &(_, u32)| state.topic_by_id(*id).is_some_and(|it| it.is_restoring());
    is_operator && change.topics.iter().any(is_restoring)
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

/// Authorizes a route to the queue with a name, or to the exchange that has its permissions.
pub(crate) fn authorize_destination(
    local: &ServingNode,
    caller: &Caller,
    name: &str,
) -> Result<(), BrokerError> {
    let (guard, queue) = (&local.guard, Resource::Queue(name));
    match name.strip_prefix(EXCHANGE_PREFIX) {
        None => guard.authorize_quietly(caller, Operation::Read, queue),
        // The default exchange leads to every queue.
        Some(host) if names::local(host).is_empty() => {
            guard.authorize_prefix(caller, Operation::Write, ResourceKind::Topic, host)
        }
        Some(_) => guard.authorize_quietly(caller, Operation::Describe, queue),
    }
}

/// Rejects a change of what another user's dead-letter setting writes, or of where it writes. The
/// caller must set it again, and so become its owner.
pub(crate) fn check_owners(
    local: &ServingNode,
    caller: &Caller,
    before: &Queue,
    after: &Queue,
    set: &Settings,
) -> Result<(), BrokerError> {
    let redirects = changed(&before.settings, set).any(|(key, _)| key == DEAD_TOPIC_PATH);
    let adds_topic = after.topics.keys().any(|id| !before.topics.contains_key(id));
    let widens_exchange = adds_topic
        && DeadExchange::of(&after.settings).is_some()
        && !set.contains_key(DEAD_EXCHANGE);
    for (key, owner, is_affected) in [
        (DEAD_TOPIC, &after.owners.dead_topic, redirects),
        (DeadExchange::keys(&after.settings)[0], &after.owners.dead_exchange, widens_exchange),
    ] {
        let is_kept = after.settings.contains_key(key) && !set.contains_key(key);
        let is_own = owner.as_ref().is_some_and(|it| it.identity.name == caller.name());
        if is_affected && is_kept && !is_own && !is_operator(local, caller) {
            return Err(BrokerError::invalid(
                key,
                "writes with another user's permissions: set it again in the same change",
            ));
        }
    }
    Ok(())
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
        if is_set(&topic.settings, TEMPORARY) && is_topic_of(&topic, &after.name) {
            local.guard.authorize_quietly(
                caller,
                Operation::Delete,
                Resource::Topic(&topic.name),
            )?;
        }
    }
    Ok(())
}

/// Authorizes the schema and the subscriptions of an existing topic, and the labels that let a node delete it.
pub(crate) fn authorize_topic_labels(
    local: &ServingNode,
    caller: &Caller,
    name: &str,
    set: &Settings,
) -> Result<(), BrokerError> {
    let Some(topic) = local.metadata().state().topic(name).cloned() else { return Ok(()) };
    servicebus::check_status(&topic.settings, set)?;
    pubsub::authorize_schema(local, caller, &topic.settings, set)?;
    sns::authorize_subscriptions(local, caller, name, &topic.settings, set)?;
    let deletes = changed(&topic.settings, set)
        .any(|(key, _)| matches!(key, TEMPORARY | CREATED_FOR | RETIRED));
    if !deletes || is_operator(local, caller) {
        return Ok(());
    }
    local.guard.authorize_quietly(caller, Operation::Delete, Resource::Topic(name))
}

/// Returns whether a topic was created for a queue of this name.
#[must_use]
pub fn is_topic_of(topic: &Topic, queue: &str) -> bool {
    topic.settings.get(CREATED_FOR).is_some_and(|it| it == queue)
}
