//! Converts released labels into settings: Service Bus's `ForwardTo`, and those of [`amqp`].
//!
//! The state machine does this, because a change that was planned before `cluster finalize` can be
//! committed after it. A label stays, so that a declaration reads back as it was made.

pub mod amqp;

use xxhash_rust::xxh3::xxh3_64;

use crate::dead_exchange::{DeadExchange, keep_dead_letters};
use crate::lifetime::{AUTO_DELETE, USAGE};
use crate::{Queue, QueueChange, Settings, State, is_topic_name};

/// Separates the names of a topic and of its subscription.
pub const SUBSCRIPTIONS: &str = "/subscriptions/";

/// Ends the name of a dead-letter queue.
pub const DEAD_LETTERS: &str = "/$deadletterqueue";
/// Of a queue: the path of the entity that gets its new messages instead.
pub const FORWARD: &str = "label.servicebus.forward";

/// Precedes the name of a rule in the key of its label.
pub const RULE: &str = "label.servicebus.rule.";
/// Of a queue: the path of the entity that has stored its scheduled messages before feature level 14.
pub const CONVERTED: &str = "label.servicebus.forward.converted";

const SETTING: &str = "forward";

/// Returns a path in lower case. A queue or topic that another protocol has created keeps its case.
#[must_use]
pub fn name_of(state: &State, path: &str) -> String {
    let mut name = path.to_ascii_lowercase();
    let end = name.find(SUBSCRIPTIONS).or_else(|| name.find("/$")).unwrap_or(name.len());
    let exists = |name: &str| state.queues().get(name).is_some() || state.topic(name).is_some();
    if exists(&path[..end]) && !exists(&name[..end]) {
        name.replace_range(..end, &path[..end]);
    }
    name
}

/// Returns the topic that a queue, a topic or a subscription uses.
#[must_use]
pub fn topic_of(name: &str) -> String {
    match name.split_once(SUBSCRIPTIONS) {
        Some((parent, _)) if !name.ends_with(DEAD_LETTERS) => topic_name(parent, 0),
        _ => topic_name(name, 0),
    }
}

/// Returns the topic with the messages of an AMQP queue. Its name starts like that of the queue, so
/// that a permission for a prefix covers both. Below feature level 9, priorities need several levels.
#[must_use]
pub fn topic_name(queue: &str, level: usize) -> String {
    if level == 0 && is_topic_name(queue) {
        return queue.to_owned();
    }
    let allowed = |it: char| if it.is_ascii_alphanumeric() || ".-".contains(it) { it } else { '_' };
    let start: String = queue.chars().take(200).map(allowed).collect();
    format!("{start}.{level}.{:016x}", xxh3_64(queue.as_bytes()))
}

impl QueueChange {
    /// Whether the change sets or resets the forwarding, as a setting or as a label.
    #[must_use]
    pub fn writes_forwarding(&self) -> bool {
        self.writes(SETTING) || self.writes(FORWARD)
    }

    pub(crate) fn sets_rule(&self) -> bool {
        self.set.keys().any(|key| key.starts_with(RULE))
    }
}

fn setting_of(state: &State, path: &str) -> String {
    let topic = topic_of(&name_of(state, path));
    if topic == "none" { format!("topic:{topic}") } else { topic }
}

/// Returns the queues that feature level 14 changes.
pub(crate) fn converted_queues(state: &State) -> Vec<Queue> {
    let mut converted = Vec::new();
    for old in state.queues().iter() {
        let mut queue = Queue::clone(old);
        amqp::convert_stored(&mut queue.settings);
        if let Some(path) = old.settings.get(FORWARD)
            && old.holder.is_none()
        {
            queue.settings.insert(SETTING.to_owned(), setting_of(state, path));
            if !queue.name.contains(SUBSCRIPTIONS) {
                queue.settings.insert(CONVERTED.to_owned(), path.clone());
            }
        }
        if queue != **old {
            converted.push(queue);
        }
    }
    converted
}

/// After a change, makes labels and settings agree, and records the owners of rules and forwarding.
pub(crate) fn complete(state: &State, queue: &mut Queue, before: &Settings, change: &QueueChange) {
    // Only a worker from now on counts.
    if before.get(AUTO_DELETE).is_none_or(|it| it.trim() != "on") && !change.writes(USAGE) {
        queue.settings.remove(USAGE);
    }
    amqp::convert(&mut queue.settings, change);
    if DeadExchange::of(before).is_none() && DeadExchange::of(&queue.settings).is_some() {
        keep_dead_letters(&mut queue.settings, |key| change.writes(key));
    }
    if change.sets_rule() {
        queue.owners.rules.clone_from(&change.author);
    }
    if !change.writes_forwarding() {
        return;
    }
    align_forwarding(state, &mut queue.settings, change);
    queue.owners.forward =
        if queue.settings.contains_key(SETTING) { change.author.clone() } else { None };
}

/// After a change, makes the label of forwarding and its setting agree.
pub fn align_forwarding(state: &State, settings: &mut Settings, change: &QueueChange) {
    if !change.writes_forwarding() {
        return;
    }
    match (change.set.get(FORWARD), change.set.contains_key(SETTING)) {
        (Some(_), true) => {}
        (Some(path), false) => drop(settings.insert(SETTING.to_owned(), setting_of(state, path))),
        (None, true) => drop(settings.remove(FORWARD)),
        (None, false) => settings.retain(|key, _| key != FORWARD && key != SETTING),
    }
}
