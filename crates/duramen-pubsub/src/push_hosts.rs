//! The hosts to which the operator lets a node push.

use http::Uri;
use http::uri::Authority;
use tonic::Code;

use crate::error::CallError;
use crate::limits::ENDPOINT_BYTES_MAX;

/// The hosts that push subscriptions may reach, each with one port or with all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushHosts(Vec<(String, Option<u16>)>);

/// An endpoint whose host is listed.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) url: Uri,
    /// `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) has_tls: bool,
}

/// Returns `None` if there is anything but a host and a valid port.
fn split(authority: &Authority) -> Option<(String, Option<u16>)> {
    let host = authority.host();
    let port = authority.port_u16();
    let whole = port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let is_plain = host.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_[:]".contains(&it));
    (whole == authority.as_str() && is_plain && !host.is_empty())
        .then(|| (host.to_ascii_lowercase(), port))
}

impl PushHosts {
    /// Parses entries of the form `HOST` or `*.DOMAIN`, each with an optional `:PORT`.
    ///
    /// # Errors
    /// The first invalid entry.
    pub fn parse(entries: &[String]) -> Result<Self, &str> {
        let parse = |entry: &str| {
            let (start, rest) =
                entry.strip_prefix("*.").map_or(("", entry), |domain| ("*.", domain));
            split(&rest.parse().ok()?).map(|(host, port)| (format!("{start}{host}"), port))
        };
        entries
            .iter()
            .map(|it| it.trim())
            .filter(|it| !it.is_empty())
            .map(|it| parse(it).ok_or(it))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(crate) fn admit(&self, text: &str) -> Result<Endpoint, CallError> {
        let rule = || {
            format!(
                "expected an http or https URL of up to {ENDPOINT_BYTES_MAX} bytes, without a user"
            )
        };
        let malformed = || CallError::invalid("push_endpoint", rule());
        let url: Uri =
            text.parse().ok().filter(|_| text.len() <= ENDPOINT_BYTES_MAX).ok_or_else(malformed)?;
        let (has_tls, usual) = match url.scheme_str() {
            Some("https") => (true, 443),
            Some("http") => (false, 80),
            _ => return Err(malformed()),
        };
        let (host, port) = url.authority().and_then(split).ok_or_else(malformed)?;
        let port = port.unwrap_or(usual);
        let address = format!("{host}:{port}");
        let is_listed = self.0.iter().any(|(name, only)| {
            only.is_none_or(|only| only == port)
                && name.strip_prefix('*').map_or(*name == host, |domain| host.ends_with(domain))
        });
        if !is_listed {
            return Err(CallError::new(
                Code::FailedPrecondition,
                format_args!(
                    "the push_config names {address}, which the node's --push-hosts does not list"
                ),
            ));
        }
        Ok(Endpoint { url, address, has_tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_hosts_and_ports_are_admitted() {
        let hosts =
            PushHosts::parse(&["a.test:443", "*.b.test", "[::1]"].map(String::from)).unwrap();
        for url in
            ["https://A.test/x?y", "http://a.test:443", "http://x.y.b.test:1/", "http://[::1]:9/"]
        {
            assert!(hosts.admit(url).is_ok() && PushHosts::default().admit(url).is_err(), "{url}");
        }
        let others = [
            "http://a.test/",
            "https://a.test.c.test",
            "https://a.test@c.test",
            "https://c@a.test",
            "https://a.test:65979",
            "http://xb.test",
            "http://b.test",
            "ftp://x.b.test",
            "a.test:443",
            "http://c.test#.b.test",
        ];
        for url in others {
            assert!(hosts.admit(url).is_err(), "{url}");
        }
        for entry in ["*", "http://a.test", "a.test:x", "10.0.0.0/8"] {
            assert_eq!(PushHosts::parse(&[entry.to_owned()]), Err(entry));
        }
    }
}
