//! The bindings of an exchange, and which messages they match.
//!
//! A binding is a label of its exchange. The value has four percent-encoded fields, separated by
//! spaces: the destination's `label.amqp.id`, its name as a Duramen queue, the routing key, and the
//! encoded table of arguments.

use std::borrow::Cow;

use amq_protocol::types::{AMQPValue, FieldTable};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, decode_table, encode_table};
use crate::labels::BINDING;
use crate::message::Message;

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The type of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeType {
    Direct,
    Fanout,
    Topic,
    Headers,
}

impl ExchangeType {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "direct" => Self::Direct,
            "fanout" => Self::Fanout,
            "topic" => Self::Topic,
            "headers" => Self::Headers,
            _ => return None,
        })
    }

    /// Returns the type of an exchange that exists without a declaration.
    pub(crate) fn of_predefined(exchange: &str) -> Option<Self> {
        match exchange.strip_prefix("amq.")? {
            "match" => Some(Self::Headers),
            name => Self::parse(name),
        }
    }
}

/// The fields of a binding, still percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Binding<'a> {
    destination_id: &'a str,
    destination: &'a str,
    key: &'a str,
    arguments: &'a str,
}

impl<'a> Binding<'a> {
    /// Returns the key and the value of a binding's label.
    pub(crate) fn label(
        (destination_id, destination): (&str, &str),
        key: &str,
        arguments: &FieldTable,
    ) -> Result<(String, String), Failure> {
        if match_mode(arguments).is_none() {
            let reason = "x-match must be all, any, all-with-x or any-with-x";
            return Err(Code::PreconditionFailed.because(reason));
        }
        let table =
            if arguments.inner().is_empty() { Vec::new() } else { encode_table(arguments)? };
        let fields = [destination_id.as_bytes(), destination.as_bytes(), key.as_bytes(), &table];
        let value = fields.map(|field| percent_encode(field, ESCAPED).to_string()).join(" ");
        Ok((format!("{BINDING}{:016x}", xxh3_64(value.as_bytes())), value))
    }

    pub(crate) fn parse(value: &'a str) -> Option<Self> {
        let mut fields = value.split(' ');
        let mut next = || fields.next();
        Some(Self {
            destination_id: next()?,
            destination: next()?,
            key: next()?,
            arguments: next()?,
        })
    }

    /// Returns the id and the name of the destination.
    pub(crate) fn destination(&self) -> (Cow<'a, str>, Cow<'a, str>) {
        (text(self.destination_id), text(self.destination))
    }

    /// Returns an upper bound of the work of [`Self::matches`], in the unit of a meter.
    pub(crate) fn work(&self, kind: ExchangeType, keys: &[&str]) -> usize {
        let bytes = self.destination.len() + self.key.len() + self.arguments.len();
        let compared = |key: &&str| {
            // After a `#`, which may be escaped, the pattern is tried at each word of the key.
            let words = || key.bytes().filter(|byte| *byte == b'.').count();
            let attempts = if self.key.contains(['#', '%']) { 1 + words() } else { 1 };
            1 + (key.len() + attempts * self.key.len()) / 16
        };
        2 + bytes / 32
            + match kind {
                ExchangeType::Fanout | ExchangeType::Direct => keys.len(),
                ExchangeType::Topic => keys.iter().map(compared).sum(),
                ExchangeType::Headers => self.arguments.len(),
            }
    }

    pub(crate) fn matches(&self, kind: ExchangeType, keys: &[&str], message: &Message) -> bool {
        let own = text(self.key);
        match kind {
            ExchangeType::Fanout => true,
            ExchangeType::Direct => keys.contains(&&*own),
            ExchangeType::Topic => keys.iter().any(|key| matches_topic(&own, key)),
            ExchangeType::Headers if self.arguments.is_empty() => true,
            ExchangeType::Headers => {
                let table = decode_table(&Cow::from(percent_decode_str(self.arguments)));
                table.is_some_and(|table| matches_headers(&table, message))
            }
        }
    }
}

fn text(field: &str) -> Cow<'_, str> {
    percent_decode_str(field).decode_utf8_lossy()
}

/// Compares the words of a key with a pattern: `*` is one word, and `#` any number of words.
fn matches_topic(pattern: &str, key: &str) -> bool {
    fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
        text.split('.').skip(usize::from(text.is_empty()))
    }
    let (mut pattern, mut key) = (words(pattern), words(key));
    // The positions after the last `#`. Returning to an earlier one cannot find more.
    let mut resume = None;
    loop {
        let expected = pattern.next();
        if expected == Some("#") {
            resume = Some((pattern.clone(), key.clone()));
            continue;
        }
        match (expected, key.next()) {
            (None, None) => return true,
            (Some(expected), Some(word)) if expected == "*" || expected == word => continue,
            _ => {}
        }
        let Some((after, skipped)) = &mut resume else { return false };
        if skipped.next().is_none() {
            return false;
        }
        (pattern, key) = (after.clone(), skipped.clone());
    }
}

