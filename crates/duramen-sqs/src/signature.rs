//! Verifies AWS Signature Version 4 in the header `Authorization`.

use duramen_auth::Digest;
use duramen_net::http1::header;
use duramen_types::Timestamp;
use http::request::Parts;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use ring::hmac::{self, HMAC_SHA256, Key};

use crate::format::ESCAPED;

pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";

const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// The length of a region's name, which responses repeat.
const REGION_BYTES: usize = 64;

/// The signature of a request.
#[derive(Debug)]
pub(crate) struct Signature {
    pub(crate) key_id: String,
    pub(crate) region: String,
    pub(crate) is_for_sns: bool,
    pub(crate) signed_at: Timestamp,
    /// The value of `X-Amz-Date`.
    time: String,
    /// `DAY/REGION/SERVICE/aws4_request`.
    scope: String,
    /// The names of the signed headers in ascending order, separated by semicolons.
    headers: String,
    hex: String,
}

impl Signature {
    /// Returns `None` unless the signature is for SQS or SNS, and covers the host and the action.
    pub(crate) fn parse(authorization: &str, time: &str) -> Option<Self> {
        let fields = authorization.strip_prefix(ALGORITHM)?;
        let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
        let (key_id, scope) = field("Credential=")?.split_once('/')?;
        let (place, service) = scope.strip_suffix("/aws4_request")?.rsplit_once('/')?;
        let (day, region) = place.split_once('/')?;
        let required: &[&str] = match service {
            "sqs" => &["host", "x-amz-target"],
            // The action is in the body.
            "sns" => &["host"],
            _ => return None,
        };
        let headers = field("SignedHeaders=")?;
        let is_valid = time.get(..8) == Some(day)
            && region.len() <= REGION_BYTES
            // A repeated name would multiply the size of the canonical request.
            && headers.split(';').is_sorted_by(|name, next| name < next)
            && !headers.contains(char::is_uppercase)
            && required.iter().all(|name| headers.split(';').any(|it| it == *name));
        let civil = DateTime::strptime("%Y%m%dT%H%M%SZ", time).ok().filter(|_| is_valid)?;
        Some(Self {
            key_id: key_id.to_owned(),
            region: region.to_owned(),
            is_for_sns: service == "sns",
            signed_at: Timestamp::from_millis(
                Offset::UTC.to_timestamp(civil).ok()?.as_millisecond(),
            ),
            time: time.to_owned(),
            scope: scope.to_owned(),
            headers: headers.to_owned(),
            hex: field("Signature=")?.to_owned(),
        })
    }

    pub(crate) fn of(head: &Parts) -> Option<Self> {
        Self::parse(header(head, "authorization")?, header(head, "x-amz-date")?)
    }

    pub(crate) fn verify(&self, secret: &str, head: &Parts, body: &[u8]) -> bool {
        let mut key = Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        for part in self.scope.split('/') {
            key = Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        let hash = Digest::of(self.canonical_request(head, body).as_bytes()).to_hex();
        let signed = format!("{ALGORITHM}\n{}\n{}\n{hash}", self.time, self.scope);
        decode_hex(&self.hex).is_some_and(|tag| hmac::verify(&key, signed.as_bytes(), &tag).is_ok())
    }

    fn canonical_request(&self, head: &Parts, body: &[u8]) -> String {
        let pairs = head.uri.query().into_iter().flat_map(|query| query.split('&'));
        let mut pairs: Vec<_> = pairs.map(|it| it.split_once('=').unwrap_or((it, ""))).collect();
        pairs.sort_unstable();
        let query: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let line = |name| {
            let values = head.headers.get_all(name).iter().map(|value| {
                let text = String::from_utf8_lossy(value.as_bytes());
                text.split_whitespace().collect::<Vec<_>>().join(" ")
            });
            format!("{name}:{}\n", values.collect::<Vec<_>>().join(","))
        };
        format!(
            "{}\n{}\n{}\n{}\n{}\n{}",
            head.method,
            utf8_percent_encode(head.uri.path(), ESCAPED_IN_PATH),
            query.join("&"),
            self.headers.split(';').map(line).collect::<String>(),
            self.headers,
            Digest::of(body).to_hex(),
        )
    }
}

fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let (pairs, []) = hex.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|&[high, low]| u8::try_from(digit(high)? * 16 + digit(low)?).ok()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIME: &str = "20260131T120000Z";

    /// Made by botocore with the secret "secret".
    const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=id/20260131/eu-west-1/sqs/aws4_request, \
        SignedHeaders=host;x-amz-date;x-amz-target, \
        Signature=7973304759531c5ef12b6320c60e3aff821cb9d2450e51371e8176a7319bf70f";

    fn verify(secret: &str, action: &str, body: &str) -> bool {
        let request = http::Request::post("/a%20b?z=1&a=2")
            .header("host", "node:1")
            .header("x-amz-date", TIME)
            .header("x-amz-target", action)
            .header("authorization", AUTHORIZATION);
        let head = request.body(()).unwrap().into_parts().0;
        Signature::of(&head).unwrap().verify(secret, &head, body.as_bytes())
    }

    #[test]
    fn signature_covers_the_secret_the_action_and_the_body() {
        assert!(verify("secret", "AmazonSQS.ListQueues", "{}"));
        assert!(!verify("other", "AmazonSQS.ListQueues", "{}"));
        assert!(!verify("secret", "AmazonSQS.PurgeQueue", "{}"));
        assert!(!verify("secret", "AmazonSQS.ListQueues", "{ }"));
    }

    #[test]
    fn signature_for_another_day_or_service_or_without_the_action_is_rejected() {
        let signature = Signature::parse(AUTHORIZATION, TIME).unwrap();
        assert_eq!(signature.signed_at.as_millis(), 1_769_860_800_000);
        let changes =
            [("0131", "0130"), ("/sqs/", "/s3/"), (";x-amz-target", ""), ("host;", "host;host;")];
        for (old, new) in changes {
            assert!(Signature::parse(&AUTHORIZATION.replace(old, new), TIME).is_none(), "{old}");
        }
    }

    proptest! {
        #[test]
        fn damaged_signature_causes_no_panic(at in 0..AUTHORIZATION.len(), text in "\\PC{0,9}") {
            let damaged = format!("{}{text}{}", &AUTHORIZATION[..at], &AUTHORIZATION[at + 1..]);
            let head = http::Request::new(()).into_parts().0;
            for (authorization, time) in [(damaged.as_str(), TIME), (AUTHORIZATION, text.as_str())] {
                let signature = Signature::parse(authorization, time);
                prop_assert!(!signature.is_some_and(|it| it.verify("secret", &head, b"")));
            }
        }
    }
}
