//! Converts between the messages of Pub/Sub and records.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_broker::{PlainRecord, Source};
use duramen_metadata::State;
use duramen_queue::headers::{MESSAGE_ID, controls_delivery};
use duramen_types::label::{POSITION_IDS_PENDING, POSITION_IDS_UNTIL};
use duramen_types::{FeatureLevel, Timestamp};

use crate::error::CallError;
use crate::limits::{ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX, ATTRIBUTES_MAX};
use crate::{time, v1};

/// Precedes the name of an attribute that would have a meaning as a header.
const ESCAPED: &str = "pubsub-attribute-";

/// Precedes the name of a header whose value is not UTF-8.
const BASE64: &str = "pubsub-base64-";

/// The attribute that marks a key that is not UTF-8.
const KEY_ENCODING: &str = "pubsub-key-encoding";

/// Returns the header that stores an attribute. An attribute never delays or expires its message.
pub(crate) fn header_name(attribute: String) -> String {
    if controls_delivery(&attribute) || attribute.starts_with(ESCAPED) {
        format!("{ESCAPED}{attribute}")
    } else {
        attribute
    }
}

/// Checks a published message and converts it.
pub(crate) fn to_record(
    message: v1::PubsubMessage,
    id: &str,
    timestamp: Timestamp,
) -> Result<PlainRecord, CallError> {
    check(&message)?;
    let v1::PubsubMessage { data, attributes, ordering_key, .. } = message;
    let headers = attributes.into_iter().map(|(name, value)| (header_name(name), value));
    let headers = headers.chain([(MESSAGE_ID.to_owned(), id.to_owned())]);
    Ok(PlainRecord {
        key: (!ordering_key.is_empty()).then(|| ordering_key.into()),
        value: Some(data),
        headers: headers.map(|(name, value)| (name, Some(value.into()))).collect(),
        timestamp,
        ..PlainRecord::default()
    })
}

fn check(
    v1::PubsubMessage { data, attributes, ordering_key, .. }: &v1::PubsubMessage,
) -> Result<(), CallError> {
    let rule = if data.is_empty() && attributes.is_empty() && ordering_key.is_empty() {
        "must have data, an attribute or an ordering key".to_owned()
    } else if attributes.len() > ATTRIBUTES_MAX {
        format!("can have at most {ATTRIBUTES_MAX} attributes")
    } else if attributes.keys().any(|name| !(1..=ATTRIBUTE_NAME_BYTES_MAX).contains(&name.len())) {
        format!("the name of an attribute must have 1 to {ATTRIBUTE_NAME_BYTES_MAX} bytes")
    } else if attributes
        .values()
        .chain([ordering_key])
        .any(|it| it.len() > ATTRIBUTE_VALUE_BYTES_MAX)
    {
        format!(
            "an attribute or an ordering key can have at most {ATTRIBUTE_VALUE_BYTES_MAX} bytes"
        )
    } else {
        return Ok(());
    };
    Err(CallError::invalid("message", rule))
}

/// Converts a record of any producer. If headers have the same name, the last one counts.
///
/// A record up to `position_ids_until` keeps the id that earlier versions have handed out.
pub(crate) fn from_record(
    record: PlainRecord,
    source: &Source,
    position_ids_until: Option<Timestamp>,
) -> v1::PubsubMessage {
    let shared_id = (Some(record.timestamp) > position_ids_until).then(|| source.shown_id(&record));
    let mut attributes = BTreeMap::new();
    let mut id = None;
    for (name, value) in record.headers {
        let value = value.unwrap_or_default();
        match str::from_utf8(&value) {
            Ok(text) if name == MESSAGE_ID && !text.is_empty() => id = Some(text.to_owned()),
            Ok(text) => {
                let name = name.strip_prefix(ESCAPED).map(str::to_owned).unwrap_or(name);
                attributes.insert(name, text.to_owned());
            }
            Err(_) => drop(attributes.insert(format!("{BASE64}{name}"), STANDARD.encode(&value))),
        }
    }
    let key = record.key.unwrap_or_default();
    let ordering_key = str::from_utf8(&key).map(str::to_owned).unwrap_or_else(|_| {
        attributes.insert(KEY_ENCODING.to_owned(), "base64".to_owned());
        STANDARD.encode(&key)
    });
    let position = || format!("{}/{}/{}", source.topic, source.id.partition, record.offset);
    v1::PubsubMessage {
        data: record.value.unwrap_or_default(),
        attributes,
        message_id: shared_id.or(id).unwrap_or_else(position),
        publish_time: Some(time::to_wire(record.timestamp)),
        ordering_key,
    }
}