/// Returns whether all headers must match, and whether those with the prefix `x-` count.
fn match_mode(arguments: &FieldTable) -> Option<(bool, bool)> {
    match arguments.inner().get("x-match").map_or(Some("all"), as_text)? {
        "all" => Some((true, false)),
        "any" => Some((false, false)),
        "all-with-x" => Some((true, true)),
        "any-with-x" => Some((false, true)),
        _ => None,
    }
}

fn matches_headers(arguments: &FieldTable, message: &Message) -> bool {
    let Some((needs_all, with_x)) = match_mode(arguments) else { return false };
    let tests = arguments.inner().iter().map(|(name, value)| (name.as_str(), value));
    let tests = tests.filter(|(name, _)| *name != "x-match" && (with_x || !name.starts_with("x-")));
    let mut results = tests.map(|(name, expected)| {
        message.header(name).is_some_and(|found| match as_integer(expected) {
            Some(number) => as_integer(found) == Some(number),
            None => *expected == AMQPValue::Void || expected == found,
        })
    });
    if needs_all { results.all(|it| it) } else { results.any(|it| it) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::{table, text_value};

    #[test]
    fn label_has_a_fixed_format() {
        let (key, value) = Binding::label(("7f", "my queue"), "a.%", &table([])).unwrap();
        assert_eq!(
            (key.as_str(), value.as_str()),
            ("label.amqp.to.a0f43a2ad1c20705", "7f my%20queue a.%25 ")
        );
        let binding = Binding::parse(&value).unwrap();
        assert_eq!(binding.destination(), ("7f".into(), "my queue".into()));
        assert!(binding.matches(ExchangeType::Direct, &["b", "a.%"], &Message::default()));
    }

    #[test]
    fn headers_match_all_or_any_of_the_arguments() {
        let mut message = Message::default();
        message.set_header("size", AMQPValue::LongLongInt(3));
        message.set_header("x-tag", text_value("a"));
        let matches = |mode, name, value| {
            let size = ("size", AMQPValue::ShortShortInt(3));
            let arguments = table([("x-match", text_value(mode)), size, (name, value)]);
            let (_, label) = Binding::label(("", "q"), "", &arguments).unwrap();
            Binding::parse(&label).unwrap().matches(ExchangeType::Headers, &[], &message)
        };
        assert!(!matches("all", "color", text_value("red")));
        assert!(matches("any", "color", text_value("red")));
        assert!(matches("all", "x-tag", text_value("b")));
        assert!(!matches("all-with-x", "x-tag", text_value("b")));
        assert!(matches("all-with-x", "x-tag", AMQPValue::Void));
        assert!(!matches("any", "size", text_value("3")));
    }

    #[test]
    fn work_grows_with_arguments_and_with_patterns_that_backtrack() {
        let work = |kind, pattern: &str, padding: usize, key: &str| {
            let arguments = table([("padding", text_value(&"x".repeat(padding)))]);
            let (_, label) = Binding::label(("7f", "jobs"), pattern, &arguments).unwrap();
            Binding::parse(&label).unwrap().work(kind, &[key])
        };
        assert!(work(ExchangeType::Topic, "orders.#", 0, "orders.eu.paid") < 10);
        assert!(work(ExchangeType::Headers, "", 16_000, "") > 16_000);
        let (pattern, key) = (format!("#{}.b", ".a".repeat(64)), ["a"; 128].join("."));
        assert!(work(ExchangeType::Topic, &pattern, 0, &key) > 1_000);
    }

    fn by_definition(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            (["#", rest @ ..], _) => (0..=key.len()).any(|skip| by_definition(rest, &key[skip..])),
            ([expected, rest @ ..], [word, more @ ..]) => {
                (*expected == "*" || expected == word) && by_definition(rest, more)
            }
            _ => pattern.is_empty() && key.is_empty(),
        }
    }

    proptest! {
        #[test]
        fn topic_patterns_match_as_defined(
            pattern in prop::collection::vec(prop::sample::select(&["a", "b", "*", "#"][..]), 0..6),
            key in prop::collection::vec(prop::sample::select(&["a", "b"][..]), 0..6),
        ) {
            let found = matches_topic(&pattern.join("."), &key.join("."));
            prop_assert_eq!(found, by_definition(&pattern, &key));
        }
    }
}
