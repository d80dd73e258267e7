//! The group consumer. The members of a group share the partitions of their topics.

mod close;
mod core;
mod event;
mod idle;
mod keyed;
mod lease;
mod member;
mod options;
mod part;
mod part_task;
mod pipeline;
mod place;
mod progress;
mod record;
mod run;
mod shared;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_env::TaskHandle;
use duramen_types::{Offset, TopicPartition};
use futures::Stream;
use futures::task::AtomicWaker;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::cluster::{Cluster, PinnedTopic};
use crate::consumer::ConsumerRecords;
use crate::consumer::slot::{Ready, Slot};
use crate::retry::Backoff;
use crate::{ClientError, GroupSubscription, NamedPartition, limits};
use core::{Core, Intent, NewCore};
use event::EventQueue;
use lease::Lease;
use member::Member;
use part::Terms;
use shared::Shared;

pub use event::{GroupEvent, GroupEvents, RebalanceListener};
pub use keyed::{KeyedOptions, KeyedRecord};
pub use options::{CommitMode, GroupOptions, Processing};
pub(crate) use pipeline::is_member_fenced;
pub use pipeline::{BatchOutcome, Pipeline, PipelineBatch};
pub use record::{GroupRecord, Ticket};

/// The result of a commit for one partition.
#[derive(Clone, Debug)]
pub struct CommitOutcome {
    /// The partition.
    pub partition: NamedPartition,
    /// The next offset that the group will read.
    pub offset: Offset,
    /// [`ClientError::GroupFenced`] if the consumer has lost the partition or its offset was reset.
    pub result: Result<(), ClientError>,
}

/// A member of a consumer group: a [`Stream`] of the records of its assigned partitions.
///
/// - Records of a partition are returned in offset order. Partitions take turns. A rebalance does
///   not interrupt partitions that stay with their member.
/// - Only *processed* records are committed, not fetched ones: after a crash, records may be
///   repeated but are never skipped.
/// - A separate task sends heartbeats, however long a record takes. Once the session may have
///   expired, for example because the process was paused, no record is returned until the
///   coordinator has confirmed the session.
/// - If the session has expired, the consumer discards all positions and joins again.
///
/// A dropped consumer commits and leaves in the background, as long as the runtime exists. A static
/// member keeps its partitions. Use [`close`](Self::close) before the program ends.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{GroupOptions, GroupSubscription};
///
/// let topics = GroupSubscription::topics(["orders"]);
/// let mut consumer = client.group_consumer("billing", topics, GroupOptions::default()).await?;
/// while let Some(record) = consumer.next().await {
///     let record = record?;
///     println!("{}-{}: {:?}", record.partition, record.offset, record.value);
/// }
/// consumer.close().await
/// # }
/// ```
#[derive(Debug)]
pub struct GroupConsumer {
    shared: Arc<Shared>,
    explicit: bool,
    events: GroupEvents,
    /// The partition that returned records last.
    turn: Option<TopicPartition>,
    /// The batch that records are currently returned from.
    current: Option<Current>,
    /// The open batches of partitions that have reached their limit of unprocessed records.
    interrupted: BTreeMap<TopicPartition, Current>,
    /// The last returned record, if requesting the next one marks it as processed.
    last: Option<(TopicPartition, u64, Offset)>,
    member: Option<TaskHandle<()>>,
    listener: Option<TaskHandle<()>>,
    /// Looks for subscribed topics that do not exist.
    topic_check: Option<TaskHandle<()>>,
    created: Instant,
}

#[derive(Debug)]
struct Current {
    key: TopicPartition,
    life: u64,
    leader_epoch: duramen_types::Term,
    slot: Arc<Slot>,
    records: ConsumerRecords,
}

/// A partition that may have a batch.
struct Candidate {
    key: TopicPartition,
    life: u64,
    slot: Arc<Slot>,
    topic: PinnedTopic,
}

