//! Runs one queue in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_env::Env;
use duramen_metadata::Queue;
use duramen_queue::{CacheMemory, MemoryQueue, Now, Policy, Ticket};
use duramen_record::PlainRecord;
use duramen_types::{Term, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::Budget;
use crate::error::BrokerError;
use crate::forward::format::{Answer, MemoryAction};
use crate::limits;
use crate::log::produce::build;
use crate::queues::actor::release;

type Responder = oneshot::Sender<Result<Answer, BrokerError>>;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) queue: Arc<Queue>,
    pub(super) action: MemoryAction,
    pub(super) reply: Responder,
}

pub(super) struct Actor {
    queue: MemoryQueue,
    definition: Arc<Queue>,
    pending: BTreeMap<Ticket, Responder>,
    last_ticket: Ticket,
    /// The ids of the latest appends.
    appended: VecDeque<u64>,
    budget: Arc<Budget>,
    /// The queue's part of the budget.
    charged: usize,
    /// The queue's time counts from here, so a change of the clock expires nothing.
    started: (Instant, Timestamp),
}

impl Actor {
    pub(super) fn new(env: &Env, budget: &Arc<Budget>, cache: &Arc<CacheMemory>) -> Self {
        Self {
            queue: MemoryQueue::new(Arc::clone(cache)),
            definition: Arc::default(),
            pending: BTreeMap::new(),
            last_ticket: 0,
            appended: VecDeque::new(),
            budget: Arc::clone(budget),
            charged: 0,
            started: (Instant::now(), env.clock.now()),
        }
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let (mut wait, mut arrived) = (Duration::MAX, Vec::new());
        while timeout(wait, requests.recv_many(&mut arrived, limits::DISPATCHER_CALLS_MAX)).await
            != Ok(0)
        {
            self.pending
                .retain(|ticket, reply| !(reply.is_closed() && self.queue.withdraw(*ticket)));
            arrived.drain(..).for_each(|request| self.accept(request));
            self.round();
            wait = self
                .queue
                .wake_at()
                .map_or(Duration::MAX, |time| time.saturating_sub(self.now().monotonic));
        }
    }

    fn now(&self) -> Now {
        let monotonic = self.started.0.elapsed();
        let time = self
            .started
            .1
            .saturating_add_millis(monotonic.as_millis().try_into().unwrap_or(i64::MAX));
        Now { monotonic, time, reached: time }
    }

    fn accept(&mut self, Request { queue, action, reply }: Request) {
        let result = match self.define(queue).map(|()| action) {
            Ok(MemoryAction::Call(call)) if self.pending.len() < limits::DISPATCHER_CALLS_MAX => {
                self.last_ticket += 1;
                self.pending.insert(self.last_ticket, reply);
                return self.queue.submit(self.last_ticket, call);
            }
            Ok(MemoryAction::Call(_)) => Err(BrokerError::Overloaded),
            Ok(MemoryAction::Append(id, records)) => self.append(id, &records),
            Err(error) => Err(error),
        };
        drop(reply.send(result.map(|()| Answer::Received)));
    }

    fn define(&mut self, queue: Arc<Queue>) -> Result<(), BrokerError> {
        if !Arc::ptr_eq(&self.definition, &queue) {
            self.queue.define(Policy::parse(&queue.name, &queue.settings)?);
            self.definition = queue;
        }
        Ok(())
    }

    fn append(&mut self, id: u64, records: &[PlainRecord]) -> Result<(), BrokerError> {
        if self.appended.contains(&id) {
            return Ok(());
        }
        let (used, most) =
            (self.budget.used.load(Ordering::Relaxed), self.budget.most.load(Ordering::Relaxed));
        if used >= most || self.charged >= most / 2 {
            // Expired messages are only removed at a call.
            self.queue.submit(0, duramen_queue::Call::Room);
            return Err(BrokerError::QueueFull);
        }
        let now = self.now().time;
        let batches: Vec<_> =
            records.chunks(1).map(|one| build(one, None, now)).collect::<Result<_, _>>()?;
        // A copy has no spare capacity.
        for mut batch in batches.into_iter().map(|batch| batch.to_vec()) {
            duramen_record::stamp(&mut batch, self.queue.end(), Term::ZERO)
                .expect("the batch was just built");
            self.queue.append(batch.into(), now);
        }
        self.appended.truncate(limits::REMEMBERED_APPENDS - 1);
        self.appended.push_front(id);
        self.charge(self.queue.bytes());
        Ok(())
    }

    fn round(&mut self) {
        let decisions = self.queue.round(self.now()).expect("this node has built all batches");
        self.charge(self.queue.bytes());
        for (ticket, reply) in decisions.replies {
            let Some(responder) = self.pending.remove(&ticket) else { continue };
            if let Err(Ok(Answer::Queue(unsent))) =
                responder.send(reply.map(Answer::Queue).map_err(Into::into))
                && let Some(taken) = unsent.taken()
            {
                // The worker has left. No call has the ticket 0.
                self.queue.submit(0, release(taken));
            }
        }
    }

    fn charge(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.charged, bytes);
        self.budget.used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for Actor {
    fn drop(&mut self) {
        self.charge(0);
    }
}
