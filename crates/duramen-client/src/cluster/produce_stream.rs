//! The produce stream to one node. Many requests are in flight, and responses are matched by their
//! correlation id.
//!
//! Every submitted request gets exactly one answer: the node's response, or the reason why the
//! stream ended.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use duramen_env::{Env, TaskHandle};
use duramen_proto::v1::{self, produce_response};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::Node;
use crate::failure::Failure;
use crate::{ClientError, limits};

/// The outcome of a request.
pub(crate) type Answer = Result<v1::ProduceAck, Failure>;

/// Number of requests between two cleanups of requests without a waiting caller.
const SWEEP_EVERY: u64 = 256;

/// A stream to one node. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct ProduceStream {
    address: Arc<str>,
    requests: mpsc::Sender<v1::ProduceRequest>,
    pending: Arc<Pending>,
    _reader: TaskHandle<()>,
}

/// The requests without a response.
#[derive(Debug, Default)]
struct Pending {
    state: Mutex<PendingState>,
}

#[derive(Debug, Default)]
struct PendingState {
    next_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// Why the stream ended, if it has.
    ended: Option<Failure>,
}

impl ProduceStream {
    /// Opens a stream. The connection is established in the background.
    pub(crate) fn open(env: &Env, node: Arc<Node>) -> Self {
        let (requests, receiver) = mpsc::channel(limits::STREAM_QUEUE);
        let pending = Arc::new(Pending::default());
        let address = Arc::clone(node.address());
        let failure = Failure::Lost(ClientError::Closed { what: "stream" });
        let reader = Reader { pending: Arc::clone(&pending), failure }.run(node, receiver);
        let _reader = env.tasks.critical("client-produce-stream", reader);
        Self { address, requests, pending, _reader }
    }

    /// Returns the node's address.
    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    /// Returns whether the stream has ended and accepts no more requests.
    pub(crate) fn has_ended(&self) -> bool {
        self.pending.lock().ended.is_some()
    }

    /// Returns whether many requests are waiting for the node.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending.lock().waiting.len() >= limits::BUSY_STREAM_REQUESTS
    }

    /// Sends a request as soon as there is room in the queue. The receiver always gets an answer,
    /// even if the stream ends or this call is cancelled.
    pub(crate) async fn submit(
        &self,
        mut request: v1::ProduceRequest,
    ) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        let Some(id) = self.pending.register(sender) else { return receiver };
        request.correlation_id = id;
        // This fails only after the reader has ended and has answered all registered requests.
        if self.requests.send(request).await.is_err() {
            tracing::trace!(id, "produce stream ended before the request was sent");
        }
        receiver
    }
}

impl Pending {
    fn lock(&self) -> std::sync::MutexGuard<'_, PendingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a request and returns its id. If the stream has ended, answers the request with an
    /// error and returns `None`.
    fn register(&self, sender: oneshot::Sender<Answer>) -> Option<u64> {
        let mut state = self.lock();
        if state.ended.is_some() {
            drop(state);
            answer(sender, Err(Failure::NotSent(ClientError::Closed { what: "stream" })));
            return None;
        }
        state.next_id += 1;
        if state.next_id.is_multiple_of(SWEEP_EVERY) {
            // Callers that stopped waiting retry with another id.
            state.waiting.retain(|_, sender| !sender.is_closed());
        }
        let id = state.next_id;
        state.waiting.insert(id, sender);
        Some(id)
    }

    fn complete(&self, response: v1::ProduceResponse) {
        let Some(sender) = self.lock().waiting.remove(&response.correlation_id) else {
            // The caller has stopped waiting and retries the request.
            tracing::debug!(
                id = response.correlation_id,
                "ignoring a response without a waiting caller"
            );
            return;
        };
        let result = match response.result {
            Some(produce_response::Result::Ack(ack)) => Ok(ack),
            Some(produce_response::Result::Error(error)) => Err(Failure::Refused(Box::new(error))),
            None => Err(Failure::Lost(ClientError::Protocol { what: "empty produce response" })),
        };
        answer(sender, result);
    }

    /// Ends the stream. All pending requests fail.
    fn end(&self, failure: &Failure) {
        let mut state = self.lock();
        let waiting = std::mem::take(&mut state.waiting);
        state.ended = Some(failure.clone());
        drop(state);
        for sender in waiting.into_values() {
            answer(sender, Err(failure.clone()));
        }
    }
}

/// Sends the answer to the caller, unless the caller has stopped waiting.
fn answer(sender: oneshot::Sender<Answer>, result: Answer) {
    drop(sender.send(result));
}

/// Ends the stream when its task ends, even if its runtime has stopped.
struct Reader {
    pending: Arc<Pending>,
    /// The answer to the requests that are pending at the end.
    failure: Failure,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.pending.end(&self.failure);
    }
}

impl Reader {
    /// Reads responses until the stream ends.
    async fn run(mut self, node: Arc<Node>, requests: mpsc::Receiver<v1::ProduceRequest>) {
        self.failure = match node.produce_stream(ReceiverStream::new(requests)).await {
            Err(status) => node.failure(&status),
            Ok(mut answers) => loop {
                match answers.message().await {
                    Ok(Some(answer)) => self.pending.complete(answer),
                    Ok(None) => break Failure::Lost(node.stream_ended()),
                    // Requests may have been processed before the error, whatever its status is.
                    Err(status) => break Failure::Lost(node.failure(&status).into_error()),
                }
            },
        };
        tracing::debug!(address = %node.address(), failure = ?self.failure, "produce stream ended");
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use crate::fake::Fake;
    use crate::{ProducerOptions, ProducerRecord};

    #[test]
    fn client_produces_in_one_runtime_after_another() {
        let server = Runtime::new().unwrap();
        let fake = server.block_on(Fake::with_topic(1, 1));
        let client = server.block_on(fake.client());
        for value in ["first", "second"] {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            let producing = async {
                let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
                drop(producer.send(ProducerRecord::new(value)).await.unwrap());
                producer.close().await.unwrap();
            };
            let patience = fake.options().request_timeout;
            runtime.block_on(async { tokio::time::timeout(patience, producing).await }).unwrap();
        }
        assert_eq!(fake.values(0), ["first", "second"]);
    }
}