impl GroupConsumer {
    pub(crate) async fn new(
        cluster: Arc<Cluster>,
        group: &str,
        subscription: GroupSubscription,
        options: GroupOptions,
    ) -> Result<Self, ClientError> {
        options.validate()?;
        subscription.validate()?;
        let group: Arc<str> = Arc::from(group);
        let explicit = options.processing == Processing::Explicit;
        let waker = Arc::new(AtomicWaker::new());
        let events = Arc::new(EventQueue::new(Arc::clone(&group)));
        let mut topics = subscription.topics.clone();
        let terms = Terms::new(Arc::clone(&cluster), &options);
        let core = Core::new(NewCore {
            group: Arc::clone(&group),
            options,
            subscription,
            client: cluster.options.client_id.clone(),
            member_id: member::random_id(cluster.random()),
            patience: cluster.options.request_timeout / limits::ATTEMPTS_PER_CALL,
            lease: Lease::new(Arc::clone(&cluster.env.clock)),
            credit: terms.credit.clone(),
            waker: Arc::clone(&waker),
            events: Arc::clone(&events),
        });
        let shared = Arc::new(Shared::new(core, terms, waker));
        let backoff = Backoff::default();
        let member = Member {
            shared: Arc::clone(&shared),
            group: Arc::clone(&group),
            backoff,
            redirects: 0,
        };
        let member = cluster.env.tasks.critical("client-group-member", member.run());
        let mut consumer = Self {
            shared,
            explicit,
            events: GroupEvents(events),
            turn: None,
            current: None,
            interrupted: BTreeMap::new(),
            last: None,
            member: Some(member),
            listener: None,
            topic_check: None,
            created: Instant::now(),
        };
        consumer.until_joined(&cluster).await?;
        let assigned = consumer.assignment();
        topics.retain(|topic| assigned.iter().all(|it| *it.topic != **topic));
        if !topics.is_empty() {
            let check = idle::warn_of_missing(Arc::clone(&cluster), group, topics);
            consumer.topic_check = Some(cluster.env.tasks.request("client-group-topics", check));
        }
        Ok(consumer)
    }

    /// Waits for the first assignment, so that permanent errors are reported at once.
    async fn until_joined(&self, cluster: &Cluster) -> Result<(), ClientError> {
        let after = cluster.options.request_timeout;
        let joined = async {
            loop {
                let joined = self.shared.joined.notified();
                tokio::pin!(joined);
                joined.as_mut().enable();
                {
                    let mut core = self.shared.lock();
                    if core.epoch != 0 {
                        return Ok(());
                    }
                    if core.intent == Intent::Ended {
                        let closed = ClientError::Closed { what: "group consumer" };
                        return Err(core.take_failure().unwrap_or(closed));
                    }
                }
                joined.await;
            }
        };
        if let Ok(result) = tokio::time::timeout(after, joined).await {
            return result;
        }
        let causes =
            std::iter::from_fn(|| self.events.try_next()).filter_map(|event| match event {
                GroupEvent::Disconnected(error) => Some(Arc::new(error)),
                _ => None,
            });
        let last = causes.last();
        Err(ClientError::Timeout { what: "join the group", after, maybe_done: true, last })
    }

    /// Returns the next record, or `None` after the consumer was closed or failed. Cancel safe.
    ///
    /// An error of one partition stops only that partition, until a seek or an offset reset. After
    /// [`ClientError::ProcessingTimeout`], the consumer has left the group and the next call joins
    /// again. After [`ClientError::RecordAbandoned`], seek to the record or close the consumer.
    /// Any other error ends the consumer.
    pub async fn next(&mut self) -> Option<Result<GroupRecord, ClientError>> {
        std::future::poll_fn(|context| self.poll_record(context)).await
    }

