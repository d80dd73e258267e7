//! The operations that put, get and peek messages.

use std::time::Duration;

use duramen_broker::{BrokerError, PeekRequest, PlainRecord, Receipt, Source, random_id};
use duramen_queue::limits::LEASE_MAX;
use duramen_queue::{DeliveryId, Status, Take, headers};
use duramen_types::TopicPartition;
use http::StatusCode;

use crate::call::Call;
use crate::error::{Code, Failure, Reply};
use crate::format::message_text;
use crate::limits;
use crate::message::{self, Message};

impl Call<'_> {
    pub(crate) async fn put(&self, name: &str) -> Reply {
        let ttl = match self.query.get("messagettl") {
            Some("-1") => None,
            _ => match self.query.number("messagettl", 1..=u64::MAX)? {
                None => Some(limits::TTL_DEFAULT),
                Some(seconds) => {
                    (seconds < limits::TTL_FOREVER_SECONDS).then(|| Duration::from_secs(seconds))
                }
            },
        };
        let (id, value) = (random_id(&*self.env.random), Some(message_text(self.body)?.into()));
        let mut record = PlainRecord { value, ..PlainRecord::default() };
        record.set_header(headers::MESSAGE_ID, id.clone());
        let (_, sources) = self.broker.queues().find_queue(self.session, name).await?;
        let own = sources.iter().find(|source| *source.topic == *name).ok_or_else(|| {
            Code::InvalidInput.because("the queue does not read the topic with its name")
        })?;
        let receipt = self.store(own, &mut record, ttl).await?;
        let lease = Some((receipt, self.after(self.visibility()?)));
        Ok(message::response(
            StatusCode::CREATED,
            &[Message { id, record, deliveries: None, lease }],
        ))
    }

    /// Stores a record in the topic of a source, with the request's visibility and a time to live.
    /// Returns the receipt of its message.
    pub(crate) async fn store(
        &self,
        source: &Source,
        record: &mut PlainRecord,
        ttl: Option<Duration>,
    ) -> Result<Receipt, Failure> {
        let delay = self.visibility()?;
        if ttl.is_some_and(|ttl| ttl <= delay) {
            let reason = "visibilitytimeout must end before the message expires";
            return Err(Code::InvalidQueryParameterValue.because(reason));
        }
        let timing = [headers::DELAY, headers::DELIVER_AT, headers::TTL];
        record.headers.retain(|(name, _)| !timing.contains(&name.as_str()));
        for (header, time) in [(headers::DELAY, delay), (headers::TTL, ttl.unwrap_or_default())] {
            if !time.is_zero() {
                record.set_header(header, time.as_millis().to_string());
            }
        }
        record.timestamp = self.broker.now_at_latest();

        let stored =
            self.broker.log().publish(self.session, &source.topic, vec![record.clone()]).await?;
        let stored = stored.first().ok_or(BrokerError::UnexpectedAnswer)?;
        Ok(Receipt {
            partition: TopicPartition { topic: source.id.topic, partition: stored.partition },
            ledger: source.ledger,
            delivery: DeliveryId { resets: 0, offset: stored.offset, number: 0 },
        })
    }

    /// A message also expires with the queue's `ttl`.
    fn show(&self, name: &str, mut messages: Vec<Message>) -> Reply {
        let queue = self.broker.queues().known_queue(self.session, name).ok().flatten();
        let ttl_ms =
            queue.and_then(|it| duramen_queue::keys::TTL.millis(&it.settings)?.try_into().ok());
        for message in &mut messages {
            headers::limit_ttl(&mut message.record, ttl_ms);
        }
        Ok(message::response(StatusCode::OK, &messages))
    }

    fn count(&self) -> Result<usize, Failure> {
        Ok(self.query.number("numofmessages", 1..=limits::RESPONSE_MESSAGES_MAX)?.unwrap_or(1))
    }

    pub(crate) async fn get(&self, name: &str) -> Reply {
        let lease = self.query.number("visibilitytimeout", 1..=LEASE_MAX.as_secs())?;
        let take = Take {
            worker: String::new(),
            messages_max: self.count()?,
            bytes_max: limits::RESPONSE_BYTES,
            wait: Duration::ZERO,
            lease: lease.map(Duration::from_secs),
        };
        let mut messages = Vec::new();
        let parts = self
            .broker
            .queues()
            .poll_queue(self.session, name, take.into(), &self.request.account)
            .await?;
        for part in &parts {
            messages.extend(part.taken.deliveries.iter().map(|it| Message {
                id: part.source.shown_id(&it.record),
                record: it.record.clone(),
                deliveries: Some(it.id.number),
                lease: Some((part.receipt(it.id), self.after(part.taken.lease))),
            }));
        }
        self.show(name, messages)
    }

    pub(crate) async fn peek(&self, name: &str) -> Reply {
        let (count, status) = (self.count()?, Some(Status::Ready));
        // All pages are one read.
        let session = self.session.self_metered();
        session.reads().admit_unknown().await?;
        let (mut messages, mut bytes, mut start) = (Vec::new(), 0, None);
        let mut charge = self.request.account.empty();
        for _ in 0..limits::PEEK_PAGES {
            let messages_max = count - messages.len();
            let request = PeekRequest { status, filter: String::new(), start, messages_max };
            let page = self.broker.queues().peek(&session, name, request).await?;
            let Some(source) = page.source else { break };
            for it in page.messages.into_iter().take(messages_max) {
                bytes += it.record.memory_bytes();
                let (id, deliveries) = (source.shown_id(&it.record), Some(it.deliveries));
                messages.push(Message { id, record: it.record, deliveries, lease: None });
            }
            start = page.next;
            let has_room = bytes < limits::RESPONSE_BYTES && charge.cover(bytes);
            if start.is_none() || messages.len() == count || !has_room {
                break;
            }
        }
        session.reads().count(bytes);
        self.show(name, messages)
    }
}
