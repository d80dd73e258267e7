//! The calls about the sessions of a queue. They need feature level 12, and Read on the queue.

use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::{Queue, State};
use duramen_net::Account;
use duramen_queue::keys::SESSIONS;
use duramen_queue::{
    Accept, Call, DeliveryId, Granted, Reply, SessionAction, SessionCall, SessionLock,
    SessionReply, Take,
};
use duramen_record::partition_for_key;
use duramen_types::{FeatureLevel, Timestamp};
use tokio::time::Instant;

use super::search::{Hit, Search};
use super::sources::OpenQueue;
use super::{Queues, Received, Source};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// With more topics, a key could be in two of them, and have two holders.
pub(super) fn check_partitions(state: &State, queue: &Queue) -> Result<(), BrokerError> {
    let topics: Vec<_> = queue.topics.keys().filter_map(|id| state.topic_by_id(*id)).collect();
    if queue.holder.is_some() || topics.len() > 1 {
        return Err(needs_one_topic());
    }
    if topics.iter().any(|topic| topic.partitions.len() > 1) {
        state.require(FeatureLevel::FOURTEEN)?;
    }
    Ok(())
}

fn needs_one_topic() -> BrokerError {
    BrokerError::invalid("sessions", "need a queue that reads one topic")
}

impl OpenQueue<'_> {
    /// Checks that the queue and the cluster have steps.
    pub(super) fn check_steps(&self) -> Result<(), BrokerError> {
        self.local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        if !SESSIONS.is(&self.queue.settings, &"on") {
            return Err(BrokerError::invalid("queue", "needs the setting sessions=on for a state"));
        }
        check_partitions(&self.local.metadata().state(), &self.queue)
    }

    /// Returns the partitions of a queue with sessions in their order. There is at least one.
    fn session_sources(&self) -> Result<Vec<Source>, BrokerError> {
        check_partitions(&self.local.metadata().state(), &self.queue)?;
        let sources = self.sources();
        if sources.is_empty() { Err(needs_one_topic()) } else { Ok(sources) }
    }

    /// Returns the partition with the session of a key.
    pub(super) fn home(&self, key: &[u8]) -> Result<Source, BrokerError> {
        let mut sources = self.session_sources()?;
        let count = u32::try_from(sources.len()).unwrap_or(u32::MAX);
        Ok(sources.swap_remove(partition_for_key(key, count).get() as usize))
    }

    /// Locks a free session in any of several partitions.
    async fn accept_any(
        &self,
        sources: Vec<Source>,
        accept: &Accept,
    ) -> Result<Option<Granted>, BrokerError> {
        let started = Instant::now();
        let search = Search {
            open: self,
            preferred: None,
            taking: &|wait| Call::Session(SessionCall::Accept(Accept { wait, ..accept.clone() })),
            watching: &|wait| Call::Session(SessionCall::Watch(wait)),
        };
        loop {
            let left = accept.wait.saturating_sub(started.elapsed());
            // A partition without a leader is asked again in the next slice.
            let searching = search.run(sources.clone(), left.min(limits::WAIT_SLICE));
            if let Some(Hit { reply, asked_at, .. }) = Box::pin(searching).await? {
                let waited = asked_at - started;
                return Ok(granted(reply)?.map(|it| Granted { waited: it.waited + waited, ..it }));
            }
            if started.elapsed() >= accept.wait {
                return Ok(None);
            }
        }
    }
}

fn granted(reply: Reply) -> Result<Option<Granted>, BrokerError> {
    match reply {
        Reply::Session(SessionReply::Granted(granted)) => Ok(granted),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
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
        let open = self.open_at_level_twelve(session, Operation::Read, queue).await?;
        open.note_poll();
        let call = Call::Session(SessionCall::Accept(accept.clone()));
        call.check()?;
        let mut sources = open.session_sources()?;
        let source = match &accept.name {
            Some(key) => open.home(key)?,
            None if sources.len() > 1 => return open.accept_any(sources, &accept).await,
            None => sources.remove(0),
        };
        granted(open.call_examined(&source, call).await?)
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
        mut skip: usize,
    ) -> Result<Vec<Vec<u8>>, BrokerError> {
        let open = self.open_at_level_twelve(session, Operation::Read, queue).await?;
        let sources = open.session_sources()?;
        for (place, source) in sources.iter().enumerate() {
            if place + 1 < sources.len() {
                let count = Call::Session(SessionCall::Count(since));
                let Reply::Session(SessionReply::Count(count)) =
                    open.call_examined(source, count).await?
                else {
                    return Err(BrokerError::UnexpectedAnswer);
                };
                if skip >= count {
                    skip -= count;
                    continue;
                }
            }
            let list = Call::Session(SessionCall::List { since, skip });
            match open.call_examined(source, list).await? {
                // Its sessions have ended since they were counted.
                Reply::Session(SessionReply::Names(names)) if names.is_empty() => skip = 0,
                Reply::Session(SessionReply::Names(names)) => return Ok(names),
                _ => return Err(BrokerError::UnexpectedAnswer),
            }
        }
        Ok(Vec::new())
    }

    /// Returns the state of a session without locking it.
    ///
    /// # Errors
    /// If the queue has no sessions, or the cluster is below feature level 14.
    #[boxed]
    pub async fn peek_session(
        &self,
        session: &Session,
        queue: &str,
        key: &[u8],
    ) -> Result<Option<Bytes>, BrokerError> {
        let open = self.open_queue(session, Operation::Read, queue).await?;
        open.check_steps()?;
        let call = Call::Session(SessionCall::Peek(key.to_vec()));
        match open.call_examined(&open.home(key)?, call).await? {
            Reply::Session(SessionReply::State(state)) => Ok(state),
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
        let open =
            self.queues.open_at_level_twelve(self.session, Operation::Read, self.queue).await?;
        open.note_poll();
        let source = open.home(&self.lock.name)?;
        let call = Call::Session(SessionCall::Held(self.lock.clone(), action));
        let reply = open.call_examined(&source, call).await?;
        Ok((source, reply))
    }
}
