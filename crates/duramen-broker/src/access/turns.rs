//! Lets the long work of one user take turns, so that more channels do not get more of a thread.

use tokio::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// Users share this many locks.
const LOCKS: usize = 64;

/// The locks at which the channels of each user wait for their next slice.
#[derive(Debug)]
pub(crate) struct Turns([Mutex<()>; LOCKS]);

impl Default for Turns {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl Turns {
    /// Lets the other tasks run once, after the user's channels that have waited longer.
    pub(crate) async fn wait(&self, user: &str) {
        let index = xxh3_64(user.as_bytes()) % LOCKS as u64;
        let _turn = self.0[usize::try_from(index).unwrap_or(0)].lock().await;
        tokio::task::yield_now().await;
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
