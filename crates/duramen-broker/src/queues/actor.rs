//! Runs the dispatcher of a partition during one term of its leader.
//!
//! One ledger entry is in flight at a time. The calls that arrive meanwhile share the next one.
//! Nothing that a round decides leaves the node before its entry is committed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_node::with_causes;
use duramen_queue::{
    Call, Decisions, Dispatcher, Outcome, QueueError, ReadError, Reply, SessionAction, SessionCall,
    Settlement, Taken, Ticket,
};
use duramen_raft::{ProposeError, RaftGroup};
use duramen_types::{ErrorKind, LedgerEntry, LedgerId, MetadataIndex, Term, TopicPartition};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::Queues;
use super::outputs::Outputs;
use super::shared::{ActorHandle, PendingCall, ReplicaQueues};
use super::view::{Parsed, View};
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::log::partition::WriteQueue;
use crate::{limits, metrics};

impl Queues {
    /// Executes a call in a partition that this node leads.
    pub(crate) async fn call_dispatcher(
        &self,
        local: &Arc<ServingNode>,
        caller: Option<&Caller>,
        id: TopicPartition,
        ledger: LedgerId,
        call: Call,
    ) -> Result<Reply, BrokerError> {
        call.check()?;
        local.metadata().wait_for(MetadataIndex::new(ledger.get())).await?;
        // The worker should try other partitions while this one cannot commit.
        let is_stalled = || local.replicas.get(id).is_some_and(|it| it.group.is_disk_behind());
        if matches!(
            call,
            Call::Take(_)
                | Call::Watch(_)
                | Call::Demand(_)
                | Call::DemandWith(..)
                | Call::Session(SessionCall::Steps(_) | SessionCall::Watch(_))
        ) && is_stalled()
        {
            return Err(BrokerError::Overloaded);
        }
        let bytes = match &call {
            Call::Settle(all) => {
                all.iter().map(|it| size_of::<Settlement>() + it.outcome.bytes()).sum()
            }
            Call::Commit(it) => size_of_val(&*it.settlements) + it.bytes(),
            Call::PassOn(all) => all.iter().map(duramen_queue::Passed::bytes).sum(),
            Call::Session(SessionCall::Held(_, SessionAction::SetState(Some(state), _))) => {
                state.len()
            }
            Call::Session(SessionCall::Held(_, SessionAction::Take(_, open))) => {
                size_of_val(&**open)
            }
            _ => 0,
        };
        // A call that exceeds the whole share would never get its turn.
        let bytes = bytes.min(self.shared.call_bytes_max);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let bytes = Arc::clone(&self.shared.call_bytes).try_acquire_many_owned(bytes);
        let (reply, answer) = oneshot::channel();
        let worker =
            caller.filter(|_| matches!(call, Call::Settle(_) | Call::StartJob(_))).cloned();
        let pending = PendingCall {
            ledger,
            worker,
            reply,
            _bytes: bytes.map_err(|_| BrokerError::Overloaded)?,
        };
        let timeout = call.wait() + limits::LEADER_CALL_TIMEOUT;
        self.calls_of(local, id)?.try_send((call, pending)).map_err(|error| match error {
            TrySendError::Full(_) => BrokerError::Overloaded,
            TrySendError::Closed(_) => BrokerError::NoLeader,
        })?;
        match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(Err(error @ BrokerError::Queue(QueueError::Examining(_))))) => {
                // The caller repeats the call at once, and the tier needs time.
                if local.replicas.get(id).is_some_and(|it| it.group.tier().is_some()) {
                    sleep(duramen_queue::limits::COLD_INTERVAL).await;
                }
                Err(error)
            }
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Err(BrokerError::UnknownOutcome),
        }
    }

    /// Starts the actor of a partition that this node leads, unless it is running.
    pub(crate) fn start_dispatcher(&self, local: &Arc<ServingNode>, id: TopicPartition) {
        drop(self.calls_of(local, id));
    }

    fn calls_of(
        &self,
        local: &Arc<ServingNode>,
        id: TopicPartition,
    ) -> Result<mpsc::Sender<(Call, PendingCall)>, BrokerError> {
        let found = local.find_by_id(id)?;
        found.check_complete()?;
        let handle = local.led(&found)?;
        // A disconnected leader keeps its term, but calls must not wait for it.
        if handle.group.led_ago().is_none_or(|ago| ago > duramen_raft::limits::MAJORITY_SILENCE_MAX)
        {
            return Err(BrokerError::NoLeader);
        }
        let mut actor = lock(&ReplicaQueues::of(&handle).actor);
        let term = handle.group.serving_term().ok_or(BrokerError::NoLeader)?;
        if let Some(running) = actor.as_ref().filter(|it| it.term == term && !it.calls.is_closed())
        {
            return Ok(running.calls.clone());
        }
        let view = Arc::new(View {
            queues: self.clone(),
            local: Arc::clone(local),
            group: Arc::clone(&handle.group),
            id,
            topic: found.topic.name.clone(),
            next_starts: ReplicaQueues::of(&handle).next_starts(term),
            block: Mutex::default(),
            started: Instant::now(),
            workers: Mutex::default(),
            is_full: Arc::clone(&WriteQueue::of(&handle).is_queue_full),
        });
        let (calls, received) = mpsc::channel(limits::DISPATCHER_CALLS_MAX);
        let task = local.env.tasks.critical("queues", Actor::new(view, term, received).run());
        Ok(actor.insert(ActorHandle { term, calls, _task: task }).calls.clone())
    }
}

