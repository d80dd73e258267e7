//! Finds a partition with deliverable messages and leases them.
//!
//! A call takes from one partition at a time, so it never leases more than it returns. It first
//! tries a few partitions, chosen by the weights of their topics, and then watches all of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_net::{Account, Charge};
use duramen_queue::keys::{ACTIVE_WORKERS, MAX_PRIORITY, One};
use duramen_queue::{Call, DeliveryId, Demand, Extras, Reply, Standing, Take, Taken};
use duramen_types::{ErrorKind, FeatureLevel, PartitionId, Timestamp, TopicPartition};
use futures::StreamExt as _;
use tokio::time::Instant;

use super::Queues;
use super::actor::release;
use super::format::Receipt;
use super::removal::own_topics;
use super::sources::{OpenQueue, Source};
use crate::access::authorize::{Caller, Operation};
use crate::error::BrokerError;
use crate::limits;

/// A worker's request for messages.
#[derive(Clone, Debug)]
pub struct ReceiveRequest {
    /// How many messages to take, and how long to wait for them.
    pub take: Take,
    /// The topic and the partition to try first.
    pub preferred: Option<(String, PartitionId)>,
    /// The only partitions to take from; `None` for all.
    pub partitions: Option<BTreeSet<TopicPartition>>,
    /// How the worker competes with others. A priority needs feature level 9.
    pub standing: Standing,
    /// Has no effect below feature level 10.
    pub extras: Extras,
    /// Whether the listener [counts](Queues::add_consumer) its consumers. Otherwise, this call shows a worker.
    pub is_counted: bool,
}

impl From<Take> for ReceiveRequest {
    fn from(take: Take) -> Self {
        Self {
            take,
            preferred: None,
            partitions: None,
            standing: Standing::default(),
            extras: Extras::default(),
            is_counted: false,
        }
    }
}

impl ReceiveRequest {
    /// Returns the standing in each of a queue's partitions, or `None` if the plain calls have it.
    pub(super) fn standing_in(
        &self,
        open: &OpenQueue<'_>,
        partitions: usize,
    ) -> Result<Option<Standing>, BrokerError> {
        let state = open.local.metadata().state();
        if self.standing.priority != 0 {
            state.require(FeatureLevel::NINE)?;
        }
        let standing = match partitions {
            1 if !self.standing.returns_within.is_zero() => self.standing,
            _ if self.standing.priority == 0 && !ACTIVE_WORKERS.is(&open.queue.settings, &One) => {
                Standing::default()
            }
            _ => Standing { returns_within: limits::SHORT_RETURN, ..self.standing },
        };
        Ok(Some(standing)
            .filter(|it| *it != Standing::default() && state.level() >= FeatureLevel::NINE))
    }

    pub(super) fn watching(&self, standing: Option<Standing>, wait: Duration) -> Call {
        let Some(standing) = standing else { return Call::Watch(wait) };
        Call::Demand(Demand { take: Take { wait, ..self.take.clone() }, standing, is_watch: true })
    }

    fn taking(&self, standing: Option<Standing>, wait: Duration, level: FeatureLevel) -> Call {
        let take = Take { wait, ..self.take.clone() };
        match standing {
            _ if self.extras != Extras::default() && level >= FeatureLevel::TEN => {
                Call::DemandWith(
                    Demand { take, standing: standing.unwrap_or_default(), is_watch: false },
                    self.extras,
                )
            }
            Some(standing) => Call::Demand(Demand { take, standing, is_watch: false }),
            None => Call::Take(take),
        }
    }
}

/// Leased messages of one partition.
#[derive(Debug)]
pub struct Received {
    /// The partition.
    pub source: Source,
    /// At least one message.
    pub taken: Taken,
    /// When each message was first delivered; empty unless the request asked for it.
    pub first_times: Vec<Timestamp>,
    /// The memory of the messages, which is charged to the client's connection.
    pub charge: Charge,
}

impl Received {
    /// Returns the size of the messages.
    pub(super) fn bytes(&self) -> usize {
        self.taken.deliveries.iter().map(|it| it.record.memory_bytes()).sum()
    }

