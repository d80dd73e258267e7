//! The flow control of streams: the messages that each has delivered and that are not answered yet.
//!
//! Clients acknowledge in separate calls, so an ack id names its stream. A window only limits
//! deliveries. The leases themselves are in the queue's ledger.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_broker::Receipt;
use duramen_env::panics::lock;
use duramen_types::{Offset, TopicPartition};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::format::AckId;
use crate::limits;

/// A number and a size of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

/// A subscriber's answer to a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ack,
    Nack,
    Extend(Duration),
}

/// The windows of all streams of a node.
#[derive(Debug, Default)]
pub(crate) struct Windows(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    streams: BTreeMap<u64, Stream>,
    /// The number of messages of all streams.
    messages: usize,
}

#[derive(Debug, Default)]
struct Stream {
    messages: BTreeMap<(TopicPartition, Offset), Outstanding>,
    bytes: usize,
    freed: Arc<Notify>,
}

/// A delivery that is not answered yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outstanding {
    pub(crate) receipt: Receipt,
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
}

/// The window of one stream. Dropping it discards its messages.
#[derive(Debug)]
pub(crate) struct Window<'a> {
    windows: &'a Windows,
    pub(crate) id: u64,
    limit: Room,
    /// Notified when a message leaves the window.
    pub(crate) freed: Arc<Notify>,
}

impl Windows {
    /// Opens a window with a random id.
    pub(crate) fn open(&self, id: u64, limit: Room) -> Window<'_> {
        let freed = Arc::clone(&lock(&self.0).streams.entry(id).or_default().freed);
        let messages = limit.messages.min(limits::STREAM_OUTSTANDING_MAX);
        Window { windows: self, id, limit: Room { messages, ..limit }, freed }
    }

    /// Applies the verdicts about deliveries of this node's streams.
    pub(crate) fn record(&self, verdicts: &[(AckId, Verdict)]) {
        let (mut state, now) = (lock(&self.0), Instant::now());
        for (AckId { receipt, stream }, verdict) in verdicts {
            state.change(*stream, |stream| {
                let found = stream.messages.get_mut(&key(receipt));
                match (found.filter(|it| it.receipt == *receipt), verdict) {
                    (Some(message), Verdict::Extend(lease)) => message.deadline = now + *lease,
                    (Some(_), Verdict::Ack | Verdict::Nack) => stream.remove(receipt),
                    (None, _) => {}
                }
            });
        }
    }
}

impl Window<'_> {
    /// Returns how much more the stream may deliver, or `None` if it is full.
    pub(crate) fn room(&self) -> Option<Room> {
        let state = lock(&self.windows.0);
        let stream = state.streams.get(&self.id)?;
        let count = stream.messages.len();
        let of_node = limits::NODE_OUTSTANDING_MAX.saturating_sub(state.messages);
        let of_node = of_node.max(limits::STREAM_OUTSTANDING_RESERVED.saturating_sub(count));
        let messages = self.limit.messages.saturating_sub(count).min(of_node);
        let bytes = self.limit.bytes.saturating_sub(stream.bytes);
        (messages > 0 && bytes > 0).then_some(Room { messages, bytes })
    }

    /// Adds deliveries. Each replaces an earlier delivery of its message.
    pub(crate) fn add(&self, deliveries: impl Iterator<Item = Outstanding>) {
        lock(&self.windows.0).change(self.id, |stream| {
            for delivery in deliveries {
                stream.remove(&delivery.receipt);
                stream.bytes += delivery.bytes;
                stream.messages.insert(key(&delivery.receipt), delivery);
            }
        });
    }

    /// Removes the deliveries whose deadlines have passed, and returns the others.
    pub(crate) fn expire(&self) -> Vec<Receipt> {
        let (now, mut remaining) = (Instant::now(), Vec::new());
        lock(&self.windows.0).change(self.id, |stream| {
            stream.messages.retain(|_, message| now < message.deadline);
            stream.bytes = stream.messages.values().map(|message| message.bytes).sum();
            remaining.extend(stream.messages.values().map(|message| message.receipt));
        });
        remaining
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.windows.0);
        state.messages -= state.streams.remove(&self.id).map_or(0, |stream| stream.messages.len());
    }
}

impl State {
    /// Changes a stream if it exists, and keeps the node's count up to date.
    fn change(&mut self, id: u64, change: impl FnOnce(&mut Stream)) {
        if let Some(stream) = self.streams.get_mut(&id) {
            self.messages -= stream.messages.len();
            change(stream);
            self.messages += stream.messages.len();
        }
    }
}

impl Stream {
    fn remove(&mut self, receipt: &Receipt) {
        if let Some(message) = self.messages.remove(&key(receipt)) {
            self.bytes -= message.bytes;
            self.freed.notify_one();
        }
    }
}

const fn key(receipt: &Receipt) -> (TopicPartition, Offset) {
    (receipt.partition, receipt.delivery.offset)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const UNLIMITED: Room = Room { messages: usize::MAX, bytes: usize::MAX };
    const LEASE: Duration = Duration::from_secs(10);

    fn delivery(offset: usize, number: u32) -> Outstanding {
        let mut receipt = Receipt::decode(&[0; Receipt::BYTES]).unwrap();
        (receipt.delivery.offset, receipt.delivery.number) = (Offset::new(offset as u64), number);
        Outstanding { receipt, bytes: 10, deadline: Instant::now() + LEASE }
    }

    /// Fills a window, and returns the number of its new messages.
    fn fill(window: &Window<'_>) -> usize {
        let count = window.room().map_or(0, |room| room.messages);
        window.add((0..count).map(|offset| delivery(offset, 1)));
        count
    }

    #[tokio::test(start_paused = true)]
    async fn only_answers_to_the_latest_delivery_and_deadlines_make_room() {
        let windows = Windows::default();
        let window = windows.open(7, Room { messages: 3, bytes: 100 });
        let answer = |offset, number, verdict| {
            windows.record(&[(
                AckId { receipt: delivery(offset, number).receipt, stream: 7 },
                verdict,
            )]);
        };
        assert_eq!(fill(&window), 3);
        window.add([delivery(0, 2)].into_iter());
        answer(0, 1, Verdict::Ack);
        answer(1, 1, Verdict::Extend(2 * LEASE));
        assert_eq!(window.room(), None);
        answer(0, 2, Verdict::Nack);
        assert_eq!(window.room(), Some(Room { messages: 1, bytes: 80 }));
        tokio::time::advance(LEASE).await;
        assert_eq!(window.expire(), [delivery(1, 1).receipt]);
        assert_eq!(window.room(), Some(Room { messages: 2, bytes: 90 }));
    }

    #[tokio::test]
    async fn outstanding_messages_are_limited_per_stream_and_per_node() {
        let windows = Windows::default();
        let count = (limits::NODE_OUTSTANDING_MAX / limits::STREAM_OUTSTANDING_MAX) as u64;
        let full: Vec<_> = (0..count).map(|id| windows.open(id, UNLIMITED)).collect();
        assert!(full.iter().all(|window| fill(window) == limits::STREAM_OUTSTANDING_MAX));
        let late = windows.open(count, UNLIMITED);
        assert_eq!([fill(&late), fill(&late)], [limits::STREAM_OUTSTANDING_RESERVED, 0]);
        drop(full);
        assert_eq!(
            fill(&late),
            limits::STREAM_OUTSTANDING_MAX - limits::STREAM_OUTSTANDING_RESERVED
        );
    }
}
