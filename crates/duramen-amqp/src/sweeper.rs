//! Deletes the temporary queues that are no longer used. Every node with a listener does this.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_types::{NodeId, QueueId, Timestamp};
use futures::StreamExt as _;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Code, Failure, ignore_missing};
use crate::labels::{Declared, EXPIRES, USED_AT};
use crate::limits;
use crate::lingering::Taking;
use crate::node::{Node, with_retries};
use crate::removal::Removal;

/// Cleans up until the task is dropped.
pub(crate) async fn sweep(node: Arc<Node>) {
    loop {
        // After an error, this node may have been the one that was cut off.
        lock(&node.usage.gone).clear();
        let mut sweeper = Sweeper {
            node: &node,
            started: Instant::now(),
            missed: BTreeMap::new(),
            used: BTreeMap::new(),
            unused_since: BTreeMap::new(),
        };
        loop {
            sleep(limits::SWEEP_INTERVAL).await;
            if Box::pin(sweeper.sweep()).await.is_err() {
                break;
            }
        }
    }
}

/// Why a queue is deleted.
enum Reason {
    LastConsumerLeft(Taking),
    Unused,
    OwnerLost,
}

struct Sweeper<'a> {
    node: &'a Arc<Node>,
    started: Instant,
    /// Since when each node is unreachable or without the metadata.
    missed: BTreeMap<NodeId, Instant>,
    /// When each queue with `x-expires` was last seen in use.
    used: BTreeMap<QueueId, Instant>,
    /// Since when each auto-delete queue is seen unused in the same state.
    unused_since: BTreeMap<QueueId, (Declared, Instant)>,
}

impl Sweeper<'_> {
    async fn sweep(&mut self) -> Result<(), Failure> {
        let node = self.node;
        node.broker.ready().map_err(|reason| Code::ConnectionForced.because(reason))?;
        let queues: Vec<_> = node.all_known()?.filter(|it| !it.is_exchange()).collect();
        node.expirers.forget_finished();
        queues.iter().for_each(|queue| node.start_expirer(None, queue));
        self.find_gone_nodes(&queues)?;
        node.close_deprived_clients()?;
        let outdated: Vec<_> = queues
            .iter()
            .filter(|it| {
                node.outdated_counts(it).is_some() || node.needs_note(it) || it.is_lingering()
            })
            .collect();
        let mut due: Vec<_> =
            self.unused(&queues).await.into_iter().map(|it| (it, Reason::Unused)).collect();
        due.extend(
            queues
                .iter()
                .filter(|it| node.has_lost_owner(it))
                .map(|it| (it.clone(), Reason::OwnerLost)),
        );
        // A restore fails if one of its topics disappears.
        due.retain(|(it, _)| {
            it.is_from_amqp() && !node.own_topics(it).any(|topic| topic.is_restoring())
        });
        if outdated.is_empty() && due.is_empty() {
            return Ok(());
        }
        // A node that is cut off has outdated labels, and sees all other nodes as gone.
        let refreshed =
            timeout(limits::SWEEP_INTERVAL * 2, node.broker.housekeeping().refresh_metadata());
        refreshed.await.map_err(|elapsed| Code::ConnectionForced.because(elapsed))??;
        for queue in outdated {
            report(queue, node.record_consumers(queue).await);
            report(queue, node.note_use(queue).await);
            report(queue, node.revive_if_used(queue).await);
        }
        let delete = |(queue, reason): (Declared, Reason)| async move {
            report(&queue, node.delete_if_due(&queue, reason).await)
        };
        futures::stream::iter(due).for_each_concurrent(limits::TOPICS_IN_PARALLEL, delete).await;
        Ok(())
    }

    fn find_gone_nodes(&mut self, queues: &[Declared]) -> Result<(), Failure> {
        // An owner can be on a node that was removed.
        let owners = queues.iter().filter_map(|queue| Some(queue.owner()?.node));
        let all = self.node.other_nodes()?.into_iter().chain(owners);
        let missed = all.filter(|node| !self.node.broker.housekeeping().may_have_clients(*node));
        self.missed = missed
            .map(|node| (node, self.missed.get(&node).copied().unwrap_or_else(Instant::now)))
            .collect();
        let gone =
            self.missed.iter().filter(|(_, since)| since.elapsed() >= limits::NODE_GONE_AFTER);
        *lock(&self.node.usage.gone) = gone.map(|(node, _)| *node).collect();
        Ok(())
    }

    /// Returns the queues that have lost their last consumer, or have expired.
    async fn unused(&mut self, queues: &[Declared]) -> Vec<Declared> {
        let this = self.node.broker.housekeeping().node_id();
        let watched: Vec<_> = queues
            .iter()
            .filter(|it| it.owner().is_none_or(|it| it.node == this))
            .filter(|it| it.ends_when_unused() || it.has(EXPIRES) || it.is_lingering())
            .cloned()
            .collect();
        let (before, mut unused) = (std::mem::take(&mut self.used), Vec::new());
        let mut unused_since = std::mem::take(&mut self.unused_since);
        for (census, queue) in self.node.census(&watched).await.into_iter().zip(watched) {
            let used = match census.is_unused() {
                true => before.get(&queue.id()).copied().unwrap_or(self.started),
                false => Instant::now(),
            };
            self.used.insert(queue.id(), used);
            let is_expired = self.node.idle_time(&queue).is_some_and(|(idle, period)| {
                idle > period.saturating_add(period / 4)
                    && used.elapsed().as_millis()
                        > period.min(limits::UNUSED_MS).unsigned_abs().into()
            });
            let mut is_due = census.is_unused() && is_expired;
            if census.is_unused() && (queue.ends_when_unused() || queue.is_lingering()) {
                let seen =
                    unused_since.remove(&queue.id()).filter(|(it, _)| Arc::ptr_eq(&it.0, &queue.0));
                let since = seen.map_or_else(Instant::now, |it| it.1);
                self.unused_since.insert(queue.id(), (queue.clone(), since));
                is_due = since.elapsed() >= limits::LINGER_TIME;
            }
            if is_due && !self.node.has_lost_owner(&queue) {
                unused.push(queue);
            }
        }
        unused
    }
}

