//! Decides whether a queue may send its messages or its dead letters to a topic that it reads.
//!
//! An entity of Service Bus may, as in Azure. The limit of hops ends such a cycle.

use duramen_metadata::{Queue, State};
use duramen_queue::{Rule, keys};
use duramen_types::FeatureLevel;

use super::QueueEdit;
use crate::error::BrokerError;
use crate::labels::servicebus::{FORWARD, SUBSCRIPTIONS, topic_of};

/// A queue with what its settings do not show.
pub(super) struct Reader<'a> {
    pub(super) queue: &'a Queue,
    pub(super) rules: Option<&'a [Rule]>,
}

/// Rejects a change that makes a forbidden cycle. One that exists does not hinder other changes.
pub(super) fn check_cycles(
    state: &State,
    before: &Reader<'_>,
    after: &Reader<'_>,
    edit: &QueueEdit,
) -> Result<(), BrokerError> {
    // The topics of a dry run may not exist yet.
    let mut added = Vec::new();
    for (name, weight) in &edit.topics {
        if *weight > 0 {
            added.push(name.as_str());
        }
    }
    let known = before.problems(state, &[]);
    match after.problems(state, &added).into_iter().find(|it| !known.contains(it)) {
        Some((key, reason)) => Err(BrokerError::invalid(key, reason)),
        None => Ok(()),
    }
}

impl Reader<'_> {
    /// Returns the topic to which an entity of Service Bus may send: its own, or that of its parent.
    fn topic_of_entity(&self, state: &State) -> Option<String> {
        let is_entity = self.queue.settings.contains_key(keys::SERVICE_BUS_NAME);
        if !is_entity || state.require(FeatureLevel::FOURTEEN).is_err() {
            return None;
        }
        self.queue.name.split(SUBSCRIPTIONS).next().map(topic_of)
    }

    /// Returns each setting that is wrong, with the reason.
    fn problems(&self, state: &State, added: &[&str]) -> Vec<(&'static str, &'static str)> {
        let settings = &self.queue.settings;
        let is_read = |name: &str| {
            added.contains(&name)
                || state.topic(name).is_some_and(|it| self.queue.topics.contains_key(&it.id))
        };
        let forward = keys::forward_topic(settings).filter(|it| is_read(it));
        let dead = keys::DEAD_LETTERS.topic(settings).filter(|it| is_read(it));
        let own = self.topic_of_entity(state);
        let mut problems = Vec::new();
        let is_declared = settings.contains_key(FORWARD) && forward == own.as_deref();
        // Rules can end a cycle.
        if forward.is_some() && !is_declared && self.rules.is_none() {
            problems.push((keys::FORWARD.name(), "the queue reads this topic"));
        }
        if dead.is_some() && dead != own.as_deref() {
            problems.push((keys::DEAD_LETTERS.name(), "the queue reads this topic"));
        }
        if dead.is_some() && self.rules.unwrap_or_default().iter().any(|it| it.has_action) {
            let reason =
                "a subscription with actions cannot send its dead letters to its own topic";
            problems.push((keys::DEAD_LETTERS.name(), reason));
        }
        if forward.or(dead).is_some() && keys::DEDUP_WINDOW.text(settings).trim() != "off" {
            let reason = "the queue gets its own messages or dead letters back, and would drop them as duplicates";
            problems.push((keys::DEDUP_WINDOW.name(), reason));
        }
        problems
    }
}
