//! Deletes the temporary queues that are no longer used. Every node does this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::{DeadExchange, Holder, Queue, Usage};
use duramen_node::find_fresh;
use duramen_queue::{Call, Reply, Start, Summary, keys};
use duramen_types::{FeatureLevel, QueueId};
use tokio::time::{Instant, sleep, timeout};

use super::background::Selection;
use super::census::Census;
use super::lifetime::Condition;
use super::removal::{Removal, is_restoring, own_topics};
use super::sources::OpenQueue;
use super::{Queues, owners};
use crate::access::serving_node::ServingNode;
use crate::deletion::confirm;
use crate::error::BrokerError;
use crate::exchanges::routing::is_delay_queue;
use crate::limits;
use crate::parallel::in_parallel;

/// Why a queue is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    HolderLost(Holder),
    LastWorkerLeft,
    Idle(Duration),
}

struct Reaper<'a> {
    queues: &'a Queues,
    local: &'a Arc<ServingNode>,
    temporary: Selection,
    /// Each queue that depends on its use, and since when this node has seen it unused and unchanged.
    quiet: BTreeMap<QueueId, (Arc<Queue>, Instant)>,
}

impl Queues {
    /// Never returns.
    #[boxed]
    pub(super) async fn run_reaper(&self, local: &Arc<ServingNode>) {
        let temporary =
            Selection::new(|it| it.lifetime().depends_on_use() || it.lifetime().holder.is_some());
        let mut reaper = Reaper { queues: self, local, temporary, quiet: BTreeMap::new() };
        loop {
            sleep(limits::QUEUES_INTERVAL).await;
            if reaper.sweep().await.is_err() {
                // This node may be the one that is cut off.
                reaper.quiet.clear();
                self.absences.clear();
            }
        }
    }
}

impl Reaper<'_> {
    #[boxed]
    async fn sweep(&mut self) -> Result<(), BrokerError> {
        let queues = self.queues;
        let local = queues.gate.local()?;
        if local.host.is_stopping(local.host.identity().node)
            || local.host.is_cut_off()
            || local.awaited().is_some()
        {
            return Err(BrokerError::NoLeader);
        }
        let mut temporary = self.temporary.current(local).to_vec();
        queues.clients.retain(&temporary);
        temporary.retain(|it| !is_restoring(&local.metadata().state(), it));
        // A holder can be on a node that was removed.
        let nodes: Vec<_> = local.metadata().state().nodes().map(|it| it.id).collect();
        queues.absences.update(
            local,
            temporary.iter().filter_map(|it| Some(it.lifetime().holder?.node)).chain(nodes),
        );
        let due = self.find_due(&temporary).await;
        let miscounted = queues.miscounted_queues(local);
        let mut used: Vec<_> =
            temporary.into_iter().map(|it| OpenQueue::own(queues, local, it)).collect();
        used.retain(|it| it.has_unrecorded_worker() || it.has_unrecorded_use());
        if due.is_empty() && used.is_empty() && miscounted.is_empty() {
            return Ok(());
        }
        // A node that is cut off has outdated settings, and sees all other nodes as gone.
        timeout(limits::APPLIED_WAIT, find_fresh(local, |_| None::<()>))
            .await
            .map_err(|_| BrokerError::NoLeader)??;
        // The next sweep repeats what fails here.
        in_parallel(miscounted.iter().map(|it| queues.label_consumers(it))).await;
        in_parallel(used.iter().map(OpenQueue::record_local_use)).await;
        let results =
            in_parallel(due.iter().map(|(queue, reason)| self.delete_if_due(queue, *reason))).await;
        for ((queue, _), result) in due.iter().zip(results) {
            self.quiet.remove(&queue.id);
            if let Err(error) = result {
                tracing::debug!(queue = queue.name, %error, "could not delete a temporary queue");
            }
        }
        Ok(())
    }

    fn is_lost(&self, holder: Holder) -> bool {
        (self.queues.is_closed_here(holder)
            || self.queues.absences.is_gone(self.local, holder.node))
            && !is_planted(Planted::KeepExclusiveQueues)
    }

    async fn find_due(&mut self, temporary: &[Arc<Queue>]) -> Vec<(Arc<Queue>, Reason)> {
        let mut due = Vec::new();
        let mut watched = Vec::new();
        for queue in temporary {
            let lifetime = queue.lifetime();
            let can_end = lifetime.idle_timeout.is_some()
                || lifetime.auto_delete.is_some_and(|it| it != Usage::New);
            match lifetime.holder {
                Some(holder) if self.is_lost(holder) => {
                    due.push((Arc::clone(queue), Reason::HolderLost(holder)))
                }
                Some(holder) if holder.node != self.local.host.identity().node => {}
                _ if can_end => watched.push(Arc::clone(queue)),
                _ => {}
            }
        }
        let mut before = std::mem::take(&mut self.quiet);
        for (census, queue) in
            self.queues.census(self.local, &watched).await.into_iter().zip(watched)
        {
            let since = match before.remove(&queue.id) {
                Some((seen, since)) if seen == queue && census.has_no_consumer() => since,
                _ => Instant::now(),
            };
            due.extend(
                self.verdict(&queue, census, since.elapsed()).map(|it| (Arc::clone(&queue), it)),
            );
            self.quiet.insert(queue.id, (queue, since));
        }
        due
    }

    /// Judges a queue that this node has seen without consumers for some time.
    fn verdict(&self, queue: &Arc<Queue>, census: Census, quiet: Duration) -> Option<Reason> {
        if !census.has_no_consumer() {
            return None;
        }
        let called_ago = census.known.called_ago.unwrap_or(Duration::MAX);
        let has_poller = census.known.had_poller && called_ago < limits::WORKER_GONE_AFTER;
        let has_ended = match queue.lifetime().auto_delete {
            Some(Usage::Consumed) => quiet >= limits::WORKER_GONE_AFTER,
            Some(Usage::Lingering) => quiet >= limits::LINGER_TIME,
            Some(Usage::New) | None => false,
        };
        if has_ended && !has_poller {
            return Some(Reason::LastWorkerLeft);
        }
        let (idle, timeout) =
            OpenQueue::own(self.queues, self.local, Arc::clone(queue)).idle_time()?;
        let is_idle = idle > timeout.saturating_add(timeout / 4)
            && called_ago > timeout
            && quiet >= timeout.min(limits::IDLE_OBSERVATION);
        is_idle.then_some(Reason::Idle(timeout))
    }

    #[boxed]
    async fn delete_if_due(&self, queue: &Arc<Queue>, reason: Reason) -> Result<(), BrokerError> {
        let _deleting = self.queues.usage_locks.lock(self.local, queue.id).await;
        let Some(removal) = confirm(self.local, vec![Removal::derived(queue)]).await?.pop() else {
            return Ok(());
        };
        // A node may have returned, or a worker may have started meanwhile.
        let is_due = match reason {
            Reason::HolderLost(holder) => self.is_lost(holder),
            Reason::LastWorkerLeft | Reason::Idle(_) => {
                let census = self.queues.census_of(self.local, queue).await;
                self.verdict(queue, census, Duration::MAX).is_some()
                    && !self.queues.reopen(queue)?.is_busy(reason).await?
            }
        };
        if !is_due {
            return Ok(());
        }
        match reason {
            Reason::HolderLost(holder) if !self.queues.is_closed_here(holder) => {
                tracing::info!(queue = queue.name, node = %holder.node, "deleting an exclusive queue, because its node is unreachable or sick");
            }
            Reason::Idle(_) => {
                tracing::info!(queue = queue.name, "deleting a queue after its idle.timeout")
            }
            Reason::LastWorkerLeft if !queue.is_lingering() => tracing::info!(
                queue = queue.name,
                "deleting a queue with auto.delete, because its workers have left"
            ),
            _ => {}
        }
        self.queues.reap(&removal).await
    }
}

