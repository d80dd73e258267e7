//! Sessions: a worker locks one key of a queue, and receives that key's messages in order.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use super::call::{Answer, millis_until, saturate};
use super::message::Place;
use super::options::check;
use super::{Message, Queue, ReceiveOptions, SettleResult, Settlement};
use crate::cluster::{Node, lock};
use crate::retry::Attempts;
use crate::{ClientError, limits};

/// These calls need feature level 12 and the setting `sessions=on`. Each fails with
/// [`ClientError::Refused`] without them, or with a timeout. A cancelled call may leave a session locked
/// for the queue's `lease`.
impl Queue {
    /// Locks the session of a key, even if it has no messages. Returns `None` if another worker holds it.
    pub async fn accept_session(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<QueueSession>, ClientError> {
        self.accept(Some(key.into()), Duration::ZERO).await
    }

    /// Locks the free session with the oldest message of some partition. Returns `None` if there is none
    /// within `wait`, which can be up to 60 s.
    pub async fn next_session(&self, wait: Duration) -> Result<Option<QueueSession>, ClientError> {
        check(wait <= limits::RECEIVE_WAIT_MAX, "wait", "must be at most 60 s")?;
        self.accept(None, wait).await
    }

    /// Returns the sorted keys of the sessions with messages. A long list may miss a key while other
    /// sessions end.
    pub async fn sessions(&self) -> Result<Vec<Bytes>, ClientError> {
        self.list_sessions(None).await
    }

    /// Like [`sessions`](Self::sessions), but returns the keys with a state.
    pub async fn sessions_with_state(&self) -> Result<Vec<Bytes>, ClientError> {
        self.list_sessions(Some(0)).await
    }

    /// Returns the state of a session without locking it. Needs feature level 14.
    pub async fn session_state(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        let request = v1::PeekSessionRequest { queue: self.name.to_string(), key: key.into() };
        let call = |node: Arc<Node>| {
            let request = request.clone();
            Box::pin(async move { node.sessions().peek_session(request).await })
        };
        Ok(self.cluster.call_any("read the state of the session", call).await?.state)
    }

    async fn list_sessions(&self, state_since: Option<i64>) -> Result<Vec<Bytes>, ClientError> {
        let (mut keys, mut skip) = (BTreeSet::new(), 0_usize);
        loop {
            let call = |node: Arc<Node>| {
                let queue = self.name.to_string();
                let request = v1::ListSessionsRequest { queue, state_since, skip: saturate(skip) };
                Box::pin(async move { node.sessions().list_sessions(request).await })
            };
            let page = self.cluster.call_any("list the sessions", call).await?.keys;
            let before = keys.len();
            skip += page.len();
            keys.extend(page);
            if keys.len() == before {
                return Ok(keys.into_iter().collect());
            }
        }
    }

    async fn accept(
        &self,
        key: Option<Bytes>,
        wait: Duration,
    ) -> Result<Option<QueueSession>, ClientError> {
        let (wait_end, token) = (Instant::now() + wait, self.request_id());
        let place = self.session_place(key.as_deref()).await;
        let call = |node: Arc<Node>| {
            let request = v1::AcceptSessionRequest {
                queue: self.name.to_string(),
                key: key.clone(),
                token,
                lease_ms: 0,
                max_wait_ms: millis_until(wait_end),
            };
            async move { node.sessions().accept_session(request).await }
        };
        let Answer { value, started, .. } =
            self.call_waiting(&place, "accept a session", wait, call).await?;
        let Some(proof) = value.lock else { return Ok(None) };
        let lease = Duration::from_millis(value.lease_ms.into());
        if lease < limits::LEASE_MIN {
            return Err(ClientError::Protocol { what: "lease under one second" });
        }
        let start = Instant::now().min(started + Duration::from_millis(value.waited_ms.into()));
        let end = Mutex::new(Some(start + lease));
        let place = self.session_place(Some(&proof.key)).await;
        let holder = Arc::new(Holder { queue: self.clone(), place, proof, lease, end });
        let (open, closed) = oneshot::channel();
        self.cluster.env.tasks.request("session", Arc::clone(&holder).keep(closed)).detach();
        Ok(Some(QueueSession {
            holder,
            unsettled: BTreeSet::new(),
            next_state: AtomicU64::new(1),
            _open: open,
        }))
    }
}

/// The locked session of one key. A background task renews the lock, and releases it when this value is
/// dropped. After the lock has ended, receiving and the calls about the state fail with
/// [`ClientError::SessionLost`].
///
/// ```no_run
/// # async fn example(queue: duramen_client::Queue) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ReceiveOptions, Settled};
///
/// if let Some(mut session) = queue.accept_session("ada").await? {
///     for message in session.receive(ReceiveOptions::default().max_messages(10)).await? {
///         session.settle(vec![message.settled(Settled::step(message.value.clone()))]).await?;
///     }
///     session.close().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct QueueSession {
    holder: Arc<Holder>,
    /// The receipts that the application has. The leader repeats all other deliveries.
    unsettled: BTreeSet<Bytes>,
    next_state: AtomicU64,
    /// Dropping this ends the background task.
    _open: oneshot::Sender<()>,
}

