//! Records who has made a dead-letter setting, and checks the permissions of that owner.

use std::sync::Arc;

use duramen_auth::Owner;
use duramen_metadata::{DEAD_TOPIC, DeadExchange, Queue, QueueChange, State, Topic, dead_topic};
use duramen_queue::keys;
use duramen_types::FeatureLevel;

use super::Queues;
use crate::access::authorize::{Caller, Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::labels::{CREATED_FOR, is_operator, is_restore, servicebus};
use crate::limits;

/// A dead-letter setting, or a Service Bus label that writes, without a working owner.
#[derive(Clone, Debug)]
pub struct DeadLetterReport {
    /// The queue's name.
    pub queue: String,
    /// The setting as `KEY=VALUE`. An exchange is followed by its routing key.
    pub setting: String,
    /// The permission that the owner lacks; `None` if no owner is recorded.
    pub refusal: Option<String>,
}

impl Queues {
    /// Whether the forwarding and the actions of a queue may store records in a topic.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn labels_may_write(&self, queue: &Queue, topic: &str) -> Result<bool, BrokerError> {
        Ok(servicebus::may_write(self.gate.local()?, queue, topic))
    }
}

/// Checks that the owner of a setting may still read the messages of its queue.
pub(super) fn authorize_reading(
    local: &ServingNode,
    owner: &Caller,
    queue: &Queue,
) -> Result<(), BrokerError> {
    if local.guard.allows(owner, Operation::Read, Resource::Queue(&queue.name)) {
        return Ok(());
    }
    local.authorize_topics(owner, Operation::Read, queue.topics.keys().copied())
}

/// Authorizes a change of what a queue forwards.
pub(super) fn authorize_forwarding(
    local: &ServingNode,
    caller: &Caller,
    queue: &Queue,
) -> Result<(), BrokerError> {
    match keys::forward_topic(&queue.settings) {
        Some(topic) if !is_operator(local, caller) => {
            local.guard.authorize(caller, Operation::Write, Resource::Topic(topic))
        }
        _ => Ok(()),
    }
}

/// Returns the topic to which a queue forwards, or the reason why it cannot.
pub(super) fn forward_topic(
    local: &ServingNode,
    queue: &Queue,
    name: &str,
) -> Result<Arc<Topic>, String> {
    if servicebus::is_suspended(local, queue, name) {
        return Err("its author is not known to have Write on that topic".to_owned());
    }
    if let Some(owner) = queue.owners.forward.as_ref().map(Caller::of_owner)
        && local.guard.is_enforced()
        && !is_operator(local, &owner)
    {
        if !local.guard.allows(&owner, Operation::Write, Resource::Topic(name)) {
            return Err(format!("its owner {:?} lacks Write on that topic", owner.name()));
        }
        authorize_reading(local, &owner, queue).map_err(|error| error.to_string())?;
    }
    let state = local.metadata().state();
    let topic =
        state.topic(name).filter(|it| !it.is_reserved()).ok_or("that topic does not exist")?;
    if !has_destination(&state, name) {
        return Err("the queue of that topic does not exist".to_owned());
    }
    if servicebus::is_disabled(&state, topic) {
        return Err("the destination is disabled".to_owned());
    }
    Ok(Arc::clone(topic))
}

/// Whether a topic exists, and has not lost the queue for which it was created.
pub(super) fn has_destination(state: &State, topic: &str) -> bool {
    state.topic(topic).is_some_and(|it| {
        !it.settings.contains_key(CREATED_FOR) || state.queues().of_topic(it.id).next().is_some()
    })
}

/// Returns the owner of the dead-letter settings that a change writes.
pub(super) fn author(local: &ServingNode, caller: &Caller, change: &QueueChange) -> Option<Owner> {
    let has_owners = local.metadata().state().require(FeatureLevel::SEVEN).is_ok();
    let is_recorded = change.writes_owned_setting() && has_owners;
    caller.as_owner().filter(|_| is_recorded && !is_restore(local, caller, change))
}

/// Returns the first settings that have no owner, or whose owner lacks a permission.
pub(crate) fn reports(local: &ServingNode, caller: &Caller) -> Vec<DeadLetterReport> {
    let queues: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
    let is_visible = |queue: &Queue| {
        local.guard.allows(caller, Operation::Describe, Resource::Queue(&queue.name))
    };
    let visible = queues.iter().filter(|queue| is_visible(queue));
    let all = visible.flat_map(|queue| reports_of(local, queue)).flatten();
    all.take(limits::REPORTED_SETTINGS).collect()
}

/// Describes a forwarding that is held, or that has no owner. A suspended label has its own report.
fn forwarding_report(local: &ServingNode, queue: &Queue) -> Option<(String, Option<String>)> {
    let topic = keys::forward_topic(&queue.settings)
        .filter(|it| !servicebus::is_suspended(local, queue, it))?;
    let refusal = forward_topic(local, queue, topic).err();
    let is_unchecked = queue.owners.forward.is_none() && !local.guard.is_off();
    (refusal.is_some() || is_unchecked)
        .then(|| (format!("{}={topic}", keys::FORWARD.name()), refusal))
}

fn reports_of(local: &ServingNode, queue: &Queue) -> [Option<DeadLetterReport>; 3] {
    let of_labels = forwarding_report(local, queue)
        .or_else(|| servicebus::report(local, queue))
        .map(|(setting, refusal)| DeadLetterReport { queue: queue.name.clone(), setting, refusal });
    if local.guard.is_off() {
        return [None, None, of_labels];
    }
    let shown = |key: &&str| {
        let value = queue.settings.get(*key)?;
        let end = value.floor_char_boundary(duramen_queue::limits::SETTING_BYTES_MAX);
        Some(format!("{key}={}", &value[..end]))
    };
    let report = |keys: &[&str], checked: Option<Result<(), BrokerError>>| {
        let refusal = match checked {
            Some(checked) => Some(checked.err()?.to_string()),
            None => None,
        };
        let setting = keys.iter().filter_map(shown).collect::<Vec<_>>().join(", ");
        Some(DeadLetterReport { queue: queue.name.clone(), setting, refusal })
    };
    let of_topic = dead_topic(&queue.settings).and_then(|topic| {
        let owner = queue.owners.dead_topic.as_ref().map(Caller::of_owner);
        let write = |it| local.guard.authorize(&it, Operation::Write, Resource::Topic(topic));
        report(&[DEAD_TOPIC], owner.map(write))
    });
    let of_exchange = DeadExchange::of(&queue.settings).and_then(|to| {
        let owner = queue.owners.dead_exchange.as_ref().map(Caller::of_owner);
        let checked = owner.map(|it| authorize_exchange(local, &it, queue, to));
        report(&DeadExchange::keys(&queue.settings), checked)
    });
    [of_topic, of_exchange, of_labels]
}

/// Checks what needs no routing: the source, and a fixed destination or else any topic.
fn authorize_exchange(
    local: &ServingNode,
    owner: &Caller,
    queue: &Queue,
    to: DeadExchange<'_>,
) -> Result<(), BrokerError> {
    if !crate::exchanges::routing::is_delay_queue(&queue.name) {
        authorize_reading(local, owner, queue)?;
    }
    let key = if to.exchange.is_empty() { to.routing_key } else { None };
    let Some(key) = key.filter(|key| local.metadata().state().topic(key).is_some()) else {
        return local.guard.authorize_any(owner, Operation::Write, ResourceKind::Topic);
    };
    local.guard.authorize(owner, Operation::Write, Resource::Topic(key))
}
