//! Queues that are created and deleted together with their topics, for protocols that have none.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::{PlanError, Queue, Refusal, Settings, Topic, TopicEdit, TopicRequest};
use duramen_node::find_fresh;
use duramen_queue::keys::{self, Beginning, Retry};
use duramen_topology::names::EXCHANGE_PREFIX;
use duramen_types::FeatureLevel;
use duramen_types::label::is_set;
use futures::future::try_join_all;

use super::Queues;
use super::admin::QueueEdit;
use super::removal::{dead_letter_queue, own_topics};
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::shown;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::send::await_queue_known;
use crate::labels::{CREATED_FOR, TEMPORARY, is_topic_of};
use crate::limits;

/// A queue to create, with the topics that exist for it.
#[derive(Clone, Debug)]
pub struct OwnedQueue {
    /// The queue's name.
    pub name: String,
    /// Its settings and labels.
    pub settings: Settings,
    /// The names and weights of its topics.
    pub topics: Vec<(String, u32)>,
    /// The settings of new topics.
    pub topic_settings: Settings,
    /// Whether a node may later delete the topics in its own name. With `None`, existing topics
    /// stay as they are, and a temporary one needs the permission to delete it.
    pub is_temporary: Option<bool>,
}

impl OwnedQueue {
    /// Describes a queue with one topic of the same name. Unless `further` settings differ, a
    /// message returns as soon as its lease ends, and as often as possible.
    #[must_use]
    pub fn new(name: &str, further: Settings) -> Self {
        let usual = [
            keys::RETRY.with(Retry::AtOnce),
            keys::MAX_DELIVERIES.with(1_000),
            keys::MAX_IN_FLIGHT.with(100_000),
        ];
        // Retention never deletes the backlog, and a message of 1 MiB fits with its headers.
        let of_topics = [
            ("retention.hold.bytes", "unlimited"),
            ("max.message.bytes", "2MiB"),
            (CREATED_FOR, name),
        ];
        Self {
            name: name.to_owned(),
            settings: usual.into_iter().chain(further).collect(),
            topics: vec![(name.to_owned(), 1)],
            topic_settings: of_topics.map(|(key, value)| (key.into(), value.into())).into(),
            is_temporary: None,
        }
    }
}

impl Queues {
    /// Unless the settings name a topic for dead letters, lets a message return until it expires. The
    /// clients of SQS and Azure could not see a dead letter.
    pub fn lift_delivery_limit(&self, settings: &mut Settings) {
        let is_possible =
            self.gate.local().is_ok_and(|it| it.metadata().level() >= FeatureLevel::TEN);
        if is_possible && keys::DEAD_LETTERS.topic(settings).is_none() {
            settings.insert(keys::MAX_DELIVERIES.name().to_owned(), keys::UNLIMITED.to_owned());
        }
    }

