//! Keeps foreign web pages from making changes through the browser of a user.
//!
//! A browser adds `Origin` to every request that is not GET or HEAD, and usually `Sec-Fetch-Site`.
//! Other clients send neither header, and are not affected.

use std::net::IpAddr;

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method};

use crate::error::Failure;

/// Rejects a request that may change something, unless it comes from this node's own origin or not
/// from a browser.
pub(crate) fn check(head: &Parts, is_encrypted: bool) -> Result<(), Failure> {
    let is_browser = ["sec-fetch-site", "origin"].iter().any(|it| head.headers.contains_key(*it));
    // A page can make its own name resolve to this node, but it has no certificate for that name.
    let has_own_name = is_encrypted || header(head, "host").is_some_and(is_literal);
    if matches!(head.method, Method::GET | Method::HEAD)
        || !is_browser
        || has_own_name && !is_foreign(head, is_encrypted)
    {
        return Ok(());
    }
    Err(Failure::new(40301, "pages of other sites must not send this request"))
}

/// Whether a browser has sent the request for a page with another origin.
pub(crate) fn is_foreign(head: &Parts, is_encrypted: bool) -> bool {
    let scheme: &[u8] = if is_encrypted { b"https://" } else { b"http://" };
    match (header(head, "sec-fetch-site"), header(head, "origin")) {
        // The user has typed the address.
        (Some(b"none"), _) => head.method != Method::GET,
        (Some(site), _) => site != b"same-origin",
        (None, Some(origin)) => {
            origin.strip_prefix(scheme) != Some(header(head, "host").unwrap_or_default())
        }
        (None, None) => false,
    }
}

/// Whether the `Host` header is missing, or is a literal address or one of `names`.
pub(crate) fn has_known_host(head: &Parts, names: &[String]) -> bool {
    header(head, "host").is_none_or(|host| {
        let is_listed =
            |it: Authority| names.iter().any(|name| name.eq_ignore_ascii_case(it.host()));
        is_literal(host) || Authority::try_from(host).is_ok_and(is_listed)
    })
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a [u8]> {
    head.headers.get(name).map(HeaderValue::as_bytes)
}

/// Whether a `Host` header names the machine without the help of DNS.
fn is_literal(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let name = authority.host();
        name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn browsers_make_changes_only_from_the_origin_of_the_node() {
        // Method, Host, Origin, Sec-Fetch-Site, and the results without and with TLS.
        let cases = [
            ("POST", "registry:1", "", "", [true, true]),
            ("GET", "127.0.0.1:1", "http://evil", "cross-site", [true, true]),
            ("POST", "127.0.0.1:1", "http://evil", "cross-site", [false, false]),
            ("PUT", "localhost:1", "http://localhost:2", "same-site", [false, false]),
            ("DELETE", "10.0.0.1:1", "http://evil", "", [false, false]),
            ("POST", "10.0.0.1:1", "null", "", [false, false]),
            ("OPTIONS", "10.0.0.1:1", "http://10.0.0.1:2", "", [false, false]),
            ("POST", "[::1]:1", "http://[::1]:1", "", [true, false]),
            ("POST", "localhost:1", "http://localhost:1", "same-origin", [true, true]),
            ("POST", "rebound:1", "http://rebound:1", "", [false, false]),
            ("POST", "node:1", "https://node:1", "same-origin", [false, true]),
        ];
        for case @ (method, host, origin, site, expected) in cases {
            let headers = [("host", host), ("origin", origin), ("sec-fetch-site", site)];
            let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
            let request =
                headers.fold(Request::builder(), |it, (name, value)| it.header(name, value));
            let head = request.method(method).body(()).unwrap().into_parts().0;
            assert_eq!([false, true].map(|it| check(&head, it).is_ok()), expected, "{case:?}");
        }
    }
}
