//! Counts the consumers of each queue in the whole cluster, and deletes unused temporary queues.
//!
//! Each node writes its own counts to a label of the queue. A sweeper on every node corrects the
//! labels that an error or a restart has left behind, and removes those of unreachable nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_metadata::{Settings, Topic};
use duramen_types::{NodeId, QueueId, Timestamp};
use tokio::time::{Instant, sleep};

use crate::error::{Code, Failure, ignore_missing};
use crate::labels::{
    AUTO_DELETE, CONSUMED, CONSUMERS, Declared, EXPIRES, Owner, USED_AT, topic_name,
};
use crate::limits;
use crate::node::{Node, with_retries};
use crate::removal::Removal;

/// The consumers and connections of this node.
#[derive(Debug)]
pub(crate) struct Usage {
    consumers: Mutex<BTreeMap<QueueId, Consumers>>,
    connections: Mutex<BTreeSet<u64>>,
    /// An older count must not overwrite a newer one.
    writing: [tokio::sync::Mutex<()>; limits::USAGE_LOCKS],
}

impl Default for Usage {
    fn default() -> Self {
        let writing = std::array::from_fn(|_| tokio::sync::Mutex::default());
        Self { consumers: Mutex::default(), connections: Mutex::default(), writing }
    }
}

impl Usage {
    /// Keeps the exclusive queues of a connection until the result is dropped.
    pub(crate) fn open_connection(&self, owner: Owner) -> impl Drop {
        struct Open<'a>(&'a Usage, u64);
        impl Drop for Open<'_> {
            fn drop(&mut self) {
                lock(&self.0.connections).remove(&self.1);
            }
        }
        lock(&self.connections).insert(owner.connection);
        Open(self, owner.connection)
    }

    fn local(&self, queue: &Declared) -> Consumers {
        lock(&self.consumers).get(&queue.id()).copied().unwrap_or_default()
    }
}

/// Numbers of consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Consumers {
    pub(crate) all: u32,
    exclusive: u32,
}

impl Consumers {
    fn add(&mut self, is_exclusive: bool) {
        self.all += 1;
        self.exclusive += u32::from(is_exclusive);
    }
}

/// Returns the consumers of each node that has some, as the labels of a queue state them.
fn recorded(queue: &Declared) -> impl Iterator<Item = (NodeId, Consumers)> {
    queue.labels(CONSUMERS).filter_map(|(key, value)| {
        let node = NodeId::new(key.strip_prefix(CONSUMERS)?.parse().ok()?);
        let (all, exclusive) = value.split_once(' ')?;
        let consumers = Consumers { all: all.parse().ok()?, exclusive: exclusive.parse().ok()? };
        (consumers.all > 0 && key == consumers_key(node)).then_some((node, consumers))
    })
}

fn consumers_key(node: NodeId) -> String {
    format!("{CONSUMERS}{node}")
}

/// A consumer of this node. It counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    node: Arc<Node>,
    queue: Declared,
    is_exclusive: bool,
}

impl Counted {
    /// Ends the consumer, and deletes its queue if that is due. The sweeper handles errors.
    pub(crate) async fn remove(self) {
        let (node, queue) = (Arc::clone(&self.node), self.queue.clone());
        drop(self);
        drop(node.update(&queue, &BTreeSet::new()).await);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = lock(&self.node.usage.consumers);
        if let Some(Consumers { all: all @ 2.., exclusive }) = counts.remove(&self.queue.id()) {
            let exclusive = exclusive - u32::from(self.is_exclusive);
            counts.insert(self.queue.id(), Consumers { all: all - 1, exclusive });
        }
    }
}

/// The sweeper's next action for a queue.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Nothing,
    Relabel { set: Settings, unset: Vec<String> },
    Delete,
}

impl Node {
    /// Returns the consumers of a queue on all reachable nodes.
    pub(crate) fn consumers(&self, queue: &Declared) -> Consumers {
        let is_other = |node| {
            node != self.broker.housekeeping().node_id()
                && self.broker.housekeeping().is_reachable(node)
        };
        let others = recorded(queue).filter(|(node, _)| is_other(*node));
        others.fold(self.usage.local(queue), |sum, (_, it)| Consumers {
            all: sum.all.saturating_add(it.all),
            exclusive: sum.exclusive.saturating_add(it.exclusive),
        })
    }

