//! A link to a node: a bidirectional stream that is reopened whenever it is lost.
//!
//! Invariant: every request gets a response, fails when its link is lost, or times out at its
//! caller. `Waiting` never contains requests of an earlier connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{Env, TaskHandle};
use duramen_net::Channel;
use duramen_net::grpc::{Messages, call};
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use duramen_types::{FeatureLevel, NodeId, Timestamp};
use futures::Stream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::handshake::{LINK_PATH, NodeIdentity};
use crate::limits;

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LinkError {
    /// The link is down, or was lost before the response arrived.
    #[error("could not reach the node: the link is down")]
    Down,
    /// The queue of the link is full.
    #[error("could not reach the node: its link is saturated")]
    Saturated,
}

/// The response to one append of a stream: its sequence number and the result.
pub(super) type NumberedResult = (u64, Option<pb::AppendResult>);

enum Outgoing {
    Call(pb::RaftCall),
    Heartbeat(pb::Heartbeat, oneshot::Sender<pb::AppendResult>),
    Append(pb::AppendRequest),
    Beat(pb::Beat),
    Clock(pb::ClockCall),
}

#[derive(Default)]
struct Waiting {
    calls: BTreeMap<u64, oneshot::Sender<pb::RaftReply>>,
    /// Waiters for heartbeat responses, by batch id and position; `None` once answered.
    heartbeats: BTreeMap<u64, Vec<Option<oneshot::Sender<pb::AppendResult>>>>,
    streams: BTreeMap<u64, mpsc::Sender<NumberedResult>>,
    beats: BTreeMap<u64, oneshot::Sender<pb::BeatReply>>,
    clocks: BTreeMap<u64, oneshot::Sender<Timestamp>>,
}

struct Shared {
    env: Env,
    local: NodeIdentity,
    to: NodeId,
    class: pb::LinkClass,
    channel: Channel,
    up: AtomicBool,
    /// When the link was started, or last lost.
    down_since: Mutex<Instant>,
    /// Notified whenever a link of this node comes up.
    connected: Arc<Notify>,
    /// The newest feature level that the other node supports. It is sent when the link is opened.
    level: AtomicU32,
    /// Whether the other node has reported that its disk is short of space.
    short_of_space: AtomicBool,
    /// Whether the other node has announced its stop.
    stopping: AtomicBool,
    next_id: AtomicU64,
    waiting: Mutex<Waiting>,
}

/// A link. It is closed when this is dropped.
pub(super) struct Link {
    shared: Arc<Shared>,
    out: mpsc::Sender<Outgoing>,
    heartbeats: Semaphore,
    large_appends: Arc<Semaphore>,
    _task: TaskHandle<()>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link").field("to", &self.shared.channel.address()).finish_non_exhaustive()
    }
}

impl Link {
    /// Starts a link to a node. It connects at once and reconnects whenever the connection is lost.
    pub(super) fn start(
        env: &Env,
        local: NodeIdentity,
        (to, address): (NodeId, &str),
        class: pb::LinkClass,
        connected: Arc<Notify>,
    ) -> Self {
        let (out, queue) = mpsc::channel(limits::LINK_QUEUE_FRAMES);
        let shared = Arc::new(Shared {
            env: env.clone(),
            local,
            to,
            class,
            channel: Channel::new(env, address),
            up: AtomicBool::new(false),
            down_since: Mutex::new(Instant::now()),
            connected,
            level: AtomicU32::new(FeatureLevel::BASE.get()),
            short_of_space: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            next_id: AtomicU64::new(1),
            waiting: Mutex::new(Waiting::default()),
        });
        let task = env.tasks.critical("peer-link", run(Arc::clone(&shared), queue));
        Self {
            shared,
            out,
            heartbeats: Semaphore::new(limits::HEARTBEATS_IN_FLIGHT_MAX),
            large_appends: Arc::new(Semaphore::new(1)),
            _task: task,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.shared.up.load(Ordering::Relaxed)
    }

    /// How long the link has been down; zero while it is up.
    pub(super) fn down_for(&self) -> Duration {
        let since = lock(&self.shared.down_since);
        if self.is_up() { Duration::ZERO } else { since.elapsed() }
    }

    /// The newest feature level that the other node supports; `None` if the link is down.
    pub(super) fn level(&self) -> Option<FeatureLevel> {
        self.is_up().then(|| FeatureLevel::new(self.shared.level.load(Ordering::Relaxed)))
    }

    /// Whether the other node has reported, since the link was opened, that its disk is short of
    /// space.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.shared.short_of_space.load(Ordering::Relaxed)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.shared.stopping.load(Ordering::Relaxed)
    }

