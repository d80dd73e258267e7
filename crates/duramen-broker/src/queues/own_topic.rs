//! Queues that are created and deleted together with the topic of the same name, for protocols that
//! have no topics.

use std::time::{Duration, UNIX_EPOCH};

use duramen_boxed::boxed;
use duramen_metadata::{PlanError, Refusal, Settings, TopicRequest};
use duramen_node::find_fresh;
use duramen_types::Timestamp;

use super::Queues;
use super::admin::QueueEdit;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::shown;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::labels::{CREATED_FOR, EXCHANGE_PREFIX, is_topic_of};
use crate::limits;

/// Retention never deletes the backlog, and a message of 1 MiB fits with its headers.
const TOPIC_SETTINGS: [(&str, &str); 2] =
    [("retention.hold.bytes", "unlimited"), ("max.message.bytes", "2MiB")];

/// A message returns as soon as its lease ends, and as often as possible.
const QUEUE_SETTINGS: [(&str, &str); 3] =
    [("retry", "none"), ("max.deliveries", "1000"), ("max.in.flight", "100000")];

impl Queues {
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
        settings: Settings,
    ) -> Result<bool, BrokerError> {
        let local = self.gate.admit(session, Operation::Create, Resource::Queue(name))?;
        let exists = || local.metadata().state().queues().get(name).is_some();
        if exists() || local.metadata().state().topic(name).is_some() {
            // Another node may have deleted them a moment ago.
            find_fresh(local, |_| None::<()>).await?;
        }
        if !exists() {
            let mut set = to_settings(QUEUE_SETTINGS);
            set.extend(settings);
            let mut edit = QueueEdit { name: name.to_owned(), set, ..QueueEdit::default() };
            // A rejected call must not leave a topic behind.
            self.gate.admit(session, Operation::Read, Resource::Topic(name))?;
            let checked =
                self.create_queue(session, QueueEdit { dry_run: true, ..edit.clone() }, 0);
            if is_new(checked.await)? {
                let is_new_topic =
                    self.create_own_topic(session, name, name, Settings::new()).await?;
                let existing = (!is_new_topic).then_some(name);
                edit.set.insert("start".to_owned(), self.start_of_queue(name, existing)?);
                edit.topics.push((name.to_owned(), 1));
                if is_new(self.create_queue(session, edit, 0).await)? {
                    return Ok(true);
                }
            }
        }
        // The call that has created the queue may still wait for its ledgers.
        self.describe_queue(session, name).await?.into_iter().try_for_each(|it| it.1.map(drop))?;
        Ok(false)
    }

    /// Creates a topic for a queue, unless it exists. Returns whether it is new.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_own_topic(
        &self,
        session: &Session,
        topic: &str,
        queue: &str,
        further: Settings,
    ) -> Result<bool, BrokerError> {
        if self.gate.local()?.metadata().state().topic(topic).is_some() {
            return Ok(false);
        }
        let mut settings = to_settings(TOPIC_SETTINGS);
        settings.extend(further);
        settings.insert(CREATED_FOR.to_owned(), queue.to_owned());
        let request = TopicRequest { name: topic.to_owned(), settings, ..TopicRequest::default() };
        is_new(self.topics.create_topic(session, request, false).await)
    }

    /// Returns the setting `start` for a new queue, given those of its topics that existed before.
    ///
    /// Other clients can publish as soon as the queue is in the metadata. With `latest`, the queue
    /// would skip the messages that are stored before its ledgers begin.
    ///
    /// # Errors
    /// [`BrokerError`], if the node is not ready.
    pub fn start_of_queue<'a>(
        &self,
        queue: &str,
        existing: impl IntoIterator<Item = &'a str>,
    ) -> Result<String, BrokerError> {
        let local = self.gate.local()?;
        let state = local.metadata().state();
        // Another client may be creating the same queue.
        let is_own = |name| state.topic(name).is_none_or(|topic| is_topic_of(topic, queue));
        let lags = existing.into_iter().map(|name| match is_own(name) {
            true => limits::QUEUE_CLOCK_LAG,
            false => Duration::ZERO,
        });
        let Some(lag) = lags.max() else { return Ok("earliest".to_owned()) };
        let now = Duration::from_millis(local.env.clock.now().millis_since(Timestamp::EPOCH));
        Ok(humantime::format_rfc3339_millis(UNIX_EPOCH + now.saturating_sub(lag)).to_string())
    }

    /// Deletes a queue. Also deletes the topic that [`Self::create_queue_with_topic`] has created for
    /// it, unless another queue reads that topic.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_queue_with_topic(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Delete, Resource::Queue(name))?;
        if name.starts_with(EXCHANGE_PREFIX) {
            return Err(BrokerError::UnknownQueue { name: shown(name) });
        }
        // Another node may have added a reader a moment ago.
        find_fresh(local, |_| None::<()>).await?;
        let own = {
            let state = local.metadata().state();
            let readers = |id| state.queues().of_topic(id).map(|(_, queue)| queue.name.as_str());
            let topic = state.topic(name).filter(|topic| is_topic_of(topic, name));
            topic.map(|topic| topic.id).filter(|id| readers(*id).eq([name]))
        };
        // The queue is deleted last, so that an interrupted call can be repeated.
        if let Some(topic) = own {
            self.topics.delete_topic(session, name, topic).await?;
        }
        self.delete_queue(session, name).await
    }
}

fn to_settings<const N: usize>(pairs: [(&str, &str); N]) -> Settings {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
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
