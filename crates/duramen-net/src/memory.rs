//! Memory that clients make a node hold: responses that they have not read yet, and requests that
//! are incomplete or being handled.
//!
//! Every connection has an [`Account`]. A response takes a [`Charge`] from it before its data is
//! read from a log, and the charge ends when the data has been written to the socket.
//!
//! - `held by all connections <= bytes_max`. Requests and responses may each use three quarters, so
//!   that slow consumers never stop producers, and incomplete requests never stop consumers.
//! - `held by one connection <= connection_bytes`, or a single larger message.
//! - While more than half is held, each connection gets one short response at a time. Consumers
//!   that read nothing therefore do not stop the others.
//! - While more than half is held, connections that have read nothing for `STALLED_AFTER` are
//!   closed.
//!
//! Open calls are counted, too: a connection may open another call only while it has fewer open
//! calls than there are free slots.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::poisoned;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::{
    CALLS_MAX, CLIENT_BYTES_MAX, CONNECTION_BYTES_MAX, SHORT_RESPONSE_BYTES, STALLED_AFTER,
    STALLED_BYTES, TRANSFER_RATE_MIN, UNCOUNTED_BYTES, UNREAD_BYTES,
};

/// The sizes of a [`ClientMemory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The memory of all connections.
    pub node_bytes: usize,
    /// The share of one connection, unless a single message is larger.
    pub connection_bytes: usize,
    /// The n-th oldest HTTP/2 connection may send 1/n of this before the node reads it.
    pub unread_bytes: usize,
}

impl Default for MemoryLimits {
    fn default() -> Self {
        Self {
            node_bytes: CLIENT_BYTES_MAX,
            connection_bytes: CONNECTION_BYTES_MAX,
            unread_bytes: UNREAD_BYTES,
        }
    }
}

/// The memory that all clients of a node share.
pub struct ClientMemory {
    bytes_max: usize,
    connection_bytes: usize,
    pub(crate) unread_bytes: usize,
    state: Mutex<State>,
    /// Notifies connections that hold nothing and wait for memory.
    freed: Notify,
}

#[derive(Debug)]
struct State {
    /// Bytes used by all connections.
    held: usize,
    /// The part of `held` that requests use.
    requests: usize,
    /// Open calls of all connections.
    calls: usize,
    next_id: u64,
    connections: BTreeMap<u64, Holder>,
    /// When stalled connections were last searched for.
    looked_at: Instant,
}

/// What a charge is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Request,
    Response,
}

/// The memory of one connection.
#[derive(Debug)]
struct Holder {
    held: usize,
    calls: usize,
    /// When the connection last released something, or began to hold something.
    released_at: Instant,
    /// Closes the connection. `None` if that was already requested.
    close: Option<Arc<Notify>>,
}

impl Holder {
    /// When the connection counts as stalled, unless it releases memory before.
    fn stalled_at(&self) -> Instant {
        let seconds = self.held.saturating_sub(STALLED_BYTES) as u64 / TRANSFER_RATE_MIN;
        self.released_at + STALLED_AFTER + Duration::from_secs(seconds)
    }
}

impl fmt::Debug for ClientMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientMemory").field("bytes_max", &self.bytes_max).finish_non_exhaustive()
    }
}

impl ClientMemory {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Self::with_limits(MemoryLimits { node_bytes: bytes_max, ..MemoryLimits::default() })
    }

    /// Creates a budget with limits for the node and for each connection.
    #[must_use]
    pub fn with_limits(limits: MemoryLimits) -> Arc<Self> {
        let MemoryLimits { node_bytes: bytes_max, connection_bytes, unread_bytes } = limits;
        let (connections, looked_at) = (BTreeMap::new(), Instant::now());
        let state = State { held: 0, requests: 0, calls: 0, next_id: 0, connections, looked_at };
        Arc::new(Self {
            bytes_max,
            connection_bytes,
            unread_bytes,
            state: Mutex::new(state),
            freed: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(poisoned)
    }

    /// Whether a request of this size may stay in memory while it waits for a quota. Such requests
    /// must leave most of the memory to others.
    #[must_use]
    pub fn has_room_to_wait(&self, bytes: usize) -> bool {
        self.state().requests.saturating_add(bytes) <= self.bytes_max / 4
    }

    const fn purpose_max(&self) -> usize {
        self.bytes_max - self.bytes_max / 4
    }

    /// Returns how many more bytes all connections together may hold for a purpose.
    fn free(&self, state: &State, purpose: Purpose) -> usize {
        let used = match purpose {
            Purpose::Request => state.requests,
            Purpose::Response => state.held - state.requests,
        };
        (self.purpose_max() - used).min(self.bytes_max - state.held)
    }

    const fn is_scarce(&self, state: &State) -> bool {
        state.held > self.bytes_max / 2
    }

    /// Returns how many bytes more a connection may hold if it already holds `held`.
    const fn room(&self, state: &State, held: usize) -> usize {
        let share =
            if self.is_scarce(state) { SHORT_RESPONSE_BYTES } else { self.connection_bytes };
        share.saturating_sub(held)
    }

    /// Closes the connection that has released nothing for the longest time, if memory is scarce.
    fn close_stalled(&self, state: &mut State, is_lacking: bool) {
        if !(is_lacking || self.is_scarce(state)) || state.looked_at.elapsed() < STALLED_AFTER / 50
        {
            return;
        }
        state.looked_at = Instant::now();
        let holding = state.connections.values_mut().filter(|one| one.held > 0);
        let open = holding.filter(|one| one.close.is_some());
        let Some(slowest) = open.min_by_key(|one| one.stalled_at()) else { return };
        if slowest.stalled_at() <= Instant::now()
            && let Some(close) = slowest.close.take()
        {
            tracing::warn!(
                held_bytes = slowest.held,
                "memory for clients is scarce: closing a connection that reads no responses"
            );
            close.notify_one();
        }
    }
}

/// The memory account of one connection. Clones refer to the same account.
#[derive(Clone, Debug)]
pub struct Account(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    memory: Arc<ClientMemory>,
    id: u64,
    /// Notifies the connection's calls that some of its own memory was released.
    freed: Notify,
    close: Arc<Notify>,
    large: OnceLock<Account>,
    control: OnceLock<Account>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.memory.state().connections.remove(&self.id);
    }
}