impl OpenQueue<'_> {
    fn has_unrecorded_worker(&self) -> bool {
        let lifetime = self.queue.lifetime();
        let is_outdated = match lifetime.auto_delete {
            Some(Usage::Lingering) => true,
            // Without a precondition, this could undo a later declaration.
            Some(Usage::New) => {
                lifetime.holder.is_none() && self.local.metadata().level() >= FeatureLevel::FOURTEEN
            }
            Some(Usage::Consumed) | None => false,
        };
        is_outdated && self.queues.clients.has_worker(self.queue.id)
    }

    /// A node that dies cannot report its last use. The others observe a short timeout themselves.
    fn has_unrecorded_use(&self) -> bool {
        let Some(called_ago) = self.queues.clients.activity(self.queue.id).called_ago else {
            return false;
        };
        self.idle_time().is_some_and(|(idle, timeout)| {
            timeout > limits::IDLE_OBSERVATION && idle.saturating_sub(called_ago) > timeout / 4
        })
    }

    #[boxed]
    async fn record_local_use(&self) -> Result<(), BrokerError> {
        if self.has_unrecorded_worker() {
            self.record(Some(Usage::Consumed), Condition::Unchanged).await
        } else if self.has_unrecorded_use() {
            self.record(None, Condition::Always).await
        } else {
            Ok(())
        }
    }

    /// Whether the leaders know of a use that no node has seen as a call.
    #[boxed]
    async fn is_busy(&self, reason: Reason) -> Result<bool, BrokerError> {
        let settings = &self.queue.settings;
        if self.local.metadata().level() < FeatureLevel::FOURTEEN {
            return Ok(false);
        }
        if keys::forward_topic(settings)
            .is_some_and(|it| owners::has_destination(&self.local.metadata().state(), it))
        {
            return Ok(true);
        }
        let has_exchange = DeadExchange::of(settings).is_some();
        let loses_outbox = !own_topics(&self.local.metadata().state(), &self.queue).is_empty();
        let is_working = |it: &Summary| {
            it.leased > 0
                || !it.workers.is_empty()
                || (has_exchange && it.dead > 0)
                || (is_delay_queue(&self.queue.name) && it.ready + it.backlog + it.waiting > 0)
                || (loses_outbox && it.outbox_bytes > 0)
        };
        if self.summaries().await?.iter().any(is_working) {
            return Ok(true);
        }
        match reason {
            Reason::Idle(timeout) if !self.queue.lifetime().ignores_sends => {
                self.has_sends(timeout).await
            }
            _ => Ok(false),
        }
    }

    /// Whether a message is scheduled, or has arrived within a time.
    async fn has_sends(&self, within: Duration) -> Result<bool, BrokerError> {
        let since = self
            .local
            .host
            .time()
            .now()
            .saturating_add_millis(-i64::try_from(within.as_millis()).unwrap_or(i64::MAX));
        for source in self.sources() {
            let surveyed = self.call(&source, Call::Survey).await?;
            let deferred = self.call(&source, Call::CountDeferred).await?;
            // Without a request, a reset only finds the offset.
            let recent = self
                .call_examined(&source, Call::Reset { to: Start::Time(since), request: None })
                .await?;
            let end = self.call(&source, Call::Reset { to: Start::Latest, request: None }).await?;

            let (Reply::Summary(summary), Reply::Counted(deferred)) = (surveyed, deferred) else {
                return Err(BrokerError::UnexpectedAnswer);
            };
            if recent != end || summary.waiting > deferred.selected {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
