//! The locked session of one key of a queue.

use std::sync::Arc;
use std::time::Duration;

use duramen_client::{self as sdk, Bytes, ClientError, ErrorCode, QueueSession};
use duramen_client::{ReceiveOptions, SettleResult};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, NONE};
use crate::error::invalid;
use crate::outcome::Outcome;
use crate::record::{Leased, Message};
use crate::runtime::Local;
use crate::time_headers::TimeHeaderCheck;

const CLOSED: ClientError = ClientError::Closed { what: "session" };

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Session(Local<Arc<Shared>>);

struct Shared {
    queue: Arc<str>,
    key: Bytes,
    session: tokio::sync::Mutex<Option<QueueSession>>,
    time_headers: TimeHeaderCheck,
}

impl Session {
    /// Locks the session of a key, or else the next free one.
    pub(crate) async fn accept(
        client: sdk::Client,
        queue: String,
        key: Option<Bytes>,
        wait: Duration,
    ) -> Result<Self, ClientError> {
        let handle = client.queue(&queue);
        let (session, obstacle) = match key {
            Some(key) => (handle.accept_session(key).await?, "another worker holds the session"),
            None => (handle.next_session(wait).await?, "no free session has messages"),
        };
        let session = session.ok_or_else(|| try_later(obstacle))?;
        let key = session.key().clone();
        let time_headers = TimeHeaderCheck::new(&client);
        let shared =
            Shared { queue: queue.into(), key, session: Some(session).into(), time_headers };
        Ok(Self(Local::new(Arc::new(shared))))
    }
}

#[pymethods]
impl Session {
    fn key(&self) -> PyResult<&[u8]> {
        Ok(&self.0.get()?.key)
    }

    /// Leases the next messages in order. Returns none if none arrives within `timeout`.
    #[pyo3(signature = (**options))]
    fn receive(&self, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let options = Options::parse(options, |options| {
            let receive = ReceiveOptions::default().max_messages(options.or("max_messages", 1)?);
            Ok(receive.max_wait(options.or("timeout", Duration::ZERO)?))
        })?;
        let shared = Arc::clone(self.0.get()?);
        // In a task, a cancelled call could lease messages that the program never sees.
        Ok(Call::inline(async move {
            let mut session = shared.session.lock().await;
            let messages = session.as_mut().ok_or(CLOSED)?.receive(options).await?;
            Ok(Vec::from_iter(messages.into_iter().map(Leased)))
        }))
    }

    /// Reports what became of a message. Without an outcome, it is finished.
    #[pyo3(signature = (message, outcome = None))]
    fn settle(
        &self,
        message: &Message,
        outcome: Option<&Any<'_>>,
        py: Python<'_>,
    ) -> PyResult<Call> {
        let outcome: Outcome = read("outcome", outcome.unwrap_or(py.None().bind(py)))?;
        let receipt = message.receipt.clone();
        let receipt =
            receipt.ok_or_else(|| invalid("message", "come from this session, not be a copy"))?;
        let shared = Arc::clone(self.0.get()?);
        Call::shielded(async move {
            let settlement = receipt.settled(outcome.into_settled(&shared.time_headers).await?);
            let mut session = shared.session.lock().await;
            match session.as_mut().ok_or(CLOSED)?.settle(vec![settlement]).await?.pop() {
                Some(SettleResult::Accepted | SettleResult::AlreadyEnded) => Ok(NONE),
                Some(SettleResult::OutboxFull) => {
                    Err(try_later("the outputs must wait for earlier messages or outputs"))
                }
                Some(SettleResult::LeaseLost) | None => {
                    Err(ClientError::SessionLost { queue: Arc::clone(&shared.queue) })
                }
            }
        })
    }

    /// Returns the state that this or an earlier holder has stored.
    fn state(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        Call::spawn(async move {
            let session = shared.session.lock().await;
            Ok(session.as_ref().ok_or(CLOSED)?.state().await?.map(Vec::from))
        })
    }

    /// Stores a state of up to 256 KiB, or deletes it.
    fn set_state(&self, state: &Any<'_>) -> PyResult<Call> {
        let state = read("state", state)?;
        let shared = Arc::clone(self.0.get()?);
        Call::shielded(async move {
            let session = shared.session.lock().await;
            session.as_ref().ok_or(CLOSED)?.set_state(state).await.map(|()| NONE)
        })
    }

    fn close(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        Call::shielded(async move {
            let Some(session) = shared.session.lock().await.take() else { return Ok(NONE) };
            session.close().await.map(|()| NONE)
        })
    }
}

fn try_later(reason: &str) -> ClientError {
    ClientError::Refused { code: ErrorCode::Unavailable, message: reason.into() }
}