    /// Creates a queue that reads the topic with its name, and that topic if it is missing. Returns
    /// `false` if the queue existed before. In both cases, the queue receives all later records.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_queue_with_topic(
        &self,
        session: &Session,
        name: &str,
        mut settings: Settings,
    ) -> Result<bool, BrokerError> {
        let local = self.gate.admit(session, Operation::Create, Resource::Queue(name))?;
        self.lift_delivery_limit(&mut settings);
        let exists = || local.metadata().state().queues().get(name).is_some();
        if exists() || local.metadata().state().topic(name).is_some() {
            // Another node may have deleted them a moment ago.
            find_fresh(local, |_| None::<()>).await?;
        }
        if !exists() && self.create_owned_queue(session, OwnedQueue::new(name, settings)).await? {
            return Ok(true);
        }
        // The call that has created the queue may still wait for its ledgers.
        self.describe_queue(session, name).await?.into_iter().try_for_each(|it| it.1.map(drop))?;
        await_queue_known(local, name).await;
        Ok(false)
    }

    /// Creates a queue, and those of its topics that are missing. Returns `false` if the queue
    /// existed before.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_owned_queue(
        &self,
        session: &Session,
        queue: OwnedQueue,
    ) -> Result<bool, BrokerError> {
        let OwnedQueue { name, settings: set, topics, mut topic_settings, is_temporary } = queue;
        // A rejected call must not leave a topic behind.
        for (topic, _) in &topics {
            self.gate.admit(session, Operation::Read, Resource::Topic(topic))?;
        }
        let mut edit = QueueEdit { name, set, dry_run: true, ..QueueEdit::default() };
        if !is_new(self.create_queue(session, edit.clone(), 0).await)? {
            return Ok(false);
        }
        topic_settings.extend((is_temporary == Some(true)).then(|| flag(TEMPORARY)));
        let creating = topics.iter().map(|it| self.find_or_create(session, &it.0, &topic_settings));
        let existing: Vec<_> = try_join_all(creating).await?.into_iter().flatten().collect();
        let owns_topics = is_temporary.is_some();
        for name in existing.iter().filter(|_| owns_topics) {
            match self.topic_named(name)? {
                Some(topic) if !is_topic_of(&topic, &edit.name) => {}
                _ if is_temporary == Some(true) => {
                    session.authorize(Operation::Delete, Resource::Topic(name))?
                }
                Some(topic) => self.set_temporary(&topic, false).await?,
                None => {}
            }
        }
        let start = self.start_of_queue(&edit.name, &existing).await?;
        edit.set.extend([keys::START.with(start)]);
        edit.has_new_topics = existing.is_empty();
        let edit = QueueEdit { topics, dry_run: false, owns_topics, ..edit };
        is_new(self.create_queue(session, edit, 0).await)
    }

    fn topic_named(&self, name: &str) -> Result<Option<Arc<Topic>>, BrokerError> {
        Ok(self.gate.local()?.metadata().state().topic(name).cloned())
    }

    /// Creates a topic. Returns its name if it existed before.
    pub(super) async fn find_or_create<'a>(
        &self,
        session: &Session,
        name: &'a str,
        settings: &Settings,
    ) -> Result<Option<&'a str>, BrokerError> {
        let settings = settings.clone();
        let request = TopicRequest { name: name.to_owned(), settings, ..TopicRequest::default() };
        let existed = self.topic_named(name)?.is_some()
            || !is_new(self.topics.register_topic(session, request, false).await)?;
        Ok(existed.then_some(name))
    }

    /// Sets whether a node may delete a topic in its own name.
    pub(super) async fn set_temporary(
        &self,
        topic: &Topic,
        is_temporary: bool,
    ) -> Result<(), BrokerError> {
        let mut edit = TopicEdit { name: topic.name.clone(), ..TopicEdit::default() };
        match (is_set(&topic.settings, TEMPORARY), is_temporary) {
            (false, true) => edit.set.extend([flag(TEMPORARY)]),
            (true, false) => edit.unset.push(TEMPORARY.to_owned()),
            _ => return Ok(()),
        }
        self.topics.alter_known_topic(&self.gate.own_session(), &edit, false).await.map(drop)
    }

    /// Lets a node delete those own topics of a queue that the caller may delete.
    #[boxed]
    pub(super) async fn make_topics_temporary(
        &self,
        session: &Session,
        queue: &Queue,
    ) -> Result<(), BrokerError> {
        let mut topics = {
            let state = self.gate.local()?.metadata().state();
            let of_dead_letters = dead_letter_queue(&state, queue).map(|it| own_topics(&state, it));
            [own_topics(&state, queue), of_dead_letters.unwrap_or_default()].concat()
        };
        topics.retain(|it| session.allows(Operation::Delete, Resource::Topic(&it.name)));
        try_join_all(topics.iter().map(|it| self.set_temporary(it, true))).await.map(drop)
    }

    /// Returns the setting `start` for a new queue, given those of its topics that existed before.
    ///
    /// Other clients can publish as soon as the queue is in the metadata. With `latest`, the queue
    /// would skip the messages that are stored before its ledgers begin.
    async fn start_of_queue(
        &self,
        queue: &str,
        existing: &[&str],
    ) -> Result<Beginning, BrokerError> {
        if existing.is_empty() {
            return Ok(Beginning::Earliest);
        }
        let now = self.gate.agreed_now().await?;
        let state = self.gate.local()?.metadata().state();
        // Another client may be creating the same queue.
        let is_own = |name| state.topic(name).is_none_or(|topic| is_topic_of(topic, queue));
        let lags = existing.iter().map(|name| match is_own(name) {
            true => limits::QUEUE_CLOCK_LAG,
            false => Duration::ZERO,
        });
        let lag = i64::try_from(lags.max().unwrap_or_default().as_millis()).unwrap_or(0);
        Ok(Beginning::Time(now.saturating_add_millis(-lag)))
    }

    /// Deletes a queue with its [own topics](Self::delete_with_topics).
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_queue_with_topic(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<(), BrokerError> {
        self.gate.catch_up_for(session, Operation::Delete, Resource::Queue(name)).await?;
        if name.starts_with(EXCHANGE_PREFIX) {
            return Err(BrokerError::UnknownQueue { name: shown(name) });
        }
        let queue = self.gate.local()?.metadata().state().queues().get(name).cloned();
        let queue = queue.ok_or_else(|| BrokerError::UnknownQueue { name: shown(name) })?;
        self.await_dead_letters(&queue).await;
        self.delete_with_topics(session, &queue).await
    }
}

fn flag(label: &str) -> (String, String) {
    (label.to_owned(), "true".to_owned())
}

/// Returns `false` if a creation has failed because the name is in use.
fn is_new<T>(created: Result<T, BrokerError>) -> Result<bool, BrokerError> {
    match created {
        Ok(_) => Ok(true),
        Err(
            BrokerError::Refused(Refusal::QueueExists | Refusal::TopicExists { .. })
            | BrokerError::Plan(PlanError::TopicExists { .. }),
        ) => Ok(false),
        Err(error) => Err(error),
    }
}
