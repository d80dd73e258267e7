//! A published message, and the forms in which filters and queues see it.

use std::sync::OnceLock;

use bytes::Bytes;
use duramen_auth::Digest;
use duramen_broker::{hashed_id, random_id};
use duramen_env::Random;
use serde::Deserialize;
use serde_json::{Value, json};

use super::query::SentMessage;
use super::topic::SnsTopic;
use crate::error::{Failure, invalid};
use crate::format::required;
use crate::limits;
use crate::message::{Attribute, Attributes};
use crate::send::checked_id;

/// Parsers expect URLs in an envelope. This host cannot exist.
const NO_HOST: &str = "https://sns.invalid";

/// A valid message.
#[derive(Debug, Default)]
pub(crate) struct Message {
    pub(super) id: String,
    pub(super) text: Bytes,
    pub(super) attributes: Attributes,
    pub(super) group: Option<String>,
    pub(super) deduplication_id: Option<String>,
    pub(super) sequence_number: Option<String>,
    /// The size as SNS counts it.
    pub(super) bytes: usize,
    subject: Option<String>,
    /// The whole message, if `text` is only its part for queues.
    structured: Option<String>,
    /// All subscriptions share it.
    envelope: OnceLock<Bytes>,
}

/// The texts for queues in a message with the structure `json`.
#[derive(Deserialize)]
struct Structured {
    default: String,
    sqs: Option<String>,
}

impl Message {
    pub(crate) fn new(sent: SentMessage) -> Result<Self, Failure> {
        required("Message", &sent.text)?;
        let attributes =
            Attributes::parse_up_to(limits::PUBLISHED_ATTRIBUTES_MAX, sent.attributes)?;
        let (bytes, most) = (sent.text.len() + attributes.bytes(), limits::PUBLISH_BYTES_MAX);
        if bytes > most {
            return Err(invalid(format!("the message has {bytes} bytes, but the limit is {most}")));
        }
        check_subject(sent.subject.as_deref())?;
        checked_id("MessageGroupId", sent.group.as_deref())?;
        checked_id("MessageDeduplicationId", sent.deduplication_id.as_deref())?;
        let (text, structured) = match sent.structure.as_deref() {
            None => (sent.text, None),
            Some("json") => (text_for_queues(&sent.text)?, Some(sent.text)),
            Some(_) => return Err(invalid("the only MessageStructure is json")),
        };
        Ok(Self {
            text: text.into(),
            attributes,
            group: sent.group,
            deduplication_id: sent.deduplication_id,
            bytes,
            subject: sent.subject,
            structured,
            ..Self::default()
        })
    }

    /// Gives the message its id, which the duplicates in a FIFO topic share.
    pub(super) fn identify(
        mut self,
        topic: &SnsTopic,
        random: &dyn Random,
    ) -> Result<Self, Failure> {
        if !topic.is_fifo() {
            if self.deduplication_id.is_some() {
                return Err(invalid("MessageDeduplicationId needs a FIFO topic"));
            }
            return Ok(Self { id: random_id(random), ..self });
        }
        let group = required("MessageGroupId", self.group.as_deref().unwrap_or_default())?;
        let id = match self.deduplication_id.take() {
            Some(id) => id,
            None if topic.attribute("ContentBasedDeduplication") == Some("true") => {
                Digest::of(self.structured.as_ref().map_or(&self.text[..], String::as_bytes))
                    .to_hex()
            }
            None => {
                return Err(invalid(
                    "a FIFO topic needs MessageDeduplicationId or ContentBasedDeduplication",
                ));
            }
        };
        let scope =
            if topic.attribute("FifoThroughputScope") == Some("MessageGroup") { group } else { "" };
        self.id = hashed_id(&format!("{} {scope} {id}", topic.stored.name));
        self.deduplication_id = Some(id);
        Ok(self)
    }

