//! The actions that send messages.

use duramen_auth::Digest;
use duramen_broker::{BrokerError, PlainRecord, hashed_id, random_id};
use duramen_env::Random;
use duramen_queue::headers;
use duramen_types::Offset;
use serde_json::{Value, json};

use crate::attributes::{DELAY, Queue, SIZE};
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{self, Parameters, required, within};
use crate::limits;
use crate::message::{Attributes, DEDUPLICATION_ID, SENDER, TRACE, check_text, md5};

impl Call {
    pub(crate) async fn send_message(&self, request: Parameters) -> Result<Value, Failure> {
        let mut results = self.send(&request.queue()?, vec![request]).await?;
        results.pop().ok_or(BrokerError::UnexpectedAnswer)?
    }

    pub(crate) async fn send_batch(&self, mut request: Parameters) -> Result<Value, Failure> {
        let (ids, entries) = request.take_entries()?;
        // `send` does not count the entries that it rejects.
        check_batch_size(entries.iter().map(|it| it.message_body.len()).sum())?;
        Ok(format::batch(ids, self.send(&request.queue()?, entries).await?))
    }

    /// Stores the valid entries. Returns one result for each entry.
    async fn send(
        &self,
        name: &str,
        entries: Vec<Parameters>,
    ) -> Result<Vec<Result<Value, Failure>>, Failure> {
        let queue = self.open_for_sending(name).await?;
        // As in SQS, a missing id fails the whole batch, so that no group gets a gap.
        entries.iter().try_for_each(|entry| require_ids(&queue, entry))?;
        let (mut records, mut results, mut bytes) = (Vec::new(), Vec::new(), 0);
        for entry in entries {
            results.push(Outgoing::new(&queue, entry, &*self.env.random).map(|outgoing| {
                bytes += outgoing.bytes;
                records.push(self.with_origin(outgoing.record));
                outgoing.result
            }));
        }
        check_batch_size(bytes)?;
        if records.is_empty() {
            return Ok(results);
        }

        let positions = self.broker.log().publish(&self.session, name, records).await?;
        if queue.is_fifo() {
            for (result, position) in results.iter_mut().flatten().zip(positions) {
                result["SequenceNumber"] = sequence_number(position.offset).into();
            }
        }
        Ok(results)
    }

    pub(crate) fn with_origin(&self, mut record: PlainRecord) -> PlainRecord {
        if !self.session.is_anonymous() {
            record.set_header(SENDER, self.session.name().to_owned());
        }
        if let Some(trace) = self.trace.clone().filter(|_| record.header(TRACE).is_none()) {
            record.set_header(TRACE, trace);
        }
        record
    }
}

fn check_batch_size(bytes: usize) -> Result<(), Failure> {
    if bytes > limits::MESSAGE_BYTES_MAX {
        let reason = format!("a batch has at most {} bytes", limits::MESSAGE_BYTES_MAX);
        return Err(Code::BatchRequestTooLong.because(reason));
    }
    Ok(())
}

fn require_ids(queue: &Queue, entry: &Parameters) -> Result<(), Failure> {
    if queue.is_fifo() {
        required("MessageGroupId", entry.message_group_id.as_deref().unwrap_or_default())?;
        if entry.message_deduplication_id.is_none()
            && queue.label("ContentBasedDeduplication") != Some("true")
        {
            return Err(invalid(
                "a FIFO queue needs MessageDeduplicationId or ContentBasedDeduplication",
            ));
        }
    }
    Ok(())
}

/// Returns a number that rises within a group, whether it is compared as a number or as a text.
pub(crate) fn sequence_number(offset: Offset) -> String {
    (10_u128.pow(19) + u128::from(offset.get())).to_string()
}

/// A valid message.
struct Outgoing {
    record: PlainRecord,
    /// The size as SQS counts it.
    bytes: usize,
    /// The response once the record is stored.
    result: Value,
}

impl Outgoing {
    fn new(queue: &Queue, mut entry: Parameters, random: &dyn Random) -> Result<Self, Failure> {
        check_text(required("MessageBody", &entry.message_body)?)?;
        let attributes = Attributes::parse(std::mem::take(&mut entry.message_attributes))?;
        let mut system = Attributes::parse(std::mem::take(&mut entry.message_system_attributes))?;
        let (bytes, most) = (entry.message_body.len() + attributes.bytes(), queue.number(&SIZE));
        if bytes as u64 > most {
            return Err(invalid(format!("the message has {bytes} bytes, but the limit is {most}")));
        }
        let mut record = PlainRecord::default();
        let id = identify(queue, &entry, &mut record)?.unwrap_or_else(|| random_id(random));
        let mut result = json!({ "MessageId": id, "MD5OfMessageBody": md5(&entry.message_body) });
        attributes.add_md5("MD5OfMessageAttributes", &mut result);
        system.add_md5("MD5OfMessageSystemAttributes", &mut result);
        record.set_header(headers::MESSAGE_ID, id);
        attributes.add_to(&mut record);
        if !system.0.is_empty() {
            let trace = system.take_text("AWSTraceHeader").filter(|_| system.0.is_empty());
            let unknown = || invalid("the only system attribute is the string AWSTraceHeader");
            record.set_header(TRACE, trace.ok_or_else(unknown)?);
        }
        let seconds = match within("DelaySeconds", entry.delay_seconds, DELAY.range)? {
            Some(1..) if queue.is_fifo() => {
                return Err(invalid("a FIFO queue has only one DelaySeconds for all messages"));
            }
            Some(seconds) if !queue.is_fifo() => seconds,
            _ => queue.number(&DELAY),
        };
        set_delay(&mut record, seconds);
        record.key = entry.message_group_id.map(Into::into);
        record.value = Some(entry.message_body.into());
        Ok(Self { record, bytes, result })
    }
}

