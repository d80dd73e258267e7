//! Checks and authorizes changes of a queue's rules and forwarding.

use duramen_metadata::Queue;
use duramen_queue::{Rule, keys};

use super::{QueueEdit, Queues, owners};
use crate::access::authorize::{Caller, Operation};
use crate::access::serving_node::shown;
use crate::error::BrokerError;

impl Queues {
    pub(super) async fn check_routes(
        &self,
        caller: &Caller,
        before: &Queue,
        queue: &Queue,
        edit: &QueueEdit,
    ) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        let old = self.rules_of(before);
        let rules = self.rules_of(queue);
        let mut added = rules.clone().unwrap_or_default();
        added.retain(|rule| !old.iter().flatten().any(|it| it == rule));
        let widens_rules = !added.is_empty() || (old.is_some() && rules.is_none());
        let differs =
            |key: &keys::Key<String>| key.text(&before.settings) != key.text(&queue.settings);
        if widens_rules
            || !edit.topics.is_empty()
            || [keys::FORWARD, keys::FILTER].iter().any(differs)
        {
            owners::authorize_forwarding(local, caller, queue)?;
        }
        // A backup may have any rule, and lack the destination.
        let is_restoring =
            |id: &_| local.metadata().state().topic_by_id(*id).is_some_and(|it| it.is_restoring());
        if queue.topics.keys().all(is_restoring) {
            return Ok(());
        }
        added.iter().try_for_each(|rule| self.check_rule(rule))?;
        let Some(topic) = keys::forward_topic(&queue.settings) else { return Ok(()) };
        let mut makes_cycle = edit.topics.iter().any(|(name, weight)| name == topic && *weight > 0);
        if edit.set.contains_key(keys::FORWARD.name()) {
            let topic = self.gate.open_topic(caller, Operation::Write, topic).await?;
            makes_cycle = queue.topics.contains_key(&topic.id);
        }
        // Rules can end a cycle.
        if makes_cycle && rules.is_none() {
            return Err(BrokerError::invalid(keys::FORWARD.name(), "the queue reads this topic"));
        }
        Ok(())
    }

    fn rules_of(&self, queue: &Queue) -> Option<Vec<Rule>> {
        self.rules.as_ref().filter(|it| it.has_rules(queue)).map(|it| it.rules_of(queue))
    }

    fn check_rule(&self, rule: &Rule) -> Result<(), BrokerError> {
        let Some(language) = &self.rules else { return Ok(()) };
        language.check(rule).map_err(|error| {
            BrokerError::invalid("rule", format!("{:?}: {}", shown(&rule.name), shown(&error)))
        })
    }
}
