//! Creates, changes, deletes and lists queues.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_group::GroupName;
use duramen_metadata::{
    Command, Holder, Outcome, QUEUE_TOPICS_MAX, Queue, QueueChange, Refusal, Settings, State,
    WEIGHT_MAX,
};
use duramen_node::try_catch_up;
use duramen_queue::keys;
use duramen_queue::{Policy, Setting};
use duramen_topology::names::EXCHANGE_PREFIX;
use duramen_types::{FeatureLevel, QueueId, TopicId, label};

use super::courier::{Duty, needs_courier};
use super::lifetime::note_definition;
use super::shown_settings::needs_level_fourteen;
use super::sources::{OpenQueue, Source, authorize_definition};
use super::{Queues, owners};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::{ServingNode, shown};
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::forward::send::await_queue_known;
use crate::labels;
use crate::limits;
use crate::parallel::in_parallel;

/// The topics and settings of a new queue, or their changes.
#[derive(Clone, Debug, Default)]
pub struct QueueEdit {
    /// The queue's name.
    pub name: String,
    /// The names of topics, and their new weights. A weight of 0 removes the topic.
    pub topics: Vec<(String, u32)>,
    /// Keys and their new values.
    pub set: Settings,
    /// Keys to reset to their default.
    pub unset: Vec<String>,
    /// Whether to only return what the queue would be.
    pub dry_run: bool,
    /// Whether the broker has created the temporary ones of the topics for this call, or has
    /// authorized their deletion.
    pub owns_topics: bool,
    /// Whether the topics are new, and read from their start. The queue then misses no record even
    /// before its ledgers begin, so the call does not wait for them.
    pub has_new_topics: bool,
    /// Where a new queue without topics keeps its messages in memory.
    pub holder: Option<Holder>,
}

/// A queue as users define it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDefinition {
    /// Its name.
    pub name: String,
    /// The names and weights of its topics, ordered by name.
    pub topics: Vec<(String, u32)>,
    /// Its explicit settings.
    pub settings: Settings,
}

impl QueueEdit {
    /// The permission that it needs for an existing queue.
    fn operation(&self) -> Operation {
        if self.set.is_empty() && self.unset.is_empty() {
            Operation::Alter
        } else {
            Operation::AlterConfigs
        }
    }
}

impl QueueDefinition {
    fn of(queue: &Queue, state: &State) -> Self {
        let topics = queue.topics.iter();
        let topics =
            topics.filter_map(|(id, it)| Some((state.topic_by_id(*id)?.name.clone(), it.weight)));
        let mut topics: Vec<_> = topics.collect();
        topics.sort();
        Self { name: queue.name.clone(), topics, settings: queue.settings.clone() }
    }

    /// An upper bound of the size in a response.
    fn bytes(&self) -> usize {
        let topics = self.topics.iter().map(|(name, _)| name);
        let texts = topics.chain(self.settings.iter().flat_map(<[_; 2]>::from)).chain([&self.name]);
        texts.map(|text| text.len() + 128).sum()
    }
}

impl Queues {
    /// Creates a queue and waits until each partition has its ledger. A repeated call with the same
    /// `request_id` succeeds; 0 stands for a random one. A queue may have no topics.
    ///
    /// # Errors
    /// [`BrokerError`]. If a partition has no leader, the queue exists nevertheless.
    #[boxed]
    pub async fn create_queue(
        &self,
        session: &Session,
        mut edit: QueueEdit,
        request_id: u64,
    ) -> Result<QueueDefinition, BrokerError> {
        let local = self.gate.admit(session, Operation::Create, Resource::Queue(&edit.name))?;
        if GroupName::new(&edit.name).is_none() {
            return Err(BrokerError::invalid(
                "queue",
                "must have 1 to 249 bytes of printable text",
            ));
        }
        if local.metadata().state().queues().get(&edit.name).is_some() {
            try_catch_up(local).await;
        }
        self.store_rules(&mut edit, &Settings::new())?;
        let mut change =
            self.plan(session, &edit, QueueId::new(self.or_random(request_id))).await?;
        // A backup may have any label, and a restore of a queue without topics cannot be recognized.
        if !change.topics.is_empty() && !labels::is_restore(local, session, &change) {
            labels::servicebus::check_status(&Settings::new(), &change.set)?;
            labels::amqp::translate(&Settings::new(), &mut change, local.metadata().level())?;
        }
        labels::servicebus::authorize_writes(local, session, &Queue::default(), &mut change)?;
        note_definition(local, &Queue::default(), &mut change);
        let creating = async {
            let queue = local.metadata().state().created_queue(&change)?;
            self.check_policy(session, &Queue::default(), &queue, &edit).await?;
            self.change(&queue, &edit, Command::CreateQueue(change)).await
        };
        let created = creating.await;
        // Clients ignore this error and produce. The queue must have begun before their records.
        let has_existed = matches!(created, Err(BrokerError::Refused(Refusal::QueueExists)));
        if has_existed {
            self.await_ledgers(local, &edit.name).await?;
        }
        if has_existed || (created.is_ok() && !edit.dry_run) {
            await_queue_known(local, &edit.name).await;
        }
        created
    }

