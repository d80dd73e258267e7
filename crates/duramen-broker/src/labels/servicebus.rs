//! Authorizes the labels with which a Service Bus entity writes: forwarding, and rules with actions.
//!
//! Both store records, so their author needs Write where the records go. The
//! broker notes these topics in a label, and the records are stored nowhere else.

use duramen_auth::Owner;
use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::aliases::align_forwarding;
pub use duramen_metadata::aliases::{
    CONVERTED, DEAD_LETTERS, FORWARD, RULE, SUBSCRIPTIONS, name_of, topic_of,
};
use duramen_metadata::{DEAD_TOPIC, Queue, QueueChange, Settings, State, Topic, dead_topic};
use duramen_queue::keys;
use duramen_types::label;
use serde_json::Value;

use super::{CREATED_FOR, changed, is_operator, is_restore, is_topic_of, topic_name};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// Of a queue or a topic: `Disabled`, `SendDisabled` or `ReceiveDisabled`.
pub const STATUS: &str = "label.servicebus.status";

/// Of a queue: the topics to which its forwarding and its actions may write, separated by commas.
/// Only an operator can choose the value.
const WRITES: &str = "label.servicebus.writes";

/// A rule that is too large or not a JSON object counts as having an action.
fn has_action(settings: &Settings) -> bool {
    let mut rules = settings.iter().filter(|(key, _)| key.starts_with(RULE));
    rules.any(|(_, text)| {
        text.len() > label::BYTES_MAX
            || match serde_json::from_str(text) {
                Ok(Value::Object(rule)) => rule.contains_key("do"),
                _ => true,
            }
    })
}

fn forwards(settings: &Settings) -> bool {
    settings.contains_key(FORWARD) || keys::forward_topic(settings).is_some()
}

/// Returns the topic to which the labels of a queue write. The setting `forward` has its own owner.
fn destination(local: &ServingNode, queue: &str, settings: &Settings) -> Option<String> {
    match settings.get(FORWARD) {
        Some(path) => Some(topic_of(&name_of(&local.metadata().state(), path))),
        None => (has_action(settings) && !forwards(settings)).then(|| topic_of(queue)),
    }
}

fn check_not_compacted(local: &ServingNode, topic: &str) -> Result<(), BrokerError> {
    if local.metadata().state().topic(topic).is_some_and(|it| it.compaction().is_some()) {
        return Err(BrokerError::invalid(
            "rule",
            "an action cannot store its copies in a compacted topic: forward the subscription to a queue",
        ));
    }
    Ok(())
}

/// Authorizes a change of what a queue writes, and adds the authorized topics to the change.
pub(crate) fn authorize_writes(
    local: &ServingNode,
    caller: &Caller,
    queue: &Queue,
    change: &mut QueueChange,
) -> Result<(), BrokerError> {
    let before = &queue.settings;
    let touches =
        |key: &str| change.set.contains_key(key) || change.unset.iter().any(|it| it == key);
    let sets_rule = change.set.keys().any(|key| key.starts_with(RULE));
    let sets_action = has_action(&change.set);
    let is_affected = sets_action
        || touches(FORWARD)
        || (change.writes_forwarding() && has_action(before))
        || touches(WRITES)
        || (sets_rule && before.contains_key(FORWARD));
    // A new owner of the dead letters must not resume suspended labels.
    if !is_affected
        && touches(DEAD_TOPIC)
        && destination(local, &queue.name, before).is_some_and(|it| !may_write(local, queue, &it))
    {
        change.set.insert(WRITES.to_owned(), String::new());
        return Ok(());
    }
    if !is_affected || is_restore(local, caller, change) {
        return Ok(());
    }
    let mut after = before.clone();
    after.retain(|key, _| !change.unset.contains(key));
    after.extend(change.set.clone());
    align_forwarding(&local.metadata().state(), &mut after, change);
    let own = topic_of(&change.name);
    if sets_action && !forwards(&after) {
        check_not_compacted(local, &own)?;
    }
    let is_operator = local.guard.is_enforced() && is_operator(local, caller);
    if is_operator && touches(WRITES) {
        return Ok(());
    }
    let mut topics = Vec::new();
    if let Some(topic) = destination(local, &change.name, &after) {
        let is_unchecked = is_planted(Planted::CopyWithSendersRights) && topic == own;
        if !is_operator && !is_unchecked {
            local.guard.authorize(caller, Operation::Write, Resource::Topic(&topic))?;
        }
        topics.push(topic);
    }
    // The copies of actions stay in the subscription while its destination is missing or disabled.
    if !topics.contains(&own)
        && has_action(&after)
        && local.guard.allows(caller, Operation::Write, Resource::Topic(&own))
    {
        topics.push(own);
    }
    change.unset.retain(|key| key != WRITES);
    if local.guard.is_enforced() {
        change.set.insert(WRITES.to_owned(), topics.join(","));
    } else {
        // Nothing was refused, so the labels count as unchecked.
        change.set.remove(WRITES);
        change.unset.push(WRITES.to_owned());
    }
    Ok(())
}

