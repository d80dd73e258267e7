//! The calls about the sessions of a queue. They need feature level 12, and Read on the queue.

use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::{Queue, State};
use duramen_net::Account;
use duramen_queue::{
    Accept, Call, DeliveryId, Granted, Reply, SessionAction, SessionCall, SessionLock,
    SessionReply, Take,
};
use duramen_types::Timestamp;

use super::{Queues, Received, Source};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// With more partitions, a key could be in two of them, and have two holders.
pub(super) fn check_partitions(state: &State, queue: &Queue) -> Result<(), BrokerError> {
    let topics = queue.topics.keys().filter_map(|id| state.topic_by_id(*id));
    if queue.holder.is_some() || topics.map(|it| it.partitions.len()).sum::<usize>() > 1 {
        Err(needs_one_partition())
    } else {
        Ok(())
    }
}

fn needs_one_partition() -> BrokerError {
    BrokerError::invalid("sessions", "need a queue that reads one topic with one partition")
}

impl Queues {
    /// Locks a session. Returns `None` if no session had a message and was free in time. If the call
    /// is cancelled, a lock may remain until it expires.
    ///
    /// # Errors
    /// [`duramen_queue::QueueError::SessionLocked`] if a named session stays locked, or another [`BrokerError`].
    #[boxed]
    pub async fn accept_session(
        &self,
        session: &Session,
        queue: &str,
        mut accept: Accept,
    ) -> Result<Option<Granted>, BrokerError> {
        accept.wait = accept.wait.min(limits::LONG_WAIT);
        match self.call_sessions(session, queue, SessionCall::Accept(accept)).await?.1 {
            Reply::Session(SessionReply::Granted(granted)) => Ok(granted),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Returns a page of the sessions whose state was stored since a time, or else of those with messages.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn list_sessions(
        &self,
        session: &Session,
        queue: &str,
        since: Option<Timestamp>,
        skip: usize,
    ) -> Result<Vec<Vec<u8>>, BrokerError> {
        match self.call_sessions(session, queue, SessionCall::List { since, skip }).await?.1 {
            Reply::Session(SessionReply::Names(names)) => Ok(names),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Returns the calls of a session's holder.
    #[must_use]
    pub const fn held<'a>(
        &'a self,
        session: &'a Session,
        queue: &'a str,
        lock: &'a SessionLock,
    ) -> HeldSession<'a> {
        HeldSession { queues: self, session, queue, lock }
    }

    async fn call_sessions(
        &self,
        session: &Session,
        queue: &str,
        call: SessionCall,
    ) -> Result<(Source, Reply), BrokerError> {
        let open = self.open_at_level_twelve(session, Operation::Read, queue).await?;
        if !matches!(call, SessionCall::List { .. }) {
            open.note_poll();
        }
        let [source] = open.sources().try_into().map_err(|_| needs_one_partition())?;
        let reply = open.call_examined(&source, Call::Session(call)).await?;
        Ok((source, reply))
    }
}

/// The calls of a session's holder. Each fails with [`duramen_queue::QueueError::SessionLost`] once the
/// lock has ended, and can be repeated after any other error.
#[derive(Clone, Copy, Debug)]
pub struct HeldSession<'a> {
    queues: &'a Queues,
    session: &'a Session,
    queue: &'a str,
    lock: &'a SessionLock,
}

impl HeldSession<'_> {
    /// Leases the next messages. Deliveries that are not listed as unsettled are repeated first.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn receive(
        &self,
        mut take: Take,
        unsettled: Vec<DeliveryId>,
        account: &Account,
    ) -> Result<Received, BrokerError> {
        take.wait = take.wait.min(limits::LONG_WAIT);
        let taking = Box::pin(async {
            let (source, reply) = self.call(SessionAction::Take(take, unsettled)).await?;
            Received::charged(source, reply, account).await
        });
        self.session.read(taking, Received::bytes).await?.ok_or(BrokerError::ShuttingDown)
    }

    /// Waits for a message. This leases nothing, so the caller can cancel it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn watch(&self, wait: Duration) -> Result<bool, BrokerError> {
        Ok(self.call(SessionAction::Watch(wait.min(limits::LONG_WAIT))).await?.1
            == Reply::Available(true))
    }

    /// Restarts the lock, and returns its length.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn renew(&self) -> Result<Duration, BrokerError> {
        match self.call(SessionAction::Renew).await?.1 {
            Reply::Session(SessionReply::Granted(Some(it))) => Ok(it.lease),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Ends the lock if it still exists, and releases its messages.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn release(&self) -> Result<(), BrokerError> {
        self.call(SessionAction::Release).await.map(drop)
    }

    /// Returns the stored state.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn state(&self) -> Result<Option<Bytes>, BrokerError> {
        let reading = Box::pin(async {
            match self.call(SessionAction::GetState).await?.1 {
                Reply::Session(SessionReply::State(state)) => Ok(state),
                _ => Err(BrokerError::UnexpectedAnswer),
            }
        });
        self.session
            .read(reading, |state| state.as_ref().map_or(0, Bytes::len))
            .await?
            .ok_or(BrokerError::ShuttingDown)
    }

    /// Replaces or deletes the state: see [`SessionAction::SetState`].
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn set_state(&self, state: Option<Bytes>, number: u64) -> Result<(), BrokerError> {
        self.session.admit_write(|| state.as_ref().map_or(0, Bytes::len)).await?;
        self.call(SessionAction::SetState(state, number)).await.map(drop)
    }

    async fn call(&self, action: SessionAction) -> Result<(Source, Reply), BrokerError> {
        self.queues
            .call_sessions(self.session, self.queue, SessionCall::Held(self.lock.clone(), action))
            .await
    }
}
