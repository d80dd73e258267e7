//! A link to a node: a bidirectional stream that is reopened whenever it is lost.
//!
//! Invariant: every request gets a response, fails when its link is lost, or times out at its
//! caller. `Waiting` never contains requests of an earlier connection.

mod connection;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{Env, Scale, TaskHandle};
use duramen_net::Channel;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use duramen_types::{FeatureLevel, NodeId, Timestamp};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use self::connection::run;
use super::backlog::Backlogs;
use super::handshake::NodeIdentity;
use super::window::{Receipt, Turn, Window};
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
    Call(pb::RaftCall, Option<Turn>),
    Heartbeat(pb::Heartbeat, oneshot::Sender<pb::AppendResult>),
    Append(pb::AppendRequest, Turn),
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
    /// The turns of unanswered requests, by stream and number, or by the id of a call and zero.
    turns: BTreeMap<(u64, u64), Turn>,
    receipts: BTreeMap<u64, Receipt>,
    /// Bytes sent since the last request for a receipt.
    since_receipt: usize,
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
    /// What the other node has last reported about itself.
    health: Mutex<Option<Arc<pb::NodeHealth>>>,
    scale: Scale,
    window: Arc<Window>,
    backlogs: Arc<Backlogs>,
    next_id: AtomicU64,
    waiting: Mutex<Waiting>,
}

/// A link. It is closed when this is dropped.
pub(super) struct Link {
    shared: Arc<Shared>,
    out: mpsc::Sender<Outgoing>,
    heartbeats: Semaphore,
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
        scale: Scale,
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
            health: Mutex::default(),
            window: Arc::new(Window::new(scale)),
            scale,
            backlogs: Arc::default(),
            next_id: AtomicU64::new(1),
            waiting: Mutex::new(Waiting::default()),
        });
        let task = env.tasks.critical("peer-link", run(Arc::clone(&shared), queue));
        Self {
            shared,
            out,
            heartbeats: Semaphore::new(limits::HEARTBEATS_IN_FLIGHT_MAX),
            _task: task,
        }
    }

    pub(super) fn scale(&self) -> Scale {
        self.shared.scale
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

    pub(super) fn health(&self) -> Option<Arc<pb::NodeHealth>> {
        lock(&self.shared.health).clone()
    }

    pub(super) fn window(&self) -> &Arc<Window> {
        &self.shared.window
    }

    pub(super) fn backlogs(&self) -> &Arc<Backlogs> {
        &self.shared.backlogs
    }

    /// Sends a call and waits for its reply. A large call needs a turn.
    pub(super) async fn call(
        &self,
        group: pb::GroupAddress,
        call: pb::raft_call::Call,
        turn: Option<Turn>,
    ) -> Result<pb::RaftReply, LinkError> {
        let id = self.shared.next_id();
        let (done, reply) = oneshot::channel();
        self.shared.lock().calls.insert(id, done);
        let _guard = RemoveCall { shared: &self.shared, id };
        let call = pb::RaftCall { id, group: Some(group), call: Some(call) };
        self.send(Outgoing::Call(call, turn))?;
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
    /// Sends an append request. Waits while the link's queue is full.
    pub(super) async fn send(
        &self,
        mut request: pb::AppendRequest,
        turn: Turn,
    ) -> Result<(), LinkError> {
        if !self.link.is_up() {
            return Err(LinkError::Down);
        }
        request.stream = self.stream;
        self.link.out.send(Outgoing::Append(request, turn)).await.map_err(|_| LinkError::Down)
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
                Outgoing::Call(call, turn) => {
                    let receipt = turn.and_then(|turn| self.keep_turn((call.id, 0), turn));
                    frames.push(Frame::Call(call));
                    frames.extend(receipt);
                }
                Outgoing::Append(append, turn) => {
                    let receipt = self.keep_turn((append.stream, append.seq), turn);
                    frames.push(Frame::Append(append));
                    frames.extend(receipt);
                }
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

    /// Keeps a request's turn until its response. Returns a request for a receipt, if one is due.
    fn keep_turn(&self, key: (u64, u64), mut turn: Turn) -> Option<Frame> {
        let mut waiting = self.lock();
        if self.level.load(Ordering::Relaxed) >= FeatureLevel::ONE.get() {
            waiting.since_receipt += turn.bytes();
        }
        let mut frame = None;
        if waiting.since_receipt >= self.scale.size(limits::RECEIPT_BYTES) {
            let id = self.next_id();
            let bytes = std::mem::take(&mut waiting.since_receipt);
            waiting.receipts.insert(id, self.window.expect_receipt(bytes));
            frame = Some(Frame::ClockCall(pb::ClockCall { id }));
        }
        turn.sent();
        waiting.turns.insert(key, turn);
        frame
    }

    fn answered(&self, frame: Frame) {
        match frame {
            Frame::Reply(reply) => {
                self.lock().turns.remove(&(reply.id, 0));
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
                self.lock().turns.remove(&(reply.stream, reply.seq));
                let stream = self.lock().streams.get(&reply.stream).cloned();
                if let Some(stream) = stream {
                    // The channel is never full, because the window is smaller. It is closed if the
                    // stream has ended.
                    drop(stream.try_send((reply.seq, reply.result)));
                }
            }
            Frame::ClockReply(reply) => {
                if let Some(receipt) = self.lock().receipts.remove(&reply.id) {
                    receipt.confirm();
                }
                let waiter = self.lock().clocks.remove(&reply.id);
                if let Some(waiter) = waiter {
                    // The caller may have given up.
                    waiter.send(Timestamp::from_millis(reply.now)).ok();
                }
            }
            Frame::Status(status) => {
                *lock(&self.health) = status.health.map(Arc::new);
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
