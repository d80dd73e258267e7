//! Translates between the attributes of a message and the headers of its record.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_broker::PlainRecord;
use duramen_queue::headers;
use md5::{Digest as _, Md5};
use serde_json::{Value, json};

use crate::error::{Code, Failure, invalid};
use crate::format::AttributeValue;
use crate::limits;

/// The start of all headers of this listener.
const PREFIX: &str = "sqs-";
/// Precedes the name of an attribute that would have a meaning as a header.
const ESCAPE_PREFIX: &str = "sqs-attribute-";
/// Precedes the name of an attribute in the header with its type, unless that is `String`.
const TYPE_PREFIX: &str = "sqs-type-";
pub(crate) const DEDUPLICATION_ID: &str = "sqs-deduplication-id";
pub(crate) const TRACE: &str = "sqs-trace";
/// The user who has sent a message, if it had a login.
pub(crate) const SENDER: &str = "sqs-sender";
/// The attribute that marks a body that is not UTF-8, and is therefore shown in base64.
pub(crate) const BODY_ENCODING: &str = "sqs-body-encoding";

fn is_reserved(header: &str) -> bool {
    header.starts_with(PREFIX) || headers::is_reserved(header)
}

/// A message attribute. Its value is UTF-8 unless its type is binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attribute {
    kind: String,
    value: Bytes,
}

impl Attribute {
    pub(crate) fn text(value: &'static str) -> Self {
        Self { kind: "String".to_owned(), value: value.into() }
    }

    fn parse(name: &str, sent: AttributeValue) -> Result<Self, Failure> {
        let wrong = |rule: &str| invalid(format!("the message attribute {name:?} {rule}"));
        if !is_attribute_name(name) {
            return Err(wrong("has an invalid name"));
        }
        if !sent.string_list_values.is_empty() || !sent.binary_list_values.is_empty() {
            return Err(wrong("has a list, which SQS does not support"));
        }
        let value = match (base_type(&sent.data_type), sent.string_value, sent.binary_value) {
            (Some("Binary"), None, Some(text)) => STANDARD.decode(text).ok(),
            (Some("Number"), Some(text), None) => {
                text.parse().is_ok_and(f64::is_finite).then(|| text.into_bytes())
            }
            (Some("String"), Some(text), None) => check_text(&text).map(|()| Some(text.into()))?,
            (Some(_), ..) => None,
            (None, ..) => return Err(wrong("needs the DataType String, Number or Binary")),
        };
        let value = value.filter(|value| !value.is_empty());
        let value = value.ok_or_else(|| wrong("needs one value of its type that is not empty"))?;
        Ok(Self { kind: sent.data_type, value: value.into() })
    }

    pub(crate) fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns the value, in base64 if it is binary.
    pub(crate) fn to_text(&self) -> String {
        if self.is_binary() {
            STANDARD.encode(&self.value)
        } else {
            String::from_utf8_lossy(&self.value).into_owned()
        }
    }

    pub(crate) fn is_binary(&self) -> bool {
        self.kind.starts_with("Binary")
    }
}

/// Returns the part of a valid type before its custom suffix.
fn base_type(kind: &str) -> Option<&str> {
    let base = kind.split('.').next().filter(|_| kind.len() <= limits::ATTRIBUTE_NAME_BYTES_MAX);
    base.filter(|base| matches!(*base, "String" | "Number" | "Binary"))
}

fn is_attribute_name(name: &str) -> bool {
    // SQS also accepts Latin letters beyond ASCII, although its reference does not say so.
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || matches!(it, '_' | '-' | 'À'..='ſ'))
    };
    let is_amazon = |(first, _): (&str, _)| {
        first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon")
    };
    name.len() <= limits::ATTRIBUTE_NAME_BYTES_MAX
        && name.split('.').all(is_part)
        && !name.split_once('.').is_some_and(is_amazon)
}

