//! Keeps foreign web pages from making changes through the browser of a user.
//!
//! A browser adds `Origin` to every request that is not GET or HEAD, and usually `Sec-Fetch-Site`.
//! Other clients send neither header, and are not affected.

use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method};

use crate::error::Failure;

/// Rejects a request that may change something, unless it comes from this node's own origin or not
/// from a browser.
pub(crate) fn check(head: &Parts, is_encrypted: bool) -> Result<(), Failure> {
    let header = |name: &str| head.headers.get(name).map(HeaderValue::as_bytes);
    let (site, origin) = (header("sec-fetch-site"), header(ORIGIN.as_str()));
    if matches!(head.method, Method::GET | Method::HEAD) || site.or(origin).is_none() {
        return Ok(());
    }
    let host = header(HOST.as_str()).unwrap_or_default();
    let scheme: &[u8] = if is_encrypted { b"https://" } else { b"http://" };
    let is_same = match site {
        Some(site) => site == b"same-origin",
        None => origin.and_then(|origin| origin.strip_prefix(scheme)) == Some(host),
    };
    // A page can make its own name resolve to this node, but it has no certificate for that name.
    if is_same && (is_encrypted || is_literal(host)) {
        return Ok(());
    }
    Err(Failure::new(40301, "pages of other sites must not send this request"))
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
