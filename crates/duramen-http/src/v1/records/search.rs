//! Selects records by their key, their time and a filter.

use std::borrow::Cow;
use std::cell::{Cell, LazyCell};

use bytes::Bytes;
use duramen_broker::{BrokerError, PlainRecord};
use duramen_queue::Filter;
use duramen_schema::{Form, JsonSize};
use duramen_types::Timestamp;
use serde_json::Value;

use super::format::{Known, Part};
use crate::limits;

#[derive(Debug)]
pub(in crate::v1) struct Search {
    key: Option<Bytes>,
    filter: Filter,
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
    /// With [`Form::Readable`], keys and Protobuf are decoded too.
    form: Form,
}

impl Search {
    pub(in crate::v1) fn new(
        key: Option<String>,
        filter: Option<&str>,
        form: Form,
    ) -> Result<Self, BrokerError> {
        Ok(Self {
            key: key.map(Bytes::from),
            filter: Filter::parse_search(filter.unwrap_or_default(), form == Form::Readable)?,
            since: None,
            until: None,
            form,
        })
    }

    /// Whether most records may fail to match.
    pub(super) fn is_selective(&self) -> bool {
        self.key.is_some() || self.until.is_some() || self.filter != Filter::default()
    }

    /// A filter sees a value that has a schema in its decoded form. Returns `None` if the filter
    /// needs a value whose schema is unavailable.
    pub(in crate::v1) fn matches(&self, record: &PlainRecord, known: &Known) -> Option<bool> {
        if self.since > Some(record.timestamp)
            || self.until.is_some_and(|it| record.timestamp >= it)
        {
            return Some(false);
        }
        let record = &*self.with_decoded_key(record, known)?;
        if self.key.is_some() && self.key != record.key {
            return Some(false);
        }
        let is_undecided = Cell::new(false);
        let value = LazyCell::new(|| {
            let value = record.value.clone()?;
            is_undecided.set(known.has_failed(&value, Part::Value));
            Some(known.decode(&value, self.form).map_or(value, Bytes::from))
        });
        let tree = LazyCell::new(|| {
            let text = value.as_ref().filter(|it| {
                it.len() <= limits::FILTERED_BYTES_MAX
                    && JsonSize::of(it).tree_bytes() <= limits::FILTERED_TREE_BYTES_MAX
            })?;
            serde_json::from_slice::<Value>(text).ok()
        });
        let is_match = self.filter.matches_with(record, &|path| match path {
            "" => value.clone(),
            path => field(value.as_ref()?, tree.as_ref()?, path),
        });
        (!is_undecided.get()).then_some(is_match)
    }

    /// A decoded string loses its quotes.
    fn with_decoded_key<'a>(
        &self,
        record: &'a PlainRecord,
        known: &Known,
    ) -> Option<Cow<'a, PlainRecord>> {
        let mut seen = Cow::Borrowed(record);
        if let Some(key) = &record.key
            && self.form == Form::Readable
            && self.is_selective()
        {
            if known.has_failed(key, Part::Key) {
                return None;
            }
            if let Some(text) = known.decode(key, self.form) {
                seen.to_mut().key = Some(serde_json::from_str(&text).unwrap_or(text).into());
            }
        }
        Some(seen)
    }
}

/// Returns a string without its quotes, and any other value as JSON.
fn field(text: &[u8], tree: &Value, path: &str) -> Option<Bytes> {
    let found = path.split('.').try_fold(tree, |value, name| match value {
        Value::Array(items) => items.get(name.parse::<usize>().ok()?),
        value => value.get(name),
    })?;
    if found.as_f64().is_some_and(|it| it.abs() > 9e18)
        && let Some(digits) = spelling(text, path).filter(|it| !it.contains(['.', 'e', 'E']))
    {
        // The tree has rounded an integer beyond 64 bits.
        return Some(digits.to_owned().into());
    }
    Some(found.as_str().map_or_else(|| found.to_string(), str::to_owned).into())
}

