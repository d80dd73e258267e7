//! The calls about deferred and scheduled messages. They need feature level 12.

use duramen_boxed::boxed;
use duramen_net::Account;
use duramen_queue::{Call, QueueError, Reply, SessionLock};
use duramen_types::{FeatureLevel, Offset};

use super::sources::OpenQueue;
use super::{MessageId, Queues, Received, Source};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::parallel::in_parallel;

impl Queues {
    /// Leases deferred messages of one partition: all of them, or none.
    ///
    /// # Errors
    /// [`QueueError::NotDeferred`], or another [`BrokerError`].
    #[boxed]
    pub async fn recall(
        &self,
        session: &Session,
        name: &str,
        (source, offsets): (Source, Vec<Offset>),
        lock: Option<SessionLock>,
        account: &Account,
    ) -> Result<Received, BrokerError> {
        let open = self.open_at_level_twelve(session, Operation::Read, name).await?;
        if !open.has_ledger(source.id.topic, source.ledger) {
            return Err(QueueError::UnknownLedger.into());
        }
        let recalling = Box::pin(async {
            let reply = open.call_examined(&source, Call::Recall(offsets, lock)).await?;
            Received::charged(source, reply, account).await
        });
        session.read(recalling, Received::bytes).await?.ok_or(BrokerError::ShuttingDown)
    }

    /// Removes a record from all queues of its topic in which it is not due yet. Returns whether there
    /// was one. This is an act of a producer, so it needs Write on the topic.
    ///
    /// # Errors
    /// [`BrokerError`]. Some queues may have removed it.
    #[boxed]
    pub async fn unschedule(
        &self,
        session: &Session,
        message: &MessageId,
    ) -> Result<bool, BrokerError> {
        let topic = self.gate.open_topic(session, Operation::Write, &message.topic).await?;
        let local = self.gate.local()?;
        local.metadata().state().require(FeatureLevel::TWELVE)?;
        let names: Vec<_> = local
            .metadata()
            .state()
            .queues()
            .of_topic(topic.id)
            .map(|(_, it)| it.name.clone())
            .collect();
        let calls = names.iter().map(|name| async move {
            let open = OpenQueue::find(self, local, Some(session.caller().clone()), name).await?;
            open.call_examined(&open.source_of(message)?, Call::Unschedule(message.offset)).await
        });
        in_parallel(calls)
            .await
            .into_iter()
            .try_fold(false, |any, reply| Ok(reply? == Reply::Removed(true) || any))
    }

    /// Counts those of a queue's waiting messages that are deferred.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn count_deferred(&self, session: &Session, name: &str) -> Result<u64, BrokerError> {
        let open = self.open_at_level_twelve(session, Operation::Describe, name).await?;
        let replies =
            in_parallel(open.sources().iter().map(|it| open.call(it, Call::CountDeferred))).await;
        replies
            .into_iter()
            .map(|reply| match reply? {
                Reply::Counted(it) => Ok(it.selected),
                _ => Err(BrokerError::UnexpectedAnswer),
            })
            .sum()
    }

    pub(super) async fn open_at_level_twelve(
        &self,
        session: &Session,
        operation: Operation,
        name: &str,
    ) -> Result<OpenQueue<'_>, BrokerError> {
        let open = self.open_queue(session, operation, name).await?;
        open.local.metadata().state().require(FeatureLevel::TWELVE)?;
        Ok(open)
    }
}

impl Received {
    /// Waits for the memory of leased messages.
    pub(super) async fn charged(
        source: Source,
        reply: Reply,
        account: &Account,
    ) -> Result<Self, BrokerError> {
        let received = Self::of(source, reply, account)?;
        let bytes = received.bytes();
        let charge = match account.take_now(bytes) {
            Some(charge) => charge,
            None => account.take(bytes, bytes).await,
        };
        Ok(Self { charge, ..received })
    }
}