    /// Sends a call and waits for its reply.
    pub(super) async fn call(
        &self,
        group: pb::GroupAddress,
        call: pb::raft_call::Call,
    ) -> Result<pb::RaftReply, LinkError> {
        let id = self.shared.next_id();
        let (done, reply) = oneshot::channel();
        self.shared.lock().calls.insert(id, done);
        let _guard = RemoveCall { shared: &self.shared, id };
        let call = pb::RaftCall { id, group: Some(group), call: Some(call) };
        self.send(Outgoing::Call(call))?;
        reply.await.map_err(|_| LinkError::Down)
    }

    /// Sends a heartbeat. Heartbeats that are sent at the same time share a message.
    pub(super) async fn heartbeat(
        &self,
        heartbeat: pb::Heartbeat,
    ) -> Result<pb::AppendResult, LinkError> {
        let _permit = self.heartbeats.acquire().await;
        let (done, result) = oneshot::channel();
        self.send(Outgoing::Heartbeat(heartbeat, done))?;
        result.await.map_err(|_| LinkError::Down)
    }

    /// Sends a beat with a new id. The returned receiver is closed if the link is lost.
    pub(super) fn beat(
        &self,
        mut beat: pb::Beat,
    ) -> Result<oneshot::Receiver<pb::BeatReply>, LinkError> {
        let (done, reply) = oneshot::channel();
        beat.id = self.shared.next_id();
        {
            let mut waiting = self.shared.lock();
            waiting.beats.retain(|_, waiter| !waiter.is_closed());
            waiting.beats.insert(beat.id, done);
        }
        self.send(Outgoing::Beat(beat))?;
        Ok(reply)
    }

    /// Returns the time that the other node's clock showed when this node's monotonic clock
    /// started, or `None` if the node does not answer soon enough or is of an earlier version.
    pub(super) async fn clock(&self) -> Option<Timestamp> {
        self.level().filter(|level| *level >= FeatureLevel::ONE)?;
        let id = self.shared.next_id();
        let (done, answer) = oneshot::channel();
        {
            let mut waiting = self.shared.lock();
            waiting.clocks.retain(|_, waiter| !waiter.is_closed());
            waiting.clocks.insert(id, done);
        }
        let clock = &self.shared.env.clock;
        let asked = clock.monotonic();
        self.send(Outgoing::Clock(pb::ClockCall { id })).ok()?;
        let now = tokio::time::timeout(limits::CLOCK_ANSWER_MAX, answer).await.ok()?.ok()?;
        // The clock was read about halfway between the call and the reply.
        let read = (asked + clock.monotonic()) / 2;
        let read_ms = i64::try_from(read.as_millis()).unwrap_or(i64::MAX);
        Some(now.saturating_add_millis(-read_ms))
    }

    /// Opens a stream of appends; the receiver yields the responses and is closed when the link is
    /// lost.
    pub(super) fn open_stream(link: Arc<Self>) -> (AppendLane, mpsc::Receiver<NumberedResult>) {
        let (answers, receiver) = mpsc::channel(limits::APPENDS_IN_FLIGHT_MAX + 1);
        let stream = link.shared.next_id();
        link.shared.lock().streams.insert(stream, answers);
        (AppendLane { link, stream }, receiver)
    }