impl Account {
    /// Opens the account of a connection.
    #[must_use]
    pub fn open(memory: &Arc<ClientMemory>) -> Self {
        Self::closed_by(memory, Arc::default())
    }

    fn closed_by(memory: &Arc<ClientMemory>, close: Arc<Notify>) -> Self {
        let mut state = memory.state();
        let id = state.next_id;
        state.next_id += 1;
        let (released_at, closing) = (Instant::now(), Some(Arc::clone(&close)));
        state.connections.insert(id, Holder { held: 0, calls: 0, released_at, close: closing });
        drop(state);
        let memory = Arc::clone(memory);
        Self(Arc::new(Shared {
            memory,
            id,
            freed: Notify::new(),
            close,
            large: OnceLock::new(),
            control: OnceLock::new(),
        }))
    }

    /// Returns the connection's account for requests that must arrive while responses fill its share.
    #[must_use]
    pub fn for_control(&self) -> &Self {
        let Shared { memory, close, control, .. } = &*self.0;
        control.get_or_init(|| Self::closed_by(memory, Arc::clone(close)))
    }

    /// Notes that the connection waits for the node's memory, so that it does not count as stalled.
    pub fn note_waiting(&self) {
        if let Some(holder) = self.0.memory.state().connections.get_mut(&self.0.id) {
            holder.released_at = Instant::now();
        }
    }

    /// Returns the account of a request's connection. A request from a connection without an
    /// account gets an unlimited one.
    #[must_use]
    pub fn of<B>(request: &http::Request<B>) -> Self {
        let known = request.extensions().get::<Self>().cloned();
        known.unwrap_or_else(|| Self::open(&ClientMemory::new(usize::MAX)))
    }

    /// Completes when the connection must be closed, because its client holds memory that others
    /// need.
    pub async fn must_close(&self) {
        self.0.close.notified().await;
    }

    /// Returns whether the connection may have another open call. Strangers, which have not
    /// authenticated, share half of all calls. Beyond that, each has one with which to log in.
    pub(crate) fn may_call(&self, is_stranger: bool) -> bool {
        let state = self.0.memory.state();
        let own = state.connections.get(&self.0.id).map_or(0, |holder| holder.calls);
        let calls_max = if is_stranger && own > 0 { CALLS_MAX / 2 } else { CALLS_MAX };
        own < calls_max.saturating_sub(state.calls)
    }

    /// Counts work within a call of a user like a call of its own, if the connection may have another.
    #[must_use]
    pub fn try_call(&self) -> Option<OpenCall> {
        self.may_call(false).then(|| self.count_call())
    }

    /// Counts a call as open until the result is dropped.
    pub(crate) fn count_call(&self) -> OpenCall {
        let mut state = self.0.memory.state();
        state.calls += 1;
        if let Some(holder) = state.connections.get_mut(&self.0.id) {
            holder.calls += 1;
        }
        OpenCall(self.clone())
    }

    /// Returns a charge of no bytes, to be resized.
    #[must_use]
    pub fn empty(&self) -> Charge {
        Charge { account: self.clone(), bytes: 0, purpose: Purpose::Request }
    }

    /// Charges the memory of a request. Returns `None` if there is no room.
    #[must_use]
    pub fn charge(&self, bytes: usize) -> Option<Charge> {
        let mut charge = self.empty();
        charge.cover(bytes).then_some(charge)
    }

    /// Charges the memory of a response that already exists. Returns `None` if there is no room.
    /// Small responses are not counted.
    #[must_use]
    pub fn take_now(&self, bytes: usize) -> Option<Charge> {
        if bytes <= UNCOUNTED_BYTES {
            return Some(self.empty());
        }
        self.try_take(bytes, bytes).ok()
    }

