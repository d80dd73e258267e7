//! Opens the connection of a link, and opens it again when it is lost or makes no progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_net::grpc::{Messages, call};
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use futures::Stream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Outgoing, Shared};
use crate::limits;
use crate::network::handshake::LINK_PATH;

/// How long a link waits for an answer before it is opened again.
struct Patience(Duration);

impl Patience {
    /// A request may just need longer. Otherwise, it would be repeated forever.
    fn note_stall(&mut self) {
        self.0 = (self.0 * 2).min(limits::LINK_STALL_TIMEOUT_LONGEST);
    }

    /// An early answer proves little, because the slow request may be the next one.
    fn note_answer(&mut self, open_for: Duration) {
        if open_for > limits::LINK_STALL_TIMEOUT_LONGEST {
            self.0 = limits::LINK_STALL_TIMEOUT;
        }
    }
}

pub(super) async fn run(shared: Arc<Shared>, queue: mpsc::Receiver<Outgoing>) {
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let mut wait = limits::LINK_RETRY_MIN;
    let mut patience = Patience(limits::LINK_STALL_TIMEOUT);
    loop {
        let reason = connect_and_pump(&shared, &queue, &mut patience).await;
        let was_up = {
            let mut down_since = lock(&shared.down_since);
            let was_up = shared.up.swap(false, Ordering::Relaxed);
            if was_up {
                *down_since = Instant::now();
            }
            was_up
        };
        let was_stopping = shared.stopping.swap(false, Ordering::Relaxed);
        *lock(&shared.health) = None;
        shared.short_of_space.store(false, Ordering::Relaxed);
        shared.fail_all(&mut *queue.lock().await);
        let to = shared.channel.address();
        if was_up {
            let node = shared.to.get();
            if shared.class == pb::LinkClass::Bulk {
                tracing::debug!(node, to, reason, "the peer link for entries was lost");
            } else if was_stopping {
                tracing::info!(node, to, "another node has stopped");
            } else {
                tracing::info!(node, to, reason, "peer link lost");
            }
            wait = limits::LINK_RETRY_MIN;
        } else {
            tracing::debug!(to, class = ?shared.class, reason, "could not open the peer link");
        }
        let jitter = shared.env.random.below(10);
        tokio::time::sleep(wait + Duration::from_millis(jitter)).await;
        wait = (wait * 2).min(limits::LINK_RETRY_MAX);
    }
}

type Queue = Arc<tokio::sync::Mutex<mpsc::Receiver<Outgoing>>>;

/// Opens the link and handles its messages until it is lost. Returns the reason.
async fn connect_and_pump(shared: &Arc<Shared>, queue: &Queue, patience: &mut Patience) -> String {
    // Ends `outgoing` together with this connection, even if it stays open for longer, because the
    // next connection needs the queue.
    let (_alive, ended) = oneshot::channel();
    let requests = outgoing(Arc::clone(shared), Arc::clone(queue), ended);
    let started = Instant::now();
    let opened = call(&mut shared.channel.clone(), LINK_PATH, Box::pin(requests)).await;
    let mut incoming: Messages<pb::PeerFrame> = match opened {
        Ok(incoming) => incoming,
        Err(status) => return status.message().to_owned(),
    };
    match tokio::time::timeout(limits::CALL_TIMEOUT, incoming.message()).await {
        Ok(Ok(Some(pb::PeerFrame { frame: Some(Frame::Hello(hello)) }))) => {
            if hello.cluster_id[..] != shared.local.cluster.as_bytes()[..] {
                return "the node belongs to another cluster".to_owned();
            }
            shared.level.store(hello.level, Ordering::Relaxed);
            if hello.node_id != shared.to.get() {
                return format!("the address belongs to node {} now", hello.node_id);
            }
        }
        Ok(Ok(_)) => return "the node did not send a greeting".to_owned(),
        Ok(Err(status)) => return status.message().to_owned(),
        Err(_) => return "the node did not send a greeting in time".to_owned(),
    }
    shared.window.connected(started.elapsed());
    shared.up.store(true, Ordering::Relaxed);
    shared.connected.notify_waiters();
    pump(shared, incoming, patience).await
}

/// Handles the responses on an open link until it is lost. Returns the reason.
async fn pump(
    shared: &Shared,
    mut incoming: Messages<pb::PeerFrame>,
    patience: &mut Patience,
) -> String {
    let mut checks = tokio::time::interval(limits::STREAM_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let opened = Instant::now();
    let mut stalled_for = Duration::ZERO;
    loop {
        tokio::select! {
            biased;
            message = incoming.message() => match message {
                Ok(Some(pb::PeerFrame { frame: Some(frame) })) => {
                    stalled_for = Duration::ZERO;
                    patience.note_answer(opened.elapsed());
                    shared.answered(frame);
                }
                Ok(Some(pb::PeerFrame { frame: None })) => {}
                Ok(None) => return "the node closed the link".to_owned(),
                Err(status) => return status.message().to_owned(),
            },
            _ = checks.tick() => {
                if !shared.lock().turns.is_empty() {
                    stalled_for += checks.period();
                }
                let transfer = limits::transfer_time(shared.window.unanswered() as u64);
                if stalled_for > patience.0 + transfer {
                    tracing::warn!(node = shared.to.get(), "a node takes no entries: reconnecting");
                    patience.note_stall();
                    return "the link made no progress".to_owned();
                }
            }
        }
    }
}

/// The messages that this side sends until `ended`: a greeting, and then everything from the queue.
fn outgoing(
    shared: Arc<Shared>,
    queue: Queue,
    ended: oneshot::Receiver<()>,
) -> impl Stream<Item = pb::PeerFrame> + Send {
    use futures::StreamExt as _;
    let hello = shared.local.hello(shared.class, shared.to);
    let state = (shared, queue, ended);
    let rest = futures::stream::unfold(state, |(shared, queue, mut ended)| async move {
        let receiving = async {
            // The queue stays locked until the requests are registered, so that they fail together.
            let mut queue = queue.lock().await;
            let mut batch = Vec::new();
            queue.recv_many(&mut batch, limits::LINK_QUEUE_FRAMES).await;
            shared.frames(batch)
        };
        let frames = tokio::select! {
            biased;
            _ = &mut ended => Vec::new(),
            frames = receiving => frames,
        };
        if frames.is_empty() {
            return None;
        }
        Some((futures::stream::iter(frames), (shared, queue, ended)))
    });
    futures::stream::once(async move { hello }).chain(rest.flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_grows_with_stalls_until_a_link_has_lasted() {
        let mut patience = Patience(limits::LINK_STALL_TIMEOUT);
        patience.note_stall();
        patience.note_answer(limits::LINK_STALL_TIMEOUT);
        assert_eq!(patience.0, limits::LINK_STALL_TIMEOUT * 2);
        for _ in 0..100 {
            patience.note_stall();
        }
        assert_eq!(patience.0, limits::LINK_STALL_TIMEOUT_LONGEST);
        patience.note_answer(limits::LINK_STALL_TIMEOUT_LONGEST * 2);
        assert_eq!(patience.0, limits::LINK_STALL_TIMEOUT);
    }
}
