//! Flow control for one link. A sender takes a *turn* before it reads what it will send.
//!
//! Two amounts are limited. The bytes without a response take memory. The bytes without a receipt are
//! a queue in the network, which delays everything else, so their limit follows the link's speed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::Scale;
use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::limits;

/// The rank of a sender. Those of one rank take turns in the order of their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    /// Never waits: the metadata, and requests without entries.
    Urgent,
    /// Like `Live`, for a follower that lacks so little that it should not wait for large backlogs.
    Short,
    /// Entries for a follower that keeps up, or that a majority needs.
    Live,
    /// Old entries and snapshots. They get what live writes leave, and at least one turn at a time.
    CatchUp,
}

/// The window of one link.
pub(super) struct Window(Mutex<State>);

#[derive(Default)]
struct State {
    scale: Scale,
    unanswered: usize,
    unanswered_max: usize,
    unreceived: usize,
    catch_up_turns: usize,
    catch_up_reads: usize,
    /// Short turns since the last live one.
    short_turns: usize,
    /// All bytes with a receipt.
    received: u64,
    /// The times of recent receipts, each with `received` before it.
    receipts: VecDeque<(Instant, u64)>,
    round_trip: Duration,
    short: VecDeque<oneshot::Sender<Turn>>,
    live: VecDeque<oneshot::Sender<Turn>>,
    catch_up: VecDeque<oneshot::Sender<Turn>>,
}

impl State {
    fn has_room(&self, rank: Rank) -> bool {
        match rank {
            Rank::Urgent => true,
            _ if is_planted(Planted::RepeatSlowAppends) => true,
            Rank::Short | Rank::Live => {
                self.unanswered < self.unanswered_max && self.is_shorter(limits::LIVE_QUEUE)
            }
            Rank::CatchUp if self.catch_up_turns == 0 => true,
            Rank::CatchUp => {
                self.catch_up_reads < limits::CATCH_UP_READS
                    && self.unanswered < self.unanswered_max / 2
                    && self.is_shorter(limits::CATCH_UP_QUEUE)
            }
        }
    }

    /// Whether the queue in the network is below a size, or below what has arrived within a time.
    fn is_shorter(&self, (bytes, time): (usize, Duration)) -> bool {
        if self.unreceived < self.scale.size(bytes) {
            return true;
        }
        match self.receipts.get(self.receipts_before(time)) {
            Some((_, before)) => (self.unreceived as u64) < self.received - before,
            None => false,
        }
    }

    /// Counts the receipts that are older than a time. A distant node needs more bytes under way.
    fn receipts_before(&self, time: Duration) -> usize {
        let now = Instant::now();
        self.receipts.partition_point(|(at, _)| *at + time + 2 * self.round_trip < now)
    }

    fn waiting(&mut self, rank: Rank) -> &mut VecDeque<oneshot::Sender<Turn>> {
        match rank {
            Rank::Urgent | Rank::Short => &mut self.short,
            Rank::Live => &mut self.live,
            Rank::CatchUp => &mut self.catch_up,
        }
    }

    fn grant(&mut self, window: &Arc<Window>, rank: Rank) -> Turn {
        let bytes = self.scale.size(limits::TURN_BYTES);
        self.unanswered += bytes;
        self.unreceived += bytes;
        match rank {
            Rank::Urgent => {}
            Rank::Short => self.short_turns += 1,
            Rank::Live => self.short_turns = 0,
            Rank::CatchUp => {
                self.catch_up_turns += 1;
                self.catch_up_reads += 1;
            }
        }
        Turn { window: Arc::clone(window), rank, bytes, stage: Stage::Reading }
    }
}

impl Window {
    pub(super) fn new(scale: Scale) -> Self {
        let unanswered_max = scale.size(limits::LINK_BYTES_MAX);
        Self(Mutex::new(State { scale, unanswered_max, ..State::default() }))
    }

    /// Returns the turn of a request without entries.
    pub(super) fn empty_turn(self: &Arc<Self>) -> Turn {
        Turn { window: Arc::clone(self), rank: Rank::Urgent, bytes: 0, stage: Stage::Sent }
    }

    /// Returns a turn if there is no need to wait.
    pub(super) fn try_turn(self: &Arc<Self>, rank: Rank) -> Option<Turn> {
        let mut state = lock(&self.0);
        state.has_room(rank).then(|| state.grant(self, rank))
    }

