//! The JSON objects of RabbitMQ's management API.

use amq_protocol::protocol::{exchange, queue};
use amq_protocol::types::{AMQPValue, FieldTable, ShortString};
use duramen_topology::{Binding, Declaration, Destination, names};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Code, Failure};
use crate::exchanges::{hash_argument, type_name};
use crate::format::{as_integer, as_text, decode_table, exact_short, text_value};
use crate::labels::{
    self, AUTO_DELETE, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, DURABLE, Declared,
    HAS_DEFAULT_LIMIT, QUEUE_TYPE, QueueType,
};

/// A virtual host, queue, exchange or binding in a request. Each uses some of the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Object {
    pub(super) vhost: Option<String>,
    pub(super) name: String,
    #[serde(rename = "type")]
    kind: String,
    durable: Option<bool>,
    auto_delete: bool,
    internal: bool,
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: String,
    pub(super) routing_key: String,
    arguments: Value,
    default_queue_type: Option<String>,
    metadata: Value,
}

pub(super) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    serde_json::from_slice(json)
        .map_err(|error| Code::PreconditionFailed.because(format!("invalid JSON: {error}")))
}

pub(super) fn name(text: &str) -> Result<ShortString, Failure> {
    exact_short(text)
        .ok_or_else(|| Code::PreconditionFailed.because("a name or key may have 255 bytes"))
}

impl Object {
    pub(super) fn named(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    /// Returns the type that a virtual host gives to its new queues, if the request names one.
    pub(super) fn default_queue_type(&self) -> Result<Option<QueueType>, Failure> {
        let exported = self.metadata["default_queue_type"].as_str();
        match self.default_queue_type.as_deref().or(exported) {
            None | Some("undefined") => Ok(None),
            Some("classic") => Ok(Some(QueueType::Classic)),
            Some("quorum") => Ok(Some(QueueType::Quorum)),
            Some(_) => {
                let host = &self.name;
                let rule = format!("the default_queue_type of '{host}' must be classic or quorum");
                Err(Code::PreconditionFailed.because(rule))
            }
        }
    }

    pub(super) fn arguments(&self) -> Result<FieldTable, Failure> {
        match &self.arguments {
            Value::Object(all) => to_table(all),
            Value::Null => Ok(FieldTable::default()),
            // Erlang does not tell an empty table from an empty list.
            Value::Array(all) if all.is_empty() => Ok(FieldTable::default()),
            _ => Err(Code::PreconditionFailed.because("the arguments must be an object")),
        }
    }

    /// Whether an exported queue is a classic one without saying so in its arguments.
    pub(super) fn is_implicitly_classic(&self) -> bool {
        self.kind == "classic" && self.arguments.get("x-queue-type").is_none()
    }

    pub(super) fn to_queue(&self) -> Result<queue::Declare, Failure> {
        if self.name.is_empty() {
            return Err(Code::PreconditionFailed.because("a queue needs a name"));
        }
        Ok(queue::Declare {
            queue: name(&self.name)?,
            durable: self.durable.unwrap_or(true),
            auto_delete: self.auto_delete,
            arguments: self.arguments()?,
            ..Default::default()
        })
    }

    pub(super) fn to_exchange(&self) -> Result<exchange::Declare, Failure> {
        Ok(exchange::Declare {
            exchange: name(&self.name)?,
            kind: name(&self.kind)?,
            durable: self.durable.unwrap_or(true),
            auto_delete: self.auto_delete,
            internal: self.internal,
            arguments: self.arguments()?,
            ..Default::default()
        })
    }
}

pub(super) fn destination(kind: &str, name: &str) -> Result<Destination, Failure> {
    match kind {
        "q" | "queue" => Ok(Destination::Queue(name.to_owned())),
        "e" | "exchange" => Ok(Destination::Exchange(name.to_owned())),
        _ => Err(Code::PreconditionFailed.because("a binding leads to a queue or an exchange")),
    }
}

fn to_table(all: &Map<String, Value>) -> Result<FieldTable, Failure> {
    let mut table = FieldTable::default();
    for (key, value) in all {
        table.insert(name(key)?, to_value(value)?);
    }
    Ok(table)
}

pub(crate) fn to_value(value: &Value) -> Result<AMQPValue, Failure> {
    Ok(match value {
        Value::Null => AMQPValue::Void,
        Value::Bool(it) => AMQPValue::Boolean(*it),
        Value::Number(it) => it
            .as_i64()
            .map_or(AMQPValue::Double(it.as_f64().unwrap_or(0.0)), AMQPValue::LongLongInt),
        Value::String(it) => text_value(it),
        Value::Array(all) => {
            AMQPValue::FieldArray(all.iter().map(to_value).collect::<Result<Vec<_>, _>>()?.into())
        }
        Value::Object(all) => AMQPValue::FieldTable(to_table(all)?),
    })
}

fn of_value(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(it) => json!(it),
        AMQPValue::Float(it) => json!(it),
        AMQPValue::Double(it) => json!(it),
        AMQPValue::FieldArray(all) => all.as_slice().iter().map(of_value).collect(),
        AMQPValue::FieldTable(all) => {
            all.inner().iter().map(|(key, it)| (key.as_str(), of_value(it))).collect()
        }
        _ => as_integer(value).map_or_else(|| json!(as_text(value)), Value::from),
    }
}

