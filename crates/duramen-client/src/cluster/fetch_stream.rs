//! The fetches of partitions at one node. They share one stream, unless the node is too old for that
//! or has no room.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Poll, Waker};

use duramen_env::panics::lock;
use duramen_env::{Env, TaskHandle};
use duramen_net::grpc::{Messages, call};
use duramen_proto::v1;
use futures::Stream;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Named;
use crate::limits;

/// The fetch of one partition. Dropping it ends the fetch.
pub(crate) enum FetchStream {
    Own {
        credits: mpsc::Sender<v1::FetchStreamRequest>,
        answers: Box<Messages<v1::FetchResponse>>,
        _connection: Arc<Named>,
    },
    Shared {
        stream: Arc<SharedStream>,
        id: u64,
        answers: mpsc::Receiver<v1::FetchResponse>,
    },
}

impl FetchStream {
    /// Opens a stream for this fetch alone.
    pub(super) async fn own(
        connection: Arc<Named>,
        first: v1::FetchStreamRequest,
    ) -> Result<Self, Status> {
        let (credits, receiver) = mpsc::channel(limits::CREDIT_QUEUE);
        // The queue is empty.
        drop(credits.try_send(first));
        let path = "/duramen.v1.LogService/FetchStream";
        let answers = call(&mut (*connection).clone(), path, ReceiverStream::new(receiver)).await?;
        Ok(Self::Own { credits, answers: Box::new(answers), _connection: connection })
    }

    /// Lets the node send more bytes. Returns `false` if too many grants are waiting.
    pub(crate) fn grant(&self, credit_bytes: u64) -> bool {
        let grant = v1::FetchStreamRequest { start: None, credit_bytes };
        match self {
            Self::Own { credits, .. } => credits.try_send(grant).is_ok(),
            Self::Shared { stream, id, .. } => {
                lock(&stream.state).send(*id, grant);
                true
            }
        }
    }

    /// Returns the next response, or `None` at the end. Cancel-safe.
    pub(crate) async fn message(&mut self) -> Result<Option<v1::FetchResponse>, Status> {
        match self {
            Self::Own { answers, .. } => answers.message().await,
            Self::Shared { stream, answers, .. } => match answers.recv().await {
                Some(answer) => Ok(Some(answer)),
                None => stream.phase.borrow().result().map(|()| None),
            },
        }
    }
}

impl Drop for FetchStream {
    fn drop(&mut self) {
        if let Self::Shared { stream, id, .. } = self {
            lock(&stream.state).close(*id);
        }
    }
}

/// The stream that the fetches at a node share. It ends with the last of them.
#[derive(Debug)]
pub(crate) struct SharedStream {
    state: Arc<Mutex<State>>,
    phase: watch::Receiver<Phase>,
    _reader: TaskHandle<()>,
}

#[derive(Debug)]
enum Phase {
    Opening,
    Open,
    Ended(Result<(), Status>),
}

