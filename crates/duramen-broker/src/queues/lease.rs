//! Leases the messages of one partition of a queue, and charges their memory.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_net::{Account, Charge};
use duramen_queue::keys::{ACTIVE_WORKERS, One};
use duramen_queue::{
    Call, DeliveryId, Demand, Extras, Reply, SessionCall, SessionReply, Standing, Take, Taken,
};
use duramen_types::{ErrorKind, FeatureLevel, PartitionId, Timestamp, TopicPartition};
use tokio::time::Instant;

use super::Queues;
use super::actor::release;
use super::format::Receipt;
use super::search::{Hit, Search};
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
    /// For a queue with sessions: takes the first messages of free sessions, with their states. The
    /// standing and the extras have no effect then. Needs feature level 14.
    pub with_state: bool,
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
            with_state: false,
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

    async fn search(
        &self,
        open: &OpenQueue<'_>,
        wait: Duration,
    ) -> Result<Option<Hit>, BrokerError> {
        let mut sources = open.sources();
        let standing = self.standing_in(open, sources.len())?;
        if let Some(only) = &self.partitions {
            sources.retain(|source| only.contains(&source.id));
        }
        let search = Search {
            open,
            preferred: self.preferred.as_ref(),
            taking: &|wait| self.taking(standing, wait, open.local.metadata().level()),
            watching: &|wait| self.watching(standing, wait),
        };
        search.run(sources, wait).await
    }

    pub(super) fn watching(&self, standing: Option<Standing>, wait: Duration) -> Call {
        if self.with_state {
            return Call::Session(SessionCall::Watch(wait));
        }
        let Some(standing) = standing else { return Call::Watch(wait) };
        Call::Demand(Demand { take: Take { wait, ..self.take.clone() }, standing, is_watch: true })
    }

    fn taking(&self, standing: Option<Standing>, wait: Duration, level: FeatureLevel) -> Call {
        let take = Take { wait, ..self.take.clone() };
        if self.with_state {
            return Call::Session(SessionCall::Steps(take));
        }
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
    /// The state of each message's session; empty unless the request asked for it.
    pub states: Vec<Option<Bytes>>,
    /// The memory of the messages, which is charged to the client's connection.
    pub charge: Charge,
}

impl Received {
    /// Returns the messages of a reply. Their memory is not charged yet.
    pub(super) fn of(source: Source, reply: Reply, account: &Account) -> Result<Self, BrokerError> {
        let (taken, first_times, states) = match reply {
            Reply::Taken(taken) => (taken, Vec::new(), Vec::new()),
            Reply::TakenWithTimes(taken, first_times) => (taken, first_times, Vec::new()),
            Reply::Session(SessionReply::Steps(taken, states)) => (taken, Vec::new(), states),
            _ => return Err(BrokerError::UnexpectedAnswer),
        };
        Ok(Self { source, taken, first_times, states, charge: account.empty() })
    }

    /// Returns the size of the messages and their states.
    pub(super) fn bytes(&self) -> usize {
        let records = self.taken.deliveries.iter().map(|it| it.record.memory_bytes());
        records.chain(self.states.iter().flatten().map(Bytes::len)).sum()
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
            if request.with_state {
                open.check_steps()?;
            }
            match Box::pin(request.search(&open, wait.min(limits::WAIT_SLICE))).await {
                Ok(Some(Hit { source, reply, asked_at })) => {
                    let mut received = Received::of(source, reply, account)?;
                    received.taken.waited =
                        received.taken.waited.saturating_add(asked_at - started);
                    let bytes = received.bytes();
                    let reserved = reserved.and_then(|mut it| it.resize(bytes).then_some(it));
                    if let Some(charge) = reserved.or_else(|| account.take_now(bytes)) {
                        return Ok(Some(Received { charge, ..received }));
                    }
                    // The client has not read its earlier responses.
                    let releasing = release(&received.taken);
                    let source = received.source.clone();
                    drop(received);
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
