//! Reads a record in the JSON form that `duramen consume --json` prints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use duramen_client::{PartitionId, ProducerRecord, RecordHeader, Timestamp};
use serde::Deserialize;
use serde::de::Error as _;

/// A printed record. Other fields, such as the topic and the offset, are ignored.
#[derive(Deserialize)]
struct SavedRecord {
    partition: Option<u32>,
    timestamp: Option<i64>,
    key: Option<String>,
    key_encoding: Option<Encoding>,
    #[serde(default)]
    headers: Vec<SavedHeader>,
    /// Required even if it is null, so that unrelated JSON is not stored as null values.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
    value_encoding: Option<Encoding>,
}

/// The name, the value and the value's encoding.
#[derive(Deserialize)]
struct SavedHeader(String, Option<String>, #[serde(default)] Option<Encoding>);

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Base64,
}

/// Converts a line to the record from which it was printed.
pub(super) fn parse(line: &[u8]) -> serde_json::Result<ProducerRecord> {
    let saved: SavedRecord = serde_json::from_slice(line)?;
    let headers = saved.headers.into_iter().map(|SavedHeader(key, value, encoding)| {
        decode(value, encoding).map(|value| RecordHeader { key, value })
    });
    Ok(ProducerRecord {
        partition: saved.partition.map(PartitionId::new),
        key: decode(saved.key, saved.key_encoding)?,
        value: decode(saved.value, saved.value_encoding)?,
        headers: headers.collect::<Result<_, _>>()?,
        timestamp: saved.timestamp.map(Timestamp::from_millis),
    })
}

fn decode(text: Option<String>, encoding: Option<Encoding>) -> serde_json::Result<Option<Bytes>> {
    match (text, encoding) {
        (Some(text), Some(Encoding::Base64)) => match BASE64.decode(text) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(serde_json::Error::custom(format!("invalid base64: {error}"))),
        },
        (text, _) => Ok(text.map(Bytes::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_are_not_saved_records_are_rejected() {
        for (line, reason) in [
            (r#"{"key":"a"}"#, "missing field `value`"),
            (r#"{"value":"?","value_encoding":"base64"}"#, "invalid base64"),
            (r#"{"value":"","headers":[["a","00","hex"]]}"#, "unknown variant"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