struct Actor {
    view: Arc<View>,
    term: Term,
    calls: mpsc::Receiver<(Call, PendingCall)>,
    /// The calls that the dispatcher has not answered yet.
    pending: BTreeMap<Ticket, PendingCall>,
    last_ticket: Ticket,
    metadata: watch::Receiver<()>,
    parsed: Parsed,
    outputs: Outputs,
}

impl Actor {
    fn new(view: Arc<View>, term: Term, calls: mpsc::Receiver<(Call, PendingCall)>) -> Self {
        Self {
            metadata: view.local.metadata().queue_changes(view.id.topic),
            outputs: Outputs::new(view.queues.clone(), Arc::clone(&view.local), view.id.topic),
            view,
            term,
            calls,
            pending: BTreeMap::new(),
            last_ticket: 0,
            parsed: Parsed::default(),
        }
    }

    async fn run(mut self) {
        let (group, id) = (Arc::clone(&self.view.group), self.view.id);
        tokio::select! {
            biased;
            () = term_ended(&group, self.term) => {}
            Err(error) = self.serve() => if error.kind() != ErrorKind::Retry {
                if !self.view.local.metadata().state().is_deleted(id.topic) {
                    tracing::error!(partition = %id, %error, "the queues of a partition restart");
                }
                sleep(limits::QUEUES_INTERVAL).await;
            }
        }
    }

    async fn serve(&mut self) -> Result<std::convert::Infallible, BrokerError> {
        let mut dispatcher = self.take_over().await?;
        loop {
            self.wait(&mut dispatcher).await;
            // The definitions must be at least as new as the calls.
            self.collect(&mut dispatcher);
            let is_changed = self.metadata.borrow_and_update().has_changed();
            if is_changed && self.view.update(&mut self.parsed)? {
                dispatcher.define(self.parsed.definitions.clone());
            }
            let view = Arc::clone(&self.view);
            let deciding = move || (dispatcher.round(view.now(), &*view), dispatcher);
            let decisions;
            (decisions, dispatcher) =
                self.view.queues.rounds.reserve().await.run("queue-round", deciding).await;
            *lock(&self.view.block) = None;
            let mut decisions = decisions.map_err(unreadable)?;
            if let Some(entry) = decisions.entry.take() {
                if is_planted(Planted::SendBeforeCommit) {
                    let replies = std::mem::take(&mut decisions.replies);
                    self.publish(&mut dispatcher, Decisions { replies, ..Decisions::default() });
                }
                dispatcher.committed(self.commit(entry).await?);
            } else if self.view.group.read_lease().is_none() {
                // Another leader may have changed the ledgers. The callers try again.
                for (ticket, _) in decisions.replies.drain(..) {
                    self.pending.remove(&ticket);
                }
            }
            self.publish(&mut dispatcher, decisions);
            tokio::task::yield_now().await;
        }
    }

    /// Builds the dispatcher from the replica's ledgers.
    async fn take_over(&mut self) -> Result<Box<Dispatcher>, BrokerError> {
        // A node that has just started is still comparing its clock with the others.
        while !self.view.group.time().is_known()
            && self.view.started.elapsed() < limits::CLOCK_INTERVAL
        {
            sleep(limits::FORWARD_RETRY).await;
        }
        // After this entry, the ledgers include everything that an earlier actor has proposed.
        self.commit(Bytes::new()).await?;
        let (view, local) = (Arc::clone(&self.view), &self.view.local);
        let ledgers = view.group.with_ledgers(Clone::clone);
        local.metadata().wait_for(ledgers.metadata_index()).await?;
        view.update(&mut self.parsed)?;
        let reading = move || view.checked(view.group.read_next_start_offset());
        let next_start = local.env.tasks.blocking("queue-start", reading).await;
        let next_start = next_start.map_err(unreadable)?.unwrap_or_default();
        // A tier that is switched off keeps its objects until this trim has finished.
        let tier = self.view.group.progress().borrow().tier();
        self.view.next_starts.note_committed(next_start, tier);
        let cache = Arc::clone(&self.view.queues.shared.cache);
        Ok(Box::new(Dispatcher::new(ledgers, self.parsed.definitions.clone(), cache)))
    }

