//! Shows the stored properties of a message as JSON.

use amq_protocol::types::{AMQPValue, FieldTable, ShortString};
use duramen_broker::PlainRecord;
use serde_json::{Value, json};

use crate::format::as_integer;
use crate::message::stored_properties;

/// Returns the properties that are set in the header `amqp-properties`.
pub(crate) fn properties(record: &PlainRecord) -> Option<String> {
    let all = stored_properties(record)?;
    let text = |it: &Option<ShortString>| json!(it.as_ref().map(ShortString::as_str));
    let named = [
        ("app_id", text(all.app_id())),
        ("cluster_id", text(all.cluster_id())),
        ("content_encoding", text(all.content_encoding())),
        ("content_type", text(all.content_type())),
        ("correlation_id", text(all.correlation_id())),
        ("delivery_mode", json!(all.delivery_mode())),
        ("expiration", text(all.expiration())),
        ("headers", all.headers().as_ref().map_or(Value::Null, of_table)),
        ("message_id", text(all.message_id())),
        ("priority", json!(all.priority())),
        ("reply_to", text(all.reply_to())),
        ("timestamp", json!(all.timestamp())),
        ("type", text(all.kind())),
        ("user_id", text(all.user_id())),
    ];
    Some(named.into_iter().filter(|it| !it.1.is_null()).collect::<Value>().to_string())
}

fn of_table(table: &FieldTable) -> Value {
    table.inner().iter().map(|(name, it)| (name.as_str(), of_value(it))).collect()
}

/// Unlike the management API, this also shows the types that JSON lacks.
fn of_value(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(it) => json!(it),
        AMQPValue::Float(it) => json!(it),
        AMQPValue::Double(it) => json!(it),
        AMQPValue::Timestamp(it) => json!(it),
        AMQPValue::DecimalValue(it) => {
            Value::from(f64::from(it.value.cast_signed()) / 10_f64.powi(i32::from(it.scale)))
        }
        AMQPValue::LongString(it) => of_bytes(it.as_bytes()),
        AMQPValue::ByteArray(it) => of_bytes(it.as_slice()),
        AMQPValue::FieldArray(all) => all.as_slice().iter().map(of_value).collect(),
        AMQPValue::FieldTable(all) => of_table(all),
        _ => json!(as_integer(value)),
    }
}

fn of_bytes(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned).into()
}
