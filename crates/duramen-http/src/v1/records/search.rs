//! Selects records by their key, their time and a filter.

use std::cell::{Cell, LazyCell};

use bytes::Bytes;
use duramen_broker::{BrokerError, PlainRecord};
use duramen_queue::Filter;
use duramen_schema::JsonSize;
use duramen_types::Timestamp;
use serde_json::Value;

use super::format::Known;
use crate::limits;

#[derive(Debug)]
pub(super) struct Search {
    key: Option<Bytes>,
    filter: Filter,
    since: Option<Timestamp>,
}

impl Search {
    pub(super) fn new(
        key: Option<String>,
        filter: Option<&str>,
        since: Option<Timestamp>,
    ) -> Result<Self, BrokerError> {
        Ok(Self {
            key: key.map(Bytes::from),
            filter: Filter::parse_search(filter.unwrap_or_default())?,
            since,
        })
    }

    /// Whether most records may fail to match.
    pub(super) fn is_selective(&self) -> bool {
        self.key.is_some() || self.filter != Filter::default()
    }

    /// A filter sees a value that has a schema in its decoded form. Returns `None` if the filter
    /// needs a value whose schema is unavailable.
    pub(super) fn matches(&self, record: &PlainRecord, known: &Known) -> Option<bool> {
        if self.since > Some(record.timestamp) || self.key.is_some() && self.key != record.key {
            return Some(false);
        }
        let is_undecided = Cell::new(false);
        let value = LazyCell::new(|| {
            is_undecided.set(known.has_failed(record));
            let value = record.value.clone()?;
            Some(known.decode(&value).map_or(value, |decoded| decoded.text.into()))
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
            path => field(tree.as_ref()?, path),
        });
        (!is_undecided.get()).then_some(is_match)
    }
}

/// Returns a string without its quotes, and any other value as JSON.
fn field(tree: &Value, path: &str) -> Option<Bytes> {
    let found = path.split('.').try_fold(tree, |value, name| match value {
        Value::Array(items) => items.get(name.parse::<usize>().ok()?),
        value => value.get(name),
    })?;
    Some(found.as_str().map_or_else(|| found.to_string(), str::to_owned).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(filter: &str, value: &str) -> bool {
        let record = PlainRecord { value: Some(value.to_owned().into()), ..PlainRecord::default() };
        Search::new(None, Some(filter), None).unwrap().matches(&record, &Known::default()).unwrap()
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
}
