//! The actions that receive and delete messages, and change their visibility.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_broker::{BrokerError, OutputTopic, Receipt, ReceiveRequest, Received};
use duramen_queue::{Delivery, Extras, Outcome, Series, Settled, Take};
use serde_json::{Value, json};

use crate::attributes::{Queue, VISIBILITY, WAIT};
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{self, Parameters, unless_empty, within};
use crate::limits;
use crate::message::{self, Attribute, Attributes, BODY_ENCODING, DEDUPLICATION_ID, SENDER, TRACE};
use crate::send::sequence_number;

type Settlement = Result<(Receipt, Outcome<OutputTopic>), Failure>;

impl Call {
    pub(crate) async fn receive(&self, request: &Parameters) -> Result<Value, Failure> {
        let count = request.max_number_of_messages;
        let count = within("MaxNumberOfMessages", count, 1..=limits::BATCH_ENTRIES_MAX)?;
        let wait = within("WaitTimeSeconds", request.wait_time_seconds, WAIT.range)?;
        let lease = within("VisibilityTimeout", request.visibility_timeout, VISIBILITY.range)?;
        let queue = self.open(&request.queue()?).await?;
        let take = Take {
            worker: String::new(),
            messages_max: count.unwrap_or(1),
            bytes_max: limits::MESSAGE_BYTES_MAX,
            wait: Duration::from_secs(wait.unwrap_or_else(|| queue.number(&WAIT))),
            lease: lease.or((queue.visibility() == 0).then_some(0)).map(Duration::from_secs),
        };

        let wanted = ReceiveRequest {
            extras: Extras { series: Series::ByKey, wants_first_times: true },
            ..take.into()
        };
        let mut messages = Vec::new();
        for part in self
            .broker
            .queues()
            .poll_queue(&self.session, &queue.name, wanted, &self.account)
            .await?
        {
            messages.extend(
                (0..part.taken.deliveries.len()).map(|at| self.show(&queue, request, &part, at)),
            );
        }
        Ok(unless_empty("Messages", messages))
    }

    fn show(&self, queue: &Queue, request: &Parameters, part: &Received, at: usize) -> Value {
        let it = &part.taken.deliveries[at];
        let mut attributes = Attributes::of(&it.record);
        attributes.0.retain(|name, _| {
            request.message_attribute_names.iter().any(|pattern| selects(pattern, name))
        });
        let value = it.record.value.as_deref().unwrap_or_default();
        let body = str::from_utf8(value).map(str::to_owned).unwrap_or_else(|_| {
            attributes.0.insert(BODY_ENCODING.to_owned(), Attribute::text("base64"));
            STANDARD.encode(value)
        });
        let mut message = json!({
            "MessageId": part.source.shown_id(&it.record),
            "ReceiptHandle": format::receipt_handle(&part.receipt(it.id)),
            "MD5OfBody": message::md5(&body),
        });
        message["Body"] = body.into();
        if !attributes.0.is_empty() {
            attributes.add_md5("MD5OfMessageAttributes", &mut message);
            message["MessageAttributes"] = attributes.to_json();
        }
        let names = request.attribute_names.iter().chain(&request.message_system_attribute_names);
        let first_ms = part.first_times.get(at).map_or_else(|| self.now_ms(), |it| it.as_millis());
        let mut system = self.system_attributes(queue, it, first_ms);
        system.retain(|(name, _)| names.clone().any(|it| it == "All" || it == name));
        if !system.is_empty() {
            message["Attributes"] = Value::from_iter(system);
        }
        message
    }