/// Rejects the characters that SQS rejects.
pub(crate) fn check_text(text: &str) -> Result<(), Failure> {
    let is_valid = |it| matches!(it, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    text.chars().find(|it| !is_valid(*it)).map_or(Ok(()), |found| {
        Err(Code::InvalidMessageContents.because(format!("SQS does not allow {found:?}")))
    })
}

/// The attributes of a message, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes(pub(crate) BTreeMap<String, Attribute>);

impl Attributes {
    pub(crate) fn parse(sent: BTreeMap<String, AttributeValue>) -> Result<Self, Failure> {
        Self::parse_up_to(limits::ATTRIBUTES_MAX, sent)
    }

    pub(crate) fn parse_up_to(
        most: usize,
        sent: BTreeMap<String, AttributeValue>,
    ) -> Result<Self, Failure> {
        if sent.len() > most {
            return Err(invalid(format!("a message has at most {most} attributes")));
        }
        let parsed =
            sent.into_iter().map(|(name, it)| Attribute::parse(&name, it).map(|it| (name, it)));
        parsed.collect::<Result<_, _>>().map(Self)
    }

    /// Reads the headers of any record. SQS has no empty attributes, so those are omitted.
    pub(crate) fn of(record: &PlainRecord) -> Self {
        let mut all = BTreeMap::new();
        for (header, value) in &record.headers {
            let name = header.strip_prefix(ESCAPE_PREFIX);
            if let Some(name) = name.or_else(|| (!is_reserved(header)).then_some(header))
                && let Some(value) = value.as_ref().filter(|it| !it.is_empty())
                && all.len() < limits::SHOWN_ATTRIBUTES_MAX
            {
                let is_text = str::from_utf8(value).is_ok_and(|text| check_text(text).is_ok());
                let kind = if is_text { "String" } else { "Binary" };
                all.insert(name.to_owned(), Attribute { kind: kind.into(), value: value.clone() });
            }
        }
        for (header, kind) in &record.headers {
            if let Some(attribute) = header.strip_prefix(TYPE_PREFIX).and_then(|it| all.get_mut(it))
                && let Some(kind) = kind.as_ref().and_then(|kind| str::from_utf8(kind).ok())
                && base_type(kind).is_some_and(|base| base == "Binary" || !attribute.is_binary())
            {
                kind.clone_into(&mut attribute.kind);
            }
        }
        Self(all)
    }

    pub(crate) fn add_to(self, record: &mut PlainRecord) {
        for (name, Attribute { kind, value }) in self.0 {
            if kind != "String" {
                record.headers.push((format!("{TYPE_PREFIX}{name}"), Some(kind.into())));
            }
            let header = if is_reserved(&name) { format!("{ESCAPE_PREFIX}{name}") } else { name };
            record.headers.push((header, Some(value)));
        }
    }

    /// Removes the system attribute with this name, and returns its value if it is a string.
    pub(crate) fn take_text(&mut self, name: &str) -> Option<Bytes> {
        self.0.remove(name).filter(|it| it.kind == "String").map(|it| it.value)
    }

    /// Returns the size that counts for the limit of a message.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|(name, it)| name.len() + it.kind.len() + it.value.len()).sum()
    }

    /// Adds the checksum that the SDKs verify to an object, unless there are no attributes.
    pub(crate) fn add_md5(&self, field: &str, to: &mut Value) {
        let mut hash = Md5::new();
        let add = |hash: &mut Md5, bytes: &[u8]| {
            hash.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
            hash.update(bytes);
        };
        for (name, attribute) in &self.0 {
            add(&mut hash, name.as_bytes());
            add(&mut hash, attribute.kind.as_bytes());
            hash.update([if attribute.is_binary() { 2 } else { 1 }]);
            add(&mut hash, &attribute.value);
        }
        if !self.0.is_empty() {
            to[field] = hex(hash).into();
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let value = |it: &Attribute| {
            let field = if it.is_binary() { "BinaryValue" } else { "StringValue" };
            json!({ "DataType": it.kind, field: it.to_text() })
        };
        self.0.iter().map(|(name, attribute)| (name, value(attribute))).collect()
    }
}

pub(crate) fn md5(text: &str) -> String {
    hex(Md5::new_with_prefix(text))
}

fn hex(hash: Md5) -> String {
    format!("{:032x}", u128::from_be_bytes(hash.finalize().into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(attributes: Value) -> Result<Attributes, Failure> {
        Attributes::parse(serde_json::from_value(attributes).unwrap())
    }

    #[test]
    fn attributes_have_limited_numbers_and_names() {
        let text = json!({ "DataType": "String", "StringValue": "v" });
        let many = |count: usize| (0..count).map(|it| (it.to_string(), text.clone())).collect();
        assert!(parse(many(limits::ATTRIBUTES_MAX)).is_ok());
        assert!(parse(many(limits::ATTRIBUTES_MAX + 1)).is_err());
        let longest = "a".repeat(limits::ATTRIBUTE_NAME_BYTES_MAX);
        assert!(parse(json!({ &longest: text })).is_ok());
        for name in [&(longest + "a"), "", "a..b", ".a", "a b", "AWS.a"] {
            assert!(parse(json!({ name: text })).is_err(), "{name}");
        }
    }

    #[test]
    fn value_must_fit_its_type() {
        for (kind, value) in [("Number", "x"), ("Binary", "x"), ("Text", "x"), ("String", "")] {
            assert!(parse(json!({ "a": { "DataType": kind, "StringValue": value } })).is_err());
        }
    }

    #[test]
    fn foreign_headers_become_a_limited_number_of_valid_attributes() {
        let mut record = PlainRecord::default();
        for (name, value) in
            [("a", &b"\xff"[..]), ("sqs-type-a", b"Number"), ("b", b""), ("ttl", b"1")]
        {
            record.set_header(name, value);
        }
        let expected = json!({ "a": { "DataType": "Binary", "BinaryValue": "/w==" } });
        assert_eq!(Attributes::of(&record).to_json(), expected);
        (0..limits::SHOWN_ATTRIBUTES_MAX).for_each(|it| record.set_header(&it.to_string(), "v"));
        assert_eq!(Attributes::of(&record).0.len(), limits::SHOWN_ATTRIBUTES_MAX);
    }

    proptest! {
        #[test]
        fn attributes_survive_a_record_and_never_control_its_delivery(
            sent in proptest::collection::btree_map(
                "(sqs-(type-|attribute-)?)?(a|b|delay|ttl|message-id)",
                ("(String|Number|Binary)(\\.x)?", "[0-9]{4}"),
                0..10,
            ),
        ) {
            let value = |kind: &str, text: &str| {
                let field = if kind.starts_with("Binary") { "BinaryValue" } else { "StringValue" };
                json!({ "DataType": kind, field: text })
            };
            let sent: Value = sent.iter().map(|(name, it)| (name, value(&it.0, &it.1))).collect();
            let mut record = PlainRecord::default();
            parse(sent.clone()).unwrap().add_to(&mut record);
            prop_assert!(record.headers.iter().all(|(name, _)| !headers::is_reserved(name)));
            prop_assert_eq!(Attributes::of(&record).to_json(), sent);
        }
    }
}
