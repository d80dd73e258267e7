//! Full names, which are unique across virtual hosts.
//!
//! In the host `/`, a full name is the client's name. In the host `shop`, the name `jobs` is
//! `amq.host.shop.jobs`. AMQP reserves names with `amq.`, and one ACL for a prefix covers a host.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The virtual host that always exists.
pub const DEFAULT_HOST: &str = "/";

/// An exchange has the permissions of the queue with this prefix and its full name.
pub const EXCHANGE_PREFIX: &str = "amqp.exchange.";

const HOST_PREFIX: &str = "amq.host.";

/// These bytes of a host are written as `_XX`, so that the name of a topic can have them.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

/// Returns the full name of a queue or an exchange.
#[must_use]
pub fn full<'a>(host: &str, name: &'a str) -> Cow<'a, str> {
    // A client of the default host must not reach another one.
    if host == DEFAULT_HOST && !name.starts_with(HOST_PREFIX) {
        return name.into();
    }
    let host = utf8_percent_encode(host, ESCAPED).to_string().replace('%', "_");
    format!("{HOST_PREFIX}{host}.{name}").into()
}

fn split(full: &str) -> Option<(&str, &str)> {
    full.strip_prefix(HOST_PREFIX)?.split_once('.')
}

/// Returns the name that clients see.
#[must_use]
pub fn local(full: &str) -> &str {
    split(full).map_or(full, |(_, name)| name)
}

/// Returns the virtual host of a full name.
#[must_use]
pub fn host(full: &str) -> Cow<'static, str> {
    let Some((host, _)) = split(full) else { return DEFAULT_HOST.into() };
    percent_decode_str(&host.replace('_', "%")).decode_utf8_lossy().into_owned().into()
}

/// Returns the name of the queue whose permissions an exchange has.
#[must_use]
pub fn exchange_queue(exchange: &str) -> String {
    [EXCHANGE_PREFIX, exchange].concat()
}