    fn system_attributes(
        &self,
        queue: &Queue,
        it: &Delivery,
        first_ms: i64,
    ) -> Vec<(&'static str, String)> {
        let text = |bytes: &bytes::Bytes| {
            str::from_utf8(bytes).map_or_else(|_| STANDARD.encode(bytes), str::to_owned)
        };
        let source = duramen_queue::headers::dead_source(&it.record);
        let all = [
            ("SentTimestamp", Some(it.record.timestamp.as_millis().to_string())),
            ("ApproximateReceiveCount", Some(it.id.number.to_string())),
            ("ApproximateFirstReceiveTimestamp", Some(first_ms.to_string())),
            (
                "SenderId",
                Some(it.record.header(SENDER).map_or_else(|| format::ACCOUNT.to_owned(), text)),
            ),
            ("SequenceNumber", queue.is_fifo().then(|| sequence_number(it.id.offset))),
            ("MessageGroupId", it.record.key.as_ref().map(text)),
            ("MessageDeduplicationId", it.record.header(DEDUPLICATION_ID).map(text)),
            ("AWSTraceHeader", it.record.header(TRACE).map(text)),
            ("DeadLetterQueueSourceArn", source.map(|name| format::arn(&self.region, name))),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Deletes a message or changes its visibility, as `settlement` decides.
    pub(crate) async fn settle_message(
        &self,
        request: &Parameters,
        settlement: fn(&Parameters) -> Settlement,
    ) -> Result<Value, Failure> {
        let mut results = self.settle(&request.queue()?, vec![settlement(request)]).await?;
        results.pop().ok_or(BrokerError::UnexpectedAnswer)?
    }

    /// Like [`Self::settle_message`], for each entry of a batch.
    pub(crate) async fn settle_batch(
        &self,
        mut request: Parameters,
        settlement: fn(&Parameters) -> Settlement,
    ) -> Result<Value, Failure> {
        let (ids, entries) = request.take_entries()?;
        let entries = entries.iter().map(settlement).collect();
        Ok(format::batch(ids, self.settle(&request.queue()?, entries).await?))
    }

    /// Settles the valid entries. Returns one result for each entry.
    async fn settle(
        &self,
        name: &str,
        entries: Vec<Settlement>,
    ) -> Result<Vec<Result<Value, Failure>>, Failure> {
        let valid = entries.iter().flatten().cloned().collect();
        let mut settled =
            self.broker.queues().settle(&self.session, name, valid).await?.into_iter();
        let queue = self.open(name).await?;
        let result = |entry: Settlement| {
            let (receipt, outcome) = entry?;
            let settled = settled.next().ok_or(BrokerError::UnexpectedAnswer)?;
            let is_own = queue
                .sources
                .iter()
                .any(|it| (it.id, it.ledger) == (receipt.partition, receipt.ledger));
            match (settled, outcome) {
                (Settled::Accepted, _) | (Settled::AlreadyEnded, Outcome::Done { .. }) => Ok(()),
                _ if !is_own => {
                    Err(Code::ReceiptHandleIsInvalid.because("the handle is of another queue"))
                }
                // SQS reports success, although the message now belongs to another receiver.
                (Settled::LeaseLost, Outcome::Done { .. }) if !queue.is_fifo() => Ok(()),
                (_, Outcome::Done { .. }) => Err(invalid("the receipt handle has expired")),
                _ => Err(Code::MessageNotInflight.because("the message is no longer in flight")),
            }
            .map(|()| json!({}))
        };
        Ok(entries.into_iter().map(result).collect())
    }
}

pub(crate) fn deletion(entry: &Parameters) -> Settlement {
    Ok((entry.receipt()?, Outcome::DONE))
}

pub(crate) fn extension(entry: &Parameters) -> Settlement {
    let seconds = within("VisibilityTimeout", entry.visibility_timeout, VISIBILITY.range)?;
    let missing = || Code::MissingParameter.because("the request needs VisibilityTimeout");
    Ok((entry.receipt()?, Outcome::Resume(Duration::from_secs(seconds.ok_or_else(missing)?))))
}

/// Whether an element of `MessageAttributeNames` selects an attribute.
fn selects(pattern: &str, name: &str) -> bool {
    matches!(pattern, "All" | "*")
        || pattern == name
        || pattern.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
}
