//! The arguments of bindings, and the messages that they match in a headers exchange.

use amq_protocol::types::{AMQPValue, FieldTable};

use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, decode_table, encode_table};
use crate::message::Message;

/// Returns the stored form of a binding's arguments.
pub(crate) fn encode_arguments(arguments: &FieldTable) -> Result<Vec<u8>, Failure> {
    if match_mode(arguments).is_none() {
        let reason = "x-match must be all, any, all-with-x or any-with-x";
        return Err(Code::PreconditionFailed.because(reason));
    }
    if arguments.inner().is_empty() { Ok(Vec::new()) } else { encode_table(arguments) }
}

pub(crate) fn matches(arguments: &[u8], message: &Message) -> bool {
    arguments.is_empty()
        || decode_table(arguments).is_some_and(|table| matches_headers(&table, message))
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
    use super::*;
    use crate::format::{table, text_value};

    #[test]
    fn headers_match_all_or_any_of_the_arguments() {
        let mut message = Message::default();
        message.set_header("size", AMQPValue::LongLongInt(3));
        message.set_header("x-tag", text_value("a"));
        let matches = |mode, name, value| {
            let size = ("size", AMQPValue::ShortShortInt(3));
            let arguments = table([("x-match", text_value(mode)), size, (name, value)]);
            matches(&encode_arguments(&arguments).unwrap(), &message)
        };
        assert!(!matches("all", "color", text_value("red")));
        assert!(matches("any", "color", text_value("red")));
        assert!(matches("all", "x-tag", text_value("b")));
        assert!(!matches("all-with-x", "x-tag", text_value("b")));
        assert!(matches("all-with-x", "x-tag", AMQPValue::Void));
        assert!(!matches("any", "size", text_value("3")));
    }
}
