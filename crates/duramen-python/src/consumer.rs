//! Consumers with and without a group.
//!
//! Each Python loop has a number, and only the newest loop may read. A group's record is processed
//! when the loop that received it asks for more. Otherwise, the next loop receives it again.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, ConsumerRecord, GroupConsumer, Ticket};
use duramen_env::panics::lock;
use futures::StreamExt;
use futures::task::AtomicWaker;
use pyo3::prelude::*;

use crate::arguments::{Any, read};
use crate::call::{Call, NONE};
use crate::error::{convert, invalid};
use crate::record::Record;
use crate::runtime::Local;

const CLOSED: ClientError = ClientError::Closed { what: "consumer" };
const REPLACED: ClientError = ClientError::Closed { what: "earlier loop over this consumer" };

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Consumer(Local<Arc<Shared>>);

struct Shared {
    /// A commit keeps it locked until the response.
    source: tokio::sync::Mutex<Source>,
    state: Mutex<State>,
    /// Wakes the waiting loop when the source is unlocked or closed, or a newer loop begins.
    waker: AtomicWaker,
}

enum Source {
    Plain(Box<sdk::Consumer>),
    Member(Box<GroupConsumer>),
    Closed,
}

#[derive(Default)]
struct State {
    newest_loop: u64,
    max_records: usize,
    timeout: Option<Duration>,
    /// Records to return before those of the source. The last one of a run has its ticket.
    waiting: VecDeque<(ConsumerRecord, Option<Ticket>)>,
    /// The group's records that the newest loop is processing.
    returned: Vec<(ConsumerRecord, Option<Ticket>)>,
    /// The error to raise after the waiting records.
    error: Option<ClientError>,
    is_member: bool,
    is_closed: bool,
}

impl State {
    fn is_reading(&self, number: u64) -> bool {
        number == self.newest_loop && !self.is_closed
    }

    fn finish_returned(&mut self) {
        self.returned.drain(..).filter_map(|(_, ticket)| ticket).for_each(|ticket| ticket.done());
    }

    fn pop(&mut self) -> Option<Record> {
        let (record, ticket) = self.waiting.pop_front()?;
        if self.is_member {
            self.returned.push((record.clone(), ticket));
        }
        Some(Record(record))
    }
}

impl Shared {
    /// Reads until `count` records wait, or the source fails or ends.
    fn fill(&self, state: &mut State, count: usize, context: &mut Context<'_>) -> Poll<()> {
        let Ok(mut source) = self.source.try_lock() else { return Poll::Pending };
        while state.waiting.len() < count && state.error.is_none() {
            let room = count - state.waiting.len();
            let push = |record| state.waiting.push_back((record, None));
            let next = match &mut *source {
                Source::Plain(consumer) => consumer.poll_next_unpin(context).map_ok(push),
                Source::Member(member) => {
                    member.poll_next_run(context, room, push).map_ok(|ticket| {
                        if let Some((_, last)) = state.waiting.back_mut() {
                            *last = Some(ticket);
                        }
                    })
                }
                Source::Closed => break,
            };
            match ready!(next) {
                Some(Ok(())) => {}
                Some(Err(error)) => state.error = Some(error),
                None => break,
            }
        }
        Poll::Ready(())
    }

    /// Finishes a loop's previous records, and lets `take` remove those that are available now.
    fn advance<T>(&self, number: u64, take: impl FnOnce(&mut State) -> Option<T>) -> Option<T> {
        let mut state = lock(&self.state);
        if !state.is_reading(number) {
            return None;
        }
        state.finish_returned();
        let count = state.max_records;
        let _progress = self.fill(&mut state, count, &mut Context::from_waker(Waker::noop()));
        take(&mut state)
    }

