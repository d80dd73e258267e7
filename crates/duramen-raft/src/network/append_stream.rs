//! A pipelined stream of append requests to one follower.
//!
//! Requests are sent while the stream and its link have room. Responses are returned in the order of
//! the requests, as openraft requires. A request has no timeout, because a repetition would only wait
//! behind it. The stream ends with an error if its link is lost, or if it delays a trim for too long.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_proto::internal as pb;
use duramen_types::{FeatureLevel, LogIndex};
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::acknowledged::{Acknowledged, Asked};
use super::client::{Outcome, Target, failed, outcome, unreachable};
use super::feed::Feed;
use super::link::{AppendLane, Link, NumberedResult};
use super::window::{Rank, Turn};
use crate::limits;
use crate::replica::Replica;
use crate::types::{TypeConfig, end_of};
use crate::wire;

type Request = AppendEntriesRequest<TypeConfig>;
type Failure = RPCError<TypeConfig>;

struct Pending {
    seq: u64,
    asked: Asked,
    bytes: usize,
}

struct State<'a, S> {
    replica: &'a Replica,
    /// The term in which the stream was opened.
    term: Option<u64>,
    target: Target,
    acknowledged: &'a Acknowledged,
    input: S,
    input_ended: bool,
    feed: Arc<Feed>,
    lane: AppendLane,
    answers: mpsc::Receiver<NumberedResult>,
    early: BTreeMap<u64, Option<pb::AppendResult>>,
    pending: VecDeque<Pending>,
    /// Whether the follower may have the next entries. openraft searches for its end by sending some,
    /// and repeats those whose response was lost.
    may_repeat: bool,
    /// A request that waits for the follower to say whether it has the entries.
    offered: Option<Box<(Request, Turn)>>,
    bytes: usize,
    next_seq: u64,
    check_at: Instant,
    ended: bool,
}

/// Sends the requests of `input` over a connection, pipelined.
pub(super) fn pipelined<'a, S>(
    replica: &'a Replica,
    target: Target,
    acknowledged: &'a Acknowledged,
    link: Arc<Link>,
    input: S,
) -> impl Stream<Item = Outcome> + Send
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let feed = Feed::new(Arc::clone(&link), target.to);
    let may_repeat =
        link.level() >= Some(FeatureLevel::FOURTEEN) && !is_planted(Planted::RepeatSlowAppends);
    let (lane, answers) = Link::open_stream(link);
    let state = State {
        replica,
        term: saved_term(replica),
        target,
        acknowledged,
        input,
        input_ended: false,
        feed,
        lane,
        answers,
        early: BTreeMap::new(),
        pending: VecDeque::new(),
        may_repeat,
        offered: None,
        bytes: 0,
        next_seq: 0,
        check_at: Instant::now() + limits::STREAM_CHECK_INTERVAL,
        ended: false,
    };
    futures::stream::unfold(state, |mut state| async move {
        if state.ended {
            return None;
        }
        let item = state.next().await?;
        // openraft restarts the stream after anything but a full success.
        state.ended = !matches!(item, Ok(Ok(_)));
        Some((item, state))
    })
}

fn saved_term(replica: &Replica) -> Option<u64> {
    replica.hard_state.get(replica.group, replica.id).map(|vote| vote.leader_id.term)
}

enum Step {
    Request(Option<Request>),
    Answer(Option<NumberedResult>),
    Check,
}

