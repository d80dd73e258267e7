//! The HTTP request that pushes a message.

use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, USER_AGENT};
use http::{HeaderName, HeaderValue, Request, Uri};
use serde_json::json;

use crate::v1::push_config::Wrapper;
use crate::{limits, v1};

/// The headers, or their prefixes, that no attribute may set, because they control the request.
const RESERVED: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-",
    "te",
    "transfer-encoding",
    "upgrade",
    "x-goog-",
];

fn is_reserved(name: &str) -> bool {
    RESERVED.iter().any(|it| name == *it || (it.ends_with('-') && name.starts_with(it)))
}

pub(super) fn build(
    url: &Uri,
    wrapper: Option<Wrapper>,
    subscription: &str,
    message: v1::PubsubMessage,
    attempt: Option<u16>,
) -> Result<Request<Bytes>, http::Error> {
    let time = message
        .publish_time
        .and_then(|it| SystemTime::try_from(it).ok())
        .unwrap_or(SystemTime::UNIX_EPOCH);
    let time = humantime::format_rfc3339_millis(time).to_string();
    let target = url
        .query()
        .map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let mut request = Request::post(target)
        .header(HOST, url.authority().map_or("", |it| it.as_str()))
        .header(USER_AGENT, "duramen");
    let Some(Wrapper::NoWrapper(bare)) = wrapper else {
        return request.header(CONTENT_TYPE, "application/json").body(wrap(
            subscription,
            &message,
            &time,
            attempt,
        ));
    };
    if bare.write_metadata {
        let attempt = attempt.map(|it| it.to_string()).unwrap_or_default();
        let own = [
            ("subscription-name", subscription),
            ("message-id", &message.message_id),
            ("publish-time", &time),
            ("ordering-key", &message.ordering_key),
            ("delivery-attempt", &attempt),
        ];
        let own = own
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (format!("x-goog-pubsub-{name}"), value));
        let attributes = message
            .attributes
            .iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value.as_str()));
        for (name, value) in own.chain(
            attributes.filter(|(name, _)| !is_reserved(name)).take(2 * limits::ATTRIBUTES_MAX),
        ) {
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name), HeaderValue::try_from(value))
            {
                request = request.header(name, value);
            }
        }
    }
    request.header(CONTENT_LENGTH, message.data.len()).body(message.data)
}

fn wrap(
    subscription: &str,
    message: &v1::PubsubMessage,
    time: &str,
    attempt: Option<u16>,
) -> Bytes {
    let id = &message.message_id;
    let inner =
        json!({ "messageId": id, "message_id": id, "publishTime": time, "publish_time": time });
    let mut body = json!({ "message": inner, "subscription": subscription });
    if !message.data.is_empty() {
        body["message"]["data"] = STANDARD.encode(&message.data).into();
    }
    if !message.attributes.is_empty() {
        body["message"]["attributes"] = json!(message.attributes);
    }
    if !message.ordering_key.is_empty() {
        body["message"]["orderingKey"] = json!(message.ordering_key);
    }
    if let Some(attempt) = attempt {
        body["deliveryAttempt"] = attempt.into();
    }
    body.to_string().into()
}
