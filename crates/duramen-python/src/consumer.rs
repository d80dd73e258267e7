//! Consumers with and without a group.
//!
//! Each Python loop has a number, and only the newest loop may read. A group's record is processed
//! when the loop that received it asks for more. Otherwise, the next loop receives it again.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, ConsumerRecord, GroupConsumer, Start, Ticket};
use duramen_env::panics::lock;
use futures::future::{self, BoxFuture};
use futures::stream::{self, BoxStream};
use futures::task::AtomicWaker;
use futures::{FutureExt, StreamExt};
use pyo3::prelude::*;

use crate::arguments::{Any, read};
use crate::call::{Call, NONE, Value, Work};
use crate::descriptions::GroupEvent;
use crate::error::{convert, invalid};
use crate::idle::Idle;
use crate::log;
use crate::record::Record;
use crate::runtime::Local;
use crate::source::{CLOSED, Place, Source};

const REPLACED: ClientError = ClientError::Closed { what: "earlier loop over this consumer" };

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Consumer(Local<Arc<Shared>>);

struct Shared {
    /// A commit keeps it locked until the response.
    source: tokio::sync::Mutex<Source>,
    state: Mutex<State>,
    /// Wakes the waiting loop when the source is unlocked or closed, or a newer loop begins.
    waker: AtomicWaker,
    idle: Arc<Idle>,
    /// The topic, if there can be only one.
    topic: Option<Arc<str>>,
    leaving: Leaving,
}

/// How a member leaves its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaving {
    ForGood,
    /// A static member keeps its partitions until its session expires.
    ForRestart,
}

type Idling = BoxFuture<'static, Result<(), ClientError>>;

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
    /// `None` without a group.
    events: Option<BoxStream<'static, sdk::GroupEvent>>,
    /// The event that the listener has to get before the waiting records.
    event: Option<sdk::GroupEvent>,
    is_listening: bool,
    /// The partitions that were paused since the loop last asked for records.
    newly_paused: Vec<Place>,
    /// Ends the loop if no record arrives.
    idling: Option<Idling>,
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
        if self.events.is_some() {
            self.returned.push((record.clone(), ticket));
        }
        Some(Record(record))
    }

    fn poll_event(&mut self, context: &mut Context<'_>) {
        if self.is_listening
            && self.event.is_none()
            && let Some(events) = &mut self.events
            && let Poll::Ready(event) = events.poll_next_unpin(context)
        {
            self.event = event;
        }
    }

    /// Whether the listener comes next. The waiting records are older than the loss of their partition.
    fn is_event_due(&self) -> bool {
        match self.event {
            None => false,
            Some(sdk::GroupEvent::Revoked(_) | sdk::GroupEvent::Lost(_)) => self.waiting.is_empty(),
            Some(_) => true,
        }
    }

    fn first_waiting(&self, place: &Place) -> Option<sdk::Offset> {
        self.waiting.iter().find(|(record, _)| place.has(record)).map(|(record, _)| record.offset)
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
        if !state.newly_paused.is_empty() {
            let Ok(mut source) = self.source.try_lock() else { return None };
            Self::take_back(&mut state, &mut source);
        }
        let mut context = Context::from_waker(Waker::noop());
        state.poll_event(&mut context);
        if state.event.is_none() {
            let _progress = self.fill(&mut state, count, &mut context);
            // A partition may have been granted meanwhile.
            state.poll_event(&mut context);
        }
        if state.is_event_due() || log::is_pending() {
            return None;
        }
        let taken = take(&mut state)?;
        state.idling = None;
        self.idle.reset();
        Some(taken)
    }

    /// Returns the waiting records of paused partitions to the source. Their tickets would otherwise
    /// delay a rebalance, and count for `max_processing`.
    fn take_back(state: &mut State, source: &mut Source) {
        for place in std::mem::take(&mut state.newly_paused) {
            if let Some(offset) = state.first_waiting(&place) {
                // A seek to an offset never waits, and fails only if the partition is gone.
                drop(source.seek(&place, Start::Offset(offset)).now_or_never());
                state.waiting.retain(|(record, _)| !place.has(record));
            }
        }
    }

    /// Waits until the consumer is idle. This lasts across events, so it must not hold the source.
    fn until_idle(self: &Arc<Self>, timeout: Option<Duration>) -> Idling {
        let idle = Arc::clone(&self.idle);
        let shared = Arc::downgrade(self);
        let ask = move || {
            let check = shared.upgrade().and_then(|it| Some(it.source.try_lock().ok()?.is_idle()));
            future::ready(check.unwrap_or_else(|| future::ready(Ok(false)).boxed()))
        };
        async move { idle.wait(timeout, ask).await }.boxed()
    }

    async fn seek(&self, source: &mut Source, place: &Place, to: Start) -> Result<(), ClientError> {
        source.seek(place, to).await?;
        self.idle.reset();
        let mut state = lock(&self.state);
        state.idling = None;
        state.waiting.retain(|(record, _)| !place.has(record));
        state.returned.retain(|(record, _)| !place.has(record));
        Ok(())
    }

    fn poll_ready(
        self: &Arc<Self>,
        number: u64,
        context: &mut Context<'_>,
    ) -> Poll<Result<bool, ClientError>> {
        let mut state = lock(&self.state);
        if !state.is_reading(number) {
            return Poll::Ready(if state.is_closed { Ok(false) } else { Err(REPLACED) });
        }
        self.waker.register(context.waker());
        state.poll_event(context);
        if state.event.is_some() || !state.waiting.is_empty() {
            return Poll::Ready(Ok(true));
        }
        if self.fill(&mut state, 1, context).is_pending() {
            let timeout = state.timeout;
            let idling = state.idling.get_or_insert_with(|| self.until_idle(timeout));
            let result = ready!(idling.poll_unpin(context));
            state.idling = None;
            return Poll::Ready(result.map(|()| false));
        }
        let has_records = !state.waiting.is_empty();
        Poll::Ready(state.error.take_if(|_| !has_records).map_or(Ok(has_records), Err))
    }
}

