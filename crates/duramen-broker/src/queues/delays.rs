//! Keeps the messages of delaying exchanges until they are due.
//!
//! Each user has one queue for them in each virtual host, and owns its dead-letter exchange. A message
//! expires there when it is due, so it is then routed with its sender's permissions.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Command, Queue, QueueChange};
use duramen_queue::headers::{POSTPONE, TTL};
use duramen_queue::keys::{self, Span};
use duramen_queue::limits::MESSAGE_BYTES_MAX;
use duramen_queue::{Call, JobAction};
use duramen_record::PlainRecord;
use duramen_topology::names;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::Queues;
use super::admin::propose;
use super::courier::{Duty, needs_courier};
use super::own_topic::OwnedQueue;
use crate::access::authorize::{Caller, Operation, ResourceKind};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::exchanges::routing::{DELAY_PREFIX, is_delay_queue};
use crate::labels::topic_name;
use crate::log::publish::OnBlocked;

/// Stored queues depend on this name.
fn queue_name(session: &Session, host: &str) -> String {
    let is_external = session
        .as_owner()
        .is_some_and(|it| it.identity.proof == duramen_auth::Proof::ExternalOwner);
    let hash = xxh3_128(format!("{is_external} {}", session.name()).as_bytes());
    names::full(host, &format!("{DELAY_PREFIX}{:024x}", hash >> 32)).into_owned()
}

/// A redriven message does not expire, so it would hold up all later ones.
pub(super) fn check_call(queue: &Queue, call: &Call) -> Result<(), BrokerError> {
    if matches!(call, Call::StartJob(job) if job.action == JobAction::Redrive)
        && is_delay_queue(&queue.name)
    {
        return Err(BrokerError::invalid(
            "queue",
            "holds delayed messages, and routes its dead letters by itself: see `duramen doctor`",
        ));
    }
    Ok(())
}

impl Queues {
    /// Stores records, each with its delay in milliseconds. Needs feature level 14.
    ///
    /// # Errors
    /// [`BrokerError`]. Some records may be stored.
    #[boxed]
    pub async fn store_delayed(
        &self,
        session: &Session,
        host: &str,
        delayed: Vec<(PlainRecord, i64)>,
        on_blocked: OnBlocked<'_>,
    ) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        local.guard.authorize_any(session, Operation::Write, ResourceKind::Topic)?;
        let own = self.gate.own_session();
        let name = queue_name(session, host);
        if self.known_queue(&own, &name)?.is_none_or(|it| it.topics.is_empty()) {
            self.create_delay_queue(&own, &name).await?;
        }
        let queue = self.known_queue(&own, &name)?.ok_or(BrokerError::NoLeader)?;
        // The user may have moved to an address with other permissions.
        let is_owner = match (&queue.owners.dead_exchange, session.as_owner()) {
            (Some(old), Some(new)) => {
                old.identity == new.identity
                    && local
                        .guard
                        .authorize_any(
                            &Caller::of_owner(old),
                            Operation::Write,
                            ResourceKind::Topic,
                        )
                        .is_ok()
            }
            (_, new) => new.is_none(),
        };
        if !is_owner || !needs_courier(&queue) {
            self.adopt(session, &queue).await?;
        }
        self.note_send(&queue).await?;
        let records = delayed.into_iter().map(|(mut record, millis)| {
            record.set_header(POSTPONE, millis.to_string());
            record.set_header(TTL, "1");
            record
        });
        self.store_admitted(&own, &queue, 0, records.collect(), on_blocked).await
    }

    /// Gives a user's delayed messages their owner back after a restore.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn resume_delayed(&self, session: &Session, host: &str) -> Result<(), BrokerError> {
        let queue =
            self.gate.local()?.metadata().state().queues().get(&queue_name(session, host)).cloned();
        match queue {
            Some(queue) if queue.owners.dead_exchange.is_none() && !session.is_anonymous() => {
                self.adopt(session, &queue).await
            }
            _ => Ok(()),
        }
    }

    async fn create_delay_queue(&self, own: &Session, name: &str) -> Result<(), BrokerError> {
        // Someone has deleted its topic.
        if let Some(left) = self.known_queue(own, name)?.filter(|it| it.topics.is_empty()) {
            self.delete_known_queue(own, name, left.id).await?;
        }
        let settings = [keys::IDLE_TIMEOUT.with(Span::Days(1)), keys::EXPIRED.with(keys::Bury)];
        let mut queue = OwnedQueue::new(name, settings.into());
        queue.topics = vec![(topic_name(name, 0), 1)];
        queue.is_temporary = Some(true);
        queue.topic_settings.insert("max.message.bytes".to_owned(), MESSAGE_BYTES_MAX.to_string());
        self.create_owned_queue(own, queue).await.map(drop)
    }

    async fn adopt(&self, session: &Session, queue: &Arc<Queue>) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        // Each record names its own exchange.
        let set = [keys::DEAD_EXCHANGE.with("amq.delayed")].into();
        let change = QueueChange {
            name: queue.name.clone(),
            id: queue.id,
            set,
            author: session.as_owner(),
            ..QueueChange::default()
        };
        propose(local, &Command::AlterQueue(change)).await?;
        self.start_couriers(local, &self.reopen(queue)?.queue, &Duty::Author(Instant::now()));
        Ok(())
    }
}
