//! Stores records.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use duramen_broker::{Operation, PlainRecord, ProducePayload, ProduceRequest, Resource};
use duramen_types::{MetadataIndex, PartitionId, TopicId};
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::route::{Nothing, Raw, Reply};
use super::{ApiError, Context};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RawQuery {
    key: Option<String>,
    /// By default, the key selects the partition.
    partition: Option<u32>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRecords {
    records: Vec<NewRecord>,
}

/// A record. One that was read whole can be sent again, and gets a new time.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
struct NewRecord {
    key: Option<String>,
    /// `base64`, or absent for text.
    key_encoding: Option<String>,
    value: Option<String>,
    value_encoding: Option<String>,
    /// Each has a name, a value, and optionally the value's encoding.
    #[serde(default)]
    headers: Vec<Vec<Option<String>>>,
    /// By default, the key selects the partition.
    partition: Option<u32>,
    /// A record that was cut is rejected.
    #[serde(default)]
    truncated: bool,
    // A new record does not take over these fields of one that was read.
    #[serde(rename = "topic")]
    #[schemars(skip)]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    #[schemars(skip)]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "timestamp")]
    #[schemars(skip)]
    _timestamp: Option<IgnoredAny>,
    #[serde(rename = "value_bytes")]
    #[schemars(skip)]
    _value_bytes: Option<IgnoredAny>,
    #[serde(rename = "decoded_key")]
    #[schemars(skip)]
    _decoded_key: Option<IgnoredAny>,
    #[serde(rename = "amqp_properties")]
    #[schemars(skip)]
    _amqp_properties: Option<IgnoredAny>,
    #[serde(rename = "decoded")]
    #[schemars(skip)]
    _decoded: Option<IgnoredAny>,
}

/// The places of the records, in the order of the request.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Stored {
    records: Vec<StoredRecord>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct StoredRecord {
    topic: String,
    partition: u32,
    offset: u64,
}

pub(super) fn authorize(context: &Context) -> Reply<()> {
    let topic: String = context.path("topic")?;
    Ok(context.session.authorize(Operation::Write, Resource::Topic(&topic))?)
}

pub(super) async fn raw(context: Context, query: RawQuery, Raw(value): Raw) -> Reply<Stored> {
    let record =
        PlainRecord { key: query.key.map(Bytes::from), value: Some(value), ..Default::default() };
    store(&context, vec![(query.partition, record)]).await
}

pub(super) async fn json(context: Context, _: Nothing, body: NewRecords) -> Reply<Stored> {
    let records =
        body.records.into_iter().map(|record| Ok((record.partition, record.into_plain()?)));
    store(&context, records.collect::<Reply<_>>()?).await
}

impl NewRecord {
    fn into_plain(self) -> Reply<PlainRecord> {
        if self.truncated {
            return Err(ApiError::invalid("a record was cut").with_hint("read it with full=true"));
        }
        let header = |parts: Vec<Option<String>>| {
            let mut parts = parts.into_iter();
            match (parts.next().flatten(), parts.next(), parts.next().flatten(), parts.next()) {
                (Some(name), Some(value), encoding, None) => Ok((name, decode(value, encoding)?)),
                _ => Err(ApiError::invalid("a header must be a list of a name and a value")),
            }
        };
        Ok(PlainRecord {
            key: decode(self.key, self.key_encoding)?,
            value: decode(self.value, self.value_encoding)?,
            headers: self.headers.into_iter().map(header).collect::<Reply<_>>()?,
            ..PlainRecord::default()
        })
    }
}

fn decode(text: Option<String>, encoding: Option<String>) -> Reply<Option<Bytes>> {
    let decode = |text: String| match encoding.as_deref() {
        None => Ok(text.into()),
        Some("base64") => BASE64
            .decode(text)
            .map(Bytes::from)
            .map_err(|error| ApiError::invalid(format_args!("invalid base64: {error}"))),
        Some(_) => Err(ApiError::invalid("the only encoding is base64")),
    };
    text.map(decode).transpose()
}

async fn store(context: &Context, records: Vec<(Option<u32>, PlainRecord)>) -> Reply<Stored> {
    let (broker, session, topic): (_, _, String) =
        (&context.broker, &context.session, context.path("topic")?);
    let mut parts = BTreeMap::<_, (Vec<usize>, Vec<PlainRecord>)>::new();
    for (index, (partition, record)) in records.into_iter().enumerate() {
        let part = parts.entry(partition).or_default();
        part.0.push(index);
        part.1.push(record);
    }
    if let Some((highest @ Some(_), _)) = parts.last_key_value() {
        context.select(&*context.topic(&topic)?, *highest)?;
    }
    // The request is admitted as a whole, before any part is stored. The query may have the key.
    let bytes = context.body.len() + context.query.len();
    session.writes().admit(bytes.max(1)).await?;
    let session = &session.self_metered();
    let mut places = BTreeMap::new();
    for (partition, (indexes, records)) in parts {
        let Some(partition) = partition else {
            let published = broker.log().publish(session, &topic, records).await?.into_iter();
            places.extend(
                indexes.into_iter().zip(published.map(|it| (it.partition.get(), it.offset.get()))),
            );
            continue;
        };
        let request = ProduceRequest {
            topic: topic.clone(),
            topic_id: TopicId::NIL,
            partition: PartitionId::new(partition),
            payload: ProducePayload::Records { records, producer: None },
            transaction: None,
            timeout: Duration::ZERO,
            refused_for: Duration::ZERO,
            metadata_index: MetadataIndex::ZERO,
        };
        let first = broker.log().produce_anywhere(session, request).await?.base_offset.get();
        places.extend(indexes.into_iter().zip((first..).map(|offset| (partition, offset))));
    }
    let stored = |(partition, offset)| StoredRecord { topic: topic.clone(), partition, offset };
    Ok(Stored { records: places.into_values().map(stored).collect() })
}