impl Consumer {
    pub(crate) fn plain(consumer: sdk::Consumer, topic: &str) -> Self {
        let source = Source::Plain(Box::new(consumer));
        Self::new(source, State::default(), Some(topic.into()), Leaving::ForGood)
    }

    /// `topic` is the only one of the subscription.
    pub(crate) fn member(member: GroupConsumer, topic: Option<Arc<str>>, leaving: Leaving) -> Self {
        let events = stream::unfold(member.events(), |events| async move {
            events.next().await.map(|event| (event, events))
        });
        let state = State { events: Some(events.fuse().boxed()), ..State::default() };
        Self::new(Source::Member(Box::new(member)), state, topic, leaving)
    }

    fn new(source: Source, state: State, topic: Option<Arc<str>>, leaving: Leaving) -> Self {
        Self(Local::new(Arc::new(Shared {
            source: source.into(),
            state: state.into(),
            waker: AtomicWaker::new(),
            idle: Arc::default(),
            topic,
            leaving,
        })))
    }

    fn place(&self, partition: &Any<'_>, topic: Option<String>) -> PyResult<Place> {
        let shared = self.open()?;
        let partition = read("partition", partition)?;
        let topic = topic.map(Arc::from).or_else(|| shared.topic.clone());
        let topic =
            topic.ok_or_else(|| invalid("topic", "be given, because there may be several"))?;
        if shared.topic.as_ref().is_some_and(|only| *only != topic) {
            return Err(convert(ClientError::NotAssigned { topic, partition }));
        }
        Ok(Place { topic, partition })
    }

    /// Runs work that locks the source, and then wakes the loop, which could not read meanwhile.
    fn interrupt<T: Value, W: Work<T>>(
        &self,
        work: impl FnOnce(Arc<Shared>) -> W,
    ) -> PyResult<Call> {
        let shared = Arc::clone(self.open()?);
        let work = work(Arc::clone(&shared));
        Call::shielded(async move {
            let result = work.await;
            shared.waker.wake();
            result
        })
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
        let max_records = batch_size(read("max_records", max_records)?)?;
        let timeout = read("timeout", timeout)?;
        let shared = self.open()?;
        let mut state = lock(&shared.state);
        while let Some(unfinished) = state.returned.pop() {
            state.waiting.push_front(unfinished);
        }
        state.max_records = max_records;
        state.timeout = timeout;
        state.newest_loop += 1;
        state.idling = None;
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

    /// Waits for a record or an event. Returns `False` if the loop has ended.
    fn ready(&self, number: u64) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        Ok(Call::inline(poll_fn(move |context| shared.poll_ready(number, context))))
    }

