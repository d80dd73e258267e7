//! Finds the queues of a message. A meter paces the work, so the metadata can change meanwhile.

pub(crate) mod batch;
mod dead_letters;
mod expiry;

use std::collections::{BTreeMap, BTreeSet};

use duramen_topology::{Binding, Destination, Exchange, ExchangeType, names};
use duramen_types::QueueId;

use crate::error::{Code, Failure};
use crate::headers;
use crate::labels::Declared;
use crate::limits::{LOOKUP_WORK, ROUTING_STEPS_MAX};
use crate::message::Message;
use crate::meter::Meter;
use crate::node::Node;

/// A queue that receives a message.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) queue: Declared,
    /// Whether the way leads through an exchange that delays messages.
    pub(crate) is_delayed: bool,
}

impl Node {
    /// Returns each queue that receives a message once, or `None` if its exchange does not exist.
    /// With `needs_fresh_metadata`, a node that may be disconnected does not report "no queue".
    pub(crate) async fn find_queues(
        &self,
        host: &str,
        message: &Message,
        needs_fresh_metadata: bool,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Vec<Route>>, Failure> {
        self.broker.housekeeping().check_routes_are_current()?;
        let found = self.route(host, message, meter).await?;
        if needs_fresh_metadata && found.as_ref().is_none_or(Vec::is_empty) && !self.is_fresh() {
            self.refresh().await?;
            return self.route(host, message, meter).await;
        }
        Ok(found)
    }

    async fn route(
        &self,
        host: &str,
        message: &Message,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Vec<Route>>, Failure> {
        let keys = message.routing_keys()?;
        let mut router = Router {
            node: self,
            message,
            keys: &keys,
            steps: 0,
            meter,
            pending: Vec::new(),
            routes: BTreeMap::new(),
        };
        let first = names::full(host, &message.exchange);
        if !router.visit(host, &first, false).await? {
            return Ok(None);
        }
        let mut seen = BTreeSet::new();
        while let Some((name, is_delayed)) = router.pending.pop() {
            if name != first && seen.insert(name.clone()) {
                router.visit(host, &name, is_delayed).await?;
            }
        }
        Ok(Some(router.routes.into_values().collect()))
    }

    /// Returns the lingering queue that an unroutable message is addressed to, also if it was just revived.
    pub(crate) fn find_lingering(
        &self,
        host: &str,
        message: &Message,
    ) -> Result<Option<Route>, Failure> {
        let queue = self.known(&names::full(host, &message.routing_key))?;
        let queue = queue
            .filter(|it| message.exchange.is_empty() && !it.is_exchange() && !it.is_half_deleted());
        Ok(queue.map(|queue| Route { queue, is_delayed: false }))
    }
}

/// Routes one message.
struct Router<'a, 'm> {
    node: &'a Node,
    message: &'a Message,
    keys: &'a [&'a str],
    steps: usize,
    meter: &'a mut Meter<'m>,
    /// The exchanges to visit, and whether the message reaches them with a delay.
    pending: Vec<(String, bool)>,
    routes: BTreeMap<QueueId, Route>,
}

impl Router<'_, '_> {
    /// Returns whether the exchange exists.
    async fn visit(&mut self, host: &str, name: &str, is_delayed: bool) -> Result<bool, Failure> {
        self.step(self.keys.len() * LOOKUP_WORK).await?;
        if names::local(name).is_empty() {
            for key in self.keys {
                self.add_queue(&names::full(host, key), is_delayed)?;
            }
            return Ok(true);
        }
        let Some(exchange) = self.node.known_exchange(name)? else { return Ok(false) };
        let is_delayed = is_delayed || exchange.declaration.is_delaying;
        let mut alternate = exchange.declaration.alternate.as_ref();
        for binding in self.matching(&exchange).await? {
            self.step(LOOKUP_WORK).await?;
            match &binding.destination {
                Destination::Exchange(name) => self.pending.push((name.clone(), is_delayed)),
                Destination::Queue(name) if self.add_queue(name, is_delayed)? => {}
                Destination::Queue(_) => continue,
            }
            alternate = None;
        }
        self.pending.extend(alternate.map(|name| (name.clone(), is_delayed)));
        Ok(true)
    }

    async fn matching<'e>(&mut self, exchange: &'e Exchange) -> Result<Vec<&'e Binding>, Failure>
    where
        Self: 'e,
    {
        let mut found = Vec::new();
        match exchange.declaration.kind {
            ExchangeType::Fanout => found.extend(exchange.bindings()),
            ExchangeType::Direct => {
                found.extend(self.keys.iter().filter_map(|key| exchange.with_key(key)).flatten())
            }
            ExchangeType::Topic => {
                for key in self.keys {
                    for bindings in exchange.matching(key) {
                        self.step(LOOKUP_WORK).await?;
                        found.extend(bindings.into_iter().flatten());
                    }
                }
            }
            ExchangeType::Headers => {
                for binding in exchange.bindings().collect::<Vec<_>>() {
                    self.step(2 + binding.arguments.len()).await?;
                    found.extend(
                        headers::matches(&binding.arguments, self.message).then_some(binding),
                    );
                }
            }
        }
        Ok(found.into_iter().map(AsRef::as_ref).collect())
    }

    /// Returns whether the queue exists.
    fn add_queue(&mut self, name: &str, is_delayed: bool) -> Result<bool, Failure> {
        let Some(queue) = self.node.known_queue(name)? else { return Ok(false) };
        self.routes.entry(queue.id()).or_insert(Route { queue, is_delayed });
        Ok(true)
    }

    async fn step(&mut self, work: usize) -> Result<(), Failure> {
        self.steps += 1;
        if self.steps > ROUTING_STEPS_MAX {
            return Err(Code::PreconditionFailed
                .because("the message must be compared with too many bindings"));
        }
        self.meter.spend(work).await;
        Ok(())
    }
}
