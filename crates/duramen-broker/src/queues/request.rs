//! Stores a request and waits for the reply of a worker.

use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_net::Charge;
use duramen_queue::headers;
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, PartitionId};
use tokio::sync::oneshot;

use super::Queues;
use super::shared::{NodeQueues, Requester};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::log::produce::{build, effective_timeout};
use crate::log::publish::destination;

/// How long a request waits for its topic to get a queue, which this node may not know of yet.
const QUEUE_WAIT: Duration = Duration::from_secs(2);

impl Queues {
    /// Appends a record and returns the reply with which a worker settles it. The record expires
    /// with the timeout; zero means 30 s. The charge for its memory ends when it is stored.
    ///
    /// # Errors
    /// [`BrokerError`]; after `NoReply` or `NoReplyExpected`, a worker may have processed the request.
    #[boxed]
    pub async fn request(
        &self,
        session: &Session,
        topic: &str,
        mut record: PlainRecord,
        timeout: Duration,
        charge: Charge,
    ) -> Result<PlainRecord, BrokerError> {
        let topic = self.gate.open_topic(session, Operation::Write, topic).await?;
        let local = self.gate.local()?;
        local.metadata().state().require(FeatureLevel::TWO)?;
        let (id, timeout) = (local.env.random.next_u64(), effective_timeout(timeout));
        record
            .set_header(headers::REPLY_TO, headers::reply_address(local.host.identity().node, id));
        record.set_header(headers::TTL, timeout.as_millis().to_string());
        let any = PartitionId::new(u32::try_from(id >> 32).unwrap_or(0));
        let partition = destination(&topic).partition_for(&record, any);
        let batch = build(&[record], None, local.host.time().now())?;
        self.log
            .checks
            .check(&batch, topic.config().max_message_bytes as usize)
            .await?
            .check_for(local, &topic)?;

        let (sender, reply) = oneshot::channel();
        let queues = || local.metadata().state().queues().of_topic(topic.id).count();
        let caller = Requester { topic: topic.id, queues: queues(), reply: sender };
        lock(&self.shared.requests).insert(id, caller);
        let _registration = Registration { queues: &self.shared, id };
        let replied = async {
            match self.log.offer_at_leader(local, Some(session), partition, batch).await {
                // A reply tells that the request was stored.
                Ok(_) | Err(BrokerError::UnknownOutcome) => {}
                Err(error) => return Err(error),
            }
            drop(charge);
            let reply = reply.await.map_err(|_| BrokerError::NoReply(timeout))?;
            let Some(reason) = reply.header(headers::REJECTED) else { return Ok(reply) };
            Err(BrokerError::NoReplyExpected(String::from_utf8_lossy(reason).into_owned()))
        };
        let unserved = async {
            tokio::time::sleep(QUEUE_WAIT).await;
            queues() == 0
        };
        tokio::select! {
            biased;
            replied = replied => replied,
            true = unserved => {
                Err(BrokerError::NoReplyExpected("no queue reads the request's topic".to_owned()))
            }
            () = tokio::time::sleep(timeout) => Err(BrokerError::NoReply(timeout)),
            () = self.gate.lifecycle.stopping() => Err(BrokerError::NoReply(timeout)),
        }
    }
}

/// Forgets a request when its call ends.
struct Registration<'a> {
    queues: &'a NodeQueues,
    id: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.queues.requests).remove(&self.id);
    }
}