    /// Makes each event of the group interrupt the records, until `take_event` has returned it.
    fn listen(&self) -> PyResult<()> {
        let shared = self.open()?;
        lock(&shared.state).is_listening = true;
        shared.waker.wake();
        Ok(())
    }

    fn take_event(&self) -> PyResult<Option<GroupEvent>> {
        let mut state = lock(&self.0.get()?.state);
        let is_due = state.is_event_due();
        Ok(state.event.take_if(|_| is_due).map(GroupEvent::from))
    }

    /// Continues at another position of a partition. `topic` is needed if there may be several.
    #[pyo3(signature = (partition, to, *, topic = None))]
    fn seek(&self, partition: &Any<'_>, to: &Any<'_>, topic: Option<String>) -> PyResult<Call> {
        let place = self.place(partition, topic)?;
        let to = read("to", to)?;
        self.interrupt(|shared| async move {
            let mut source = shared.source.lock().await;
            shared.seek(&mut source, &place, to).await.map(|()| NONE)
        })
    }

    /// Returns no records of a partition until it is resumed.
    #[pyo3(signature = (partition, *, topic = None))]
    fn pause(&self, partition: &Any<'_>, topic: Option<String>) -> PyResult<Call> {
        let place = self.place(partition, topic)?;
        self.interrupt(|shared| async move {
            let mut source = shared.source.lock().await;
            source.pause(&place)?;
            let mut state = lock(&shared.state);
            if !state.newly_paused.contains(&place) {
                state.newly_paused.push(place);
            }
            Ok(NONE)
        })
    }

    /// Resumes a paused partition.
    #[pyo3(signature = (partition, *, topic = None))]
    fn resume(&self, partition: &Any<'_>, topic: Option<String>) -> PyResult<Call> {
        let place = self.place(partition, topic)?;
        self.interrupt(|shared| async move {
            shared.source.lock().await.resume(&place)?;
            shared.idle.reset();
            let mut state = lock(&shared.state);
            state.idling = None;
            state.newly_paused.retain(|paused| *paused != place);
            Ok(NONE)
        })
    }

    /// Returns the offset after the last returned record of a partition, even if that record is
    /// unfinished. Returns `None` while a group looks it up.
    #[pyo3(signature = (partition, *, topic = None))]
    fn position(&self, partition: &Any<'_>, topic: Option<String>) -> PyResult<Call> {
        let place = self.place(partition, topic)?;
        self.interrupt(|shared| async move {
            let source = shared.source.lock().await;
            let position = source.position(&place)?;
            let waiting = lock(&shared.state).first_waiting(&place);
            Ok(waiting.or(position).map(sdk::Offset::get))
        })
    }

    /// Returns the topic and the number of each partition that the consumer reads.
    fn assignment(&self) -> PyResult<Call> {
        self.interrupt(|shared| async move {
            shared.source.lock().await.assignment(shared.topic.as_deref().unwrap_or_default())
        })
    }

    fn done(&self) -> PyResult<()> {
        lock(&self.open()?.state).finish_returned();
        Ok(())
    }

    /// Commits the processed records now. The current record counts only after `done`.
    fn commit(&self) -> PyResult<Call> {
        self.interrupt(|shared| async move {
            let outcomes = match &*shared.source.lock().await {
                Source::Member(member) => member.commit().await,
                _ => Err(CLOSED),
            };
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
                match shared.leaving {
                    Leaving::ForGood => member.close().await?,
                    Leaving::ForRestart => member.close_for_restart().await?,
                }
            }
            Ok(NONE)
        })
    }
}

pub(crate) fn batch_size(max_records: usize) -> PyResult<usize> {
    if max_records == 0 { Err(invalid("max_records", "be at least 1")) } else { Ok(max_records) }
}