impl QueueSession {
    /// The key of the session's messages.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.holder.proof.key
    }

    /// Whether this worker certainly still holds the lock. This is also `false` while a renewal is
    /// overdue, and becomes `true` again if that renewal succeeds.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.holder.end().is_some_and(|end| Instant::now() < end)
    }

    /// Leases the next messages in order. Returns none if none arrives in time. Their leases last as long
    /// as the lock, so the option `lease` must not be set. A failed or cancelled call skips no message.
    pub async fn receive(&mut self, options: ReceiveOptions) -> Result<Vec<Message>, ClientError> {
        options.validate()?;
        check(options.lease.is_none(), "lease", "cannot be set in a session")?;
        let (holder, wait_end) = (&*self.holder, Instant::now() + options.max_wait);
        let place = holder.queue.session_place(Some(&holder.proof.key)).await;
        let receipts: Bytes = self.unsettled.iter().flatten().copied().collect();
        let call = |node: Arc<Node>| {
            let request = v1::ReceiveFromSessionRequest {
                lock: Some(holder.proof.clone()),
                unsettled_receipts: receipts.clone(),
                max_messages: saturate(options.max_messages),
                max_wait_ms: millis_until(wait_end),
                max_bytes: saturate(options.max_bytes.min(limits::RECEIVE_BYTES)),
                worker: options.worker.as_deref().unwrap_or(&holder.queue.worker).to_owned(),
            };
            async move { node.sessions().receive_from_session(request).await }
        };
        let Answer { value, started, .. } =
            holder.queue.call_waiting(&place, "receive messages", options.max_wait, call).await?;
        let end = holder.check(value.lock_lost)?;
        // The response has only the rest of the lock, which may be shorter than any valid lease.
        let lease_ms = saturate(holder.lease.as_millis());
        let received = v1::ReceiveResponse { lease_ms, ..value.received.unwrap_or_default() };
        let mut messages = Message::from_response(received, started, Instant::now())?;
        for message in &mut messages {
            message.lease_end = end;
            // A slice would keep the whole response in memory.
            self.unsettled.insert(Bytes::copy_from_slice(&message.receipt.bytes));
        }
        Ok(messages)
    }

    /// Like [`Queue::settle`]. Settle the session's messages only here: it counts all others as unsettled,
    /// and can have 10,000 of them.
    pub async fn settle(
        &mut self,
        mut settlements: Vec<Settlement>,
    ) -> Result<Vec<SettleResult>, ClientError> {
        for step in settlements.iter_mut().filter(|it| it.is_step()) {
            step.wire.state_sequence = self.next_state.fetch_add(1, Ordering::Relaxed);
        }
        let sent: Vec<_> =
            settlements.iter().map(|it| (it.wire.receipt.clone(), it.is_extension())).collect();
        let results = self.holder.queue.settle(settlements).await?;
        for ((receipt, is_extension), result) in sent.into_iter().zip(&results) {
            if !matches!(
                (*result, is_extension),
                (SettleResult::OutboxFull, _) | (SettleResult::Accepted, true)
            ) {
                self.unsettled.remove(&receipt);
            }
        }
        Ok(results)
    }

    /// Returns the state that this or an earlier holder has stored.
    pub async fn state(&self) -> Result<Option<Bytes>, ClientError> {
        let Holder { queue, place, proof, .. } = &*self.holder;
        let call = |node: Arc<Node>| {
            let request = v1::GetSessionStateRequest { lock: Some(proof.clone()) };
            async move { node.sessions().get_session_state(request).await }
        };
        let found = queue.call_waiting(place, "read the state", Duration::ZERO, call).await?.value;
        self.holder.check(found.lock_lost)?;
        Ok(found.state)
    }

    /// Stores a state of up to 256 KiB, or deletes it. The state outlives the lock and the messages.
    pub async fn set_state(&self, state: Option<Bytes>) -> Result<(), ClientError> {
        let sequence = self.next_state.fetch_add(1, Ordering::Relaxed);
        let Holder { queue, place, proof, .. } = &*self.holder;
        let call = |node: Arc<Node>| {
            let request = v1::SetSessionStateRequest {
                lock: Some(proof.clone()),
                state: state.clone(),
                sequence,
            };
            async move { node.sessions().set_session_state(request).await }
        };
        let answer = queue.call_waiting(place, "store the state", Duration::ZERO, call).await?;
        self.holder.check(answer.value.lock_lost).map(|_| ())
    }

    /// Releases the lock, and waits until the session is free. Unsettled messages return without a failure.
    pub async fn close(self) -> Result<(), ClientError> {
        self.holder.release().await
    }
}

