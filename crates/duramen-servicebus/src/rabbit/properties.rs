//! Shows a receiver with an address of RabbitMQ what a message has in AMQP 0-9-1.

use duramen_queue::Delivery;
use fe2o3_amqp_types::messaging::Priority;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_amqp::Value;
use serde_json::Value as Json;

use crate::format::{as_integer, as_text};
use crate::message::Message;
use crate::node::Node;

/// The headers of a record that a receiver gets as annotations.
const ROUTE: [(&str, &str); 2] =
    [("amqp-exchange", "x-exchange"), ("amqp-routing-key", "x-routing-key")];

/// The bytes that a part of an address cannot have.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Adds to a message what its sender has not set in AMQP 1.0. `queue` is the local name.
pub(crate) fn add(message: &mut Message, node: &Node, queue: &str, delivery: &Delivery) {
    message.header.first_acquirer = delivery.id.number == 1;
    let listener = node.broker.peers().amqp_listener();
    let text = listener.and_then(|it| it.properties(&delivery.record)).unwrap_or_default();
    message.memory_bytes += text.len();
    let stored: Json = serde_json::from_str(&text).unwrap_or_default();
    add_properties(message, &stored);
    for (name, value) in stored["headers"].as_object().into_iter().flatten() {
        let is_scalar = !value.is_array() && !value.is_object();
        if name == "x-death" {
            message.annotate("x-opt-deaths", to_value(value));
        } else if (is_scalar || name.starts_with("x-")) && !message.application.contains_key(name) {
            message.application.insert(name.clone(), to_value(value));
        }
    }
    for ((header, annotation), default) in ROUTE.into_iter().zip(["", queue]) {
        let value = message.application.shift_remove(header);
        message.annotate(annotation, value.unwrap_or_else(|| default.into()));
    }
    move_annotations(message);
}

fn add_properties(message: &mut Message, stored: &Json) {
    let own = &mut message.properties;
    if let (None, Some(queue)) = (&own.reply_to, stored["reply_to"].as_str()) {
        own.reply_to = Some(format!("/queues/{}", utf8_percent_encode(queue, ENCODED)));
    }
    if let (None, Some(encoding)) = (&own.content_encoding, stored["content_encoding"].as_str()) {
        own.content_encoding = Some(encoding.into());
    }
    if let Some(millis) = stored["timestamp"].as_i64().and_then(|it| it.checked_mul(1_000)) {
        // The sender's own time has milliseconds.
        if own.creation_time.as_ref().is_none_or(|it| it.milliseconds() / 1_000 * 1_000 != millis) {
            own.creation_time = Some(millis.into());
        }
    }
    if let Some(priority) = stored["priority"].as_u64().and_then(|it| u8::try_from(it).ok()) {
        message.header.priority = Priority(priority);
    }
    for (name, annotation) in [("type", "x-basic-type"), ("app_id", "x-basic-app-id")] {
        if let Some(text) = stored[name].as_str() {
            message.annotate(annotation, text);
        }
    }
}

/// A header that starts with `x-` is also an annotation, and only that if it was sent as one, or is a list.
fn move_annotations(message: &mut Message) {
    for (name, value) in std::mem::take(&mut message.application) {
        if !name.starts_with("x-") {
            message.application.insert(name, value);
            continue;
        }
        let is_property = match message.annotations.get(&Value::Symbol(name.as_str().into())) {
            Some(sent) => !is_same(sent, &value),
            None => {
                message.annotate(&name, value.clone());
                !matches!(value, Value::List(_) | Value::Map(_))
            }
        };
        if is_property {
            message.application.insert(name, value);
        }
    }
}

/// A header does not keep the width of a number, or whether a text was a symbol.
fn is_same(annotation: &Value, header: &Value) -> bool {
    let is_same_number = as_integer(header).is_some_and(|it| as_integer(annotation) == Some(it));
    let is_same_text = as_text(header).is_some_and(|it| as_text(annotation) == Some(it));
    annotation == header || is_same_number || is_same_text
}

fn to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::Long(whole),
            None => number.as_f64().unwrap_or_default().into(),
        },
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => Value::List(items.iter().map(to_value).collect()),
        Json::Object(fields) => {
            let field =
                |(name, it): (&String, _)| (Value::Symbol(name.as_str().into()), to_value(it));
            Value::Map(fields.iter().map(field).collect())
        }
    }
}