    /// Queues a message. If the link is down, this fails at once, because the message would be
    /// outdated when the link is back.
    fn send(&self, outgoing: Outgoing) -> Result<(), LinkError> {
        if !self.is_up() {
            return Err(LinkError::Down);
        }
        self.out.try_send(outgoing).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => LinkError::Saturated,
            mpsc::error::TrySendError::Closed(_) => LinkError::Down,
        })
    }
}

/// Removes a call from the map when its caller stops waiting for any reason.
struct RemoveCall<'a> {
    shared: &'a Shared,
    id: u64,
}

impl Drop for RemoveCall<'_> {
    fn drop(&mut self) {
        self.shared.lock().calls.remove(&self.id);
    }
}

/// The sending side of one stream of appends.
pub(super) struct AppendLane {
    link: Arc<Link>,
    stream: u64,
}

impl AppendLane {
    /// Sends an append request of this size. Waits while the link's queue is full.
    ///
    /// Large requests go one at a time, so that those behind them meet their deadlines. The caller
    /// keeps the permit until it has the response.
    pub(super) async fn send(
        &self,
        mut request: pb::AppendRequest,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, LinkError> {
        let mut turn = None;
        if bytes >= limits::APPEND_BYTES_IN_FLIGHT_MAX {
            turn = Arc::clone(&self.link.large_appends).acquire_owned().await.ok();
        }
        if !self.link.is_up() {
            return Err(LinkError::Down);
        }
        request.stream = self.stream;
        let sent = self.link.out.send(Outgoing::Append(request)).await;
        sent.map(|()| turn).map_err(|_| LinkError::Down)
    }
}

impl Drop for AppendLane {
    fn drop(&mut self) {
        self.link.shared.lock().streams.remove(&self.stream);
    }
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, Waiting> {
        lock(&self.waiting)
    }

    fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Converts queued messages into frames. All heartbeats share one frame.
    fn frames(&self, batch: Vec<Outgoing>) -> Vec<pb::PeerFrame> {
        let mut frames = Vec::with_capacity(batch.len());
        let mut heartbeats = Vec::new();
        let mut waiters = Vec::new();
        for outgoing in batch {
            match outgoing {
                Outgoing::Call(call) => frames.push(Frame::Call(call)),
                Outgoing::Append(append) => frames.push(Frame::Append(append)),
                Outgoing::Beat(beat) => frames.push(Frame::Beat(beat)),
                Outgoing::Clock(call) => frames.push(Frame::ClockCall(call)),
                Outgoing::Heartbeat(heartbeat, done) => {
                    heartbeats.push(heartbeat);
                    waiters.push(Some(done));
                }
            }
        }
        if !heartbeats.is_empty() {
            let id = self.next_id();
            let mut waiting = self.lock();
            waiting.heartbeats.retain(|_, batch| batch.iter().flatten().any(|w| !w.is_closed()));
            waiting.heartbeats.insert(id, waiters);
            frames.push(Frame::Heartbeats(pb::HeartbeatBatch { id, heartbeats, in_parts: true }));
        }
        frames.into_iter().map(|frame| pb::PeerFrame { frame: Some(frame) }).collect()
    }

