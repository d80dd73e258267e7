//! Charges the work of parsing and routing to its user, and divides it into slices.
//!
//! Between two slices, other tasks run. The channels of one user take turns, so more channels do not
//! get more of a thread.

use duramen_broker::Session;
use tokio::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;
use crate::node::Node;

/// The locks at which the channels of each user wait for their next slice.
#[derive(Debug)]
pub(crate) struct Turns([Mutex<()>; limits::TURN_LOCKS]);

impl Default for Turns {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl Turns {
    /// Lets the other tasks run once, after the user's channels that have waited longer.
    async fn wait(&self, user: &str) {
        let index = xxh3_64(user.as_bytes()) % limits::TURN_LOCKS as u64;
        let _turn = self.0[usize::try_from(index).unwrap_or(0)].lock().await;
        tokio::task::yield_now().await;
    }
}

/// The work for one batch of messages. Its first slice is part of the batch's own request.
pub(crate) struct Meter<'a> {
    node: &'a Node,
    payer: &'a Session,
    /// The work of the current slice.
    work: usize,
}

impl<'a> Meter<'a> {
    pub(crate) const fn new(node: &'a Node, payer: &'a Session) -> Self {
        Self { node, payer, work: 0 }
    }

    /// Announces work. If it does not fit the slice, waits for the payer's quota and turn.
    pub(crate) async fn spend(&mut self, work: usize) {
        self.work += work;
        let slices = self.work / limits::SLICE_WORK;
        if slices > 0 {
            self.work %= limits::SLICE_WORK;
            self.payer.requests().pay(slices).await;
            self.node.turns.wait(self.payer.name()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn many_channels_of_one_user_do_not_delay_another_user() {
        let (turns, slices) = (Arc::new(Turns::default()), Arc::new(AtomicUsize::new(0)));
        let channel = |_| {
            let (turns, slices) = (Arc::clone(&turns), Arc::clone(&slices));
            duramen_env::Tasks::real().request("test", async move {
                for _ in 0..1_000 {
                    turns.wait("shop").await;
                    slices.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let _channels: Vec<_> = (0..200).map(channel).collect();
        for _ in 0..20 {
            turns.wait("bank").await;
        }
        let slices = slices.load(Ordering::Relaxed);
        assert!((1..=40).contains(&slices), "{slices} slices ran beside 20 of the other user");
    }
}
