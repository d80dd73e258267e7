//! Counts the consumers of queues in the whole cluster. Each node knows its own, and asks the others.

mod labelled;

use std::sync::Arc;

use duramen_broker::Consumers;
use duramen_env::panics::lock;
use duramen_types::NodeId;
use futures::future::join_all;

use self::labelled::recorded;
use crate::error::{Code, Failure};
use crate::labels::{AUTO_DELETE, CONSUMED, Declared, EXPIRES, Holder, flags};
use crate::limits;
use crate::lingering::Taking;
use crate::node::{Node, with_retries};

/// The consumers of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Census {
    pub(crate) known: Consumers,
    /// Whether a node that may have more has not answered.
    is_incomplete: bool,
    /// Whether such a node may still have clients, and may answer soon.
    is_late: bool,
}

impl Census {
    pub(crate) const fn is_unused(self) -> bool {
        self.known.all == 0 && !self.is_incomplete
    }
}

/// A consumer of this node. It counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    node: Arc<Node>,
    queue: Declared,
    is_exclusive: bool,
    /// Whether the queue had no other consumer at the start.
    pub(crate) is_alone: bool,
}

impl Counted {
    /// Ends the consumer, and deletes its queue if that is due. The sweeper handles errors.
    pub(crate) async fn remove(self, taking: Taking) {
        let (node, queue) = (Arc::clone(&self.node), self.queue.clone());
        drop(self);
        drop(node.record_consumers(&queue).await);
        let Ok(Some(queue)) = node.current(&queue) else { return };
        if queue.is_set(AUTO_DELETE) {
            drop(node.end_if_unused(&queue, taking).await);
        } else {
            drop(node.note_use(&queue).await);
        }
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

impl Node {
    pub(crate) fn other_nodes(&self) -> Result<Vec<NodeId>, Failure> {
        let (this, mut all) = self.broker.housekeeping().node_ids(&self.own)?;
        all.retain(|node| *node != this);
        Ok(all)
    }

    /// Whether the clients of a node count as gone.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        lock(&self.usage.gone).contains(&node) && !self.broker.housekeeping().may_have_clients(node)
    }

    /// Whether a connection of this node has ended.
    pub(crate) fn is_closed_here(&self, owner: Holder) -> bool {
        owner.node == self.broker.housekeeping().node_id()
            && !lock(&self.usage.connections).contains_key(&owner.connection)
    }

    /// Counts the consumers of each of some queues, with one call to each node.
    pub(crate) async fn census(&self, queues: &[Declared]) -> Vec<Census> {
        let housekeeping = self.broker.housekeeping();
        let is_own = |it: &Declared| it.owner().is_some_and(|it| it.node == housekeeping.node_id());
        let nodes = if queues.iter().all(is_own) { Ok(Vec::new()) } else { self.other_nodes() };
        let mut all =
            vec![Census { is_incomplete: nodes.is_err(), ..Census::default() }; queues.len()];
        let nodes = nodes.unwrap_or_default();
        let answers = join_all(nodes.iter().map(|node| self.consumers_at(*node, queues))).await;
        for (node, answer) in nodes.into_iter().zip(answers) {
            for (census, consumers) in all.iter_mut().zip(answer) {
                census.known += consumers.unwrap_or_default();
                census.is_incomplete |= consumers.is_none() && !self.is_gone(node);
                census.is_late |= consumers.is_none() && housekeeping.may_have_clients(node);
            }
        }
        all.iter_mut()
            .zip(queues)
            .for_each(|(census, queue)| census.known += self.usage.local(queue.id()));
        all
    }

    /// Returns `None` for each queue whose consumers at another node are unknown.
    async fn consumers_at(&self, node: NodeId, queues: &[Declared]) -> Vec<Option<Consumers>> {
        let housekeeping = self.broker.housekeeping();
        // Read before the level, because the step to level 9 removes the labels.
        let labelled = |queue| {
            let found = recorded(&self.current(queue).ok()??).find(|it| it.0 == node);
            found.map_or(Some(Consumers::default()), |it| {
                housekeeping.may_have_clients(node).then_some(it.1)
            })
        };
        let labelled = (!self.has_level_nine()).then(|| queues.iter().map(labelled).collect());
        if let Some(labelled) = labelled.filter(|_| !self.has_level_nine()) {
            return labelled;
        }
        match housekeeping.consumers_at(node, queues.iter().map(Declared::id).collect()).await {
            Ok(counts) => counts.into_iter().map(Some).collect(),
            Err(_) => vec![None; queues.len()],
        }
    }

    pub(crate) async fn census_of(&self, queue: &Declared) -> Census {
        Box::pin(self.census(std::slice::from_ref(queue))).await[0]
    }

    /// Returns the consumers of a queue on all reachable nodes.
    pub(crate) async fn count_consumers(&self, queue: &Declared) -> Result<Consumers, Failure> {
        with_retries(|| async {
            self.current(queue)?.ok_or_else(|| Failure::no_queue(queue.local_name()))?;
            let census = self.census_of(queue).await;
            if census.is_late {
                Err(Code::ConnectionForced.because("a node does not report its consumers"))
            } else {
                Ok(census.known)
            }
        })
        .await
    }

    /// Waits until this node neither records the consumers of a queue nor deletes it as unused.
    pub(crate) async fn lock_usage(&self, queue: &Declared) -> tokio::sync::MutexGuard<'_, ()> {
        let index = usize::try_from(queue.id().get() % limits::USAGE_LOCKS as u64).unwrap_or(0);
        self.usage.writing.0[index].lock().await
    }

    /// Counts a new consumer, unless it conflicts with an exclusive one.
    pub(crate) async fn add_consumer(
        self: &Arc<Self>,
        queue: &Declared,
        is_exclusive: bool,
    ) -> Result<Counted, Failure> {
        let in_use = || {
            Code::AccessRefused.because(format!("queue '{}' in exclusive use", queue.local_name()))
        };
        // An attempt that must fail should not make others fail.
        if is_exclusive && self.count_consumers(queue).await?.all > 0 {
            return Err(in_use());
        }
        *lock(&self.usage.consumers).entry(queue.id()).or_default() +=
            Consumers { all: 1, exclusive: is_exclusive.into() };
        let mut counted =
            Counted { node: Arc::clone(self), queue: queue.clone(), is_exclusive, is_alone: false };
        if is_exclusive || queue.is_set(AUTO_DELETE) || queue.has(EXPIRES) {
            with_retries(|| self.record_consumers(queue)).await?;
        } else {
            // An ordinary consumer must work while the metadata cannot be changed.
            drop(Box::pin(self.record_consumers(queue)).await);
        }
        // Of two consumers that start at the same time, at least one sees the other.
        let found = self.count_consumers(queue).await?;
        counted.is_alone = found.all == 1;
        if !counted.is_alone && found.exclusive > 0 {
            return Err(in_use());
        }
        // An exclusive queue ends with its connection at the latest, so no other node must know this.
        if queue.is_set(AUTO_DELETE) && !queue.ends_when_unused() && queue.owner().is_none() {
            with_retries(|| self.relabel(&self.own, queue, flags([(CONSUMED, true)]), Vec::new()))
                .await?;
        }
        self.note_use(queue).await.map(|()| counted)
    }
}