    fn answered(&self, frame: Frame) {
        match frame {
            Frame::Reply(reply) => {
                let waiter = self.lock().calls.remove(&reply.id);
                if let Some(waiter) = waiter {
                    // The caller may have stopped waiting.
                    drop(waiter.send(reply));
                }
            }
            Frame::HeartbeatReplies(replies) => self.heartbeats_answered(replies),
            Frame::BeatReply(reply) => {
                let waiter = self.lock().beats.remove(&reply.id);
                if let Some(waiter) = waiter {
                    // The sender may have stopped waiting.
                    drop(waiter.send(reply));
                }
            }
            Frame::AppendReply(reply) => {
                let stream = self.lock().streams.get(&reply.stream).cloned();
                if let Some(stream) = stream {
                    // The channel is never full, because the window is smaller. It is closed if the
                    // stream has ended.
                    drop(stream.try_send((reply.seq, reply.result)));
                }
            }
            Frame::ClockReply(reply) => {
                let waiter = self.lock().clocks.remove(&reply.id);
                if let Some(waiter) = waiter {
                    // The caller may have given up.
                    waiter.send(Timestamp::from_millis(reply.now)).ok();
                }
            }
            Frame::Status(status) => {
                self.stopping.store(status.stopping, Ordering::Relaxed);
                self.short_of_space.store(status.short_of_space, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// Passes on the responses to some heartbeats of a batch, or to all of them in order.
    fn heartbeats_answered(&self, replies: pb::HeartbeatReplies) {
        let pb::HeartbeatReplies { id, results, mut places } = replies;
        if places.is_empty() {
            places = (0..).take(results.len()).collect();
        }
        let mut waiting = self.lock();
        let Some(batch) = waiting.heartbeats.get_mut(&id) else { return };
        for (place, result) in places.into_iter().zip(results) {
            let place = usize::try_from(place).ok().and_then(|place| batch.get_mut(place));
            if let Some(waiter) = place.and_then(Option::take) {
                // The caller may have stopped waiting.
                drop(waiter.send(result));
            }
        }
        if batch.iter().all(Option::is_none) {
            waiting.heartbeats.remove(&id);
        }
    }

    /// Fails all requests that are in flight or queued.
    fn fail_all(&self, queue: &mut mpsc::Receiver<Outgoing>) {
        *self.lock() = Waiting::default();
        while queue.try_recv().is_ok() {}
    }
}

async fn run(shared: Arc<Shared>, queue: mpsc::Receiver<Outgoing>) {
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let mut wait = limits::LINK_RETRY_MIN;
    loop {
        let reason = connect_and_pump(&shared, &queue).await;
        let was_up = {
            let mut down_since = lock(&shared.down_since);
            let was_up = shared.up.swap(false, Ordering::Relaxed);
            if was_up {
                *down_since = Instant::now();
            }
            was_up
        };
        shared.stopping.store(false, Ordering::Relaxed);
        shared.short_of_space.store(false, Ordering::Relaxed);
        shared.fail_all(&mut *queue.lock().await);
        let to = shared.channel.address();
        if was_up {
            tracing::info!(to, class = ?shared.class, reason, "peer link lost");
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
async fn connect_and_pump(shared: &Arc<Shared>, queue: &Queue) -> String {
    // Ends `outgoing` together with this connection, even if it stays open for longer, because the
    // next connection needs the queue.
    let (_alive, ended) = oneshot::channel();
    let requests = outgoing(Arc::clone(shared), Arc::clone(queue), ended);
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
    shared.up.store(true, Ordering::Relaxed);
    shared.connected.notify_waiters();
    loop {
        match incoming.message().await {
            Ok(Some(pb::PeerFrame { frame: Some(frame) })) => shared.answered(frame),
            Ok(Some(pb::PeerFrame { frame: None })) => {}
            Ok(None) => return "the node closed the link".to_owned(),
            Err(status) => return status.message().to_owned(),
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
        let mut batch = Vec::new();
        let receiving =
            async { queue.lock().await.recv_many(&mut batch, limits::LINK_QUEUE_FRAMES).await };
        let taken = tokio::select! {
            biased;
            _ = &mut ended => 0,
            taken = receiving => taken,
        };
        if taken == 0 {
            return None;
        }
        let frames = shared.frames(batch);
        Some((futures::stream::iter(frames), (shared, queue, ended)))
    });
    futures::stream::once(async move { hello }).chain(rest.flatten())
}