pub(super) fn of_queue(queue: &Declared) -> Value {
    let arguments = queue.labels("label.amqp.x-").map(|(key, _)| key);
    let declared = arguments.filter_map(|key| Some((key, queue.declared(key)?)));
    let arguments = declared.map(|(key, text)| {
        let parsed =
            text.parse::<u64>().map(Value::from).or_else(|_| text.parse::<bool>().map(Value::from));
        let value = parsed.ok().filter(|_| ![DEAD_EXCHANGE, DEAD_ROUTING_KEY].contains(&key));
        (key.trim_start_matches(labels::PREFIX), value.unwrap_or_else(|| text.into()))
    });
    json!({
        "name": queue.local_name(),
        "vhost": names::host(queue.name()),
        "type": queue.label(QUEUE_TYPE).unwrap_or("classic"),
        "durable": is_durable(queue),
        "auto_delete": queue.is_set(AUTO_DELETE),
        "arguments": arguments.collect::<Value>(),
    })
}

/// Like [`of_queue`], but an import of it creates a queue with the same delivery limit.
pub(super) fn of_exported_queue(queue: &Declared) -> Value {
    let mut value = of_queue(queue);
    let has_limit = queue.is_set(HAS_DEFAULT_LIMIT) || queue.declared(DELIVERY_LIMIT).is_some();
    if queue.kind() == QueueType::Quorum && !has_limit {
        value["arguments"]["x-delivery-limit"] = (-1).into();
    }
    value
}

fn is_durable(queue: &Declared) -> bool {
    queue.is_set(DURABLE) || !queue.is_from_amqp()
}

pub(super) fn of_exchange(it: &Declaration) -> Value {
    let alternate = it.alternate.as_deref().map(|name| ("alternate-exchange", names::local(name)));
    let arguments =
        alternate.into_iter().chain(it.is_delaying.then_some(("x-delayed-type", it.kind.name())));
    let arguments = arguments.chain(hash_argument(it));
    json!({
        "name": names::local(&it.name),
        "vhost": names::host(&it.name),
        "type": type_name(it),
        "durable": it.is_durable,
        "auto_delete": it.is_auto_delete,
        "internal": it.is_internal,
        "arguments": arguments.collect::<Value>(),
    })
}

pub(super) fn of_binding(it: &Binding) -> Value {
    let is_queue = matches!(it.destination, Destination::Queue(_));
    let arguments = decode_table(&it.arguments).unwrap_or_default();
    json!({
        "source": names::local(&it.source),
        "vhost": names::host(&it.source),
        "destination": names::local(it.destination.name()),
        "destination_type": if is_queue { "queue" } else { "exchange" },
        "routing_key": it.key,
        "arguments": of_value(&AMQPValue::FieldTable(arguments)),
        "properties_key": properties_key(it),
    })
}

/// Identifies a binding among those with the same ends.
pub(super) fn properties_key(it: &Binding) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
    let key = utf8_percent_encode(&it.key, ESCAPED);
    match (it.key.is_empty(), it.arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key.to_string(),
        (_, false) => format!("{key}~{:x}", xxh3_64(&it.arguments)),
    }
}

/// Writes a list, one item at a time.
pub(super) fn list(items: impl Iterator<Item = Value>) -> String {
    let mut text = String::from("[");
    for item in items {
        text.extend([if text.len() > 1 { "," } else { "" }, &item.to_string()]);
    }
    text + "]"
}
