//! Finds the queues of a message. A meter paces the work, so the metadata can change meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use crate::binding::Binding;
use crate::error::{Code, Failure};
use crate::exchanges::Exchange;
use crate::labels::{ALTERNATE, BINDING, Declared, EXCHANGE_PREFIX};
use crate::limits::{LOOKUP_WORK, ROUTING_STEPS_MAX};
use crate::message::Message;
use crate::meter::Meter;
use crate::node::Node;

impl Node {
    /// Returns each queue that receives a message once, or `None` if its exchange does not exist.
    /// With `needs_fresh_metadata`, a node that may be disconnected does not report "no queue".
    pub(crate) async fn find_queues(
        &self,
        message: &Message,
        needs_fresh_metadata: bool,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Vec<Declared>>, Failure> {
        let found = self.route(message, meter).await?;
        if needs_fresh_metadata && found.as_ref().is_none_or(Vec::is_empty) && !self.is_fresh() {
            self.refresh().await?;
            return self.route(message, meter).await;
        }
        Ok(found)
    }

    async fn route(
        &self,
        message: &Message,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Vec<Declared>>, Failure> {
        if !message.exchange.is_empty() && self.known_exchange(&message.exchange)?.is_none() {
            return Ok(None);
        }
        let mut router =
            Router { node: self, message, keys: message.routing_keys()?, steps: 0, meter };
        let (mut pending, mut seen) = (vec![message.exchange.clone()], BTreeSet::new());
        let mut queues = BTreeMap::new();
        while let Some(name) = pending.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let (found, alternate) = router.visit(&name).await?;
            pending.extend(alternate.filter(|_| found.is_empty()));
            for it in found {
                match it.name().strip_prefix(EXCHANGE_PREFIX) {
                    Some(exchange) => pending.push(exchange.to_owned()),
                    None => drop(queues.insert(it.id(), it)),
                }
            }
        }
        Ok(Some(queues.into_values().collect()))
    }
}

/// Routes one message.
struct Router<'a, 'm> {
    node: &'a Node,
    message: &'a Message,
    keys: Vec<&'a str>,
    /// The exchanges and the comparisons with bindings so far.
    steps: usize,
    meter: &'a mut Meter<'m>,
}

impl Router<'_, '_> {
    /// Returns the destinations of the message in one exchange, and the alternate exchange.
    async fn visit(&mut self, name: &str) -> Result<(Vec<Declared>, Option<String>), Failure> {
        let mut found = Vec::new();
        if name.is_empty() {
            self.meter.spend(self.keys.len() * LOOKUP_WORK).await;
            for key in &self.keys {
                found.extend(self.node.known_queue(key)?);
            }
            return Ok((found, None));
        }
        self.meter.spend(LOOKUP_WORK).await;
        let Some(Exchange { kind, stored: Some(stored) }) = self.node.known_exchange(name)? else {
            return Ok((found, None));
        };
        let labels: Vec<_> = stored.labels(BINDING).map(|(_, value)| value).collect();
        self.steps += 1 + self.keys.len() * labels.len();
        if self.steps > ROUTING_STEPS_MAX {
            let reason = "the message must be compared with too many bindings";
            return Err(Code::PreconditionFailed.because(reason));
        }
        for label in labels {
            let Some(binding) = Binding::parse(label) else {
                self.meter.spend(1 + label.len() / 32).await;
                continue;
            };
            self.meter.spend(binding.work(kind, &self.keys)).await;
            if binding.matches(kind, &self.keys, self.message) {
                self.meter.spend(LOOKUP_WORK).await;
                found.extend(self.node.destination(&binding)?);
            }
        }
        Ok((found, stored.label(ALTERNATE).map(str::to_owned)))
    }
}