    fn poll_ready(
        &self,
        number: u64,
        context: &mut Context<'_>,
    ) -> Poll<Result<bool, ClientError>> {
        let mut state = lock(&self.state);
        if !state.is_reading(number) {
            return Poll::Ready(if state.is_closed { Ok(false) } else { Err(REPLACED) });
        }
        self.waker.register(context.waker());
        ready!(self.fill(&mut state, 1, context));
        let has_records = !state.waiting.is_empty();
        Poll::Ready(state.error.take_if(|_| !has_records).map_or(Ok(has_records), Err))
    }
}

impl Consumer {
    pub(crate) fn plain(consumer: sdk::Consumer) -> Self {
        Self::new(Source::Plain(Box::new(consumer)))
    }

    pub(crate) fn member(member: GroupConsumer) -> Self {
        Self::new(Source::Member(Box::new(member)))
    }

    fn new(source: Source) -> Self {
        let is_member = matches!(source, Source::Member(_));
        let (state, waker) = (State { is_member, ..State::default() }.into(), AtomicWaker::new());
        Self(Local::new(Arc::new(Shared { source: source.into(), state, waker })))
    }

    fn open(&self) -> PyResult<&Arc<Shared>> {
        let shared = self.0.get()?;
        let is_closed = lock(&shared.state).is_closed;
        if is_closed { Err(convert(CLOSED)) } else { Ok(shared) }
    }
}

#[pymethods]
impl Consumer {
    /// Begins a loop, and returns its number.
    fn begin(&self, max_records: &Any<'_>, timeout: &Any<'_>) -> PyResult<u64> {
        let limits = (batch_size(read("max_records", max_records)?)?, read("timeout", timeout)?);
        let shared = self.open()?;
        let mut state = lock(&shared.state);
        while let Some(unfinished) = state.returned.pop() {
            state.waiting.push_front(unfinished);
        }
        (state.max_records, state.timeout) = limits;
        state.newest_loop += 1;
        shared.waker.wake();
        Ok(state.newest_loop)
    }

    /// Returns the next record, or `None` if the loop has to call `ready`.
    fn next(&self, number: u64) -> PyResult<Option<Record>> {
        Ok(self.0.get()?.advance(number, State::pop))
    }

    fn next_batch(&self, number: u64) -> PyResult<Option<Vec<Record>>> {
        Ok(self.0.get()?.advance(number, |state| {
            let count = state.max_records.min(state.waiting.len());
            (count > 0).then(|| {
                let mut batch = Vec::with_capacity(count);
                batch.extend((0..count).filter_map(|_| state.pop()));
                batch
            })
        }))
    }

    /// Waits for a record. Returns `False` if the loop has ended.
    fn ready(&self, number: u64) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        let timeout = lock(&shared.state).timeout.unwrap_or(Duration::MAX);
        let ready = poll_fn(move |context| shared.poll_ready(number, context));
        Ok(Call::inline(
            async move { tokio::time::timeout(timeout, ready).await.unwrap_or(Ok(false)) },
        ))
    }

    fn done(&self) -> PyResult<()> {
        lock(&self.open()?.state).finish_returned();
        Ok(())
    }

    /// Commits the processed records now. The current record counts only after `done`.
    fn commit(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.open()?);
        Call::shielded(async move {
            let outcomes = match &*shared.source.lock().await {
                Source::Member(member) => member.commit().await,
                _ => Err(CLOSED),
            };
            shared.waker.wake();
            outcomes?.into_iter().try_for_each(|outcome| outcome.result).map(|()| NONE)
        })
    }

    fn close(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        lock(&shared.state).is_closed = true;
        shared.waker.wake();
        Call::shielded(async move {
            let mut source = shared.source.lock().await;
            if let Source::Member(member) = std::mem::replace(&mut *source, Source::Closed) {
                member.close().await?;
            }
            Ok(NONE)
        })
    }
}

pub(crate) fn batch_size(max_records: usize) -> PyResult<usize> {
    if max_records == 0 { Err(invalid("max_records", "be at least 1")) } else { Ok(max_records) }
}
