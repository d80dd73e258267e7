//! The addresses of RabbitMQ 4, which lead to its exchanges and queues instead of entities.

use duramen_topology::labels::ID;
use duramen_topology::names::DEFAULT_HOST;
use percent_encoding::percent_decode_str;

use crate::entity::{path_of, topic_of};
use crate::node::Node;

/// Where a message goes. A queue is a key at the exchange without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) exchange: String,
    pub(crate) key: String,
}

impl Address {
    /// Reads `/queues/QUEUE`, `/exchanges/EXCHANGE` or `/exchanges/EXCHANGE/KEY`.
    pub(crate) fn parse(address: &str) -> Option<Self> {
        let parts: Vec<&str> = address.splitn(5, '/').collect();
        let (exchange, key) = match parts[..] {
            ["", "queues", queue] => ("", queue),
            ["", "exchanges", exchange] if !exchange.is_empty() => (exchange, ""),
            ["", "exchanges", exchange, key] if !exchange.is_empty() => (exchange, key),
            _ => return None,
        };
        let decode = |part| Some(percent_decode_str(part).decode_utf8().ok()?.into_owned());
        Some(Self { exchange: decode(exchange)?, key: decode(key)? })
    }

    /// Returns the local name of a queue.
    pub(crate) fn queue(&self) -> Option<&str> {
        self.exchange.is_empty().then_some(&self.key)
    }
}

/// Returns the virtual host that the `hostname` of a connection names.
pub(crate) fn host(hostname: Option<&str>) -> &str {
    hostname.and_then(|it| it.strip_prefix("vhost:")).unwrap_or(DEFAULT_HOST)
}

impl Node {
    /// Like [`Address::parse`], but an existing entity keeps its path.
    pub(crate) fn rabbit_address(&self, address: &str) -> Option<Address> {
        let parsed = Address::parse(address)?;
        let name = self.name_of(&path_of(address));
        let is_entity = self.broker.metadata().read(|state| {
            let is_declared =
                state.queues().get(&name).is_some_and(|it| it.settings.contains_key(ID));
            state.topic(&topic_of(&name)).is_some() && !is_declared && state.stream(&name).is_none()
        });
        (!is_entity.unwrap_or(false)).then_some(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_percent_decoded_and_counted() {
        let parse = |text| Address::parse(text).map(|it| format!("{}|{}", it.exchange, it.key));
        assert_eq!(parse("/queues/a%2Fb").as_deref(), Some("|a/b"));
        assert_eq!(parse("/exchanges/x").as_deref(), Some("x|"));
        assert_eq!(parse("/exchanges/x/k%20").as_deref(), Some("x|k "));
        for other in ["queues/a", "/queues/a/b", "/exchanges//k", "/exchanges/x/k/l", "/queues/%ff"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