/// Authorizes a queue to divert or reject the sends to a topic that only shares its name.
pub(crate) fn authorize_diversion(
    local: &ServingNode,
    caller: &Caller,
    before: &Queue,
    after: &Queue,
) -> Result<(), BrokerError> {
    let topic = local.metadata().state().topic(&topic_name(&after.name, 0)).cloned();
    let Some(topic) = topic.filter(|it| !is_topic_of(it, &after.name)) else { return Ok(()) };
    let none = Settings::new();
    let effective = if before.topics.contains_key(&topic.id) { &before.settings } else { &none };
    let diverts =
        changed(effective, &after.settings).any(|(key, _)| matches!(key, FORWARD | STATUS));
    if !diverts || is_operator(local, caller) {
        return Ok(());
    }
    local.guard.authorize_quietly(caller, Operation::AlterConfigs, Resource::Topic(&topic.name))
}

/// Rejects a new status that would have no effect.
pub(crate) fn check_status(before: &Settings, set: &Settings) -> Result<(), BrokerError> {
    let is_valid = |it| matches!(it, "Active" | "Disabled" | "SendDisabled" | "ReceiveDisabled");
    if changed(before, set).any(|(key, value)| key == STATUS && !is_valid(value)) {
        let rule = "must be Active, Disabled, SendDisabled or ReceiveDisabled";
        return Err(BrokerError::invalid(STATUS, rule));
    }
    Ok(())
}

/// Whether the status of an entity forbids `Send` or `Receive`.
pub fn forbids(status: &str, act: &str) -> bool {
    status.strip_prefix(act).unwrap_or(status) == "Disabled"
}

/// Returns the settings of the queue that gets the sends to a topic, or else the topic's own.
pub fn entity_settings<'a>(state: &'a State, topic: &'a Topic) -> &'a Settings {
    let queue = state.queues().get(topic.settings.get(CREATED_FOR).unwrap_or(&topic.name));
    queue.filter(|it| it.topics.contains_key(&topic.id)).map_or(&topic.settings, |it| &it.settings)
}

pub(crate) fn is_disabled(state: &State, topic: &Topic) -> bool {
    [entity_settings(state, topic), &topic.settings]
        .iter()
        .filter_map(|it| it.get(STATUS))
        .any(|it| forbids(it, "Send"))
}

/// Whether a queue forwards by a label that may not write to the topic.
pub(crate) fn is_suspended(local: &ServingNode, queue: &Queue, topic: &str) -> bool {
    queue.settings.contains_key(FORWARD) && !may_write(local, queue, topic)
}

pub(crate) fn may_write(local: &ServingNode, queue: &Queue, topic: &str) -> bool {
    if !local.guard.is_enforced() {
        return true;
    }
    if let Some(topics) = queue.settings.get(WRITES) {
        return topics.split(',').any(|it| it == topic);
    }
    // The labels were not checked. The creator of an entity owns its dead-letter setting, which has
    // no owner only if it was restored or made without a login.
    match &queue.owners.dead_topic {
        Some(owner) => {
            let creator = Caller::of_owner(owner);
            local.guard.allows(&creator, Operation::Write, Resource::Topic(topic))
                || is_operator(local, &creator)
                || creator_of(&local.metadata().state(), topic)
                    .is_some_and(|it| it.identity == owner.identity)
        }
        None => dead_topic(&queue.settings).is_some(),
    }
}

/// Returns the user who has created a topic as a Service Bus queue. The user of a deployment often
/// loses its permissions afterwards.
fn creator_of<'a>(state: &'a State, topic: &str) -> Option<&'a Owner> {
    let name = state.topic(topic)?.settings.get(CREATED_FOR)?;
    let queue = state.queues().get(name)?;
    // Another user becomes the owner by redirecting the dead letters.
    if dead_topic(&queue.settings)? != topic_of(&format!("{name}{DEAD_LETTERS}")) {
        return None;
    }
    queue.owners.dead_topic.as_ref()
}

/// Describes the labels of a queue that were never checked, or that are suspended and why.
pub(crate) fn report(local: &ServingNode, queue: &Queue) -> Option<(String, Option<String>)> {
    let topic = destination(local, &queue.name, &queue.settings)?;
    let forwards = forwards(&queue.settings);
    let refusal = if !may_write(local, queue, &topic) {
        Some("its author is not known to have Write on that topic".to_owned())
    } else if !forwards && let Err(error) = check_not_compacted(local, &topic) {
        Some(error.to_string())
    } else if queue.settings.contains_key(WRITES) || local.guard.is_off() {
        return None;
    } else {
        None
    };
    let label = if forwards { FORWARD.to_owned() } else { format!("{RULE}*") };
    let setting = format!("{label} writes to {topic}");
    Some((setting, refusal))
}