impl Phase {
    fn result(&self) -> Result<(), Status> {
        match self {
            Self::Opening | Self::Open => Ok(()),
            Self::Ended(result) => result.clone(),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    open: BTreeMap<u64, mpsc::Sender<v1::FetchResponse>>,
    /// At most one request for each fetch. `None` ends the fetch.
    unsent: BTreeMap<u64, Option<v1::FetchStreamRequest>>,
    sender: Option<Waker>,
}

impl State {
    fn send(&mut self, id: u64, request: v1::FetchStreamRequest) {
        if let Some(Some(earlier)) = self.unsent.get_mut(&id) {
            earlier.credit_bytes += request.credit_bytes;
        } else {
            self.unsent.insert(id, Some(request));
        }
        self.wake();
    }

    /// Never waits, so that a fetch with a full queue does not stop the others. It ends instead, and
    /// starts again when it has read what it has. All fetches stall if the runtime of the stream
    /// itself pauses.
    fn deliver(&mut self, id: u64, response: Option<v1::FetchResponse>) {
        let Some(response) = response else {
            self.open.remove(&id);
            return;
        };
        let Some(fetch) = self.open.get(&id) else { return };
        if fetch.try_send(response).is_err() {
            self.close(id);
        }
    }

    fn close(&mut self, id: u64) {
        self.open.remove(&id);
        let is_unknown = self.unsent.remove(&id).flatten().is_some_and(|it| it.start.is_some());
        if !is_unknown {
            self.unsent.insert(id, None);
            self.wake();
        }
    }

    fn wake(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

/// Lets the stream of requests end.
impl Drop for State {
    fn drop(&mut self) {
        self.wake();
    }
}

impl SharedStream {
    /// Starts to open the stream.
    pub(super) fn open(env: &Env, connection: Named) -> Arc<Self> {
        let state = Arc::<Mutex<State>>::default();
        let (report, phase) = watch::channel(Phase::Opening);
        let reader = Reader { state: Arc::clone(&state), report };
        let reading = async move {
            let result = read(connection, &reader.state, &reader.report).await;
            reader.report.send_replace(Phase::Ended(result));
            drop(reader);
        };
        Arc::new(Self { state, phase, _reader: env.tasks.critical("client-fetch-stream", reading) })
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Ended(_))
    }

    /// Starts a fetch, and waits until the node has accepted the stream.
    pub(super) async fn fetch(
        self: Arc<Self>,
        first: v1::FetchStreamRequest,
    ) -> Result<FetchStream, Status> {
        let mut phase = self.phase.clone();
        let (sender, answers) = mpsc::channel(limits::SHARED_FETCH_QUEUE);
        let id = {
            let mut state = lock(&self.state);
            state.last_id += 1;
            let id = state.last_id;
            if !self.has_ended() {
                state.open.insert(id, sender);
                state.send(id, first);
            }
            id
        };
        let fetch = FetchStream::Shared { stream: self, id, answers };
        if let Ok(phase) = phase.wait_for(|it| !matches!(it, Phase::Opening)).await {
            phase.result()?;
        }
        Ok(fetch)
    }
}

/// Ends the fetches when the task of the stream ends, even if its runtime has stopped.
struct Reader {
    state: Arc<Mutex<State>>,
    report: watch::Sender<Phase>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.report.send_modify(|phase| *phase = Phase::Ended(phase.result()));
        lock(&self.state).open.clear();
    }
}

/// Passes responses to their fetches until the stream ends.
async fn read(
    mut connection: Named,
    state: &Arc<Mutex<State>>,
    report: &watch::Sender<Phase>,
) -> Result<(), Status> {
    let path = "/duramen.v1.LogService/SharedFetch";
    let requests = requests(Arc::downgrade(state));
    let mut answers = call(&mut connection, path, requests).await?;
    report.send_replace(Phase::Open);
    while let Some(v1::SharedFetchResponse { id, response }) = answers.message().await? {
        lock(state).deliver(id, response);
    }
    Ok(())
}

fn requests(state: Weak<Mutex<State>>) -> impl Stream<Item = v1::SharedFetchRequest> + Unpin {
    futures::stream::poll_fn(move |context| {
        let Some(state) = state.upgrade() else { return Poll::Ready(None) };
        let mut state = lock(&state);
        let Some((id, request)) = state.unsent.pop_first() else {
            state.sender = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Some(v1::SharedFetchRequest { id, request }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_with_a_full_queue_ends_after_its_responses_and_others_continue() {
        let mut state = State::default();
        let mut queues = [1, 2].map(|id| {
            let (sender, queue) = mpsc::channel(1);
            state.open.insert(id, sender);
            queue
        });
        for (id, next_offset) in [(1, 5), (1, 6), (2, 7), (1, 8)] {
            state.deliver(id, Some(v1::FetchResponse { next_offset, ..Default::default() }));
        }
        assert_eq!(queues.each_mut().map(|it| it.try_recv().unwrap().next_offset), [5, 7]);
        assert_eq!(queues.each_ref().map(mpsc::Receiver::is_closed), [true, false]);
        assert_eq!(state.unsent, BTreeMap::from([(1, None)]));
    }
}
