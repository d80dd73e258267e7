//! In a queue from before feature level 9, only the listeners know the times to live, so they look at
//! its front again and again.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{MessageId, PeekRequest, PlainRecord, Session, Source};
use duramen_net::Account;
use duramen_queue::headers::POSTPONE;
use duramen_queue::{Outcome, Status};
use duramen_types::{Offset, Timestamp};
use tokio::time::{sleep, timeout};

use crate::deliveries::{Lease, ready_messages};
use crate::error::Failure;
use crate::labels::Declared;
use crate::limits;
use crate::message::Message;
use crate::node::Node;

/// The worker that takes expired messages.
const EXPIRER: u64 = 0;

/// Returns when the listener must dead-letter the message of a record.
pub(crate) fn expiry(
    queue: &Declared,
    message: &Message,
    record: &PlainRecord,
) -> Option<Timestamp> {
    let ttl = queue.ttl_ms(message.ttl_ms().ok().flatten()).filter(|_| queue.is_polled())?;
    let postponed = record.header(POSTPONE).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    Some(record.timestamp.saturating_add_millis(ttl.saturating_add(postponed.unwrap_or(0))))
}

impl Node {
    /// Dead-letters what has expired. Returns how long to wait.
    pub(super) async fn poll_expired(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        sources: &[Source],
        account: &Account,
    ) -> Result<Duration, Failure> {
        let ttl = queue.ttl_ms(None).map(|ms| Duration::from_millis(ms.unsigned_abs()));
        let mut wait =
            ttl.unwrap_or(Duration::MAX).clamp(limits::RETRY_PAUSE, limits::EXPIRY_INTERVAL);
        for source in sources {
            wait = wait.min(self.expire_front(session, (queue, source), account).await?);
        }
        Ok(wait)
    }

    /// Waits for a limited time while another node moves expired messages that precede a lease.
    pub(crate) async fn await_earlier_expired(&self, lease: &Lease) {
        let (topic, partition) = (lease.topic.to_string(), lease.receipt.partition.partition);
        let start = Some(MessageId { topic, partition, offset: Offset::ZERO });
        let request = PeekRequest {
            status: Some(Status::Leased),
            start,
            messages_max: 1,
            ..Default::default()
        };
        let expirer = format!("{EXPIRER:016x}");
        let waiting = async {
            while let Ok(page) =
                self.broker.queues().peek(&self.own, lease.queue.name(), request.clone()).await
                && page.messages.iter().any(|it| {
                    it.record.offset < lease.receipt.delivery.offset
                        && it.worker.ends_with(&expirer)
                })
            {
                sleep(limits::EMPTY_TAKE_PAUSE).await;
            }
        };
        drop(timeout(limits::LEASE_RENEWAL, Box::pin(waiting)).await);
    }

    /// Dead-letters the expired messages at the front of a partition. Returns how long to wait.
    async fn expire_front(
        self: &Arc<Self>,
        session: &Session,
        (queue, source): (&Declared, &Source),
        account: &Account,
    ) -> Result<Duration, Failure> {
        let (topic, partition) = (source.topic.to_string(), source.id.partition);
        let start = Some(MessageId { topic, partition, offset: Offset::ZERO });
        let mut request = PeekRequest {
            status: Some(Status::Ready),
            start,
            messages_max: 1,
            ..Default::default()
        };
        let mut wait = limits::EXPIRY_INTERVAL;
        loop {
            let page = self.broker.queues().peek(session, queue.name(), request.clone()).await?;
            let Some(now) = self.broker.try_agreed_now() else { return Ok(wait) };
            let mut expired = 0;
            for record in page.messages.into_iter().map(|it| it.record) {
                let message = Message::from_record(&record, queue.name(), String::new);
                match expiry(queue, &message, &record) {
                    Some(end) if end <= now => expired += 1,
                    end => {
                        wait = end.map_or(wait, |end| Duration::from_millis(end.millis_since(now)));
                        break;
                    }
                }
            }
            if expired == 0 {
                return Ok(wait);
            }
            // Waiting messages should not be leased.
            let payer =
                self.broker.queues().exchange_owner(&queue.0).unwrap_or_else(|| session.clone());
            payer.writes().wait_for_short_debt().await;
            // A long backlog must not keep an outdated setting in use.
            if self.current(queue)?.is_none_or(|it| !Arc::ptr_eq(&it.0, &queue.0)) {
                return Ok(limits::RETRY_PAUSE);
            }
            let front = ready_messages(session, EXPIRER, expired, Some(source));
            let taken = self.take(session, queue, &front, account).await?;
            let Some(taken) = taken else { return Ok(limits::RETRY_PAUSE) };
            // Another task has taken the expired messages first.
            let releases = taken.messages.into_iter().map(|it| (it.lease, Outcome::Release));
            let releases: Vec<_> = releases.collect();
            if !releases.is_empty() {
                return self.settle(session, releases).await.map(|()| limits::RETRY_PAUSE);
            }
            request.messages_max = (2 * expired).min(limits::BATCH_MESSAGES);
        }
    }
}
