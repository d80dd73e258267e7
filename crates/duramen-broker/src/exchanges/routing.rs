//! Finds the queues of a message. The work is paced, so the metadata can change meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_metadata::Queue;
use duramen_metadata::aliases::amqp::is_half_deleted;
use duramen_topology::hashing::{self, Hashed};
use duramen_topology::{Binding, Destination, Exchange, ExchangeType, names};
use duramen_types::QueueId;

use super::Exchanges;
use crate::access::work::Work;
use crate::error::BrokerError;
use crate::limits::ROUTING_STEPS_MAX;

/// The work of finding an exchange or a queue by its name.
const LOOKUP_WORK: usize = 8;

/// Precedes the local name of a queue in which delayed messages wait for their routing.
pub(crate) const DELAY_PREFIX: &str = "amq.delayed.";

/// What exchanges need to know about a message.
pub trait Routable: Send + Sync {
    /// Returns the routing key, and any further ones.
    fn keys(&self) -> Vec<&str>;

    /// Whether the headers match the arguments of a binding.
    fn matches(&self, arguments: &[u8]) -> bool;

    /// Returns the value of the part that a consistent-hash exchange uses.
    fn hashed(&self, part: &Hashed) -> Vec<u8>;
}

/// A queue that receives a message.
#[derive(Debug)]
pub struct Route {
    /// The queue.
    pub queue: Arc<Queue>,
    /// Whether the way leads through an exchange that delays messages.
    pub is_delayed: bool,
}

/// The ways of a message.
#[derive(Debug, Default)]
pub struct Routed {
    /// Each queue once.
    pub routes: Vec<Route>,
    /// The local name of the first delaying exchange on each way.
    pub delays: Vec<String>,
}

pub(crate) fn is_delay_queue(name: &str) -> bool {
    names::local(name).starts_with(DELAY_PREFIX)
}

/// Whether exchanges route to a queue, and their clients see it.
#[must_use]
pub fn is_routable(queue: &Queue) -> bool {
    !(queue.name.starts_with(names::EXCHANGE_PREFIX)
        || is_delay_queue(&queue.name)
        || is_half_deleted(queue)
        || queue.is_lingering())
}

impl Exchanges {
    /// Routes a message from some exchanges of a virtual host on. Returns `None` if none of them exists.
    /// This checks no permission.
    ///
    /// # Errors
    /// [`BrokerError`] if this node may lack routes, or if there are too many.
    pub async fn route(
        &self,
        host: &str,
        exchanges: &[String],
        message: &dyn Routable,
        work: &mut Work<'_>,
    ) -> Result<Option<Routed>, BrokerError> {
        self.gate.local()?.await_routes().await?;
        let keys = message.keys();
        let mut router = Router {
            exchanges: self,
            message,
            keys: &keys,
            steps: 0,
            work,
            pending: Vec::new(),
            routes: BTreeMap::new(),
            delays: Vec::new(),
        };
        let mut exists = false;
        for name in exchanges {
            exists |= router.visit(host, &names::full(host, name), false).await?;
        }
        let mut seen = BTreeSet::new();
        if !router.pending.is_empty() {
            seen.extend(exchanges.iter().map(|it| names::full(host, it).into_owned()));
        }
        while let Some((name, is_delayed)) = router.pending.pop() {
            if seen.insert(name.clone()) {
                router.visit(host, &name, is_delayed).await?;
            }
        }
        Ok(exists.then(|| Routed {
            routes: router.routes.into_values().collect(),
            delays: router.delays,
        }))
    }
}

/// Routes one message.
struct Router<'a, 'm> {
    exchanges: &'a Exchanges,
    message: &'a dyn Routable,
    keys: &'a [&'a str],
    steps: usize,
    work: &'a mut Work<'m>,
    /// The exchanges to visit, and whether the message reaches them with a delay.
    pending: Vec<(String, bool)>,
    routes: BTreeMap<QueueId, Route>,
    delays: Vec<String>,
}

impl Router<'_, '_> {
    /// Returns whether the exchange exists.
    async fn visit(
        &mut self,
        host: &str,
        name: &str,
        is_delayed: bool,
    ) -> Result<bool, BrokerError> {
        self.step(self.keys.len() * LOOKUP_WORK).await?;
        if names::local(name).is_empty() {
            for key in self.keys {
                self.add_queue(&names::full(host, key), is_delayed)?;
            }
            return Ok(true);
        }
        let Some(exchange) = self.exchanges.read(|it| it.exchange(name))? else { return Ok(false) };
        if exchange.declaration.is_delaying && !is_delayed {
            self.delays.push(names::local(name).to_owned());
        }
        let is_delayed = is_delayed || exchange.declaration.is_delaying;
        let mut is_routed = false;
        for binding in self.matching(&exchange).await? {
            self.step(LOOKUP_WORK).await?;
            match &binding.destination {
                Destination::Exchange(name) => self.pending.push((name.clone(), is_delayed)),
                Destination::Queue(name) if self.add_queue(name, is_delayed)? => {}
                Destination::Queue(_) => continue,
            }
            is_routed = true;
        }
        if !is_routed {
            let policies = self.exchanges.policies()?;
            self.step(policies.count() * LOOKUP_WORK).await?;
            let alternate = policies.alternate(&exchange.declaration);
            self.pending.extend(alternate.map(|name| (name, is_delayed)));
        }
        Ok(true)
    }

    async fn matching<'e>(
        &mut self,
        exchange: &'e Exchange,
    ) -> Result<Vec<&'e Binding>, BrokerError>
    where
        Self: 'e,
    {
        let mut found = Vec::new();
        match &exchange.declaration.kind {
            ExchangeType::Hash(part) => {
                self.step(exchange.bindings().count() * LOOKUP_WORK).await?;
                let bindings = exchange.bindings().map(AsRef::as_ref);
                return Ok(Vec::from_iter(hashing::choose(bindings, &self.message.hashed(part))));
            }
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
                    found.extend(self.message.matches(&binding.arguments).then_some(binding));
                }
            }
        }
        Ok(found.into_iter().map(AsRef::as_ref).collect())
    }

    /// Returns whether the queue exists.
    fn add_queue(&mut self, name: &str, is_delayed: bool) -> Result<bool, BrokerError> {
        let state = self.exchanges.gate.local()?.metadata().state();
        let queue = state.queues().get(name).filter(|it| is_routable(it)).cloned();
        let Some(queue) = queue.or_else(|| state.stream(name)) else { return Ok(false) };
        self.routes.entry(queue.id).or_insert(Route { queue, is_delayed });
        Ok(true)
    }

    async fn step(&mut self, work: usize) -> Result<(), BrokerError> {
        self.steps += 1;
        if self.steps > ROUTING_STEPS_MAX {
            return Err(BrokerError::invalid("message", "must be compared with too many bindings"));
        }
        self.work.spend(work).await;
        Ok(())
    }
}
