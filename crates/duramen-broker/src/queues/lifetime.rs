//! The events in the life of a temporary queue. The listener that reports one has authorized its client.
//!
//! A client that begins to use such a queue changes its `used.at`. A deletion that was planned without
//! seeing that client then fails at its precondition.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::aliases::amqp::{EXPIRES, USED_AT, is_half_deleted};
use duramen_metadata::{
    Command, DeadExchange, Holder, LifetimeChange, LifetimeStep, Queue, QueueChange, Settings,
    Usage,
};
use duramen_queue::{Summary, keys};
use duramen_topology::Destination;
use duramen_types::FeatureLevel;

use super::admin::propose;
use super::census::may_have_clients;
use super::clients::Visit;
use super::removal::Removal;
use super::sources::OpenQueue;
use super::{Queues, before_finalize};
use crate::access::serving_node::ServingNode;
use crate::deletion::confirm;
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::forward::values::Consumers;
use crate::limits;

/// A consumer of this node. It counts until it is dropped.
#[derive(Debug)]
pub struct Counted {
    queue: Arc<Queue>,
    visit: Visit,
    /// Whether the queue had no other consumer at the start.
    pub is_alone: bool,
}

/// How the last consumer of a queue took its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taking {
    /// It acknowledged them.
    Acknowledged,
    /// Without a limit, so recent messages that it has left were on their way to it.
    Unacknowledged,
}

/// When a change of a lifetime applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    /// If the lifetime is still the one from which the change was derived.
    Unchanged,
}

pub(super) fn command(queue: &Queue, condition: Condition, step: LifetimeStep) -> Command {
    let expected = match condition {
        Condition::Always => Settings::new(),
        // The step was derived from labels that `cluster finalize` has converted, so it must fail.
        Condition::Unchanged
            if queue.lifetime_settings().is_empty() && queue.lifetime().depends_on_use() =>
        {
            queue.settings.clone()
        }
        Condition::Unchanged => queue.lifetime_settings(),
    };
    Command::ChangeLifetime(LifetimeChange {
        name: queue.name.clone(),
        id: queue.id,
        expected,
        step,
    })
}

/// Counts a user's change of a queue with `idle.timeout` as a use.
pub(super) fn note_definition(local: &ServingNode, before: &Queue, change: &mut QueueChange) {
    if local.metadata().level() < FeatureLevel::FOURTEEN {
        return;
    }
    if before.name.is_empty() {
        // The cluster's time replaces that of the listener or the backup.
        change.set.remove(USED_AT);
        // After a restore, a queue waits for its workers again, unless their clients declare it.
        if !change.set.contains_key(duramen_topology::labels::ID) {
            change.set.remove(keys::USAGE.name());
        }
    }
    let has_timeout = before.lifetime().idle_timeout.is_some()
        || [keys::IDLE_TIMEOUT.name(), EXPIRES].iter().any(|key| change.set.contains_key(*key));
    if has_timeout {
        let (key, now) = keys::USED_AT.with(local.host.time().at_latest().as_millis());
        change.set.entry(key).or_insert(now);
    }
}

