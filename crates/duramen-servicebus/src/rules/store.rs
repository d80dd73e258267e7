//! Adds, replaces and removes the rules of a subscription.

use std::sync::Arc;

use duramen_broker::labels::servicebus::{DEAD_LETTERS, SUBSCRIPTIONS};
use duramen_broker::{Broker, QueueEdit, Session};
use duramen_metadata::{Queue, Settings};

use super::Program;
use super::format::{PREFIX, Rule, rules};
use crate::error::{Condition, Failure};
use crate::limits::{RULE_ACTIONS_MAX, RULE_NAME_CHARS_MAX};

/// Returns the label of a rule, if a queue with these settings can have it.
pub(crate) fn checked_label(
    settings: &Settings,
    name: &str,
    rule: &Rule,
) -> Result<(String, String), Failure> {
    if name.trim().is_empty()
        || name.chars().count() > RULE_NAME_CHARS_MAX
        || name.contains(|it: char| it.is_control() || "/\\@?#*".contains(it))
    {
        return Err(Condition::Argument.because(format!(
            "a rule's name has 1 to {RULE_NAME_CHARS_MAX} characters, without / \\ @ ? # *"
        )));
    }
    Program::of(name, rule).map_err(|error| {
        Condition::Argument.because(format!("the rule '{name}' is invalid: {error}"))
    })?;
    let others = rules(settings).filter(|(other, it)| *other != name && it.action.is_some());
    if rule.action.is_some() && others.count() >= RULE_ACTIONS_MAX {
        return Err(Condition::Limit
            .because(format!("a subscription may have {RULE_ACTIONS_MAX} rules with actions")));
    }
    Ok(rule.label(name))
}

/// The rules of one subscription, for one call.
pub(crate) struct Store<'a> {
    broker: &'a Broker,
    user: &'a Session,
    pub(crate) queue: Arc<Queue>,
}

impl<'a> Store<'a> {
    /// The caller has refreshed the metadata.
    pub(crate) fn open(broker: &'a Broker, user: &'a Session, name: &str) -> Result<Self, Failure> {
        if !name.contains(SUBSCRIPTIONS) || name.ends_with(DEAD_LETTERS) {
            return Err(Condition::NotAllowed.because("only a subscription has rules"));
        }
        let queue = broker.queues().known_queue(user, name)?;
        Ok(Self { broker, user, queue: queue.ok_or_else(|| Failure::missing(name))? })
    }

    /// Returns the name of an existing rule in its original case.
    fn find(&self, name: &str) -> Result<&str, Failure> {
        let mut names = self.queue.settings.keys().filter_map(|it| it.strip_prefix(PREFIX));
        names.find(|it| it.eq_ignore_ascii_case(name)).ok_or_else(|| Failure::missing(name))
    }

    pub(crate) async fn add(&self, name: &str, rule: &Rule) -> Result<(), Failure> {
        if self.find(name).is_ok() {
            return Err(
                Condition::Exists.because(format!("The messaging entity '{name}' already exists."))
            );
        }
        let label = checked_label(&self.queue.settings, name, rule)?;
        self.alter([label].into(), Vec::new()).await
    }

    pub(crate) async fn replace(&self, name: &str, rule: &Rule) -> Result<(), Failure> {
        let label = checked_label(&self.queue.settings, self.find(name)?, rule)?;
        self.alter([label].into(), Vec::new()).await
    }

    pub(crate) async fn remove(&self, name: &str) -> Result<(), Failure> {
        let key = format!("{PREFIX}{}", self.find(name)?);
        self.alter(Settings::new(), vec![key]).await
    }

    async fn alter(&self, set: Settings, unset: Vec<String>) -> Result<(), Failure> {
        let edit = QueueEdit { name: self.queue.name.clone(), set, unset, ..QueueEdit::default() };
        self.broker.queues().alter_known_queue(self.user, edit).await?;
        self.broker.metadata().spread().await;
        Ok(())
    }
}