fn report(queue: &Declared, result: Result<(), Failure>) {
    if let Err(error) = ignore_missing(result) {
        tracing::debug!(queue = queue.name(), %error, "could not update an AMQP queue");
    }
}

impl Node {
    /// Closes the connections whose virtual host or exclusive queue someone else has deleted. Their
    /// clients would otherwise wait for messages that never come.
    fn close_deprived_clients(&self) -> Result<(), Failure> {
        let is_deleted = |_: &_, queue: &mut Declared| matches!(self.current(queue), Ok(None));
        let lost: BTreeMap<_, _> = lock(&self.usage.exclusive)
            .extract_if(.., is_deleted)
            .filter_map(|(_, it)| Some((it.owner()?.connection, it)))
            .collect();
        for client in self.usage.clients() {
            if !self.broker.exchanges().read(|topology| topology.has_host(&client.host))? {
                client.fail(Code::ConnectionForced.because("the virtual host was deleted"));
            } else if let Some(queue) = lost.get(&client.owner.connection) {
                let reason = format!(
                    "the exclusive queue '{}' was deleted, perhaps while this node was unreachable",
                    queue.local_name()
                );
                client.fail(Code::ConnectionForced.because(reason));
            }
        }
        Ok(())
    }

    /// Whether to record that a queue is still in use, because a node that dies records no last use.
    fn needs_note(&self, queue: &Declared) -> bool {
        let is_due = |(idle, period)| period > limits::UNUSED_MS && idle > period / 4;
        self.idle_time(queue).is_some_and(is_due) && self.usage.local(queue.id()).all > 0
    }

    fn has_lost_owner(&self, queue: &Declared) -> bool {
        queue.owner().is_some_and(|it| self.is_closed_here(it) || self.is_gone(it.node))
            && !is_planted(Planted::KeepExclusiveQueues)
    }

    async fn delete_if_due(&self, queue: &Declared, reason: Reason) -> Result<(), Failure> {
        if !queue.is_from_amqp() {
            return Ok(());
        }
        let _deleting = self.lock_usage(queue).await;
        let Some(removal) = self.confirm(Removal::abandoned(queue)).await? else { return Ok(()) };
        // A node may have returned, or a consumer may have started meanwhile.
        let is_due = match reason {
            Reason::OwnerLost => self.has_lost_owner(queue),
            Reason::Unused | Reason::LastConsumerLeft(_) => self.census_of(queue).await.is_unused(),
        };
        if is_due
            && let Reason::LastConsumerLeft(taking) = reason
            && Box::pin(self.linger(queue, taking)).await?
        {
            return Ok(());
        }
        if let Some(owner) = queue.owner().filter(|it| is_due && self.is_gone(it.node)) {
            tracing::info!(queue = queue.name(), node = %owner.node, "deleting an exclusive queue, because its node is unreachable or sick");
        }
        if is_due { Box::pin(self.delete_abandoned(&removal)).await } else { Ok(()) }
    }

    /// Ends an auto-delete queue unless it has a consumer.
    pub(crate) async fn end_if_unused(
        &self,
        queue: &Declared,
        taking: Taking,
    ) -> Result<(), Failure> {
        if self.usage.local(queue.id()).all > 0 {
            Ok(())
        } else {
            self.delete_if_due(queue, Reason::LastConsumerLeft(taking)).await
        }
    }

    /// Postpones the expiry of a queue. To save writes, the time may lag by a quarter of the period.
    pub(crate) async fn note_use(&self, queue: &Declared) -> Result<(), Failure> {
        if self.idle_time(queue).is_none_or(|(idle, period)| idle <= period / 4) {
            return Ok(());
        }
        let now = || [(USED_AT.to_owned(), self.env.clock.now().as_millis().to_string())].into();
        with_retries(|| self.relabel(&self.own, queue, now(), Vec::new())).await
    }

    /// Returns the milliseconds since the last recorded use of a queue, and its `x-expires`. The end of
    /// a restore counts as a use, because the label is as old as the backup.
    fn idle_time(&self, queue: &Declared) -> Option<(i64, i64)> {
        let (used_at, period) = (queue.number(USED_AT)?, queue.number(EXPIRES)?);
        let restored = self.own_topics(queue).filter_map(|topic| topic.restored_until());
        let used_at = restored.map(Timestamp::as_millis).fold(used_at, i64::max);
        Some((self.env.clock.now().as_millis().saturating_sub(used_at), period))
    }
}
