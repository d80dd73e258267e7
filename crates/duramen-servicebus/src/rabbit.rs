//! The addresses of RabbitMQ, which lead to its exchanges and queues instead of entities.

pub(crate) mod properties;

use duramen_metadata::State;
use duramen_topology::labels::ID;
use duramen_topology::names::{self, DEFAULT_HOST};
use percent_encoding::percent_decode_str;

use crate::entity::{path_of, topic_of};
use crate::node::Node;

/// Where a message goes. A queue is a key at the exchange without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) exchange: String,
    /// Without it, the subject of each message is its key.
    pub(crate) key: Option<String>,
}

impl Address {
    /// Reads `/queues/QUEUE`, `/exchanges/EXCHANGE` or `/exchanges/EXCHANGE/KEY`.
    pub(crate) fn parse(address: &str) -> Option<Self> {
        let parts: Vec<&str> = address.splitn(5, '/').collect();
        match parts[..] {
            ["", "queues", queue] => Self::decode("", queue),
            ["", "exchanges", exchange] if !exchange.is_empty() => Self::decode(exchange, ""),
            ["", "exchanges", exchange, key] if !exchange.is_empty() => Self::decode(exchange, key),
            _ => None,
        }
    }

    /// Reads the forms of RabbitMQ 3. A `$` marks a part of an entity, such as its dead letters.
    fn parse_older(address: &str) -> Option<Self> {
        if address.contains("/$") {
            return None;
        }
        let parts: Vec<&str> = address.splitn(5, '/').collect();
        match parts[..] {
            ["", "queue", queue] | ["", "amq", "queue", queue] => Self::decode("", queue),
            ["", "topic", key] => Self::decode("amq.topic", key),
            ["", "exchange", exchange, key] => Self::decode(exchange, key),
            ["", "exchange", exchange] => Some(Self { key: None, ..Self::decode(exchange, "")? }),
            _ => None,
        }
    }

    fn decode(exchange: &str, key: &str) -> Option<Self> {
        let decode = |part| Some(percent_decode_str(part).decode_utf8().ok()?.into_owned());
        Some(Self { exchange: decode(exchange)?, key: Some(decode(key)?) })
    }

    /// Returns the local name of a queue.
    pub(crate) fn queue(&self) -> Option<&str> {
        if self.exchange.is_empty() { self.key.as_deref() } else { None }
    }
}

/// Returns the virtual host that the `hostname` of a connection names.
pub(crate) fn host(hostname: Option<&str>) -> &str {
    hostname.and_then(|it| it.strip_prefix("vhost:")).unwrap_or(DEFAULT_HOST)
}

/// Whether a virtual host has a queue or a stream with this local name.
pub(crate) fn has_queue(state: &State, host: &str, local: &str) -> bool {
    let name = names::full(host, local);
    state.queues().get(&name).is_some() || state.stream(&name).is_some()
}

impl Node {
    /// Returns `None` if the address of a link is the path of an entity.
    pub(crate) fn rabbit_address(
        &self,
        address: &str,
        host: &str,
        is_service_bus: bool,
    ) -> Option<Address> {
        let mut parsed = Address::parse(address);
        if parsed.is_none() && !is_service_bus {
            // Where the first use creates an entity, these are also the paths of new entities.
            let is_ambiguous = self.creates_entities && host == DEFAULT_HOST;
            parsed = Address::parse_older(address).filter(|it| !is_ambiguous || self.is_in_use(it));
        }
        // Entities are only in the default host.
        if host != DEFAULT_HOST && !address.is_empty() {
            let queue = || Address { exchange: String::new(), key: Some(address.to_owned()) };
            return Some(parsed.unwrap_or_else(queue));
        }
        parsed.filter(|_| !self.is_entity(address))
    }

    /// Whether the default host has this queue, or bindings at this exchange.
    fn is_in_use(&self, address: &Address) -> bool {
        let found = match address.queue() {
            Some(queue) => {
                self.broker.metadata().read(|state| has_queue(state, DEFAULT_HOST, queue))
            }
            None => self.broker.exchanges().read(|all| {
                let exchange = all.exchange(&names::full(DEFAULT_HOST, &address.exchange));
                exchange.is_some_and(|it| it.bindings().next().is_some())
            }),
        };
        found.unwrap_or(true)
    }

    fn is_entity(&self, address: &str) -> bool {
        let name = self.name_of(&path_of(address));
        let found = self.broker.metadata().read(|state| {
            let is_declared =
                state.queues().get(&name).is_some_and(|it| it.settings.contains_key(ID));
            state.topic(&topic_of(&name)).is_some() && !is_declared && state.stream(&name).is_none()
        });
        found.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_percent_decoded_and_counted() {
        let parse =
            |text| Address::parse(text).map(|it| format!("{}|{}", it.exchange, it.key.unwrap()));
        assert_eq!(parse("/queues/a%2Fb").as_deref(), Some("|a/b"));
        assert_eq!(parse("/exchanges/x").as_deref(), Some("x|"));
        assert_eq!(parse("/exchanges/x/k%20").as_deref(), Some("x|k "));
        for other in ["queues/a", "/queues/a/b", "/exchanges//k", "/exchanges/x/k/l", "/queues/%ff"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
