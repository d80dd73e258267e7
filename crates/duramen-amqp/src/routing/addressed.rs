//! Publishes the messages that a client of AMQP 1.0 has addressed to exchanges.

use std::sync::Arc;

use duramen_broker::{Addressed, Publication, Session, Work};
use duramen_queue::headers::MESSAGE_ID;
use duramen_types::ErrorKind;

use super::Answering;
use super::batch::Batch;
use crate::error::{Code, Failure};
use crate::format::exact_short;
use crate::limits;
use crate::management::to_value;
use crate::message::Message;
use crate::node::Node;
use crate::node::client::Client;

pub(crate) fn message_of(it: &Addressed) -> Result<Message, Failure> {
    let name = |text: &str| {
        let too_long = || Code::PreconditionFailed.because("a name or key may have 255 bytes");
        exact_short(text).ok_or_else(too_long)
    };
    let mut message = Message::from_record(&it.record, "", String::new);
    if it.record.header(MESSAGE_ID).is_none() {
        message.remove_id();
    }
    message.exchange = name(&it.exchange)?.into();
    message.routing_key = name(&it.routing_key)?.into();
    message.expiration = it.ttl_ms.map(|millis| millis.to_string().into());
    for (key, value) in &it.headers {
        message.set_header(key, to_value(value)?);
    }
    let mut properties = std::mem::take(&mut message.properties);
    properties = properties.with_delivery_mode(2);
    if let Some(priority) = it.priority {
        properties = properties.with_priority(priority);
    }
    if let Some(encoding) = &it.content_encoding {
        properties = properties.with_content_encoding(name(encoding)?);
    }
    if let Some(millis) = it.created_ms.and_then(|it| u64::try_from(it).ok()) {
        properties = properties.with_timestamp(millis / 1_000);
    }
    if let Some(address) = &it.reply_to {
        properties = properties.with_reply_to(name(address)?);
    }
    Ok(Message { properties, ..message })
}

fn refusal(failure: Failure) -> Publication {
    match failure.code {
        Code::NotFound => Publication::Missing(failure.reason),
        Code::AccessRefused => Publication::Denied(failure.reason),
        _ if failure.is_temporary => Publication::Failed(ErrorKind::Retry, failure.reason),
        _ => Publication::Failed(ErrorKind::Invalid, failure.reason),
    }
}

impl Node {
    pub(crate) async fn publish_addressed(
        self: Arc<Self>,
        session: Session,
        host: String,
        messages: Vec<Addressed>,
    ) -> Vec<Publication> {
        let client = Client::without_connection(self, session, host);
        let mut results = Vec::new();
        while let Some(rest) = messages.get(results.len()..).filter(|it| !it.is_empty()) {
            results.extend(client.publish_some(rest).await);
        }
        results
    }
}

impl Client {
    /// Publishes at least one message, and returns a result for each of those.
    async fn publish_some(&self, messages: &[Addressed]) -> Vec<Publication> {
        let session = self.session();
        session.writes().wait().await;
        let mut batch = Batch::default();
        let mut work = Work::new(&session);
        let mut routed = Vec::new();
        for it in messages {
            let routing = async {
                self.route(&session, &mut batch, message_of(it)?, Answering::Routes, &mut work)
                    .await
            };
            routed.push(routing.await);
            if batch.copies >= limits::BATCH_COPIES {
                break;
            }
        }
        session.writes().pay(batch.bytes).await;
        let rejected = match batch.reject_overflow(&self.node, &session).await {
            Ok(rejected) => rejected,
            Err(failure) => return vec![refusal(failure); routed.len()],
        };
        let mut failures = batch.store(self, &session, &|| {}).await;
        let mut indexes = 0..;
        let results = routed.into_iter().map(|routed| {
            let has_queue = routed?;
            let index = indexes.next().unwrap_or_default();
            match failures.remove(&index) {
                Some(failure) => Err(failure),
                None if rejected.contains(&index) => Ok(Publication::Full),
                None if has_queue => Ok(Publication::Stored),
                None => Ok(Publication::Unroutable),
            }
        });
        results.map(|result| result.unwrap_or_else(refusal)).collect()
    }
}