    /// Changes a queue and waits until each partition's leader has the change.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn alter_queue(
        &self,
        session: &Session,
        edit: QueueEdit,
    ) -> Result<QueueDefinition, BrokerError> {
        self.gate.catch_up_for(session, edit.operation(), Resource::Queue(&edit.name)).await?;
        self.alter_known_queue(session, edit).await
    }

    /// Like [`Self::alter_queue`], but fails if another queue has replaced the one that this node knows.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn alter_known_queue(
        &self,
        session: &Session,
        mut edit: QueueEdit,
    ) -> Result<QueueDefinition, BrokerError> {
        let operation = edit.operation();
        if operation == Operation::AlterConfigs && !edit.topics.is_empty() {
            self.gate.admit(session, Operation::Alter, Resource::Queue(&edit.name))?;
        }
        let OpenQueue { local, queue: old, .. } =
            self.open_queue(session, operation, &edit.name).await?;
        self.store_rules(&mut edit, &old.settings)?;
        let mut change = self.plan(session, &edit, old.id).await?;
        labels::servicebus::check_status(&old.settings, &change.set)?;
        labels::amqp::translate(&old.settings, &mut change, local.metadata().level())?;
        labels::servicebus::authorize_writes(local, session, &old, &mut change)?;
        note_definition(local, &old, &mut change);
        let queue = local.metadata().state().altered_queue(&change)?;
        let policy = self.check_policy(session, &old, &queue, &edit).await?;
        Policy::parse(&old.name, &old.settings)?.check_change(&policy)?;
        let sets_lifetime = edit.set.contains_key(keys::AUTO_DELETE.name())
            || edit.set.contains_key(keys::IDLE_TIMEOUT.name());
        if sets_lifetime && queue.lifetime().depends_on_use() && !edit.dry_run {
            self.make_topics_temporary(session, &old).await?;
        }
        self.change(&queue, &edit, Command::AlterQueue(change)).await
    }

    /// Gives a quorum queue its two priorities. A queue with priorities reads its whole backlog, so this
    /// waits for the first urgent message. The listener has authorized the publisher.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn enable_priorities(&self, queue: &Queue) -> Result<(), BrokerError> {
        let set = [keys::MAX_PRIORITY.with(1)].into();
        let change =
            QueueChange { name: queue.name.clone(), id: queue.id, set, ..QueueChange::default() };
        self.alter_labels(self.gate.local()?, queue, change).await
    }

    /// Deletes a queue with its open messages and dead letters. Its topics remain.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_queue(&self, session: &Session, name: &str) -> Result<(), BrokerError> {
        self.gate.catch_up_for(session, Operation::Delete, Resource::Queue(name)).await?;
        let id = self.gate.local()?.metadata().state().queues().get(name).map(|it| it.id);
        let id = id.ok_or_else(|| BrokerError::UnknownQueue { name: shown(name) })?;
        self.delete_known_queue(session, name, id).await
    }

    /// Like [`Self::delete_queue`], but leaves a later queue with the same name alone.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_known_queue(
        &self,
        session: &Session,
        name: &str,
        id: QueueId,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Delete, Resource::Queue(name))?;
        propose(local, &Command::DeleteQueue { name: name.to_owned(), id }).await?;
        self.in_memory.forget(id);
        Ok(())
    }

    /// Returns a page of the queues whose names follow `after`, and whether there are more.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn list_queues(
        &self,
        session: &Session,
        after: &str,
    ) -> Result<(Vec<QueueDefinition>, bool), BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.check_metadata_is_current()?;
        let state = local.metadata().state();
        let (mut page, mut bytes) = (Vec::new(), 0);
        for queue in state.queues().iter().skip_while(|queue| queue.name.as_str() <= after) {
            if !local.guard.allows(session, Operation::Describe, Resource::Queue(&queue.name)) {
                continue;
            }
            if bytes >= limits::QUEUE_PAGE_BYTES {
                return Ok((page, true));
            }
            let definition = QueueDefinition::of(queue, &state);
            bytes += definition.bytes();
            page.push(definition);
        }
        Ok((page, false))
    }

    /// Like [`Self::list_queues`], but returns up to `count` of the queues that `is_listed` selects.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn select_queues(
        &self,
        session: &Session,
        after: &str,
        count: usize,
        is_listed: impl Fn(&Queue) -> bool,
    ) -> Result<(Vec<Arc<Queue>>, bool), BrokerError> {
        let local = self.gate.admit_user(session)?;
        let state = local.metadata().state();
        let mut selected = state.queues().iter().filter(|queue| {
            queue.name.as_str() > after
                && !queue.name.starts_with(EXCHANGE_PREFIX)
                && is_listed(queue)
                && local.guard.allows(session, Operation::Describe, Resource::Queue(&queue.name))
        });
        let page = selected.by_ref().take(count).cloned().collect();
        Ok((page, selected.next().is_some()))
    }

    /// Returns a queue's definition and its partitions.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn find_queue(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<(QueueDefinition, Vec<Source>), BrokerError> {
        let open = self.open_queue(session, Operation::Describe, name).await?;
        let definition = QueueDefinition::of(&open.queue, &open.local.metadata().state());
        Ok((definition, open.sources()))
    }

    pub(super) fn or_random(&self, request_id: u64) -> u64 {
        if request_id == 0 { self.gate.env.random.next_u64() } else { request_id }
    }

    async fn plan(
        &self,
        caller: &Caller,
        edit: &QueueEdit,
        id: QueueId,
    ) -> Result<QueueChange, BrokerError> {
        if edit.topics.len() > 2 * QUEUE_TOPICS_MAX {
            return Err(Refusal::QueueLimit.into());
        }
        let mut unset = edit.unset.clone();
        unset.sort();
        unset.dedup();
        unset.iter().chain(edit.set.keys()).try_for_each(|key| Setting::check_key(key))?;
        if unset.iter().map(String::len).sum::<usize>() > 2 * label::BYTES_MAX {
            return Err(BrokerError::invalid("unset", "has more keys than a queue can have"));
        }
        let mut topics = Vec::new();
        for (name, weight) in &edit.topics {
            if *weight > WEIGHT_MAX {
                return Err(BrokerError::invalid("weight", format!("must be 1 to {WEIGHT_MAX}")));
            }
            topics.push((self.gate.open_topic(caller, Operation::Read, name).await?.id, *weight));
        }
        let name = edit.name.clone();
        let now = if duramen_queue::spelling::has_relative_start(&edit.set) {
            self.gate.agreed_now().await?
        } else {
            self.gate.now()
        };
        let set = duramen_queue::spelling::to_stored(edit.set.clone(), now)?;
        let change =
            QueueChange { name, id, topics, set, unset, author: None, holder: edit.holder };
        Ok(QueueChange { author: owners::author(self.gate.local()?, caller, &change), ..change })
    }

    async fn check_policy(
        &self,
        caller: &Caller,
        before: &Queue,
        queue: &Queue,
        edit: &QueueEdit,
    ) -> Result<Policy, BrokerError> {
        let policy = Policy::parse(&queue.name, &queue.settings)?;
        if label::bytes(&queue.settings) > 0 {
            self.gate.local()?.metadata().state().require(FeatureLevel::SIX)?;
        }
        let local = self.gate.local()?;
        if keys::OF_LEVEL_NINE.iter().any(|key| queue.settings.contains_key(*key)) {
            local.metadata().state().require(FeatureLevel::NINE)?;
        }
        if policy.moves_dead_letters
            || keys::OF_LEVEL_TWELVE.iter().any(|key| queue.settings.contains_key(*key))
        {
            local.metadata().state().require(FeatureLevel::TWELVE)?;
        }
        if policy.has_sessions {
            // Below feature level 14, concurrent changes could give it several.
            let had_one = before.topics.len() == 1;
            if had_one && before.topics.keys().any(|id| !queue.topics.contains_key(id)) {
                return Err(BrokerError::invalid(
                    "topics",
                    "cannot be removed from a queue with sessions",
                ));
            }
            super::sessions::check_partitions(&local.metadata().state(), queue)?;
        }
        if policy.has_long_window()
            || queue.settings.keys().chain(&edit.unset).any(|key| needs_level_fourteen(key))
        {
            local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        }
        let sets_push = edit.set.contains_key(label::PUSH_ENDPOINT);
        if sets_push || keys::MAX_DELIVERIES.text(&queue.settings) == keys::UNLIMITED {
            local.metadata().state().require(FeatureLevel::TEN)?;
        }
        if queue.holder.is_some()
            && (!queue.topics.is_empty()
                || policy.dead_letter_topic.is_some()
                || policy.forward.is_some())
        {
            return Err(BrokerError::invalid("queue", "is in memory, and can use no topic"));
        }
        authorize_definition(local, caller, queue)?;
        self.check_routes(caller, before, queue, edit).await?;
        labels::authorize_routes(local, caller, before, queue)?;
        labels::servicebus::authorize_diversion(local, caller, before, queue)?;
        labels::policy::authorize_declared(local, caller, before, queue)?;
        labels::check_owners(local, caller, before, queue, &edit.set)?;
        if !edit.owns_topics {
            labels::authorize_leftovers(local, caller, before, queue)?;
        }
        let is_affected =
            edit.set.contains_key(keys::DEAD_LETTERS.name()) || !edit.topics.is_empty();
        if let Some(name) = policy.dead_letter_topic.as_ref().filter(|_| is_affected) {
            self.gate.open_topic(caller, Operation::Write, name).await?;
        }
        Ok(policy)
    }

    /// Commits the command of an edit, and waits for the leaders of the queue's partitions.
    pub(super) async fn change(
        &self,
        planned: &Queue,
        edit: &QueueEdit,
        command: Command,
    ) -> Result<QueueDefinition, BrokerError> {
        let local = self.gate.local()?;
        if !edit.dry_run {
            propose(local, &command).await?;
            if needs_courier(planned)
                && let Ok(open) = self.reopen(planned)
            {
                self.start_couriers(local, &open.queue, &Duty::Author(tokio::time::Instant::now()));
            }
            if !edit.has_new_topics {
                self.await_ledgers(local, &planned.name).await?;
            }
        }
        Ok(QueueDefinition::of(planned, &local.metadata().state()))
    }

    /// Waits until the leader of each partition of a queue has its current definition.
    async fn await_ledgers(&self, local: &Arc<ServingNode>, name: &str) -> Result<(), BrokerError> {
        let open = OpenQueue::find(self, local, None, name).await?;
        let mut sources = open.sources();
        // A restore creates the ledgers of its topics.
        sources.retain(|it| !local.find_by_id(it.id).is_ok_and(|it| it.topic.is_restoring()));
        for summary in in_parallel(sources.iter().map(|it| open.summary(it))).await {
            summary?;
        }
        Ok(())
    }

    /// Returns the queues that this node knows and that the caller may describe.
    ///
    /// # Errors
    /// [`BrokerError`] if the caller has no identity or the node is not ready.
    pub fn known_queues(&self, session: &Session) -> Result<Vec<Arc<Queue>>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let mut queues: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
        queues.retain(|it| session.allows(Operation::Describe, Resource::Queue(&it.name)));
        Ok(queues)
    }

    /// Like [`Self::known_queues`], for the queues that read a topic.
    ///
    /// # Errors
    /// [`BrokerError`] if the caller has no identity or the node is not ready.
    pub fn known_queues_of(
        &self,
        session: &Session,
        topic: TopicId,
    ) -> Result<Vec<Arc<Queue>>, BrokerError> {
        let state = self.gate.admit_user(session)?.metadata().state().clone();
        let queues = state.queues().of_topic(topic).map(|(_, queue)| Arc::clone(queue));
        Ok(queues
            .filter(|it| session.allows(Operation::Describe, Resource::Queue(&it.name)))
            .collect())
    }
}

pub(super) async fn propose(local: &ServingNode, command: &Command) -> Result<(), BrokerError> {
    match local.writer.propose(command).await?.1 {
        Outcome::QueueChanged { .. } => Ok(()),
        outcome => Err(refused(outcome)),
    }
}