    /// Counts a new consumer, unless it conflicts with an exclusive one.
    pub(crate) async fn add_consumer(
        self: &Arc<Self>,
        queue: &Declared,
        is_exclusive: bool,
    ) -> Result<Counted, Failure> {
        let check = |found: Consumers, expected: u32| {
            if found.all > expected && (is_exclusive || found.exclusive > 0) {
                let reason = format!("queue '{}' in exclusive use", queue.name());
                return Err(Code::AccessRefused.because(reason));
            }
            Ok(())
        };
        check(self.consumers(queue), 0)?;
        lock(&self.usage.consumers).entry(queue.id()).or_default().add(is_exclusive);
        let counted = Counted { node: Arc::clone(self), queue: queue.clone(), is_exclusive };
        let none_gone = BTreeSet::new();
        if is_exclusive || queue.has(AUTO_DELETE) || queue.has(EXPIRES) {
            with_retries(|| self.update(queue, &none_gone)).await?;
        } else {
            // An ordinary consumer must work while the metadata cannot be changed.
            drop(Box::pin(self.update(queue, &none_gone)).await);
        }
        // Of two consumers that start at the same time, at least one sees the other's label.
        let current = self.current(queue)?.ok_or_else(|| Failure::no_queue(queue.name()))?;
        check(self.consumers(&current), 1).map(|()| counted)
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

    fn own_topics(&self, queue: &Declared) -> impl Iterator<Item = Arc<Topic>> {
        let names = (0..queue.levels()).map(move |level| topic_name(queue.name(), level));
        names.filter_map(move |name| self.broker.queues().known_topic(&self.own, &name).ok()?)
    }

    /// Decides what a queue needs, given the nodes whose clients are `gone`.
    fn next_step(&self, queue: &Declared, gone: &BTreeSet<NodeId>) -> Step {
        let (this, local) = (self.broker.housekeeping().node_id(), self.usage.local(queue));
        let is_closed = |owner: Owner| match owner.node == this {
            true => !lock(&self.usage.connections).contains(&owner.connection),
            false => gone.contains(&owner.node),
        };
        let before: BTreeMap<_, _> = recorded(queue).collect();
        let mut after = before.clone();
        after.retain(|node, _| *node != this && !gone.contains(node));
        after.extend((local.all > 0).then_some((this, local)));
        let is_expired = before.is_empty()
            && self.idle_time(queue).is_some_and(|(idle, it)| idle > it.saturating_add(it / 4));
        let is_unused = after.is_empty() && (queue.has(CONSUMED) || is_expired);
        if queue.is_from_amqp() && (is_unused || queue.owner().is_some_and(is_closed)) {
            // A restore fails if one of its topics disappears.
            let is_restoring = self.own_topics(queue).any(|topic| topic.is_restoring());
            return if is_restoring { Step::Nothing } else { Step::Delete };
        }
        if before == after {
            return Step::Nothing;
        }
        let mut set = Settings::new();
        if local.all > 0 {
            set.insert(consumers_key(this), format!("{} {}", local.all, local.exclusive));
            set.extend(queue.has(AUTO_DELETE).then(|| (CONSUMED.to_owned(), "true".to_owned())));
        }
        if queue.has(EXPIRES) {
            set.insert(USED_AT.to_owned(), self.env.clock.now().as_millis().to_string());
        }
        let left = before.into_keys().filter(|node| !after.contains_key(node));
        Step::Relabel { set, unset: left.map(consumers_key).collect() }
    }

    /// Brings the labels of a queue up to date, or deletes the queue.
    async fn update(&self, queue: &Declared, gone: &BTreeSet<NodeId>) -> Result<(), Failure> {
        let index = usize::try_from(queue.id().get() % limits::USAGE_LOCKS as u64).unwrap_or(0);
        let _writing = self.usage.writing[index].lock().await;
        let Some(queue) = self.current(queue)? else { return Ok(()) };
        match self.next_step(&queue, gone) {
            Step::Nothing => Ok(()),
            Step::Relabel { set, unset } => self.relabel(&self.own, &queue, set, unset).await,
            Step::Delete => match self.confirm(Removal::abandoned(&queue)).await? {
                // A consumer of this node may have started meanwhile.
                Some(removal) if self.next_step(&queue, gone) == Step::Delete => {
                    Box::pin(self.delete_abandoned(&removal)).await
                }
                _ => Ok(()),
            },
        }
    }

    /// Updates all queues once. `missed` has the time since which each node is unreachable.
    async fn sweep(
        self: &Arc<Self>,
        missed: &mut BTreeMap<NodeId, Instant>,
    ) -> Result<(), Failure> {
        self.broker.ready().map_err(|reason| Code::ConnectionForced.because(reason))?;
        let mut queues: Vec<_> = self.all_known()?.filter(|it| !it.is_exchange()).collect();
        let mut named = BTreeSet::new();
        self.expirers.forget_finished();
        for queue in &queues {
            named.extend(
                recorded(queue).map(|(node, _)| node).chain(queue.owner().map(|it| it.node)),
            );
            self.start_expirer(None, queue);
        }
        named.retain(|node| !self.broker.housekeeping().is_reachable(*node));
        let since = |node| missed.get(&node).copied().unwrap_or_else(Instant::now);
        *missed = named.iter().map(|node| (*node, since(*node))).collect();
        named.retain(|node| missed[node].elapsed() >= limits::NODE_GONE_AFTER);
        queues.retain(|queue| self.next_step(queue, &named) != Step::Nothing);
        if queues.is_empty() {
            return Ok(());
        }
        // A node that is cut off has outdated labels, and sees all other nodes as gone.
        let refreshed = tokio::time::timeout(
            limits::SWEEP_INTERVAL * 2,
            self.broker.housekeeping().refresh_metadata(),
        );
        refreshed.await.map_err(|elapsed| Code::ConnectionForced.because(elapsed))??;
        for queue in queues {
            named.retain(|node| !self.broker.housekeeping().is_reachable(*node));
            if let Err(error) = ignore_missing(Box::pin(self.update(&queue, &named)).await) {
                tracing::debug!(queue = queue.name(), %error, "could not update an AMQP queue");
            }
        }
        Ok(())
    }
}

/// Cleans up until the task is dropped.
pub(crate) async fn sweep(node: Arc<Node>) {
    let mut missed = BTreeMap::new();
    loop {
        sleep(limits::SWEEP_INTERVAL).await;
        if Box::pin(node.sweep(&mut missed)).await.is_err() {
            missed.clear();
        }
    }
}