    /// Returns the receipt of one of the deliveries.
    #[must_use]
    pub const fn receipt(&self, delivery: DeliveryId) -> Receipt {
        Receipt { partition: self.source.id, ledger: self.source.ledger, delivery }
    }
}

impl Queues {
    #[boxed]
    pub(super) async fn lease(
        &self,
        caller: &Caller,
        name: &str,
        request: &ReceiveRequest,
        account: &Account,
    ) -> Result<Option<Received>, BrokerError> {
        Call::Take(request.take.clone()).check()?;
        let started = Instant::now();
        let deadline = started + request.take.wait.min(limits::FETCH_WAIT_MAX);
        let (mut answered_at, mut needed) = (started, None);
        loop {
            let open = self.open_queue(caller, Operation::Read, name).await?;
            if !request.is_counted {
                open.note_poll();
            }
            let (reserved, wait) = match needed.take() {
                Some(bytes) => (Some(account.take(bytes, bytes).await), Duration::ZERO),
                None => (None, deadline.saturating_duration_since(Instant::now())),
            };
            let sources = open.sources();
            let standing = request.standing_in(&open, sources.len())?;
            let search = Search { open: &open, request, standing, started };
            match Box::pin(search.run(sources, wait.min(limits::WAIT_SLICE))).await {
                Ok(Some((source, taken, first_times))) => {
                    let bytes = taken.deliveries.iter().map(|it| it.record.memory_bytes()).sum();
                    let reserved = reserved.and_then(|mut it| it.resize(bytes).then_some(it));
                    if let Some(charge) = reserved.or_else(|| account.take_now(bytes)) {
                        return Ok(Some(Received { source, taken, first_times, charge }));
                    }
                    // The client has not read its earlier responses.
                    let releasing = release(&taken);
                    drop(taken);
                    open.call(&source, releasing).await?;
                    needed = Some(bytes);
                }
                Ok(None) if Instant::now() >= deadline => return Ok(None),
                Ok(None) => answered_at = Instant::now(),
                Err(error) => {
                    let is_transient = matches!(error.kind(), ErrorKind::Retry | ErrorKind::Fenced);
                    if !is_transient || answered_at.elapsed() >= limits::LEADER_WAIT {
                        return Err(error);
                    }
                    tokio::time::sleep(limits::FORWARD_RETRY).await;
                }
            }
        }
    }
}

struct Search<'a> {
    open: &'a OpenQueue<'a>,
    request: &'a ReceiveRequest,
    standing: Option<Standing>,
    started: Instant,
}

type Found = Result<Option<(Source, Taken, Vec<Timestamp>)>, BrokerError>;

impl Search<'_> {
    async fn run(&self, mut sources: Vec<Source>, wait: Duration) -> Found {
        if let Some(only) = &self.request.partitions {
            sources.retain(|source| only.contains(&source.id));
        }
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
        let preferred = self.request.preferred.as_ref().and_then(|(topic, partition)| {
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
        let reply = self.call(source, self.request.watching(self.standing, wait)).await;
        (source, reply.map(|reply| reply == Reply::Available(true)))
    }

    async fn take(&self, source: &Source, wait: Duration) -> Found {
        let before = self.started.elapsed();
        let call = self.request.taking(self.standing, wait, self.open.local.metadata().level());
        let (taken, first_times) = match self.call(source, call).await? {
            Reply::Taken(taken) => (taken, Vec::new()),
            Reply::TakenWithTimes(taken, first_times) => (taken, first_times),
            _ => return Err(BrokerError::UnexpectedAnswer),
        };
        let waited = before.saturating_add(taken.waited);
        Ok((!taken.deliveries.is_empty())
            .then(|| (source.clone(), Taken { waited, ..taken }, first_times)))
    }

    async fn call(&self, source: &Source, call: Call) -> Result<Reply, BrokerError> {
        self.open.call_within((source.id, source.ledger), call, Duration::ZERO).await
    }

    fn random(&self, count: usize) -> usize {
        usize::try_from(self.open.local.env.random.below(count as u64)).unwrap_or(0)
    }
}
