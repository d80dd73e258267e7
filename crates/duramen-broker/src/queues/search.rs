//! Finds a partition of a queue that has work for a worker.
//!
//! A search takes from one partition at a time, so it never gets more than it returns. It first
//! tries a few partitions, chosen by the weights of their topics, and then watches all of them.

use std::cmp::Reverse;
use std::time::Duration;

use duramen_queue::keys::MAX_PRIORITY;
use duramen_queue::{Call, Reply, SessionReply};
use duramen_types::PartitionId;
use futures::StreamExt as _;
use tokio::time::Instant;

use super::removal::own_topics;
use super::sources::{OpenQueue, Source};
use crate::error::BrokerError;
use crate::limits;

/// Returns a call that waits for up to this long.
pub(super) type CallFor<'a> = &'a (dyn Fn(Duration) -> Call + Sync);

pub(super) struct Search<'a> {
    pub(super) open: &'a OpenQueue<'a>,
    /// The topic and the partition to try first.
    pub(super) preferred: Option<&'a (String, PartitionId)>,
    /// Leases messages, or locks a session.
    pub(super) taking: CallFor<'a>,
    /// Reports whether `taking` would get something.
    pub(super) watching: CallFor<'a>,
}

/// A reply with messages or a lock.
pub(super) struct Hit {
    pub(super) source: Source,
    pub(super) reply: Reply,
    /// When the call of this reply began.
    pub(super) asked_at: Instant,
}

type Found = Result<Option<Hit>, BrokerError>;

impl Search<'_> {
    pub(super) async fn run(&self, mut sources: Vec<Source>, wait: Duration) -> Found {
        match sources.as_slice() {
            [] => {
                tokio::time::sleep(wait).await;
                return Ok(None);
            }
            [only] => return self.take(only, wait).await,
            _ => {}
        }
        for source in self.first_choices(&sources) {
            if let Ok(Some(found)) = self.take(source, Duration::ZERO).await {
                return Ok(Some(found));
            }
        }
        let first = self.random(sources.len());
        sources.rotate_left(first);
        self.watch(&sources, wait).await
    }

    /// Returns the preferred partition, and one random partition of some topics. A topic comes next
    /// with a probability that is proportional to its weight.
    fn first_choices<'s>(&self, sources: &'s [Source]) -> Vec<&'s Source> {
        let preferred = self.preferred.and_then(|(topic, partition)| {
            sources.iter().find(|it| *it.topic == **topic && it.id.partition == *partition)
        });
        let mut choices = Vec::from_iter(preferred);
        let mut weighted = Vec::new();
        for topic in sources.chunk_by(|one, next| one.id.topic == next.id.topic) {
            let source = &topic[self.random(topic.len())];
            let weight = self.open.queue.topics.get(&source.id.topic).map_or(1, |it| it.weight);
            weighted.push((source, weight));
        }
        if self.has_backlog_by_priority() {
            weighted.sort_by_key(|(_, weight)| Reverse(*weight));
            choices.extend(weighted.into_iter().map(|(source, _)| source));
            return choices;
        }
        let mut lots = Vec::new();
        for (source, weight) in weighted {
            lots.extend((0..weight.min(duramen_metadata::WEIGHT_MAX)).map(|_| source));
        }
        while choices.len() < limits::FIRST_CHOICES {
            lots.retain(|source| choices.last().is_none_or(|last| last.id != source.id));
            if lots.is_empty() {
                break;
            }
            choices.push(lots[self.random(lots.len())]);
        }
        choices
    }

    /// Whether the queue has kept a topic for each priority from before feature level 9. All new messages
    /// go to the lightest one, so a draw would let them overtake older ones of the same priority.
    fn has_backlog_by_priority(&self) -> bool {
        let queue = &self.open.queue;
        queue.settings.contains_key(MAX_PRIORITY.name())
            && own_topics(&self.open.local.metadata().state(), queue).len() == queue.topics.len()
    }

    /// Takes from the first partition that reports a deliverable message.
    async fn watch(&self, sources: &[Source], wait: Duration) -> Found {
        let deadline = Instant::now() + wait;
        let watch = |source| self.is_available(source, deadline);
        let mut unwatched = sources.iter();
        let mut watches = futures::stream::FuturesUnordered::new();
        watches.extend(unwatched.by_ref().take(limits::PARTITIONS_WATCHED).map(watch));
        let mut result = Err(BrokerError::NoLeader);
        while let Some((source, available)) = watches.next().await {
            if matches!(available, Ok(true)) {
                if let Ok(Some(found)) = self.take(source, Duration::ZERO).await {
                    return Ok(Some(found));
                }
                // Another worker was faster, or this one may not take the message.
                if Instant::now() < deadline {
                    tokio::time::sleep(limits::WATCH_AGAIN).await;
                    watches.push(watch(source));
                    continue;
                }
            }
            result = result.or(available.map(|_| None));
            watches.extend(unwatched.next().map(watch));
        }
        result
    }

    async fn is_available<'s>(
        &self,
        source: &'s Source,
        deadline: Instant,
    ) -> (&'s Source, Result<bool, BrokerError>) {
        let wait = deadline.saturating_duration_since(Instant::now());
        let reply = self.call(source, (self.watching)(wait)).await;
        (source, reply.map(|reply| reply == Reply::Available(true)))
    }

    async fn take(&self, source: &Source, wait: Duration) -> Found {
        let asked_at = Instant::now();
        let reply = self.call(source, (self.taking)(wait)).await?;
        let is_empty = match &reply {
            Reply::Session(SessionReply::Granted(granted)) => granted.is_none(),
            other => other.taken().ok_or(BrokerError::UnexpectedAnswer)?.deliveries.is_empty(),
        };
        Ok((!is_empty).then(|| Hit { source: source.clone(), reply, asked_at }))
    }

    async fn call(&self, source: &Source, call: Call) -> Result<Reply, BrokerError> {
        self.open.call_within((source.id, source.ledger), call, Duration::ZERO).await
    }

    fn random(&self, count: usize) -> usize {
        usize::try_from(self.open.local.env.random.below(count as u64)).unwrap_or(0)
    }
}