    fn poll_record(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<GroupRecord, ClientError>>> {
        // Register first, so that no later change is missed.
        self.shared.waker.register(context.waker());
        if let Some((key, life, offset)) = self.last.take() {
            self.shared.done(key, life, offset);
        }
        loop {
            let candidates = match self.hand_out() {
                HandOut::Record(record) => return Poll::Ready(Some(Ok(record))),
                HandOut::Failed(error) => {
                    self.shared.changed.notify_one();
                    return Poll::Ready(Some(Err(error)));
                }
                HandOut::NotYet => return Poll::Pending,
                HandOut::Over => return Poll::Ready(None),
                HandOut::Open(candidates) => candidates,
            };
            // Open batches without the lock, because they may be large.
            match self.open(candidates) {
                Some(Ok(())) => {}
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Pending,
            }
        }
    }

    /// Returns a record of the current batch if records may be returned now.
    fn hand_out(&mut self) -> HandOut {
        let mut core = self.shared.lock();
        if let Some(error) = core.take_failure() {
            return HandOut::Failed(error);
        }
        match core.intent {
            Intent::Run => {}
            Intent::Ended => return HandOut::Over,
            Intent::Leave(_) | Intent::Parked => return HandOut::NotYet,
        }
        if let Some(error) = core.take_abandoned() {
            return HandOut::Failed(error);
        }
        let is_full = !core.limits_partitions && core.held >= core.options.unprocessed_max;
        if is_full || !core.lease.is_sure(Instant::now()) {
            return HandOut::NotYet;
        }
        let Some(mut current) = self.current.take() else {
            return HandOut::Open(candidates(&core, self.turn));
        };
        let (key, life) = (current.key, current.life);
        if core.parts.get(&key).is_some_and(|part| !core.has_room(part)) {
            self.interrupted.retain(|key, _| core.parts.contains_key(key));
            self.interrupted.insert(key, current);
            return HandOut::Open(candidates(&core, self.turn));
        }
        let Some(part) = core.parts.get_mut(&key).filter(|part| part.life == life) else {
            return HandOut::Open(candidates(&core, self.turn));
        };
        if !part.gives() {
            if part.paused {
                current.slot.put_back(current.records.into_batch());
            }
            return HandOut::Open(candidates(&core, self.turn));
        }
        let rest = current.records.next_offset();
        let Some(record) = current.records.next() else {
            // Compaction may have removed the last records of the batch.
            part.progress.skip(rest, current.records.next_offset());
            return HandOut::Open(candidates(&core, self.turn));
        };
        let leader_epoch = current.leader_epoch;
        part.progress.hand_out(record.offset, leader_epoch, record.size_bytes(), Instant::now());
        core.held += 1;
        drop(core);
        self.current = Some(current);
        let place = (key, life, record.offset);
        if !self.explicit {
            self.last = Some(place);
        }
        let ticket = Ticket::new(&self.shared, place, self.explicit);
        HandOut::Record(GroupRecord::new(record, leader_epoch, ticket))
    }

    /// Opens the next batch of the first partition that has one. Returns `None` if there is none.
    fn open(&mut self, candidates: Vec<Candidate>) -> Option<Result<(), ClientError>> {
        for Candidate { key, life, slot, topic } in candidates {
            if let Some(current) = self.interrupted.remove(&key).filter(|open| open.life == life) {
                (self.turn, self.current) = (Some(key), Some(current));
                return Some(Ok(()));
            }
            loop {
                let ready = slot.pop(&topic);
                if let Some((from, to)) = slot.take_jump() {
                    let (topic, topic_id) = (Arc::clone(&topic.name), topic.id);
                    let partition = NamedPartition { topic, topic_id, partition: key.partition };
                    self.events.0.push(GroupEvent::Jumped { partition, from, to });
                }
                match ready {
                    Ready::Batch(batch) if !batch.has_records() => {
                        let mut core = self.shared.lock();
                        if let Some(part) = core.parts.get_mut(&key).filter(|it| it.life == life) {
                            part.progress.skip(batch.first_offset(), batch.next_offset());
                        }
                    }
                    Ready::Batch(batch) => {
                        self.turn = Some(key);
                        let leader_epoch = batch.batch().header().leader_epoch.unwrap_or_default();
                        let records = batch.into_iter();
                        self.current = Some(Current { key, life, leader_epoch, slot, records });
                        return Some(Ok(()));
                    }
                    Ready::Failed(error) => {
                        self.turn = Some(key);
                        return Some(Err(error));
                    }
                    Ready::NotYet | Ready::Over => break,
                }
            }
        }
        None
    }

    /// Commits all processed records and waits for the response. Returns the outcome for every
    /// committed partition. The last returned record counts as processed only after
    /// [`done`](GroupRecord::done).
    ///
    /// # Errors
    /// [`ClientError::GroupFenced`] if the consumer is no longer a member,
    /// [`ClientError::Timeout`], [`ClientError::Closed`].
    pub async fn commit(&self) -> Result<Vec<CommitOutcome>, ClientError> {
        let closed = ClientError::Closed { what: "group consumer" };
        let after = self.shared.terms.cluster.options.request_timeout;
        let call = async {
            let Ok(_turn) = self.shared.commit_turns.acquire().await else {
                return Err(closed.clone());
            };
            let (sender, receiver) = oneshot::channel();
            {
                let mut core = self.shared.lock();
                if core.intent == Intent::Ended {
                    return Err(closed.clone());
                }
                core.commits.ask(Some(sender));
            }
            self.shared.changed.notify_one();
            receiver.await.unwrap_or(Err(closed.clone()))
        };
        let late = ClientError::Timeout { what: "commit", after, maybe_done: true, last: None };
        tokio::time::timeout(after, call).await.unwrap_or(Err(late))
    }

    /// Commits all processed records in the background.
    pub fn commit_soon(&self) {
        self.shared.lock().commits.ask(None);
        self.shared.changed.notify_one();
    }

    /// Returns the consumer's events, such as changes of its assignment. Each event goes to only
    /// one of the clones.
    #[must_use]
    pub fn events(&self) -> GroupEvents {
        self.events.clone()
    }

    /// Starts a task that passes all future events to a listener. It replaces an earlier listener,
    /// and readers of [`events`](Self::events) no longer get all events.
    pub fn listen(&mut self, listener: impl RebalanceListener) {
        let tasks = &self.shared.terms.cluster.env.tasks;
        let listening = event::listen(self.events.clone(), listener);
        self.listener = Some(tasks.request("client-group-listener", listening));
    }

    /// The current member id. It changes when the consumer joins again.
    #[must_use]
    pub fn member_id(&self) -> String {
        self.shared.lock().member_id.clone()
    }

    /// Whether the session is certainly valid, so that records may be returned.
    #[must_use]
    pub fn is_sure(&self) -> bool {
        self.shared.lock().lease.is_sure(Instant::now())
    }

    /// Changes the subscription. Partitions that the consumer keeps are not interrupted.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`]. If the coordinator rejects a pattern, the consumer ends.
    pub fn subscribe(&self, subscription: GroupSubscription) -> Result<(), ClientError> {
        subscription.validate()?;
        self.shared.lock().subscribe(subscription);
        self.shared.changed.notify_one();
        Ok(())
    }
}

impl Stream for GroupConsumer {
    type Item = Result<GroupRecord, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_record(context)
    }
}

/// The result of requesting a record.
enum HandOut {
    Record(GroupRecord),
    Failed(ClientError),
    /// No record may be returned now.
    NotYet,
    /// The consumer has ended.
    Over,
    /// The current batch is finished. Open one of these partitions next.
    Open(Vec<Candidate>),
}

/// Returns the partitions that may have records, starting after the one that had the last turn.
fn candidates(core: &Core, turn: Option<TopicPartition>) -> Vec<Candidate> {
    let later = |key: &TopicPartition| turn.is_some_and(|turn| *key > turn);
    let behind = core.parts.iter().filter(|(key, _)| later(key));
    let others = core.parts.iter().filter(|(key, _)| !later(key));
    let all = behind
        .chain(others)
        .filter(|(_, part)| (part.gives() && core.has_room(part)) || part.has_lookup_error());
    all.map(|(key, part)| Candidate {
        key: *key,
        life: part.life,
        slot: Arc::clone(&part.slot),
        topic: part.pinned(),
    })
    .collect()
}
