//! The JSON of requests and responses, and the URLs, ARNs and receipt handles in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use duramen_broker::Receipt;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::error::{Code, Failure, invalid};
use crate::limits;

/// The account in URLs and ARNs. Any other one means the same queue.
pub(crate) const ACCOUNT: &str = "000000000000";

/// The characters that RFC 3986 escapes.
pub(crate) const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub(crate) type Texts = BTreeMap<String, String>;

/// The parameters of any action, or of an entry in a batch.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "PascalCase")]
pub(crate) struct Parameters {
    #[serde(rename = "AWSAccountIds")]
    pub(crate) accounts: Vec<String>,
    pub(crate) actions: Vec<String>,
    pub(crate) attribute_names: Vec<String>,
    pub(crate) attributes: Texts,
    pub(crate) delay_seconds: Option<u64>,
    pub(crate) destination_arn: Option<String>,
    pub(crate) entries: Vec<Parameters>,
    pub(crate) id: String,
    pub(crate) label: String,
    pub(crate) max_number_of_messages: Option<usize>,
    pub(crate) max_number_of_messages_per_second: Option<u32>,
    pub(crate) max_results: Option<usize>,
    pub(crate) message_attribute_names: Vec<String>,
    pub(crate) message_attributes: BTreeMap<String, AttributeValue>,
    pub(crate) message_body: String,
    pub(crate) message_deduplication_id: Option<String>,
    pub(crate) message_group_id: Option<String>,
    pub(crate) message_system_attribute_names: Vec<String>,
    pub(crate) message_system_attributes: BTreeMap<String, AttributeValue>,
    pub(crate) next_token: String,
    pub(crate) queue_name: String,
    pub(crate) queue_name_prefix: String,
    pub(crate) queue_url: String,
    pub(crate) receipt_handle: String,
    pub(crate) source_arn: String,
    pub(crate) tag_keys: Vec<String>,
    #[serde(alias = "tags")]
    pub(crate) tags: Texts,
    pub(crate) task_handle: String,
    pub(crate) visibility_timeout: Option<u64>,
    pub(crate) wait_time_seconds: Option<u64>,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    _account: IgnoredAny,
    /// Some frameworks always send it. Without it, a lost response only delays its messages.
    #[serde(rename = "ReceiveRequestAttemptId")]
    _attempt: IgnoredAny,
}

/// A message attribute as it is sent.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct AttributeValue {
    pub(crate) data_type: String,
    pub(crate) string_value: Option<String>,
    pub(crate) binary_value: Option<String>,
    pub(crate) string_list_values: Vec<IgnoredAny>,
    pub(crate) binary_list_values: Vec<IgnoredAny>,
}

impl Parameters {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Failure> {
        if count_values(body) > limits::JSON_VALUES_MAX {
            return Err(invalid(format!(
                "the request has more than {} values",
                limits::JSON_VALUES_MAX
            )));
        }
        let body: &[u8] = if body.is_empty() { b"{}" } else { body };
        serde_json::from_slice(body).map_err(|error| invalid(format!("invalid request: {error}")))
    }

    /// Returns the name in `QueueUrl`, which may also be only a name.
    pub(crate) fn queue(&self) -> Result<String, Failure> {
        let url = required("QueueUrl", &self.queue_url)?;
        let name = url.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        Ok(percent_decode_str(name).decode_utf8_lossy().into_owned())
    }

    pub(crate) fn receipt(&self) -> Result<Receipt, Failure> {
        let handle = required("ReceiptHandle", &self.receipt_handle)?;
        let receipt = URL_SAFE_NO_PAD.decode(handle).ok().and_then(|it| Receipt::decode(&it));
        receipt.ok_or_else(|| Code::ReceiptHandleIsInvalid.because("the receipt handle is invalid"))
    }