/// Returns `None` for a cluster that has always had feature level 10.
pub(crate) fn position_ids_until(state: &State) -> Option<Timestamp> {
    let millis = if state.level() < FeatureLevel::TEN {
        POSITION_IDS_PENDING
    } else {
        state.label(POSITION_IDS_UNTIL)?.parse().ok()?
    };
    Some(Timestamp::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use duramen_types::{LedgerId, Offset, PartitionId, TopicId, TopicPartition};
    use proptest::prelude::*;

    use super::*;

    fn source() -> Source {
        let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(2) };
        Source { topic: "orders".into(), id, ledger: LedgerId::new(1) }
    }

    #[test]
    fn binary_parts_of_a_record_are_marked_and_an_old_one_keeps_its_position_as_its_id() {
        let record = PlainRecord {
            key: Some(vec![0xff].into()),
            headers: vec![("trace".into(), Some(vec![0xfe].into())), ("null".into(), None)],
            offset: Offset::new(7),
            ..PlainRecord::default()
        };
        assert_eq!(
            from_record(record.clone(), &source(), None).message_id,
            source().shown_id(&record)
        );
        let message = from_record(record, &source(), Some(Timestamp::EPOCH));
        assert_eq!((&*message.message_id, &*message.ordering_key), ("orders/2/7", "/w=="));
        let expected = [("null", ""), ("pubsub-base64-trace", "/g=="), (KEY_ENCODING, "base64")];
        assert!(message.attributes.iter().map(|(name, value)| (&**name, &**value)).eq(expected));
    }

    #[test]
    fn attributes_are_limited() {
        let is_valid = |count: usize, name: usize, value: usize| {
            let attributes =
                (0..count).map(|n| (format!("{n:0name$}"), "v".repeat(value))).collect();
            check(&v1::PubsubMessage { attributes, ..Default::default() }).is_ok()
        };
        assert!(is_valid(ATTRIBUTES_MAX, ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_VALUE_BYTES_MAX));
        assert!(!is_valid(0, 1, 1) && !is_valid(ATTRIBUTES_MAX + 1, 1, 1));
        assert!(!is_valid(1, ATTRIBUTE_NAME_BYTES_MAX + 1, 1));
        assert!(!is_valid(1, 1, ATTRIBUTE_VALUE_BYTES_MAX + 1));
    }

    proptest! {
        #[test]
        fn message_is_received_as_published_and_has_no_timing_headers(
            attributes in prop::collection::btree_map(
                "(pubsub-attribute-|pubsub-base64-){0,2}(ttl|delay|deliver-at|duramen-postpone|message-id|.)", ".{0,3}", 1..8),
            ordering_key in ".{0,3}",
        ) {
            let now = Timestamp::from_millis(1_234);
            let (message_id, publish_time) = ("id".to_owned(), Some(time::to_wire(now)));
            let sent = v1::PubsubMessage { data: "x".into(), attributes, message_id, publish_time, ordering_key };
            let record = to_record(sent.clone(), "id", now).unwrap();
            prop_assert!(duramen_queue::headers::TIMING.iter().all(|name| record.header(name).is_none()));
            prop_assert_eq!(from_record(record, &source(), None), sent);
        }
    }
}
