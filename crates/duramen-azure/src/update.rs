//! The operations that update and delete one message.
//!
//! A record never changes. An update that only extends a lease keeps the record. Any other update
//! stores a new record with the same id, and then removes the old message. A failure between these
//! steps leaves both messages, and never neither.

use std::time::Duration;

use duramen_broker::{
    BrokerError, MessageId, Operation, OutputTopic, PeekRequest, Receipt, Resource, Source,
};
use duramen_net::Charge;
use duramen_queue::limits::LEASE_MAX;
use duramen_queue::{Outcome, Peeked, Policy, Settled, Status, headers};
use http::StatusCode;

use crate::call::Call;
use crate::error::{Code, Failure, Reply};
use crate::format::{date, empty, message_text, parse_pop_receipt, pop_receipt, set_header};
use crate::message::{self, DEQUEUES, INSERTED, NEVER};

/// The open message that a pop receipt names.
struct Found {
    source: Source,
    receipt: Receipt,
    message: Peeked,
    /// Whether the queue would skip another record with the message's id.
    skips_duplicates: bool,
    _charge: Charge,
}

impl Call<'_> {
    pub(crate) async fn delete(&self, name: &str, id: &str) -> Reply {
        let receipt = parse_pop_receipt(self.query.required("popreceipt")?, id)?;
        check(match receipt.delivery.number {
            0 => self.remove(name, &self.find(name, id, receipt).await?).await?,
            _ => self.settle(name, receipt, Outcome::DONE).await?,
        })?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(crate) async fn update(&self, name: &str, id: &str) -> Reply {
        let receipt = parse_pop_receipt(self.query.required("popreceipt")?, id)?;
        self.query.required("visibilitytimeout")?;
        let visibility = self.visibility()?;
        let text = (!self.body.is_empty()).then(|| message_text(self.body)).transpose()?;
        let found = self.find(name, id, receipt).await?;
        // The SDKs send the text even if it has not changed.
        let text = text.filter(|text| *text != message::text(&found.message.record));
        let is_leased = found.message.status == Status::Leased;
        let receipt = if text.is_none() && is_leased && visibility <= LEASE_MAX {
            check(self.settle(name, receipt, Outcome::Extend(Some(visibility))).await?)?;
            receipt
        } else {
            self.replace(name, id, &found, text).await?
        };
        let mut response = empty(StatusCode::NO_CONTENT);
        set_header(&mut response, "x-ms-popreceipt", &pop_receipt(&receipt, id));
        set_header(&mut response, "x-ms-time-next-visible", &date(self.after(visibility)));
        Ok(response)
    }

    async fn find(&self, name: &str, id: &str, receipt: Receipt) -> Result<Found, Failure> {
        let (queue, sources) = self.broker.queues().find_queue(self.session, name).await?;
        let policy = Policy::parse(name, &queue.settings).map_err(BrokerError::from)?;
        let is_source = |it: &Source| (it.id, it.ledger) == (receipt.partition, receipt.ledger);
        let source = sources.into_iter().find(is_source).ok_or_else(not_found)?;
        let start = Some(position(&source, &receipt));
        let request = PeekRequest { start, messages_max: 1, ..PeekRequest::default() };
        // The client does not receive this page.
        let page = self.broker.queues().peek(&self.session.self_metered(), name, request).await?;
        // A busy leader may end a page before it has looked at the message.
        if page.messages.is_empty() && page.next == Some(position(&source, &receipt)) {
            return Err(BrokerError::Overloaded.into());
        }
        let message = page.messages.into_iter().find(|it| {
            it.record.offset == receipt.delivery.offset
                && it.status != Status::Dead
                && source.shown_id(&it.record) == id
        });
        let message = message.ok_or_else(not_found)?;
        let charge = self.request.account.charge(message.record.memory_bytes());
        let _charge = charge.ok_or(BrokerError::Overloaded)?;
        if message.deliveries != receipt.delivery.number {
            check(Settled::LeaseLost)?;
        }
        let skips_duplicates = policy.duplicate_window_ms.is_some();
        Ok(Found { source, receipt, message, skips_duplicates, _charge })
    }

    /// Replaces a message by a new record, and returns the receipt of that record.
    async fn replace(
        &self,
        name: &str,
        id: &str,
        old: &Found,
        text: Option<String>,
    ) -> Result<Receipt, Failure> {
        // A new record with an old key would overwrite a newer value in a compacted topic.
        if old.message.record.key.is_some() || old.skips_duplicates || *old.source.topic != *name {
            return Err(Code::InvalidInput.because(
                "with dedup.window, or for a record with a key or of another topic, an update can \
                 only extend a running visibility timeout by up to 12 hours",
            ));
        }
        // The new receipt, and undoing this call, need the permission to cancel messages.
        self.session.authorize(Operation::Alter, Resource::Queue(name))?;
        let mut record = old.message.record.clone();
        let (expiry, now) = (message::expires_at(&record), self.broker.agreed_now().await?);
        let ttl = (expiry != NEVER).then(|| Duration::from_millis(expiry.millis_since(now)));
        if ttl == Some(Duration::ZERO) {
            return Err(not_found());
        }
        record.set_header(INSERTED, message::inserted_at(&record).as_millis().to_string());
        record.set_header(DEQUEUES, message::dequeues(&record, old.message.deliveries).to_string());
        record.set_header(headers::MESSAGE_ID, id.to_owned());
        record.value = text.map(Into::into).or(record.value);
        let new = self.store(&old.source, &mut record, ttl).await?;
        // If the old message has ended, this call may have ended it in an attempt without an answer.
        if self.remove(name, old).await? == Settled::LeaseLost {
            self.broker
                .queues()
                .cancel_message(self.session, name, &position(&old.source, &new))
                .await?;
            check(Settled::LeaseLost)?;
        }
        Ok(new)
    }

    async fn remove(&self, name: &str, found: &Found) -> Result<Settled, Failure> {
        if found.receipt.delivery.number > 0 {
            return self.settle(name, found.receipt, Outcome::DONE).await;
        }
        let position = position(&found.source, &found.receipt);
        let was_open = self.broker.queues().cancel_message(self.session, name, &position).await?;
        Ok(if was_open { Settled::Accepted } else { Settled::AlreadyEnded })
    }

    async fn settle(
        &self,
        name: &str,
        receipt: Receipt,
        outcome: Outcome<OutputTopic>,
    ) -> Result<Settled, Failure> {
        let mut results =
            self.broker.queues().settle(self.session, name, vec![(receipt, outcome)]).await?;
        Ok(results.pop().ok_or(BrokerError::UnexpectedAnswer)?)
    }
}

fn position(source: &Source, receipt: &Receipt) -> MessageId {
    let (partition, offset) = (receipt.partition.partition, receipt.delivery.offset);
    MessageId { topic: source.topic.to_string(), partition, offset }
}

fn not_found() -> Failure {
    Code::MessageNotFound.because("the message does not exist")
}

fn check(settled: Settled) -> Result<(), Failure> {
    match settled {
        Settled::Accepted => Ok(()),
        Settled::AlreadyEnded => Err(not_found()),
        Settled::LeaseLost => Err(Code::PopReceiptMismatch.because("the pop receipt is outdated")),
        Settled::OutboxFull | Settled::Early => Err(BrokerError::Overloaded.into()),
    }
}