    /// Waits for a turn.
    pub(super) async fn turn(self: &Arc<Self>, rank: Rank) -> Turn {
        if let Some(turn) = self.try_turn(rank) {
            return turn;
        }
        Rare::WindowIsFull.reach();
        let (waiter, turn) = oneshot::channel();
        self.change(|state| state.waiting(rank).push_back(waiter));
        turn.await.expect("the window keeps its waiters")
    }

    /// Waits for a turn, with a rank that may rise meanwhile.
    pub(super) async fn turn_by(self: &Arc<Self>, mut rank: impl FnMut() -> Rank) -> Turn {
        let mut current = rank();
        if current == Rank::CatchUp {
            let mut queued = std::pin::pin!(self.turn(current));
            while current == Rank::CatchUp {
                match tokio::time::timeout(limits::STREAM_CHECK_INTERVAL, &mut queued).await {
                    Ok(turn) => return turn,
                    Err(_) => current = rank(),
                }
            }
        }
        self.turn(current).await
    }

    /// Limits the bytes without a response to an equal part of what some links share.
    pub(super) fn share(self: &Arc<Self>, bytes: usize, links: usize) {
        self.change(|state| {
            let least = state.scale.size(limits::TURN_BYTES);
            state.unanswered_max =
                (bytes / links).clamp(least, state.scale.size(limits::LINK_BYTES_MAX));
        });
    }

    /// Sets the first estimate of a new connection's round trip.
    pub(super) fn connected(&self, took: Duration) {
        lock(&self.0).round_trip = took;
    }

    /// Counts sent bytes as under way until the result is confirmed or dropped.
    pub(super) fn expect_receipt(self: &Arc<Self>, bytes: usize) -> Receipt {
        lock(&self.0).unreceived += bytes;
        Receipt { window: Arc::clone(self), bytes, sent: Instant::now() }
    }

    /// The bytes without a response.
    pub(super) fn unanswered(&self) -> usize {
        lock(&self.0).unanswered
    }

    /// Changes the state, and gives the room to those that wait.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut granted = Vec::new();
        let mut state = lock(&self.0);
        change(&mut state);
        let mut order = [Rank::Short, Rank::Live, Rank::CatchUp];
        if state.short_turns >= limits::SHORT_TURNS_IN_A_ROW {
            order.swap(0, 1);
        }
        for rank in order {
            while state.has_room(rank)
                && let Some(waiter) = state.waiting(rank).pop_front()
            {
                if !waiter.is_closed() {
                    granted.push((waiter, state.grant(self, rank)));
                }
            }
        }
        // A turn that nobody takes is dropped, which needs the lock.
        drop(state);
        for (waiter, turn) in granted {
            drop(waiter.send(turn));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Reading,
    Queued,
    Sent,
}

/// The right to send one request. The link keeps it until the response, even if its sender gives up.
pub(super) struct Turn {
    window: Arc<Window>,
    rank: Rank,
    bytes: usize,
    stage: Stage,
}

impl Turn {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn rank(&self) -> Rank {
        self.rank
    }

    /// Sets the size of the request.
    pub(super) fn fill(&mut self, bytes: usize) {
        self.window.change(|state| {
            self.leave_stage(state);
            state.unanswered = state.unanswered - self.bytes + bytes;
            state.unreceived += bytes;
        });
        self.bytes = bytes;
        self.stage = Stage::Queued;
    }

    /// Records that the request has left the link's queue. A [`Receipt`] counts it from now on.
    pub(super) fn sent(&mut self) {
        self.window.change(|state| self.leave_stage(state));
        self.stage = Stage::Sent;
    }

