//! Sagas: handlers by message type on top of steps, with a state and timeouts for each key.
//!
//! A timeout is a delayed output to the saga's own topic. It counts only while the stored state names
//! it, so nothing must be withdrawn to cancel it. When it is due, it goes to the end of the topic once
//! more, so that it overtakes no event that waits for a worker.

mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Ready, ready};

use bytes::Bytes;
use duramen_types::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::queue::lineage::{CONVERSATION, Lineage};
use crate::{
    ClientError, ConsumerRecord, HandlerError, Message, ProducerRecord, Queue, Settled,
    WorkOptions, Worker,
};

pub use step::SagaStep;

const TYPE: &str = "type";
const DELAY: &str = "delay";
/// In a timeout: its [`Pending::mark`].
const TIMEOUT: &str = "duramen-timeout";

type Handler<S> = Box<dyn Fn(&mut SagaStep<S>) -> Result<(), HandlerError> + Send + Sync>;

/// A workflow with a state of type `S` for each key. The header `type` selects the handler of a
/// message. Needs the feature `json`.
///
/// A handler may run several times, but its changes to the [`SagaStep`] take effect exactly once.
///
/// ```no_run
/// # fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use std::time::Duration;
///
/// use duramen_client::{ProducerRecord, Saga, WorkOptions};
///
/// let checkout = Saga::<u64>::new()
///     .on("charged", |step| {
///         step.state = Some(step.record.json()?);
///         step.send("parcels", "ship", ProducerRecord::default());
///         step.set_timeout("late", Duration::from_secs(3600));
///         Ok(())
///     })
///     .on("shipped", |step| {
///         step.complete();
///         Ok(())
///     })
///     .on("late", |step| {
///         step.send("payments", "refund", ProducerRecord::json(&step.state)?);
///         step.complete();
///         Ok(())
///     });
/// let worker = checkout.work(&client.queue("checkout"), WorkOptions::default())?;
/// # Ok(())
/// # }
/// ```
pub struct Saga<S> {
    handlers: BTreeMap<String, Handler<S>>,
}

/// The state of a session. The Python SDK, the command and the console read it too.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored<S> {
    state: Option<S>,
    timeouts: BTreeMap<String, Pending>,
}

#[derive(Serialize, Deserialize)]
struct Pending {
    /// By the worker's clock. The cluster counts the delay by its own.
    due: i64,
    /// Of the message that has set the timeout.
    offset: u64,
}

impl Pending {
    /// Identifies the timeout. A replay of the queue repeats its offset, but not its time.
    fn mark(&self) -> String {
        format!("{}/{}", self.offset, self.due)
    }
}

impl<S: Serialize + DeserializeOwned + 'static> Saga<S> {
    /// Creates a saga without handlers.
    #[must_use]
    pub const fn new() -> Self {
        Self { handlers: BTreeMap::new() }
    }

    /// Sets the handler for the messages of a type, and for the timeout with this name. After an error
    /// or a panic, the message is retried. So is one without a handler.
    #[must_use]
    pub fn on<H>(mut self, kind: impl Into<String>, handler: H) -> Self
    where
        H: Fn(&mut SagaStep<S>) -> Result<(), HandlerError> + Send + Sync + 'static,
    {
        self.handlers.insert(kind.into(), Box::new(handler));
        self
    }

    /// Starts a worker for a queue with `sessions=on`. Needs feature level 14.
    ///
    /// # Errors
    /// Those of [`Queue::work`].
    pub fn work(self, queue: &Queue, options: WorkOptions) -> Result<Worker, ClientError> {
        queue.clone().with_state().work(options, self.into_handler(queue))
    }

    /// Returns the handler for a worker of `queue.with_state()`, so that it can be wrapped, as for spans.
    pub fn into_handler(
        self,
        queue: &Queue,
    ) -> impl Fn(Message) -> Ready<Result<Settled, HandlerError>> + Send + Sync + use<S> {
        let env = queue.cluster.env.clone();
        move |message: Message| {
            let stored = message.state().cloned();
            ready(self.handle(message.record, stored.as_deref(), env.clock.now()))
        }
    }

    fn handle(
        &self,
        record: ConsumerRecord,
        stored: Option<&[u8]>,
        now: Timestamp,
    ) -> Result<Settled, HandlerError> {
        let Stored { state, mut timeouts } = Stored::parse(stored)?;
        let kind = record.header(TYPE).ok_or("the message has no header `type`")?;
        let kind = String::from_utf8_lossy(kind).into_owned();
        if let Some(mark) = record.header(TIMEOUT) {
            let pending = timeouts.remove(&kind);
            if pending.is_none_or(|it| it.mark() != *mark) {
                return Ok(Settled::done());
            }
            if record.header(DELAY).is_some() {
                let ConsumerRecord { topic, key, mut headers, .. } = record;
                headers.retain(|it| it.key != DELAY);
                let due = ProducerRecord { key, headers, ..ProducerRecord::default() };
                return Ok(Settled::done().send(&*topic, due));
            }
        }
        let key = record.key.clone().unwrap_or_default();
        let lineage = Lineage::within(record.header(CONVERSATION).unwrap_or(&key), &record);
        let topic = record.topic.to_string();
        let offset = record.offset.get();

        let mut step = SagaStep::of(record, state);
        self.handler(&kind)?(&mut step)?;

        if step.is_complete {
            timeouts.clear();
        }
        let mut outputs = step.outputs;
        for (name, delay) in step.timeouts {
            let Some(delay) = delay else {
                timeouts.remove(&name);
                continue;
            };
            // A timeout without a handler must fail now, not when it is due.
            self.handler(&name)?;
            let delay_ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
            let pending = Pending { due: now.as_millis().saturating_add(delay_ms), offset };
            let timeout = ProducerRecord::default().key(key.clone()).delay(delay);
            let timeout = timeout.header(TYPE, name.clone()).header(TIMEOUT, pending.mark());
            outputs.push((topic.clone(), timeout));
            timeouts.insert(name, pending);
        }
        let mut settled = Settled::step(Stored { state: step.state, timeouts }.encode()?);
        for (topic, record) in outputs {
            settled = settled.send(topic, record);
        }
        Ok(settled.following(&lineage))
    }

    fn handler(&self, kind: &str) -> Result<&Handler<S>, String> {
        self.handlers.get(kind).ok_or_else(|| format!("the saga has no handler for {kind:?}"))
    }
}

impl<S: Serialize + DeserializeOwned> Stored<S> {
    fn parse(stored: Option<&[u8]>) -> Result<Self, String> {
        let Some(stored) = stored else {
            return Ok(Self { state: None, timeouts: BTreeMap::new() });
        };
        serde_json::from_slice(stored)
            .map_err(|error| format!("the stored state does not fit this saga: {error}"))
    }

    /// Returns `None` if there is nothing to keep.
    fn encode(&self) -> Result<Option<Bytes>, serde_json::Error> {
        if self.state.is_none() && self.timeouts.is_empty() {
            return Ok(None);
        }
        Ok(Some(serde_json::to_vec(self)?.into()))
    }
}

impl<S: Serialize + DeserializeOwned + 'static> Default for Saga<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> fmt::Debug for Saga<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Saga").field(&self.handlers.keys()).finish()
    }
}
