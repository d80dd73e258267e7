//! Informs followers of commits together with the next entries, if there are any soon.
//!
//! Whenever the committed end moves and there are no new entries, openraft sends an append without
//! entries. If entries follow each other closely, this doubles the number of messages, although the
//! information is not urgent, unless followers serve reads.

use std::time::Duration;

use duramen_log::FrameKind;
use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::types::{Entry, LogId, TypeConfig};
use crate::{entry, limits};

type Request = AppendEntriesRequest<TypeConfig>;

struct State<S, F> {
    input: S,
    routine_hold: F,
    is_first: bool,
    /// A request without entries, and until when to hold it back.
    held: Option<(Request, Instant)>,
    /// The last entry that may not be routine, until the follower knows its commit.
    urgent: Option<LogId>,
}

impl<S, F> State<S, F>
where
    S: Stream<Item = Request> + Unpin,
    F: Fn() -> Duration,
{
    async fn next(&mut self) -> Option<Request> {
        loop {
            let next = match &self.held {
                None => self.input.next().await,
                Some((_, until)) => {
                    tokio::time::timeout_at(*until, self.input.next()).await.unwrap_or_default()
                }
            };
            let Some(request) = next else {
                // The time has passed, or the input has ended.
                return self.held.take().map(|(request, _)| self.sent(request));
            };
            let held = self.held.take();
            if self.is_first || !request.entries.is_empty() {
                return Some(self.sent(request));
            }
            let hold = match self.urgent {
                Some(_) => limits::COMMIT_HOLD,
                None => (self.routine_hold)(),
            };
            let until = held.map_or_else(|| Instant::now() + hold, |(_, at)| at);
            self.held = Some((request, until));
        }
    }

    fn sent(&mut self, request: Request) -> Request {
        let is_first = std::mem::take(&mut self.is_first);
        let before = request.prev_log_id.filter(|_| is_first);
        let other = request.entries.iter().rfind(|entry| !is_routine(entry));
        let urgent = other.map(|entry| entry.log_id).or(before).or(self.urgent);
        self.urgent = urgent.filter(|urgent| Some(*urgent) > request.leader_commit);
        request
    }
}

/// Whether clients cause such entries all the time, and a follower does nothing when they commit.
fn is_routine(entry: &Entry) -> bool {
    let kind = entry.frame.as_ref().map(|frame| frame.header.kind);
    entry.record_bytes() > 0
        || matches!(
            kind,
            Some(FrameKind::Internal(entry::COMMAND | entry::LEDGER | entry::TRANSACTION))
        )
}

/// Returns how long the commit of routine entries may be held back.
pub(super) const fn routine_hold(has_follower_reads: bool, is_crowded: bool) -> Duration {
    match (has_follower_reads, is_crowded) {
        (true, _) => limits::COMMIT_HOLD,
        (false, true) => limits::CROWDED_COMMIT_HOLD,
        (false, false) => limits::RECORDS_COMMIT_HOLD,
    }
}

/// Delays requests without entries, and drops them if a later request contains the same
/// information. The first request checks the follower's log and is never delayed.
pub(super) fn with_entries<S, F>(input: S, routine_hold: F) -> impl Stream<Item = Request> + Send
where
    F: Fn() -> Duration + Send,
    S: Stream<Item = Request> + Send + Unpin,
{
    let state =
        State { input: input.fuse(), routine_hold, is_first: true, held: None, urgent: None };
    futures::stream::unfold(state, |mut state| async move {
        let request = state.next().await?;
        Some((request, state))
    })
}

#[cfg(test)]
mod tests {

    use futures::FutureExt as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::types::{LogPayload, Vote};

    fn id(index: u64) -> LogId {
        LogId::new_term_index(3, index)
    }

    /// A request with these entries and this committed index.
    fn request(entries: &[u64], committed: u64) -> Request {
        let entries = entries.iter().map(|index| Entry {
            log_id: id(*index),
            payload: LogPayload::Blank,
            frame: None,
        });
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: None,
            entries: entries.collect(),
            leader_commit: Some(id(committed)),
        }
    }

    fn says(request: Option<Request>) -> Option<(usize, u64)> {
        let request = request?;
        Some((request.entries.len(), request.leader_commit?.index))
    }

    struct Lane {
        input: mpsc::Sender<Request>,
        output: futures::stream::BoxStream<'static, Request>,
    }

    fn lane(is_crowded: bool) -> Lane {
        let (input, mut receiver) = mpsc::channel(8);
        let requests = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        let mut lane = Lane {
            input,
            output: with_entries(requests, move || routine_hold(false, is_crowded)).boxed(),
        };
        lane.input.try_send(request(&[], 0)).unwrap();
        assert_eq!(says(lane.now()), Some((0, 0)), "the first request is not delayed");
        lane
    }

    impl Lane {
        fn now(&mut self) -> Option<Request> {
            self.output.next().now_or_never().flatten()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commit_is_sent_with_the_next_entries() {
        let mut lane = lane(false);
        lane.input.try_send(request(&[], 1)).unwrap();
        assert_eq!(says(lane.now()), None);
        lane.input.try_send(request(&[2], 1)).unwrap();
        assert_eq!(says(lane.now()), Some((1, 1)));
        drop(lane.input);
        assert_eq!(says(lane.output.next().await), None, "the commit is not sent again");
    }

    #[tokio::test(start_paused = true)]
    async fn commits_without_further_entries_are_combined_and_sent_soon() {
        combine_commits(lane(false)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn crowded_node_does_not_delay_the_commit_of_entries_without_records() {
        combine_commits(lane(true)).await;
    }

    async fn combine_commits(mut lane: Lane) {
        lane.input.try_send(request(&[1, 2, 3, 4], 0)).unwrap();
        assert_eq!(says(lane.now()), Some((4, 0)));
        let begin = Instant::now();
        for committed in 1..=4 {
            lane.input.try_send(request(&[], committed)).unwrap();
            assert_eq!(says(lane.now()), None);
            tokio::time::advance(limits::COMMIT_HOLD / 5).await;
        }
        assert_eq!(says(lane.output.next().await), Some((0, 4)));
        assert!(begin.elapsed() <= limits::COMMIT_HOLD + Duration::from_millis(1));
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_request_is_sent_when_the_input_ends() {
        let mut lane = lane(false);
        lane.input.try_send(request(&[], 1)).unwrap();
        drop(lane.input);
        assert_eq!(says(lane.output.next().now_or_never().flatten()), Some((0, 1)));
        assert_eq!(says(lane.output.next().await), None);
    }
}