impl<S> State<'_, S>
where
    S: Stream<Item = Request> + Send + Unpin,
{
    async fn next(&mut self) -> Option<Outcome> {
        loop {
            let done = match self.take_answer() {
                Some((asked, answer)) => {
                    let hint = answer.as_ref().and_then(|answer| answer.hint.as_ref());
                    let last = hint.and_then(|hint| hint.log_ids.last()).map(|id| id.index);
                    match (outcome(self.acknowledged, &asked, answer), self.offered.take()) {
                        (Ok(Err(AppendError::Conflict { .. })), Some(offered)) => {
                            Box::pin(self.send_offered(*offered, last)).await
                        }
                        (outcome, _) => return Some(outcome),
                    }
                }
                None if self.input_ended && self.pending.is_empty() => return None,
                None => self.advance().await,
            };
            if let Err(error) = done {
                return Some(Err(error));
            }
        }
    }

    async fn advance(&mut self) -> Result<(), Failure> {
        match self.step().await {
            Step::Request(None) => self.input_ended = true,
            Step::Request(Some(request)) => {
                let (request, turn) = self.offer_if_large(request);
                self.send(request, turn).await?;
            }
            Step::Answer(Some((seq, result))) => {
                self.early.insert(seq, result);
            }
            Step::Answer(None) => return Err(unreachable("the peer link was lost")),
            Step::Check => self.check()?,
        }
        Ok(())
    }

    async fn step(&mut self) -> Step {
        let open = !self.input_ended
            && self.offered.is_none()
            && self.pending.len() < limits::APPENDS_IN_FLIGHT_MAX
            && self.bytes < limits::APPEND_BYTES_IN_FLIGHT_MAX;
        // An idle stream has no timer. It can only get work in the branches that are polled before.
        let has_work = std::future::poll_fn(|_| {
            let is_idle = self.pending.is_empty() && self.feed.waiting_at().is_none();
            if is_idle { Poll::Pending } else { Poll::Ready(()) }
        });
        let check = has_work.then(|()| tokio::time::sleep_until(self.check_at));
        tokio::select! {
            biased;
            answer = self.answers.recv() => Step::Answer(answer),
            request = Arc::clone(&self.feed).scope(self.input.next()), if open => Step::Request(request),
            () = check => Step::Check,
        }
    }

    /// Fails if the stream should no longer wait.
    fn check(&mut self) -> Result<(), Failure> {
        self.check_at = Instant::now() + limits::STREAM_CHECK_INTERVAL;
        if self.replica.is_closing.load(Ordering::Relaxed) || saved_term(self.replica) != self.term
        {
            return Err(unreachable("the replica no longer leads"));
        }
        if is_planted(Planted::RepeatSlowAppends)
            && let Some(oldest) = self.pending.front()
            && oldest.asked.sent.elapsed() >= limits::CALL_TIMEOUT
        {
            return Err(unreachable("the follower did not answer in time"));
        }
        let needed = match self.pending.front() {
            Some(oldest) => Some(oldest.asked.prev.map_or(LogIndex::ZERO, end_of)),
            None => self.feed.waiting_at(),
        };
        if needed.is_some_and(|index| self.replica.is_purge_overdue(index)) {
            Rare::FollowerIsLeftBehind.reach();
            return Err(unreachable("the follower needs entries that are being trimmed"));
        }
        Ok(())
    }

    /// Returns the request, or one without entries that only succeeds if the follower has them all.
    fn offer_if_large(&mut self, request: Request) -> (Request, Turn) {
        let turn = self.feed.take_turn();
        self.may_repeat &= turn.rank() == Rank::CatchUp && turn.bytes() > self.feed.small_bytes();
        if !self.may_repeat {
            return (request, turn);
        }
        Rare::EntriesAreOffered.reach();
        let prev_log_id = request.entries.last().map(|entry| entry.log_id);
        let offer = Request { prev_log_id, entries: Vec::new(), ..request };
        self.offered = Some(Box::new((request, turn)));
        (offer, self.feed.take_turn())
    }

    /// Sends entries that the follower lacks. `last` is the index of its last entry.
    async fn send_offered(
        &mut self,
        (mut request, mut turn): (Request, Turn),
        last: Option<u64>,
    ) -> Result<(), Failure> {
        self.may_repeat = false;
        if last.is_some() && last < request.prev_log_id.map(|id| id.index) {
            // It would reject them, and openraft only needs to learn that.
            request.entries.clear();
            turn.fill(0);
            self.input_ended = true;
        }
        self.send(request, turn).await
    }

    async fn send(&mut self, request: Request, turn: Turn) -> Result<(), Failure> {
        let asked = self.target.ask(self.acknowledged, &request);
        let seq = self.next_seq;
        self.next_seq += 1;
        let bytes = turn.bytes();
        self.lane.send(self.target.append_message(seq, &request), turn).await.map_err(failed)?;
        if is_planted(Planted::AcknowledgeWithoutMajority) {
            self.early.insert(seq, Some(wire::AppendAnswer::Success.into_wire()));
        }
        self.bytes += bytes;
        self.pending.push_back(Pending { seq, asked, bytes });
        Ok(())
    }

    /// Returns the oldest request with its response, if that has arrived.
    fn take_answer(&mut self) -> Option<(Asked, Option<pb::AppendResult>)> {
        let front = self.pending.front()?;
        let result = self.early.remove(&front.seq)?;
        let pending = self.pending.pop_front()?;
        self.bytes -= pending.bytes;
        Some((pending.asked, result))
    }
}
