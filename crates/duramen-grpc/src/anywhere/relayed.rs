//! The coordinator's end of the member streams that other nodes relay. Each message is a call of its
//! own, so a client that does not read cannot block the connection between two nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_env::panics::lock;
use duramen_env::{Env, TaskHandle};
use duramen_proto::v1;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::format::{self, Reply};
use crate::error::group_status;
use crate::limits;
use crate::service::MessageStream;

pub(super) struct RelayedStreams {
    open: Arc<Mutex<BTreeMap<u64, Relayed>>>,
    _sweeper: TaskHandle<()>,
}

struct Relayed {
    /// `None` after the last request.
    requests: Option<mpsc::Sender<Bytes>>,
    /// `None` during a poll.
    responses: Option<MessageStream<v1::MemberResponse>>,
    polled_at: Instant,
}

impl RelayedStreams {
    pub(super) fn start(env: &Env) -> Self {
        let open: Arc<Mutex<BTreeMap<u64, Relayed>>> = Arc::default();
        let swept = Arc::clone(&open);
        let _sweeper = env.tasks.critical("relayed-streams", async move {
            loop {
                sleep(limits::RELAYED_IDLE).await;
                lock(&swept).retain(|_, it| it.polled_at.elapsed() < limits::RELAYED_IDLE);
            }
        });
        Self { open, _sweeper }
    }

    pub(super) fn open(
        &self,
        id: u64,
        serve: impl FnOnce(MessageStream<v1::MemberRequest>) -> MessageStream<v1::MemberResponse>,
    ) -> Result<Reply, Status> {
        let mut open = lock(&self.open);
        if open.len() >= limits::RELAYED_STREAMS_MAX {
            return Err(group_status(&BrokerError::Overloaded));
        }
        let (requests, received) = mpsc::channel(1);
        let responses = Some(serve(Box::pin(ReceiverStream::new(received).map(format::message))));
        open.insert(id, Relayed { requests: Some(requests), responses, polled_at: Instant::now() });
        Ok(Reply::Nothing)
    }

    /// A stream that has ended ignores the message. Its poll tells why.
    pub(super) async fn send(&self, id: u64, message: Option<Bytes>) -> Result<Reply, Status> {
        let requests = lock(&self.open).get_mut(&id).and_then(|it| {
            if message.is_some() { it.requests.clone() } else { it.requests.take() }
        });
        if let Some((requests, message)) = requests.zip(message) {
            drop(requests.send(message).await);
        }
        Ok(Reply::Nothing)
    }

    pub(super) async fn poll(&self, id: u64) -> Result<Reply, Status> {
        let responses = lock(&self.open).get_mut(&id).and_then(|it| it.responses.take());
        let mut responses = responses.ok_or_else(|| group_status(&BrokerError::NoLeader))?;
        let reply = match timeout(limits::RELAYED_POLL, responses.next()).await {
            Err(_) => Reply::Nothing,
            Ok(Some(response)) => Reply::Message(response?.encode_to_vec().into()),
            Ok(None) => {
                lock(&self.open).remove(&id);
                Reply::End
            }
        };
        if let Some(stream) = lock(&self.open).get_mut(&id) {
            (stream.responses, stream.polled_at) = (Some(responses), Instant::now());
        }
        Ok(reply)
    }
}
