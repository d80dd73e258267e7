//! Bounded channels for openraft that keep their messages in one small buffer.
//!
//! Tokio's channel cycles through blocks of 32 messages. With thousands of groups, these take much
//! memory, and each message misses the processor's cache.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use duramen_env::panics::lock;
use openraft::OptionalSend;
use openraft::async_runtime::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use tokio::sync::Semaphore;
use tokio::task::coop::cooperative;

/// An empty channel keeps room for this many messages: the notifications of one entry.
const KEPT_MESSAGES: usize = 8;

pub(crate) struct SmallMpsc;

struct Shared<T> {
    state: Mutex<State<T>>,
    /// One permit for each free place. It is closed when the receiver is dropped.
    room: Semaphore,
}

struct State<T> {
    messages: VecDeque<T>,
    senders: usize,
    receiver: Option<Waker>,
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);
pub(crate) struct Receiver<T>(Arc<Shared<T>>);
pub(crate) struct WeakSender<T>(Arc<Shared<T>>);

impl Mpsc for SmallMpsc {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(places: usize) -> (Sender<T>, Receiver<T>) {
        let state = Mutex::new(State { messages: VecDeque::new(), senders: 1, receiver: None });
        let shared = Arc::new(Shared { state, room: Semaphore::new(places) });
        (Sender(Arc::clone(&shared)), Receiver(shared))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T: OptionalSend> MpscSender<SmallMpsc, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let room = &self.0.room;
        let place = match room.try_acquire() {
            Ok(place) => Ok(place),
            Err(_) => Box::pin(room.acquire()).await,
        };
        let mut state = lock(&self.0.state);
        // Under the lock, so that no message remains after the receiver has dropped the others.
        match place {
            Ok(place) if !room.is_closed() => place.forget(),
            _ => return Err(SendError(message)),
        }
        state.messages.push_back(message);
        let receiver = state.receiver.take();
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        lock(&self.0.state).senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.senders -= 1;
        let receiver = if state.senders == 0 { state.receiver.take() } else { None };
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Receiver<T> {
    /// Takes a message. If there is none yet, the next one wakes `waker`.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = lock(&self.0.state);
        if let Some(message) = state.messages.pop_front() {
            drop(state);
            self.0.room.add_permits(1);
            return Ok(message);
        }
        if let Some(waker) = waker {
            state.messages.shrink_to(KEPT_MESSAGES);
            if !state.receiver.as_ref().is_some_and(|known| known.will_wake(waker)) {
                state.receiver = Some(waker.clone());
            }
        }
        Err(if state.senders == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty })
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        cooperative(poll_fn(|context| match self.take(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            taken => Poll::Ready(taken.ok()),
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.take(None)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.room.close();
        let mut state = lock(&self.0.state);
        let left = (std::mem::take(&mut state.messages), state.receiver.take());
        // A message may own a sender.
        drop(state);
        drop(left);
    }
}

impl<T: OptionalSend> MpscWeakSender<SmallMpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = lock(&self.0.state);
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(Arc::clone(&self.0))
        })
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn messages_keep_their_order_and_capacity_is_limited() {
        let (sender, mut receiver) = SmallMpsc::channel(2);
        for message in [1, 2] {
            assert_eq!(sender.send(message).now_or_never(), Some(Ok(())));
        }
        assert_eq!(sender.send(3).now_or_never(), None);
        assert_eq!(receiver.try_recv(), Ok(1));
        assert_eq!(receiver.recv().await, Some(2));
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
    }

    #[tokio::test]
    async fn weak_sender_does_not_keep_the_channel_open() {
        let (sender, mut receiver) = SmallMpsc::channel(1);
        let weak = sender.downgrade();
        let again = weak.clone().upgrade().unwrap();
        drop(sender);
        assert_eq!(again.send(7).await, Ok(()));
        drop(again);
        assert!(weak.upgrade().is_none());
        assert_eq!(receiver.recv().await, Some(7));
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Disconnected));
        let (sender, receiver) = SmallMpsc::channel(1);
        drop(receiver);
        assert_eq!(sender.send(8).await, Err(SendError(8)));
    }
}