    /// Removes the entries of a batch, and returns their ids and the entries.
    pub(crate) fn take_entries(&mut self) -> Result<(Vec<String>, Vec<Self>), Failure> {
        let entries = std::mem::take(&mut self.entries);
        let ids: Vec<_> = entries.iter().map(|entry| entry.id.clone()).collect();
        check_entry_ids(&ids)?;
        Ok((ids, entries))
    }
}

/// Checks the number and the ids of the entries in a batch.
pub(crate) fn check_entry_ids(ids: &[String]) -> Result<(), Failure> {
    let most = limits::BATCH_ENTRIES_MAX;
    if ids.is_empty() {
        return Err(Code::EmptyBatchRequest.because("the batch has no entries"));
    }
    if ids.len() > most {
        let reason = format!("a batch has at most {most} entries, not {}", ids.len());
        return Err(Code::TooManyEntriesInBatchRequest.because(reason));
    }
    if !ids.iter().all(|id| is_name(id)) {
        return Err(Code::InvalidBatchEntryId.because(format!("an entry's Id {NAME_RULE}")));
    }
    if BTreeSet::from_iter(ids).len() < ids.len() {
        return Err(Code::BatchEntryIdsNotDistinct.because("two entries have the same Id"));
    }
    Ok(())
}

/// Returns an upper bound of the number of values in arrays and objects.
fn count_values(json: &[u8]) -> usize {
    let (mut count, mut is_quoted, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_quoted => count += 1,
            _ => {}
        }
    }
    count
}

pub(crate) const NAME_RULE: &str = "must have 1 to 80 of the characters A-Z a-z 0-9 _ -";

pub(crate) fn is_name(text: &str) -> bool {
    (1..=limits::NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

pub(crate) fn required<'a>(name: &str, value: &'a str) -> Result<&'a str, Failure> {
    if value.is_empty() {
        return Err(Code::MissingParameter.because(format!("the request needs {name}")));
    }
    Ok(value)
}

/// Checks the range of a parameter, if the request has it.
pub(crate) fn within<T: PartialOrd + std::fmt::Display>(
    name: &str,
    value: Option<T>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, Failure> {
    match value {
        Some(value) if !range.contains(&value) => Err(invalid(format!(
            "{name} must be {} to {}, not {value}",
            range.start(),
            range.end()
        ))),
        value => Ok(value),
    }
}

pub(crate) fn queue_url(base_url: &str, name: &str) -> String {
    format!("{base_url}/{ACCOUNT}/{}", utf8_percent_encode(name, ESCAPED))
}

pub(crate) fn arn(region: &str, name: &str) -> String {
    format!("arn:aws:sqs:{region}:{ACCOUNT}:{name}")
}

pub(crate) fn queue_of_arn(arn: &str) -> Result<&str, Failure> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sqs", _, _, name] => Ok(name),
        _ => Err(invalid(format!("{arn:?} is not the ARN of a queue"))),
    }
}

pub(crate) fn receipt_handle(receipt: &Receipt) -> String {
    let mut bytes = Vec::with_capacity(Receipt::BYTES);
    receipt.encode(&mut bytes);
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns the response to a batch. Each successful result is an object.
pub(crate) fn batch(ids: Vec<String>, results: Vec<Result<Value, Failure>>) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(mut entry) => {
                entry["Id"] = id.into();
                successful.push(entry);
            }
            Err(failure) => failed.push(failure.entry(&id)),
        }
    }
    json!({ "Successful": successful, "Failed": failed })
}

/// Returns an object with one list or map. As in SQS, the object is empty if that is.
pub(crate) fn unless_empty(name: &str, value: impl Into<Value>) -> Value {
    match value.into() {
        Value::Array(list) if list.is_empty() => json!({}),
        Value::Object(map) if map.is_empty() => json!({}),
        value => Value::from_iter([(name, value)]),
    }
}

pub(crate) fn response(body: &Value) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(serde_json::to_vec(body).unwrap_or_default()));
    let kind = HeaderValue::from_static("application/x-amz-json-1.0");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

