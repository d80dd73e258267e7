//! Shows any record as a message.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_broker::{PlainRecord, Receipt};
use duramen_net::xml::is_xml;
use duramen_queue::headers;
use duramen_types::Timestamp;
use http::{Response, StatusCode};

use crate::format::{Xml, date, pop_receipt};

/// In a record that replaces a message: when the message was put, in milliseconds since 1970.
pub(crate) const INSERTED: &str = "azure-inserted";
/// In a record that replaces a message: how often the message was received before.
pub(crate) const DEQUEUES: &str = "azure-dequeues";

/// Precedes a value that XML cannot contain. Together, they are a data URL.
const BINARY_PREFIX: &str = "data:application/octet-stream;base64,";

/// The expiry of a message without a time to live.
pub(crate) const NEVER: Timestamp = Timestamp::from_millis(i64::MAX);

/// A message in a response.
pub(crate) struct Message {
    pub(crate) id: String,
    pub(crate) record: PlainRecord,
    /// How often the record was delivered. The response to a put has neither this nor the text.
    pub(crate) deliveries: Option<u32>,
    /// The receipt, and when the message becomes visible. A peek has neither.
    pub(crate) lease: Option<(Receipt, Timestamp)>,
}

pub(crate) fn response(status: StatusCode, messages: &[Message]) -> Response<Bytes> {
    let mut xml = Xml::new();
    xml.element("QueueMessagesList", |xml| {
        for Message { id, record, deliveries, lease } in messages {
            xml.element("QueueMessage", |xml| {
                xml.text("MessageId", id);
                xml.text("InsertionTime", &date(inserted_at(record)));
                xml.text("ExpirationTime", &date(expires_at(record)));
                if let Some((receipt, visible_at)) = lease {
                    xml.text("PopReceipt", &pop_receipt(receipt, id));
                    xml.text("TimeNextVisible", &date(*visible_at));
                }
                if let Some(deliveries) = deliveries {
                    xml.text("DequeueCount", &dequeues(record, *deliveries).to_string());
                    xml.text("MessageText", &text(record));
                }
            });
        }
    });
    xml.response(status)
}

fn positive(record: &PlainRecord, header: &str) -> Option<i64> {
    str::from_utf8(record.header(header)?).ok()?.trim().parse().ok().filter(|number| *number > 0)
}

pub(crate) fn inserted_at(record: &PlainRecord) -> Timestamp {
    positive(record, INSERTED).map_or(record.timestamp, Timestamp::from_millis)
}

pub(crate) fn expires_at(record: &PlainRecord) -> Timestamp {
    positive(record, headers::TTL).map_or(NEVER, |ttl| record.timestamp.saturating_add_millis(ttl))
}

pub(crate) fn dequeues(record: &PlainRecord, deliveries: u32) -> i64 {
    positive(record, DEQUEUES).unwrap_or(0).saturating_add(deliveries.into()).min(i32::MAX.into())
}

pub(crate) fn text(record: &PlainRecord) -> Cow<'_, str> {
    let value = record.value.as_deref().unwrap_or_default();
    let text = str::from_utf8(value).ok().filter(|text| text.chars().all(is_xml));
    text.map_or_else(|| format!("{BINARY_PREFIX}{}", STANDARD.encode(value)).into(), Cow::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_xml_cannot_contain_becomes_a_data_url() {
        let shown = |value: &'static [u8]| {
            text(&PlainRecord { value: Some(value.into()), ..PlainRecord::default() }).into_owned()
        };
        assert_eq!(shown(b"a\r\n"), "a\r\n");
        assert_eq!(shown(b"\x00"), "data:application/octet-stream;base64,AA==");
        assert_eq!(shown(b"\xff"), "data:application/octet-stream;base64,/w==");
    }

    #[test]
    fn numbers_in_foreign_headers_do_not_overflow() {
        let mut record = PlainRecord { timestamp: Timestamp::from_millis(5), ..Default::default() };
        [DEQUEUES, headers::TTL].iter().for_each(|it| record.set_header(it, i64::MAX.to_string()));
        assert_eq!((dequeues(&record, 1), expires_at(&record)), (i32::MAX.into(), NEVER));
    }
}