    /// Returns the attributes as the object that a filter tests. Filters ignore binary ones.
    pub(super) fn attribute_values(&self) -> Value {
        let value = |it: &Attribute| {
            let text = it.to_text();
            if it.kind().starts_with("Number") {
                let whole = text.parse().ok().and_then(serde_json::Number::from_i128);
                return whole.map_or_else(|| text.parse::<f64>().ok().into(), Value::from);
            }
            if it.kind() == "String.Array" {
                return serde_json::from_str(&text).unwrap_or_else(|_| text.as_str().into());
            }
            text.into()
        };
        let all = self.attributes.0.iter().filter(|(_, it)| !it.is_binary());
        all.map(|(name, it)| (name, value(it))).collect()
    }

    /// Returns the body that a queue gets without raw delivery.
    pub(super) fn envelope(&self, topic_arn: &str, now_ms: i64) -> Bytes {
        self.envelope.get_or_init(|| self.wrap(topic_arn, now_ms).to_string().into()).clone()
    }

    fn wrap(&self, topic_arn: &str, now_ms: i64) -> Value {
        let time = jiff::Timestamp::from_millisecond(now_ms).unwrap_or_default();
        let mut envelope = json!({
            "Type": "Notification",
            "MessageId": self.id,
            "TopicArn": topic_arn,
            "Message": String::from_utf8_lossy(&self.text),
            "Timestamp": format!("{time:.3}"),
            "UnsubscribeURL": format!("{NO_HOST}/unsubscribe"),
        });
        if let Some(subject) = &self.subject {
            envelope["Subject"] = subject.as_str().into();
        }
        if let Some(number) = &self.sequence_number {
            envelope["SequenceNumber"] = number.as_str().into();
        } else {
            envelope["SignatureVersion"] = "1".into();
            envelope["Signature"] = "unsigned".into();
            envelope["SigningCertURL"] = format!("{NO_HOST}/unsigned.pem").into();
        }
        for (name, it) in &self.attributes.0 {
            envelope["MessageAttributes"][name] =
                json!({ "Type": it.kind(), "Value": it.to_text() });
        }
        envelope
    }
}

fn check_subject(subject: Option<&str>) -> Result<(), Failure> {
    let most = limits::SUBJECT_CHARS_MAX;
    let is_valid =
        |it: &str| (1..=most).contains(&it.chars().count()) && !it.contains(char::is_control);
    if !subject.is_none_or(is_valid) {
        return Err(invalid(format!("Subject must be one line of 1 to {most} characters")));
    }
    Ok(())
}

fn text_for_queues(json: &str) -> Result<String, Failure> {
    let texts = serde_json::from_str::<Structured>(json)
        .ok()
        .filter(|_| json.trim_start().starts_with('{'));
    let text = texts.map(|it| it.sqs.unwrap_or(it.default)).filter(|it| !it.is_empty());
    text.ok_or_else(|| {
        invalid(
            "with the MessageStructure json, Message must be an object with the text \"default\"",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sns::query::Request;

    fn parse(query: &str) -> Result<Message, Failure> {
        Message::new(Request::parse(query.as_bytes())?.message)
    }

    #[test]
    fn published_message_has_limits() {
        let attribute = |at| {
            let entry = format!("&MessageAttributes.entry.{at}");
            format!("{entry}.Name={at}{entry}.Value.DataType=String{entry}.Value.StringValue=v")
        };
        for excess in [0, 1] {
            let attributes: String =
                (0..limits::PUBLISHED_ATTRIBUTES_MAX + excess).map(attribute).collect();
            let queries = [
                format!("Message={}", "a".repeat(limits::PUBLISH_BYTES_MAX + excess)),
                format!("Message=a&Subject={}", "é".repeat(limits::SUBJECT_CHARS_MAX + excess)),
                format!("Message=a{attributes}"),
            ];
            assert_eq!(queries.map(|it| parse(&it).is_ok()), [excess == 0; 3]);
        }
    }
}