    fn leave_stage(&self, state: &mut State) {
        if self.stage != Stage::Sent {
            state.unreceived -= self.bytes;
        }
        if self.stage == Stage::Reading && self.rank == Rank::CatchUp {
            state.catch_up_reads -= 1;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.window.change(|state| {
            self.leave_stage(state);
            state.unanswered -= self.bytes;
            if self.rank == Rank::CatchUp {
                state.catch_up_turns -= 1;
            }
        });
    }
}

/// Bytes that are under way to the other node.
pub(super) struct Receipt {
    window: Arc<Window>,
    bytes: usize,
    sent: Instant,
}

impl Receipt {
    /// Records that the bytes have arrived.
    pub(super) fn confirm(self) {
        let mut state = lock(&self.window.0);
        state.round_trip = state.round_trip.min(self.sent.elapsed());
        let outdated = state.receipts_before(limits::LIVE_QUEUE.1);
        state.receipts.drain(..outdated);
        let before = state.received;
        state.receipts.push_back((Instant::now(), before));
        state.received += self.bytes as u64;
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.window.change(|state| state.unreceived -= self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Sends requests of one MiB until the window is full.
    fn fill(window: &Arc<Window>, rank: Rank) -> (Vec<Turn>, Vec<Receipt>) {
        let send = |mut turn: Turn| {
            turn.fill(MIB);
            let receipt = window.expect_receipt(MIB);
            turn.sent();
            (turn, receipt)
        };
        std::iter::from_fn(|| window.try_turn(rank).map(send)).unzip()
    }

    #[tokio::test(start_paused = true)]
    async fn follower_that_receives_but_never_answers_takes_limited_memory() {
        let window = Arc::new(Window::new(Scale::FULL));
        let mut unanswered = Vec::new();
        for (rank, bytes) in
            [(Rank::CatchUp, limits::LINK_BYTES_MAX / 2), (Rank::Live, limits::LINK_BYTES_MAX)]
        {
            for _ in 0..100 {
                let (turns, receipts) = fill(&window, rank);
                unanswered.extend(turns);
                receipts.into_iter().for_each(Receipt::confirm);
            }
            assert_eq!(window.unanswered(), bytes);
        }
        assert!(window.try_turn(Rank::Urgent).is_some());
        drop(unanswered);
        assert_eq!(window.unanswered(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn links_to_many_nodes_take_no_more_than_their_share() {
        for (links, expected) in [(1, 32), (2, 32), (8, 8), (1_000, 1)] {
            let window = Arc::new(Window::new(Scale::FULL));
            window.share(64 * MIB, links);
            let turns: Vec<_> = (0..100).flat_map(|_| fill(&window, Rank::Live).0).collect();
            assert_eq!(turns.len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queue_in_the_network_follows_speed_and_distance() {
        for (round_trip_ms, arrival_ms, expected) in [(1, 5, 16), (1, 200, 1), (200, 200, 16)] {
            let window = Arc::new(Window::new(Scale::FULL));
            window.connected(Duration::from_millis(round_trip_ms));
            for _ in 0..20 {
                let (_turns, receipts) = fill(&window, Rank::CatchUp);
                tokio::time::advance(Duration::from_millis(arrival_ms)).await;
                receipts.into_iter().for_each(Receipt::confirm);
            }
            assert_eq!(fill(&window, Rank::CatchUp).0.len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn short_reads_pass_longer_ones_but_do_not_starve_them() {
        let window = Arc::new(Window::new(Scale::FULL));
        window.share(limits::TURN_BYTES, 1);
        let mut current = window.turn(Rank::Live).await;
        let mut long = Box::pin(window.turn(Rank::Live));
        for _ in 0..limits::SHORT_TURNS_IN_A_ROW {
            assert!((&mut long).now_or_never().is_none());
            let mut short = Box::pin(window.turn(Rank::Short));
            assert!((&mut short).now_or_never().is_none());
            drop(current);
            current = short.now_or_never().unwrap();
        }
        let mut short = Box::pin(window.turn(Rank::Short));
        assert!((&mut short).now_or_never().is_none());
        drop(current);
        assert!(long.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn live_writes_pass_those_that_catch_up_but_leave_them_one_turn() {
        let window = Arc::new(Window::new(Scale::FULL));
        let (_live, mut receipts) = fill(&window, Rank::Live);
        let (old, old_receipt) = fill(&window, Rank::CatchUp);
        assert_eq!(old.len(), 1);
        let mut waiting =
            [Rank::CatchUp, Rank::CatchUp, Rank::Live].map(|rank| Box::pin(window.turn(rank)));
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        drop((receipts.pop(), old_receipt));
        let [mut first, mut second, live] = waiting;
        assert!(live.now_or_never().is_some());
        assert!((&mut first).now_or_never().is_none());
        drop(old);
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some(), "an abandoned turn passes on");
    }
}
