//! Charges the work of decoding and routing to its user, and divides it into slices.
//!
//! The unit of work is a step of `LIKE`. Memory is charged whenever it is held during a wait.

use std::time::Duration;

use duramen_broker::Session;
use duramen_broker::limits::COPY_DEBT;
use duramen_net::{Account, Charge};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use crate::client::Client;
use crate::client::link::Link;
use crate::error::{Condition, Failure};
use crate::limits::{self, SLICE_WORK};
use crate::node::Node;

impl Node {
    /// Pays a request for each full slice of some work, and lets other tasks run. Returns the rest.
    pub(crate) async fn pay_slices(&self, payer: &Session, work: usize) -> usize {
        payer.pay_slices(work / SLICE_WORK).await;
        work % SLICE_WORK
    }
}

/// The routing of the messages that are stored together. A connection has one at a time.
pub(crate) struct Work<'a> {
    link: &'a Link,
    _turn: MutexGuard<'a, ()>,
    /// The memory of decoded messages, of rules in use, and of the records without their bodies.
    pub(crate) held_bytes: usize,
    charge: Charge,
    total: usize,
    /// The part of `total` that belongs to earlier transfers.
    earlier: usize,
    unpaid: usize,
    /// The duration of the finished slices.
    computed: Duration,
    slice_start: Instant,
}

impl<'a> Work<'a> {
    pub(crate) async fn begin(link: &'a Link) -> Self {
        let client = link.client();
        Self {
            link,
            _turn: client.routing.lock().await,
            held_bytes: 0,
            // The connection's own share may be full of the transfers that wait for this work.
            charge: Account::open(client.node.broker.client_memory()).empty(),
            total: 0,
            earlier: 0,
            unpaid: 0,
            computed: Duration::ZERO,
            slice_start: Instant::now(),
        }
    }

    pub(crate) fn client(&self) -> &'a Client {
        self.link.client()
    }

    /// Gives the next transfer its own limits. Returns `false` if the earlier ones should be stored first.
    pub(crate) fn begin_transfer(&mut self) -> bool {
        if self.total > limits::LONG_WORK {
            return false;
        }
        self.earlier = self.total;
        self.computed = Duration::ZERO;
        true
    }

    pub(crate) const fn is_long(&self) -> bool {
        self.total - self.earlier > limits::LONG_WORK
    }

    /// Counts finished work. After a slice, waits for memory, for the payer's quota and for its turn.
    pub(crate) async fn spend(&mut self, payer: &Session, work: usize) -> Result<(), Failure> {
        self.total += work;
        self.unpaid += work;
        if self.unpaid < SLICE_WORK {
            return Ok(());
        }
        self.computed += self.slice_start.elapsed();
        let paused = Box::pin(self.pause(payer)).await;
        self.slice_start = Instant::now();
        paused
    }

    async fn pause(&mut self, payer: &Session) -> Result<(), Failure> {
        let client = self.client();
        if self.is_long() && self.link.has_left() {
            return Err(Failure::link_closed());
        }
        if self.is_long() && self.computed > limits::ROUTING_TIME {
            return Err(Condition::Limit.because(
                "the messages need too much work: send fewer at once, or simplify the topic's rules",
            ));
        }
        let is_large = self.held_bytes > limits::STEP_BYTES;
        let is_throttled = payer.requests().debt() > COPY_DEBT;
        if is_large && is_throttled && !client.node.broker.client_memory().has_room_to_wait(0) {
            return Err(Failure::no_memory());
        }
        let uncharged = self.held_bytes.saturating_sub(self.charge.bytes());
        if !is_large && uncharged <= limits::WAITING_BYTES {
            client.reserve(&mut self.charge, self.held_bytes).await?;
        } else if !self.charge.resize(self.held_bytes) {
            return Err(Failure::no_memory());
        }
        self.unpaid = client.node.pay_slices(payer, self.unpaid).await;
        Ok(())
    }

    /// Returns the charge for the finished records, and lets the connection's next work begin.
    pub(crate) async fn finish(mut self, payer: &Session, bytes: usize) -> Result<Charge, Failure> {
        self.client().reserve(&mut self.charge, bytes).await?;
        self.client().node.pay_slices(payer, self.unpaid).await;
        Ok(self.charge)
    }
}