pub(crate) fn set_delay(record: &mut PlainRecord, seconds: u64) {
    if seconds > 0 {
        record.set_header(headers::DELAY, (seconds * 1_000).to_string());
    }
}

/// Checks the group and the deduplication id. If the message has such an id, adds it to the record
/// and returns the message id that all its duplicates share.
fn identify(
    queue: &Queue,
    entry: &Parameters,
    record: &mut PlainRecord,
) -> Result<Option<String>, Failure> {
    let group = checked_id("MessageGroupId", entry.message_group_id.as_deref())?;
    let explicit = checked_id("MessageDeduplicationId", entry.message_deduplication_id.as_deref())?;
    let id = match explicit {
        Some(id) => id.to_owned(),
        None if !queue.is_fifo() => return Ok(None),
        None => Digest::of(entry.message_body.as_bytes()).to_hex(),
    };
    if queue.policy.duplicate_window_ms.is_none() {
        return Err(invalid("MessageDeduplicationId needs a FIFO queue, or one with dedup.window"));
    }
    if group.is_none() && queue.sources.len() > 1 {
        return Err(invalid(
            "with several partitions, MessageDeduplicationId needs MessageGroupId",
        ));
    }
    let scope = group.filter(|_| queue.label("DeduplicationScope") == Some("messageGroup"));
    let message_id = hashed_id(&format!("{} {} {id}", queue.name, scope.unwrap_or_default()));
    record.set_header(DEDUPLICATION_ID, id);
    Ok(Some(message_id))
}

pub(crate) fn checked_id<'a>(name: &str, id: Option<&'a str>) -> Result<Option<&'a str>, Failure> {
    let most = limits::ID_BYTES_MAX;
    let is_valid =
        |id: &str| (1..=most).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_graphic());
    if !id.is_none_or(is_valid) {
        return Err(invalid(format!(
            "{name} must have 1 to {most} letters, digits or punctuation"
        )));
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use duramen_env::SeededRandom;

    use super::*;
    use crate::attributes::{defaults, label};

    fn id(name: &str, scope: &str, entry: &Value) -> Option<Value> {
        let mut settings = defaults(name.ends_with(".fifo"));
        settings.insert(label("DeduplicationScope"), scope.to_owned());
        let queue = Queue::new(name.to_owned(), settings, Vec::new()).unwrap();
        let entry = Parameters::parse(entry.to_string().as_bytes()).unwrap();
        require_ids(&queue, &entry).ok()?;
        let outgoing = Outgoing::new(&queue, entry, &SeededRandom::new(1)).ok()?;
        Some(outgoing.result["MessageId"].clone())
    }

    fn entry(group: &str, id: &str) -> Value {
        json!({ "MessageBody": "b", "MessageGroupId": group, "MessageDeduplicationId": id })
    }

    #[test]
    fn duplicates_share_a_message_id_within_their_scope() {
        let ids = |scope| {
            [("a", "1"), ("b", "1"), ("a", "2")].map(|it| id("q.fifo", scope, &entry(it.0, it.1)))
        };
        let [first, other_group, other_id] = ids("queue");
        assert!(first == other_group && first != other_id);
        let [first, other_group, _] = ids("messageGroup");
        assert_ne!(first, other_group);
        assert_eq!(id("standard", "queue", &entry("a", "1")), None);
    }

    #[test]
    fn sent_message_and_its_ids_have_limits() {
        let body = |bytes| json!({ "MessageBody": "a".repeat(bytes) });
        assert!(id("q", "queue", &body(limits::MESSAGE_BYTES_MAX)).is_some());
        assert!(id("q", "queue", &body(limits::MESSAGE_BYTES_MAX + 1)).is_none());
        let longest = "a".repeat(limits::ID_BYTES_MAX);
        assert!(id("q.fifo", "queue", &entry(&longest, &longest)).is_some());
        assert!(id("q.fifo", "queue", &entry(&(longest + "a"), "1")).is_none());
    }
}
