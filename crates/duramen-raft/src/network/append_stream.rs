//! A pipelined stream of append requests to one follower.
//!
//! Requests are sent while the number and size of unanswered ones are within a window. Responses
//! are returned in the order of the requests, as openraft requires. The stream ends with an error
//! if its connection is lost or the oldest request times out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use duramen_env::planted::{Planted, is_planted};
use duramen_proto::internal as pb;
use futures::{Stream, StreamExt as _};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use super::acknowledged::{Acknowledged, Asked};
use super::client::{Outcome, Target, outcome, unreachable};
use super::link::{AppendLane, Link, NumberedResult};
use crate::limits;
use crate::types::TypeConfig;
use crate::wire;

struct Pending {
    seq: u64,
    asked: Asked,
    bytes: usize,
    due: Instant,
    _turn: Option<OwnedSemaphorePermit>,
}

struct State<S> {
    target: Target,
    acknowledged: Arc<Acknowledged>,
    input: S,
    input_ended: bool,
    lane: AppendLane,
    answers: mpsc::Receiver<NumberedResult>,
    early: BTreeMap<u64, Option<pb::AppendResult>>,
    pending: VecDeque<Pending>,
    bytes: usize,
    next_seq: u64,
    ended: bool,
}

/// Sends the requests of `input` over a connection, pipelined.
pub(super) fn pipelined<S>(
    target: Target,
    acknowledged: Arc<Acknowledged>,
    link: Arc<Link>,
    input: S,
) -> impl Stream<Item = Outcome> + Send
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let (lane, answers) = Link::open_stream(link);
    let state = State {
        target,
        acknowledged,
        input,
        input_ended: false,
        lane,
        answers,
        early: BTreeMap::new(),
        pending: VecDeque::new(),
        bytes: 0,
        next_seq: 0,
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

enum Step {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Answer(Option<NumberedResult>),
    TimedOut,
}

impl<S> State<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
{
    async fn next(&mut self) -> Option<Outcome> {
        loop {
            if let Some(item) = self.take_ready() {
                return Some(item);
            }
            if self.input_ended && self.pending.is_empty() {
                return None;
            }
            match self.step().await {
                Step::Request(None) => self.input_ended = true,
                Step::Request(Some(request)) => {
                    if let Err(error) = self.send(request).await {
                        return Some(Err(error));
                    }
                }
                Step::Answer(Some((seq, result))) => {
                    self.early.insert(seq, result);
                }
                Step::Answer(None) => return Some(Err(unreachable("the peer link was lost"))),
                Step::TimedOut => {
                    return Some(Err(unreachable("the follower stopped responding to appends")));
                }
            }
        }
    }

    async fn step(&mut self) -> Step {
        let open = !self.input_ended
            && self.pending.len() < limits::APPENDS_IN_FLIGHT_MAX
            && self.bytes < limits::APPEND_BYTES_IN_FLIGHT_MAX;
        let oldest = self.pending.front().map(|pending| pending.due);
        let deadline = oldest.unwrap_or_else(Instant::now);
        tokio::select! {
            biased;
            answer = self.answers.recv() => Step::Answer(answer),
            request = self.input.next(), if open => Step::Request(request),
            () = tokio::time::sleep_until(deadline), if oldest.is_some() => Step::TimedOut,
        }
    }

    async fn send(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RPCError<TypeConfig>> {
        let asked = self.target.ask(&self.acknowledged, &request);
        let seq = self.next_seq;
        self.next_seq += 1;
        let (message, bytes) = self.target.append_message(seq, &request);
        let time = limits::APPEND_ANSWER_TIMEOUT + limits::transfer_time(bytes as u64);
        // A large request may wait for the largest one.
        let ahead =
            if bytes >= limits::APPEND_BYTES_IN_FLIGHT_MAX { limits::BATCHES_BYTES_MAX } else { 0 };
        let patience = time + limits::transfer_time(ahead as u64);
        let _turn = match tokio::time::timeout(patience, self.lane.send(message, bytes)).await {
            Ok(Ok(turn)) => turn,
            Ok(Err(error)) => return Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(_) => return Err(unreachable("the peer link is full")),
        };
        if is_planted(Planted::AcknowledgeWithoutMajority) {
            self.early.insert(seq, Some(wire::AppendAnswer::Success.into_wire()));
        }
        self.bytes += bytes;
        self.pending.push_back(Pending { seq, asked, bytes, due: Instant::now() + time, _turn });
        Ok(())
    }

    /// Returns the response to the oldest request, if it has arrived.
    fn take_ready(&mut self) -> Option<Outcome> {
        let front = self.pending.front()?;
        let result = self.early.remove(&front.seq)?;
        let pending = self.pending.pop_front()?;
        self.bytes -= pending.bytes;
        Some(outcome(&self.acknowledged, &pending.asked, result))
    }
}
