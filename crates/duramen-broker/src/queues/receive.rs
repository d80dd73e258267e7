//! The calls with which listeners receive messages. They count against the session's quota.

use std::time::Duration;

use duramen_boxed::boxed;
use duramen_net::Account;
use duramen_queue::limits::LEASE_MIN;
use duramen_queue::{Outcome, Take, headers};
use duramen_record::PlainRecord;

use super::Queues;
use super::lease::{ReceiveRequest, Received};
use super::sources::Source;
use crate::access::authorize::{Caller, Operation};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::ids::hashed_id;

/// The longest `message-id` that is shown as an id, as in AMQP.
const MESSAGE_ID_BYTES: usize = 255;

impl Queues {
    /// Leases messages of a queue. Returns `None` if there were none in time.
    ///
    /// # Errors
    /// [`BrokerError`]. Partitions without a leader are skipped if any other one answers.
    #[boxed]
    pub async fn receive(
        &self,
        session: &Session,
        name: &str,
        request: &ReceiveRequest,
        account: &Account,
    ) -> Result<Option<Received>, BrokerError> {
        let reading = self.lease(session, name, request, account);
        let read =
            session.read(reading, |received| received.as_ref().map_or(0, Received::bytes)).await?;
        read.ok_or(BrokerError::ShuttingDown)
    }

    /// Like [`Self::receive`], but fills the response from several partitions, and returns
    /// nothing if the node stops. A lease of zero expires before the call returns.
    ///
    /// # Errors
    /// [`BrokerError`], also if the caller loses its permission while it waits.
    #[boxed]
    pub async fn poll_queue(
        &self,
        session: &Session,
        name: &str,
        mut request: ReceiveRequest,
        account: &Account,
    ) -> Result<Vec<Received>, BrokerError> {
        let stays_visible = request.take.lease == Some(Duration::ZERO);
        request.take.lease = request.take.lease.map(|lease| lease.max(LEASE_MIN));
        let collecting = Box::pin(self.collect(session, name, request, account));
        let all = session.read(collecting, |all| all.iter().map(Received::bytes).sum()).await?;
        let all = all.unwrap_or_default();
        let mut expiries = Vec::new();
        for part in all.iter().filter(|_| stays_visible) {
            for delivery in &part.taken.deliveries {
                expiries.push((part.receipt(delivery.id), Outcome::Extend(Some(Duration::ZERO))));
            }
        }
        if !expiries.is_empty() {
            self.settle(session, name, expiries).await?;
        }
        Ok(all)
    }

    async fn collect(
        &self,
        caller: &Caller,
        name: &str,
        mut request: ReceiveRequest,
        account: &Account,
    ) -> Result<Vec<Received>, BrokerError> {
        let has_one_source =
            self.open_queue(caller, Operation::Read, name).await?.sources().len() == 1;

        let mut all = Vec::new();
        loop {
            let received = match self.lease(caller, name, &request, account).await {
                Ok(Some(received)) => received,
                Err(error) if all.is_empty() => return Err(error),
                Ok(None) | Err(_) => return Ok(all),
            };
            let Take { messages_max, wait, .. } = &mut request.take;
            *messages_max = messages_max.saturating_sub(received.taken.deliveries.len());
            *wait = Duration::ZERO;
            let may_have_more = received.taken.is_suspect || !has_one_source;
            // With a charge, the next call could wait for memory that this call holds.
            let is_last = *messages_max == 0 || !may_have_more || received.charge.bytes() > 0;
            all.push(received);
            if is_last {
                return Ok(all);
            }
        }
    }
}

impl Source {
    /// Returns a record's `message-id`. If that is no short text, derives a UUID from its position.
    #[must_use]
    pub fn shown_id(&self, record: &PlainRecord) -> String {
        let own = record.header(headers::MESSAGE_ID).and_then(|id| str::from_utf8(id).ok());
        let own = own.filter(|id| (1..=MESSAGE_ID_BYTES).contains(&id.len()));
        own.filter(|id| !id.contains(char::is_control)).map_or_else(
            || hashed_id(&format!("{}/{}/{}", self.id.topic, self.id.partition, record.offset)),
            str::to_owned,
        )
    }
}
