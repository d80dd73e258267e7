//! Lets the responses of many tasks share a write to their socket.

use std::future::poll_fn;

use futures::{Stream, StreamExt as _};

/// After each pause of a stream, holds its next item back until the thread has run its other tasks.
///
/// One sync completes the requests of many partitions, but their tasks run one after the other.
/// Without this, each response would have left before the next one exists.
pub fn gathered<S: Stream + Unpin>(items: S) -> impl Stream<Item = S::Item> {
    futures::stream::unfold(items, |mut items| async move {
        let mut has_paused = false;
        let next = poll_fn(|context| {
            let polled = items.poll_next_unpin(context);
            has_paused |= polled.is_pending();
            polled
        });
        let item = next.await?;
        if has_paused {
            tokio::task::yield_now().await;
        }
        Some((item, items))
    })
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc;

    use super::*;

    /// Each step of the sender waits behind the receiver, if that has been woken.
    #[tokio::test]
    async fn items_of_consecutive_tasks_arrive_together() {
        fn send_from(number: u32, sender: mpsc::UnboundedSender<u32>) {
            sender.unbounded_send(number).unwrap();
            if number < 9 {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the test needs the runtime's order"
                )]
                tokio::spawn(async move { send_from(number + 1, sender) });
            }
        }
        let (sender, items) = mpsc::unbounded();
        #[expect(clippy::disallowed_methods, reason = "the test needs the runtime's order")]
        let writes = tokio::spawn(gathered(items).ready_chunks(99).collect::<Vec<_>>());
        tokio::task::yield_now().await;
        send_from(0, sender);
        assert_eq!(writes.await.unwrap(), [(0..10).collect::<Vec<_>>()]);
    }
}