impl Queues {
    /// Counts a new consumer. Returns `None` if it conflicts with an exclusive one.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn add_consumer(
        &self,
        queue: &Arc<Queue>,
        is_exclusive: bool,
    ) -> Result<Option<Counted>, BrokerError> {
        // An attempt that must fail should not make others fail.
        if is_exclusive && self.count_consumers(queue).await?.all > 0 {
            return Ok(None);
        }
        let is_first_here = self.clients.activity(queue.id).consumers.all == 0;
        let visit =
            self.clients.visit(queue.id, Consumers { all: 1, exclusive: is_exclusive.into() });
        let labelled = self.label_consumers(queue).await;
        // An ordinary consumer must work while the metadata cannot be changed.
        if is_exclusive || queue.lifetime().depends_on_use() {
            labelled?;
        }
        // Of two consumers that start at the same time, at least one sees the other.
        let found = self.count_consumers(queue).await?;
        if found.all > 1 && found.exclusive > 0 {
            return Ok(None);
        }
        let open = self.reopen(queue)?;
        let lifetime = open.queue.lifetime();
        // A queue with a holder ends with that at the latest, so no other node must know this.
        if lifetime.holder.is_none()
            && lifetime.auto_delete.is_some_and(|it| it != Usage::Consumed || is_first_here)
        {
            open.record(Some(Usage::Consumed), Condition::Always).await?;
        } else {
            self.note_use(queue).await?;
        }
        Ok(Some(Counted { queue: open.queue, visit, is_alone: found.all == 1 }))
    }

    /// Ends a consumer, and its queue if that is due. After an error, the reaper does so.
    #[boxed]
    pub async fn remove_consumer(&self, consumer: Counted, taking: Taking) {
        let Counted { queue, visit, .. } = consumer;
        drop(visit);
        drop(self.label_consumers(&queue).await);
        let Ok(open) = self.reopen(&queue) else { return };
        if open.queue.lifetime().auto_delete.is_none() {
            drop(self.note_use(&queue).await);
        } else if self.clients.activity(queue.id).consumers.all == 0 {
            drop(open.end_if_unused(taking).await);
        }
    }

    /// Restarts `idle.timeout`. To save writes, the recorded time may lag by a quarter of it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn note_use(&self, queue: &Queue) -> Result<(), BrokerError> {
        let open = self.reopen(queue)?;
        if open.idle_time().is_some_and(|(idle, timeout)| idle > timeout / 4) {
            open.record(None, Condition::Always).await?;
        }
        Ok(())
    }

    /// Keeps an idle queue from being deleted with a message that is about to be sent. The reaper finds
    /// earlier messages in the log.
    ///
    /// # Errors
    /// [`BrokerError`] if the queue was deleted. A send does not depend on the metadata's leader.
    #[boxed]
    pub async fn note_send(&self, queue: &Queue) -> Result<(), BrokerError> {
        let open = self.reopen(queue)?;
        if open.idle_time().is_none_or(|(idle, timeout)| idle < timeout)
            || queue.lifetime().ignores_sends
        {
            return Ok(());
        }
        drop(tokio::time::timeout(limits::WAIT_SLICE, open.record(None, Condition::Always)).await);
        self.reopen(queue).map(drop)
    }

    /// Lets a queue without consumers wait for its first one again, because a client has declared it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn renew(&self, queue: &Queue) -> Result<(), BrokerError> {
        let open = self.reopen(queue)?;
        if open.queue.lifetime().auto_delete.is_some_and(|it| it != Usage::New) {
            open.record(Some(Usage::New), Condition::Always).await?;
        }
        Ok(())
    }

    /// Renews a lingering queue. Returns `false` if it is too late for that.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn revive(&self, queue: &Queue) -> Result<bool, BrokerError> {
        let Some(ended_at) = queue.lifetime().used_at else { return Ok(false) };
        let age_ms =
            self.gate.local()?.host.time().now().as_millis().abs_diff(ended_at.as_millis());
        if age_ms >= limits::REVIVAL_MS {
            return before_finalize::check_revival_is_over(self.gate.local()?, age_ms)
                .map(|()| false);
        }
        match self.renew(queue).await {
            Err(error) if super::is_deleted(&error) => Ok(false),
            renewed => renewed.map(|()| true),
        }
    }

    /// Whether a queue has ended, or has an unreachable holder. A new queue may replace it.
    #[must_use]
    pub fn is_abandoned(&self, queue: &Queue) -> bool {
        let is_lost = |it: Holder| {
            self.is_closed_here(it)
                || self.gate.local().is_ok_and(|local| !may_have_clients(local, it.node))
        };
        is_half_deleted(queue)
            || queue.is_lingering()
            || queue.lifetime().holder.is_some_and(is_lost)
    }

    /// Deletes a queue if it is still [abandoned](Self::is_abandoned).
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_abandoned(&self, queue: &Arc<Queue>) -> Result<(), BrokerError> {
        match confirm(self.gate.local()?, vec![Removal::derived(queue)]).await?.pop() {
            Some(removal) if self.is_abandoned(queue) => self.reap(&removal).await,
            _ => Ok(()),
        }
    }

    /// Deletes the queues of a connection that has ended.
    ///
    /// # Errors
    /// [`BrokerError`]. The reaper then deletes them.
    #[boxed]
    pub async fn delete_held(&self, holder: Holder) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        let mut held: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
        held.retain(|it| it.lifetime().holder == Some(holder));
        crate::parallel::in_parallel(held.iter().map(|it| self.await_dead_letters(it))).await;
        for removal in confirm(local, held.iter().map(Removal::derived).collect()).await? {
            self.reap(&removal).await?;
        }
        Ok(())
    }
}