    /// Charges memory for a response: up to `wanted` bytes, depending on what is free, but at least
    /// `needed`. Waits until there is room.
    pub async fn take(&self, needed: usize, wanted: usize) -> Charge {
        loop {
            let (own, all) = (self.0.freed.notified(), self.0.memory.freed.notified());
            tokio::pin!(own, all);
            own.as_mut().enable();
            all.as_mut().enable();
            let holds_nothing = match self.try_take(needed, wanted) {
                Ok(charge) => return charge,
                Err(held) => held == 0,
            };
            // A connection that holds memory waits only for its own charges to be released.
            tokio::select! {
                () = own => {}
                () = all, if holds_nothing => {}
                () = tokio::time::sleep(STALLED_AFTER / 4) => {}
            }
        }
    }

    /// Like [`Self::take`], without waiting. The error is the number of bytes that the connection
    /// already holds.
    fn try_take(&self, needed: usize, wanted: usize) -> Result<Charge, usize> {
        let memory = &self.0.memory;
        let mut state = memory.state();
        memory.close_stalled(&mut state, false);
        let purpose = Purpose::Response;
        let free = memory.free(&state, purpose);
        let held = state.connections.get(&self.0.id).map_or(0, |holder| holder.held);
        let needed = needed.clamp(1, memory.purpose_max());
        let mut bytes = wanted.min(memory.room(&state, held)).min(free);
        if held == 0 && needed <= free {
            bytes = bytes.max(needed);
        }
        if bytes < needed {
            return Err(held);
        }
        state.add(self.0.id, purpose, bytes);
        Ok(Charge { account: self.clone(), bytes, purpose })
    }
}

impl State {
    fn add(&mut self, id: u64, purpose: Purpose, bytes: usize) {
        self.held += bytes;
        if purpose == Purpose::Request {
            self.requests += bytes;
        }
        if let Some(holder) = self.connections.get_mut(&id) {
            if holder.held == 0 {
                holder.released_at = Instant::now();
            }
            holder.held += bytes;
        }
    }

    fn remove(&mut self, id: u64, purpose: Purpose, bytes: usize) {
        self.held -= bytes;
        if purpose == Purpose::Request {
            self.requests -= bytes;
        }
        if let Some(holder) = self.connections.get_mut(&id) {
            holder.held -= bytes;
            holder.released_at = Instant::now();
        }
    }
}

/// A call that is counted as open.
#[derive(Debug)]
pub struct OpenCall(Account);

impl Drop for OpenCall {
    fn drop(&mut self) {
        let mut state = self.0.0.memory.state();
        state.calls -= 1;
        if let Some(holder) = state.connections.get_mut(&self.0.0.id) {
            holder.calls -= 1;
        }
    }
}

/// Bytes that an account is charged for, until the charge is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Account,
    bytes: usize,
    purpose: Purpose,
}

impl Charge {
    /// Returns the number of bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    fn shrink_to(&mut self, bytes: usize) {
        let Some(less) = self.bytes.checked_sub(bytes).filter(|less| *less > 0) else { return };
        let shared = &self.account.0;
        shared.memory.state().remove(shared.id, self.purpose, less);
        self.bytes = bytes;
        shared.freed.notify_waiters();
        shared.memory.freed.notify_waiters();
    }

    /// Changes the size of the charge. Returns `false`, and changes nothing, if there is no room.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            self.shrink_to(bytes);
            return true;
        }
        let (shared, more) = (&self.account.0, bytes - self.bytes);
        let memory = &shared.memory;
        let mut state = memory.state();
        let held = state.connections.get(&shared.id).map_or(0, |holder| holder.held);
        let free = memory.free(&state, self.purpose);
        let is_only = held == self.bytes;
        if more > free || (!is_only && more > memory.room(&state, held)) {
            memory.close_stalled(&mut state, more > free);
            return false;
        }
        state.add(shared.id, self.purpose, more);
        self.bytes = bytes;
        true
    }

    /// Returns an empty charge for a large request of the same connection. One such request may
    /// arrive beside the connection's share, because a busy connection always holds some memory.
    pub(crate) fn for_large_request(&self) -> Self {
        let Shared { memory, close, large, .. } = &*self.account.0;
        large.get_or_init(|| Account::closed_by(memory, Arc::clone(close))).empty()
    }

    /// Like [`Self::resize`], but small messages are not counted.
    #[must_use]
    pub fn cover(&mut self, bytes: usize) -> bool {
        self.resize(if bytes > UNCOUNTED_BYTES { bytes } else { 0 })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Bytes with a charge that ends when they are dropped.
#[derive(Debug)]
struct Charged<C> {
    bytes: Bytes,
    _charge: C,
}

impl<C> AsRef<[u8]> for Charged<C> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Attaches a charge to bytes. It ends when the last slice of the result is dropped.
#[must_use]
pub fn charged<C: Send + 'static>(bytes: Bytes, charge: C) -> Bytes {
    Bytes::from_owner(Charged { bytes, _charge: charge })
}

#[cfg(test)]
mod tests;