/// The lock, which a session shares with its background task.
#[derive(Debug)]
struct Holder {
    queue: Queue,
    place: Place,
    proof: v1::SessionLock,
    lease: Duration,
    /// The lock lasts at least until this time; `None` once it has ended.
    end: Mutex<Option<Instant>>,
}

impl Holder {
    fn end(&self) -> Option<Instant> {
        *lock(&self.end)
    }

    /// Records whether a response has reported the loss of the lock. Returns the end of the lock.
    fn check(&self, is_lost: bool) -> Result<Instant, ClientError> {
        if is_lost {
            *lock(&self.end) = None;
        }
        self.end().ok_or_else(|| ClientError::SessionLost { queue: Arc::clone(&self.queue.name) })
    }

    /// Renews the lock until the session is dropped, and then releases it.
    async fn keep(self: Arc<Self>, closed: oneshot::Receiver<()>) {
        let renewing = async {
            while self.end().is_some() {
                sleep(self.lease / limits::RENEWALS_PER_LOCK).await;
                if let Err(error) = self.renew().await {
                    tracing::warn!(queue = self.queue.name(), %error, "could not renew a session");
                }
            }
        };
        tokio::select! {
            biased;
            _ = closed => {}
            () = renewing => {}
        }
        if self.end().is_some()
            && let Err(error) = self.release().await
        {
            tracing::debug!(queue = self.queue.name(), %error, "could not release a session");
        }
    }

    async fn renew(&self) -> Result<(), ClientError> {
        let call = |node: Arc<Node>| {
            let request = v1::RenewSessionRequest { lock: Some(self.proof.clone()) };
            async move { node.session_locks().renew_session(request).await }
        };
        let Answer { value, started, .. } = self.call("renew the session", call).await?;
        if let Some(end) = lock(&self.end).as_mut() {
            *end = started + Duration::from_millis(value.lease_ms.into());
        }
        self.check(value.lock_lost).map(|_| ())
    }

    async fn release(&self) -> Result<(), ClientError> {
        let call = |node: Arc<Node>| {
            let request = v1::ReleaseSessionRequest { lock: Some(self.proof.clone()) };
            async move { node.session_locks().release_session(request).await }
        };
        self.call("release the session", call).await?;
        *lock(&self.end) = None;
        Ok(())
    }

    /// Makes short attempts, so that another node is asked before the lock expires.
    async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &'static str,
        call: impl Fn(Arc<Node>) -> F,
    ) -> Result<Answer<T>, ClientError> {
        let attempts = Attempts::new(what, self.queue.cluster.options.request_timeout);
        let patience = limits::SETTLE_ATTEMPT.min(self.lease / limits::RENEWALS_PER_LOCK);
        self.queue.call_leader(&self.place, attempts, patience, call).await
    }
}