impl OpenQueue<'_> {
    /// Records a use, and waits for a limited time until the other nodes know it.
    #[boxed]
    pub(super) async fn record(
        &self,
        usage: Option<Usage>,
        condition: Condition,
    ) -> Result<(), BrokerError> {
        let now = self.local.host.time().at_latest();
        let command = if self.local.metadata().level() >= FeatureLevel::FOURTEEN {
            command(&self.queue, condition, LifetimeStep::Use(now, usage))
        } else {
            before_finalize::usage_labels(&self.queue, now, usage)
        };
        propose(self.local, &command).await?;
        await_applied(self.local, self.local.metadata().applied()).await;
        Ok(())
    }

    /// Returns the time since the last recorded use, and `idle.timeout`. The end of a restore counts as a
    /// use, because the record is as old as the backup.
    pub(super) fn idle_time(&self) -> Option<(Duration, Duration)> {
        let lifetime = self.queue.lifetime();
        let timeout = lifetime.idle_timeout?;
        let state = self.local.metadata().state();
        let restored =
            self.queue.topics.keys().filter_map(|id| state.topic_by_id(*id)?.restored_until());
        let used_at = restored.fold(lifetime.used_at?, Ord::max);
        Some((Duration::from_millis(self.local.host.time().now().millis_since(used_at)), timeout))
    }

    #[boxed]
    async fn end_if_unused(&self, taking: Taking) -> Result<(), BrokerError> {
        let _deleting = self.queues.usage_locks.lock(self.local, self.queue.id).await;
        let Some(removal) = confirm(self.local, vec![Removal::derived(&self.queue)]).await?.pop()
        else {
            return Ok(());
        };
        let census = self.queues.census_of(self.local, &self.queue).await;
        // A worker that polls does not say when it leaves, so the reaper decides.
        if !census.has_no_consumer()
            || census.known.had_poller
            || self.is_on_a_route()
            || !self.queues.await_dead_letters(&self.queue).await
        {
            return Ok(());
        }
        if self.is_like_new(taking).await? {
            return self.record(Some(Usage::Lingering), Condition::Unchanged).await;
        }
        // The consumers of a queue with a holder change no precondition.
        if self.queues.clients.has_worker(self.queue.id) {
            return Ok(());
        }
        self.queues.reap(&removal).await
    }

    /// Some clients declare their reply queue again at every reconnect. Deleting and creating a topic takes
    /// long enough to lose many of their replies, so an empty queue without bindings lingers instead.
    async fn is_like_new(&self, taking: Taking) -> Result<bool, BrokerError> {
        let destination = Destination::Queue(self.queue.name.clone());
        if self.local.metadata().level() < FeatureLevel::THIRTEEN
            || self.queue.lifetime().holder.is_some()
            || DeadExchange::of(&self.queue.settings).is_some()
            || self.queues.exchanges.read(|it| it.bindings_to(&destination).is_some())?
        {
            return Ok(false);
        }
        let now = self.local.host.time().now();
        let is_in_flight =
            |at| taking == Taking::Unacknowledged && now.millis_since(at) < limits::IN_FLIGHT_MS;
        let is_drained = |it: &Summary| {
            [it.leased, it.waiting, it.parked, it.dead] == [0; 4]
                && ([it.backlog, it.ready] == [0; 2] || it.oldest.is_some_and(is_in_flight))
        };
        Ok(self.summaries().await.is_ok_and(|all| all.iter().all(is_drained)))
    }
}