/// Returns a field as it is written.
fn spelling<'a>(text: &'a [u8], path: &str) -> Option<&'a str> {
    path.split('.').try_fold(str::from_utf8(text).ok()?, duramen_report::spelling::child)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(filter: &str, value: &str) -> bool {
        let record = PlainRecord { value: Some(value.to_owned().into()), ..PlainRecord::default() };
        Search::new(None, Some(filter), Form::Readable)
            .unwrap()
            .matches(&record, &Known::default())
            .unwrap()
    }

    #[test]
    fn filters_examine_values_and_their_fields() {
        let value = r#"{"id": 9007199254740993, "items": [{"sku": "ab-1"}], "note": null}"#;
        let cases = [
            ("value.id == 9007199254740993", true),
            ("value.id == 9007199254740992", false),
            ("value.items.0.sku contains b- && value.note == null", true),
            ("value.items.1 exists || key contains a", false),
            ("value contains '\"sku\": ' && !(value starts_with x)", true),
        ];
        for (filter, expected) in cases {
            assert_eq!(matches(filter, value), expected, "{filter}");
        }
        assert!(Filter::parse("value exists").is_err() && Filter::parse("key contains a").is_err());
    }

    #[test]
    fn fields_of_a_large_value_are_not_examined() {
        let padded = |bytes: usize| r#"{"a":1}"#.to_owned() + &" ".repeat(bytes - 7);
        assert!(matches("value.a == 1", &padded(limits::FILTERED_BYTES_MAX)));
        assert!(matches(
            "value contains a && !(value.a exists)",
            &padded(limits::FILTERED_BYTES_MAX + 1)
        ));
    }

    #[test]
    fn fields_of_a_value_with_a_large_tree_are_not_examined() {
        let list = |item: &str, count| format!("[{}]", vec![item; count].join(","));
        assert!(matches("value.0 exists", &list("0", 500_000)));
        assert!(!matches("value.0 exists", &list("[[[[[[[[0]]]]]]]]", 50_000)));
    }

    #[test]
    fn search_has_plain_words_and_comparisons() {
        let value = r#"{"mag":2,"place":"Alaska, Öresund","zip":"007","day":"2026-03-01","id":9007199254740993}"#;
        let matching = [
            "alaska",
            "öresund 'ALASKA'",
            "value.mag == 2.0",
            "value.mag < 10 && value.mag >= 2",
            "value.day > 2026-02-28",
            "value.id > 9007199254740992",
        ];
        let others = [
            "alaska keyboard",
            "value.mag != 2.0",
            "value.mag == '2.0'",
            "value.zip == 7",
            "value.place > 1",
            "value.mag <= -2.5",
            "value.id == 9007199254740992.0",
        ];
        assert_eq!(matching.map(|it| matches(it, value)), [true; 6]);
        assert_eq!(others.map(|it| matches(it, value)), [false; 7]);
        assert!(
            ["mag == 2", "value.mag = 2", "place contains x", "value.mag is 2"]
                .iter()
                .all(|it| Filter::parse_search(it, true).is_err())
        );
        assert!(Filter::parse("key > 1").is_err() && Filter::parse("alaska").is_err());
    }

    #[test]
    fn long_ids_and_times_are_compared_exactly() {
        let value = r#"{"ids": [98765432109876543211], "at": "2026-01-02T00:00:00Z"}"#;
        assert!(matches(
            "value.ids.0 == 98765432109876543211 && value.ids.0 > 98765432109876543210",
            value
        ));
        assert!(matches("value.at < '2026-01-02 12:00'", value));
    }

    #[test]
    fn icontains_ignores_case_and_is_only_for_searches() {
        let value = r#"{"place": "Öresund", "note": "Alaska"}"#;
        assert!(matches("value.place icontains öRES", value));
        assert!(matches("value icontains ΚΟΣ", "κοσμος"));
        assert!(!matches("value.place contains öres", value));
        assert!(!matches("value.place icontains alaska", value));
        assert!(Filter::parse_search("place icontains a", true).is_err());
        assert!(Filter::parse("key icontains a").is_err());
    }
}