    /// Waits until there is a reason for a round.
    async fn wait(&mut self, dispatcher: &mut Dispatcher) {
        let wake_at = dispatcher.wake_at().and_then(|time| self.view.started.checked_add(time));
        if wake_at.is_some_and(|time| time <= Instant::now()) {
            return;
        }
        let (awaited, mut progress) = (dispatcher.awaited_offset(), self.view.group.progress());
        let records =
            async { progress.wait_for(|now| Some(now.last_stable_offset) > awaited).await.is_ok() };
        let has_room = self.pending.len() < limits::DISPATCHER_CALLS_MAX;
        tokio::select! {
            biased;
            Some(call) = self.calls.recv(), if has_room => self.submit(dispatcher, call),
            Some((destination, outcome)) = self.outputs.next() => dispatcher.sent(destination, outcome),
            _ = self.metadata.changed() => self.metadata.mark_changed(),
            true = records, if awaited.is_some() => {}
            () = sleep_until(wake_at.unwrap_or(self.view.started)), if wake_at.is_some() => {}
        }
    }

    /// Passes everything that has arrived to the dispatcher.
    fn collect(&mut self, dispatcher: &mut Dispatcher) {
        self.pending.retain(|ticket, call| {
            !(call.reply.is_closed() && dispatcher.withdraw(*ticket, call.ledger))
        });
        while self.pending.len() < limits::DISPATCHER_CALLS_MAX
            && let Ok(call) = self.calls.try_recv()
        {
            self.submit(dispatcher, call);
        }
        while let Some((destination, outcome)) = self.outputs.try_next() {
            dispatcher.sent(destination, outcome);
        }
    }

    fn submit(&mut self, dispatcher: &mut Dispatcher, (call, mut pending): (Call, PendingCall)) {
        self.last_ticket += 1;
        if let Some(worker) = pending.worker.take() {
            lock(&self.view.workers).insert(self.last_ticket, worker);
        }
        dispatcher.submit(self.last_ticket, pending.ledger, call);
        self.pending.insert(self.last_ticket, pending);
    }

    async fn commit(&mut self, entry: Bytes) -> Result<LedgerEntry, ProposeError> {
        let (group, term) = (&self.view.group, self.term);
        let committing = async {
            loop {
                if !group.is_disk_behind() {
                    match group.commit_ledger(entry.clone(), term).await {
                        // The leader's lease has lapsed. The actor ends if the term does.
                        Err(ProposeError::NotLeader { .. }) => {}
                        outcome => return outcome,
                    }
                }
                sleep(limits::FORWARD_RETRY).await;
            }
        };
        let committed = tokio::time::timeout(limits::LEADER_WAIT, committing).await;
        committed.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Sends the results of a round.
    fn publish(&mut self, dispatcher: &mut Dispatcher, decisions: Decisions) {
        self.view.is_full.store(dispatcher.is_full(), Ordering::Relaxed);
        for (ticket, reply) in decisions.replies {
            let Some(call) = self.pending.remove(&ticket) else { continue };
            if let Some(taken) = reply.as_ref().ok().and_then(Reply::taken) {
                metrics::delivered(taken.deliveries.len());
            }
            if let Err(Ok(unsent)) = call.reply.send(reply.map_err(Into::into))
                && let Some(taken) = unsent.taken()
            {
                // The worker has left. No call has the ticket 0.
                dispatcher.submit(0, call.ledger, release(taken));
            }
        }
        lock(&self.view.workers).retain(|ticket, _| self.pending.contains_key(ticket));
        self.outputs.send(decisions.sendings, decisions.responses);
    }
}

impl Drop for Actor {
    fn drop(&mut self) {
        self.view.is_full.store(false, Ordering::Relaxed);
    }
}

/// Returns the call that releases messages which no worker has seen.
pub(super) fn release(taken: &Taken) -> Call {
    let ids = taken.deliveries.iter().map(|delivery| delivery.id);
    Call::Settle(ids.map(|id| Settlement { id, outcome: Outcome::Release }).collect())
}

async fn term_ended(group: &RaftGroup, term: Term) {
    let mut status = group.status();
    while status.is_leader && status.term == term {
        let before = status;
        status = group.status_changed(before).await;
        // The status stays the same if the replica was closed.
        if status == before {
            return;
        }
    }
}

fn unreadable(error: ReadError) -> BrokerError {
    BrokerError::Storage { reason: with_causes(&error) }
}
