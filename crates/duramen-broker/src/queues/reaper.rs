//! Deletes the temporary queues that are no longer used. Every node does this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::{Holder, Queue, Usage};
use duramen_node::find_fresh;
use duramen_types::{FeatureLevel, QueueId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Queues;
use super::background::Selection;
use super::census::Census;
use super::lifetime::Condition;
use super::removal::{Removal, is_restoring};
use super::sources::OpenQueue;
use crate::access::serving_node::ServingNode;
use crate::deletion::confirm;
use crate::error::BrokerError;
use crate::limits;
use crate::parallel::in_parallel;

/// Why a queue is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    HolderLost(Holder),
    LastWorkerLeft,
    Idle(Duration),
}

impl Reason {
    const fn timeout(self) -> Option<Duration> {
        match self {
            Self::Idle(timeout) => Some(timeout),
            Self::HolderLost(_) | Self::LastWorkerLeft => None,
        }
    }
}

/// What a sweep has learned about the work of an idle queue.
enum Look {
    Working,
    IdleOrSilent,
    /// The queues before it have used up the time.
    Skipped,
}

async fn look(open: &OpenQueue<'_>, deadline: Instant) -> Look {
    if Instant::now() >= deadline {
        return Look::Skipped;
    }
    match timeout_at(deadline, open.works_without_calls()).await {
        Ok(Ok(true)) => Look::Working,
        _ => Look::IdleOrSilent,
    }
}

struct Reaper<'a> {
    queues: &'a Queues,
    local: &'a Arc<ServingNode>,
    temporary: Selection,
    /// Each queue that depends on its use, and since when this node has seen it unused and unchanged.
    quiet: BTreeMap<QueueId, (Arc<Queue>, Instant)>,
    /// When this node last looked whether an idle queue has work that needs no call.
    looked_at: BTreeMap<QueueId, Instant>,
}

impl Queues {
    /// Never returns.
    #[boxed]
    pub(super) async fn run_reaper(&self, local: &Arc<ServingNode>) {
        let temporary =
            Selection::new(|it| it.lifetime().depends_on_use() || it.lifetime().holder.is_some());
        let mut reaper = Reaper {
            queues: self,
            local,
            temporary,
            quiet: BTreeMap::new(),
            looked_at: BTreeMap::new(),
        };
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

impl<'a> Reaper<'a> {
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
        let working = self.find_working(&used).await;
        used.retain(|it| it.has_unrecorded_worker() || it.has_unrecorded_use());
        if due.is_empty() && used.is_empty() && working.is_empty() && miscounted.is_empty() {
            return Ok(());
        }
        // A node that is cut off has outdated settings, and sees all other nodes as gone.
        timeout(limits::APPLIED_WAIT, find_fresh(local, |_| None::<()>))
            .await
            .map_err(|_| BrokerError::NoLeader)??;
        // The next sweep repeats what fails here.
        in_parallel(miscounted.iter().map(|it| queues.label_consumers(it))).await;
        in_parallel(used.iter().map(OpenQueue::record_local_use)).await;
        in_parallel(working.iter().map(|it| it.record(None, Condition::Always))).await;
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

    /// Returns the idle queues that forward or have scheduled messages. That counts as a use, so their
    /// timeouts begin when it ends.
    async fn find_working(&mut self, temporary: &[OpenQueue<'_>]) -> Vec<OpenQueue<'a>> {
        let mut before = std::mem::take(&mut self.looked_at);
        let mut due = Vec::new();
        for open in temporary {
            let Some((idle, timeout)) = open.idle_time() else { continue };
            if idle <= timeout / 4 {
                continue;
            }
            let recent = before.remove(&open.queue.id).filter(|at| at.elapsed() < timeout / 8);
            self.looked_at.insert(open.queue.id, recent.unwrap_or_else(Instant::now));
            if recent.is_none() {
                due.push(OpenQueue::own(self.queues, self.local, Arc::clone(&open.queue)));
            }
        }
        // A partition without a leader must not delay the sweep. Each deletion asks again.
        let deadline = Instant::now() + limits::QUEUES_INTERVAL;
        let looks = in_parallel(due.iter().map(|it| look(it, deadline))).await;
        let mut working = Vec::new();
        for (open, look) in due.into_iter().zip(looks) {
            match look {
                Look::Working => working.push(open),
                Look::IdleOrSilent => {}
                // The next sweep begins with it.
                Look::Skipped => drop(self.looked_at.remove(&open.queue.id)),
            }
        }
        working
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
        let is_idle = self.local.host.time().is_known()
            && idle > timeout.saturating_add(timeout / 4)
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
                    && !self.queues.reopen(queue)?.is_busy(reason.timeout()).await?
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
}
