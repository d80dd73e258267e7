//! Records who has made a dead-letter setting, and checks the permissions of that owner.

use duramen_auth::Owner;
use duramen_metadata::{
    DEAD_EXCHANGE, DEAD_ROUTING_KEY, DEAD_TOPIC, Queue, QueueChange, dead_topic,
};
use duramen_types::FeatureLevel;

use super::Queues;
use crate::access::authorize::{Caller, Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::labels::{is_restore, servicebus};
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

    /// Checks that the owner of a queue's dead-letter exchange may still read its messages.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn authorize_exchange_owner(
        &self,
        owner: &Caller,
        queue: &Queue,
    ) -> Result<(), BrokerError> {
        authorize_reading(self.gate.local()?, owner, queue)
    }
}

fn authorize_reading(
    local: &ServingNode,
    owner: &Caller,
    queue: &Queue,
) -> Result<(), BrokerError> {
    if local.guard.allows(owner, Operation::Read, Resource::Queue(&queue.name)) {
        return Ok(());
    }
    local.authorize_topics(owner, Operation::Read, queue.topics.keys().copied())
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

fn reports_of(local: &ServingNode, queue: &Queue) -> [Option<DeadLetterReport>; 3] {
    let of_labels = servicebus::report(local, queue).map(|(setting, refusal)| DeadLetterReport {
        queue: queue.name.clone(),
        setting,
        refusal,
    });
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
    let of_exchange = queue.settings.get(DEAD_EXCHANGE).and_then(|_| {
        let owner = queue.owners.dead_exchange.as_ref().map(Caller::of_owner);
        let checked = owner.map(|it| authorize_exchange(local, &it, queue));
        report(&[DEAD_EXCHANGE, DEAD_ROUTING_KEY], checked)
    });
    [of_topic, of_exchange, of_labels]
}

/// Checks what needs no routing: the source, and a fixed destination or else any topic.
fn authorize_exchange(
    local: &ServingNode,
    owner: &Caller,
    queue: &Queue,
) -> Result<(), BrokerError> {
    authorize_reading(local, owner, queue)?;
    let is_default = queue.settings.get(DEAD_EXCHANGE).is_some_and(String::is_empty);
    let key = queue.settings.get(DEAD_ROUTING_KEY).filter(|_| is_default);
    let Some(key) = key.filter(|key| local.metadata().state().topic(key).is_some()) else {
        return local.guard.authorize_any(owner, Operation::Write, ResourceKind::Topic);
    };
    local.guard.authorize(owner, Operation::Write, Resource::Topic(key))
}
