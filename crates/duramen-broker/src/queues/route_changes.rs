//! Checks and authorizes changes of a queue's rules, forwarding and dead-letter exchange.

use std::collections::BTreeSet;

use duramen_metadata::{DeadExchange, Queue};
use duramen_queue::{Rule, keys};
use duramen_topology::names;

use super::cycles::{Reader, check_cycles};
use super::{QueueEdit, Queues, owners};
use crate::access::authorize::{Caller, Operation};
use crate::access::serving_node::{ServingNode, shown};
use crate::error::BrokerError;
use crate::exchanges::routing::is_delay_queue;
use crate::labels::is_operator;

/// The longest name of an exchange, and the longest routing key.
const NAME_BYTES: usize = 255;

fn check_exchange(
    local: &ServingNode,
    caller: &Caller,
    edit: &QueueEdit,
) -> Result<(), BrokerError> {
    if is_delay_queue(&edit.name) && !is_operator(local, caller) {
        return Err(BrokerError::invalid(
            "queue",
            "holds the delayed messages of a user, so only an operator can define it",
        ));
    }
    for key in [keys::DEAD_EXCHANGE.name(), keys::DEAD_ROUTING_KEY.name()] {
        if edit
            .set
            .get(key)
            .is_some_and(|it| it.strip_prefix("name:").unwrap_or(it).len() > NAME_BYTES)
        {
            return Err(BrokerError::invalid(key, format!("must have at most {NAME_BYTES} bytes")));
        }
    }
    Ok(())
}

impl Queues {
    pub(super) async fn check_routes(
        &self,
        caller: &Caller,
        before: &Queue,
        queue: &Queue,
        edit: &QueueEdit,
    ) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        check_exchange(local, caller, edit)?;
        let old = self.rules_of(before);
        let rules = self.rules_of(queue);
        let mut added = rules.clone().unwrap_or_default();
        let known: BTreeSet<&Rule> = old.iter().flatten().collect();
        added.retain(|rule| !known.contains(rule));
        let widens_rules = !added.is_empty() || (old.is_some() && rules.is_none());
        let differs =
            |key: &keys::Key<String>| key.text(&before.settings) != key.text(&queue.settings);
        let moves_backlog = |it: &Queue| keys::FORWARD_BACKLOG.text(&it.settings).trim() == "move";
        if widens_rules
            || (moves_backlog(queue) && !moves_backlog(before))
            || !edit.topics.is_empty()
            || [keys::FORWARD, keys::FILTER].iter().any(differs)
        {
            owners::authorize_forwarding(local, caller, queue)?;
        }
        // A backup may have any rule, and lack the destination. A dry run may have no topics, but
        // is never a restore.
        let is_restoring =
            |id: &_| local.metadata().state().topic_by_id(*id).is_some_and(|it| it.is_restoring());
        if !edit.dry_run && queue.topics.keys().all(is_restoring) {
            return Ok(());
        }
        self.check_exchange_exists(queue, edit)?;
        self.check_rules(&added, rules.as_deref().unwrap_or_default())?;
        if let Some(topic) = keys::forward_topic(&queue.settings)
            && edit.set.contains_key(keys::FORWARD.name())
        {
            self.gate.open_topic(caller, Operation::Write, topic).await?;
        }
        let before = Reader { queue: before, rules: old.as_deref() };
        let after = Reader { queue, rules: rules.as_deref() };
        check_cycles(&local.metadata().state(), &before, &after, edit)
    }

    /// A mistyped name would drop the dead letters that the queue has.
    fn check_exchange_exists(&self, queue: &Queue, edit: &QueueEdit) -> Result<(), BrokerError> {
        let key = keys::DEAD_EXCHANGE.name();
        let Some(to) = DeadExchange::of(&queue.settings) else { return Ok(()) };
        if !edit.set.contains_key(key) || to.exchange.is_empty() || is_delay_queue(&queue.name) {
            return Ok(());
        }
        let name = names::full(&names::host(&queue.name), to.exchange);
        if self.exchanges.read(|it| it.exchange(&name))?.is_none() {
            return Err(BrokerError::invalid(
                key,
                format!("there is no exchange {:?}", to.exchange),
            ));
        }
        Ok(())
    }

    fn rules_of(&self, queue: &Queue) -> Option<Vec<Rule>> {
        self.rules.as_ref().filter(|it| it.has_rules(queue)).map(|it| it.rules_of(queue))
    }

    fn check_rules(&self, added: &[Rule], all: &[Rule]) -> Result<(), BrokerError> {
        let Some(language) = &self.rules else { return Ok(()) };
        for rule in added {
            language.check(rule).map_err(|error| {
                BrokerError::invalid("rule", format!("{:?}: {}", shown(&rule.name), shown(&error)))
            })?;
        }
        if added.is_empty() {
            return Ok(());
        }
        language.check_size(all).map_err(|error| BrokerError::invalid("rule", error))
    }
}
