//! Splits addresses into host and port.

use duramen_metadata::Node;
use duramen_net::Side;

/// Splits `HOST:PORT`. An IPv6 address loses its brackets.
pub(crate) fn split_address(address: &str) -> Option<(String, i32)> {
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((host.to_owned(), port.into()))
}

/// Returns the address of a node for the clients of a listener.
pub(crate) fn address_of(node: &Node, side: Side) -> &str {
    side.address(&node.kafka_address, &node.external.kafka)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_separate() {
        assert_eq!(split_address("a.example:9092"), Some(("a.example".into(), 9092)));
        assert_eq!(split_address("[::1]:1"), Some(("::1".into(), 1)));
        assert_eq!(split_address(""), None);
        assert_eq!(split_address("a:99999"), None);
    }
}