impl Failure {
    pub(crate) fn response(&self) -> Response<Bytes> {
        let kind = format!("com.amazonaws.sqs#{:?}", self.code);
        let mut response = response(&json!({ "__type": kind, "message": self.message }));
        *response.status_mut() = self.code.status();
        let side = if self.code.status().is_client_error() { "Sender" } else { "Receiver" };
        if let Ok(name) = HeaderValue::try_from(format!("{};{side}", self.code.query_name())) {
            response.headers_mut().insert("x-amzn-query-error", name);
        }
        response
    }

    pub(crate) fn entry(&self, id: &str) -> Value {
        let (code, is_own) = (self.code.query_name(), self.code.status().is_client_error());
        json!({ "Id": id, "SenderFault": is_own, "Code": code, "Message": self.message })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(request: &Value) -> Result<Parameters, Failure> {
        Parameters::parse(request.to_string().as_bytes())
    }

    #[test]
    fn request_has_a_limited_number_of_values() {
        let keys = |count| json!({ "TagKeys": vec![r#"",[{\"#; count] });
        assert!(parse(&keys(limits::JSON_VALUES_MAX - 1)).is_ok());
        assert!(parse(&keys(limits::JSON_VALUES_MAX)).is_err());
    }

    #[test]
    fn largest_batch_fits_into_a_request() {
        let value = json!({
            "DataType": "String", "StringValue": "v", "StringListValues": [], "BinaryListValues": []
        });
        let attributes: Value = (0..10).map(|name| (name.to_string(), value.clone())).collect();
        let body = "\u{1}".repeat(limits::MESSAGE_BYTES_MAX / 10);
        let entry = json!({ "Id": "a", "MessageBody": body, "MessageAttributes": attributes });
        let request = json!({ "Entries": vec![entry; 10] });
        assert!(request.to_string().len() <= limits::BODY_BYTES_MAX);
        assert_eq!(parse(&request).unwrap().entries.len(), 10);
    }

    #[test]
    fn unknown_parameter_is_rejected() {
        assert!(parse(&json!({ "Priority": 1 })).unwrap_err().message.contains("Priority"));
    }

    #[test]
    fn batch_has_few_entries_with_distinct_names() {
        let code = |ids: Vec<String>| {
            let entries = Value::from_iter(ids.iter().map(|id| json!({ "Id": id })));
            parse(&json!({ "Entries": entries })).unwrap().take_entries().err().map(|it| it.code)
        };
        let numbered = |count: usize| (0..count).map(|id| id.to_string()).collect();
        let (most, longest) = (limits::BATCH_ENTRIES_MAX, "a".repeat(limits::NAME_BYTES_MAX));
        assert_eq!(code(numbered(most)), None);
        assert_eq!(code(numbered(most + 1)), Some(Code::TooManyEntriesInBatchRequest));
        assert_eq!(code(numbered(0)), Some(Code::EmptyBatchRequest));
        assert_eq!(code(vec![longest.clone(); 2]), Some(Code::BatchEntryIdsNotDistinct));
        assert_eq!(code(vec![longest + "a"]), Some(Code::InvalidBatchEntryId));
    }

    proptest! {
        #[test]
        fn any_queue_name_survives_its_url_and_its_arn(name in "\\PC{1,20}") {
            let request = json!({ "QueueUrl": queue_url("http://host:1", &name) });
            prop_assert_eq!(&parse(&request).unwrap().queue().unwrap(), &name);
            let arn = arn("region", &name);
            prop_assert_eq!(queue_of_arn(&arn), Ok(name.as_str()));
        }

        #[test]
        fn characters_in_a_string_are_not_counted_as_values(text in "[\\\\\",\\[{a]{0,20}") {
            prop_assert_eq!(count_values(json!([text, text, 1]).to_string().as_bytes()), 3);
        }
    }
}
