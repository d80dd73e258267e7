//! Verifies the scheme Shared Key in the header `Authorization`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_net::http1::header;
use duramen_types::Timestamp;
use http::request::Parts;
use ring::hmac::{self, HMAC_SHA256, Key};

use crate::format::parse_date;
use crate::target::Query;

pub(crate) const SCHEME: &str = "SharedKey ";

/// The headers whose values are signed without their names.
const STANDARD_HEADERS: [&str; 11] = [
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-type",
    "date",
    "if-modified-since",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
    "range",
];

/// The signature of a request. It does not cover the body, which only TLS protects.
#[derive(Debug)]
pub(crate) struct Signature<'a> {
    /// The id of the key.
    pub(crate) account: &'a str,
    pub(crate) signed_at: Timestamp,
    tag: Vec<u8>,
    head: &'a Parts,
}

impl<'a> Signature<'a> {
    pub(crate) fn of(head: &'a Parts) -> Option<Self> {
        let (account, tag) =
            header(head, "authorization")?.strip_prefix(SCHEME)?.split_once(':')?;
        let signed_at = parse_date(header(head, "x-ms-date").or_else(|| header(head, "date"))?)?;
        Some(Self { account, signed_at, tag: STANDARD.decode(tag).ok()?, head })
    }

    pub(crate) fn verify(&self, key: &str, query: &Query) -> bool {
        let key = Key::new(HMAC_SHA256, key.as_bytes());
        hmac::verify(&key, self.signed_text(query).as_bytes(), &self.tag).is_ok()
    }

    fn signed_text(&self, query: &Query) -> String {
        let head = self.head;
        let mut lines = vec![head.method.to_string()];
        lines.extend(STANDARD_HEADERS.map(|name| match (name, header(head, name)) {
            ("content-length", Some("0")) | (_, None) => String::new(),
            (_, Some(value)) => value.to_owned(),
        }));
        let own = head.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-ms-"));
        let mut own: Vec<_> = own.collect();
        own.sort_by_cached_key(|(name, _)| sort_key(name.as_str()));
        let own = own.iter().map(|(name, it)| (name, String::from_utf8_lossy(it.as_bytes())));
        lines.extend(own.map(|(name, value)| format!("{name}:{value}")));
        lines.push(format!("/{}{}", self.account, head.uri.path()));
        lines.extend(query.0.iter().map(|(name, value)| format!("{name}:{value}")));
        lines.join("\n")
    }
}

/// Azure sorts names without their hyphens, and puts the underscore before the digits.
fn sort_key(name: &str) -> String {
    name.replace('-', "").replace('_', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made by azure-storage-queue for Python with the key "secret".
    const AUTHORIZATION: &str = "SharedKey id:9K4CpyQz+/kqVuyRRqyNOFk3/qzzsrnZakUVzItJogY=";

    fn verify(key: &str, method: &str, target: &str) -> bool {
        let request = http::Request::builder()
            .method(method)
            .uri(target)
            .header("content-length", "0")
            .header("x-ms-meta-a1", "digit")
            .header("x-ms-meta-a_", "underscore")
            .header("x-ms-date", "Sat, 31 Jan 2026 12:00:00 GMT")
            .header("authorization", AUTHORIZATION);
        let head = request.body(()).unwrap().into_parts().0;
        let signature = Signature::of(&head).unwrap();
        assert_eq!(signature.signed_at.as_millis(), 1_769_860_800_000);
        signature.verify(key, &Query::parse(&head.uri).unwrap())
    }

    #[test]
    fn signature_covers_the_key_the_method_and_the_target() {
        assert!(verify("secret", "PUT", "/id/q?z=a%20b&comp=metadata"));
        assert!(!verify("other", "PUT", "/id/q?z=a%20b&comp=metadata"));
        assert!(!verify("secret", "DELETE", "/id/q?z=a%20b&comp=metadata"));
        assert!(!verify("secret", "PUT", "/id/r?z=a%20b&comp=metadata"));
        assert!(!verify("secret", "PUT", "/id/q?z=a%20b"));
    }
}
