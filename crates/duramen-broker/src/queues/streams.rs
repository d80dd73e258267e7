//! Creates, changes and deletes the streams of AMQP, which are topics with labels.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Queue, QueueChange, Settings, TopicEdit};
use duramen_topology::labels::ID;
use duramen_types::FeatureLevel;

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::labels::amqp::{MAX_AGE, MAX_LENGTH_BYTES, PREFIX, STREAM, age_ms};
use crate::labels::topic_name;

/// Each label of a stream that stands for a setting of its topic.
const RETENTION: [(&str, &str); 2] =
    [(MAX_AGE, "retention.ms"), (MAX_LENGTH_BYTES, "retention.bytes")];

fn retention(label: &str, labels: &Settings) -> String {
    let value = labels.get(label);
    let number = value.and_then(|it| if label == MAX_AGE { age_ms(it) } else { it.parse().ok() });
    number.map_or_else(|| "unlimited".to_owned(), |it| it.max(1).to_string())
}

impl Queues {
    /// Returns a stream if this node knows it. The caller authorizes what it shows.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn known_stream(&self, name: &str) -> Result<Option<Arc<Queue>>, BrokerError> {
        Ok(self.gate.local()?.metadata().state().stream(name))
    }

    /// Like [`Self::known_stream`], for all.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn known_streams(&self) -> Result<Vec<Arc<Queue>>, BrokerError> {
        Ok(self.gate.local()?.metadata().state().streams().collect())
    }

    /// Creates the topic of a stream with its labels and further settings. An existing topic only gets
    /// the labels, without the id that marks a topic as the stream's own.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn create_stream(
        &self,
        session: &Session,
        name: &str,
        mut labels: Settings,
        mut settings: Settings,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Create, Resource::Queue(name))?;
        local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        if duramen_group::GroupName::new(name).is_none() {
            return Err(BrokerError::invalid(
                "stream",
                "must have 1 to 249 bytes of printable text",
            ));
        }
        let topic = topic_name(name, 0);
        labels.insert(STREAM.to_owned(), name.to_owned());
        settings.extend(RETENTION.map(|(label, key)| (key.to_owned(), retention(label, &labels))));
        settings.extend(labels.clone());
        if self.find_or_create(session, &topic, &settings).await?.is_none() {
            return Ok(());
        }
        self.gate.catch_up_for(session, Operation::Describe, Resource::Topic(&topic)).await?;
        if self.known_stream(name)?.is_some() {
            return Ok(());
        }
        let refused = |rule: &str| Err(BrokerError::invalid("stream", format!("{topic:?} {rule}")));
        if self.known_topic(session, &topic)?.is_some_and(|it| it.partitions.len() != 1) {
            return refused("is a topic with several partitions");
        }
        if RETENTION.iter().any(|(label, _)| labels.contains_key(*label)) {
            return refused("is a topic with a retention of its own: declare it without one");
        }
        labels.remove(ID);
        let edit = TopicEdit { name: topic, set: labels, ..TopicEdit::default() };
        self.topics.alter_known_topic(session, &edit, false).await.map(drop)
    }

    /// Changes labels, and the retention that they stand for, without a client's permission.
    pub(super) async fn alter_stream(
        &self,
        stream: &Queue,
        mut change: QueueChange,
    ) -> Result<(), BrokerError> {
        for (label, key) in RETENTION {
            if change.writes(label) {
                let value = retention(label, &change.set);
                change.set.insert(key.to_owned(), value);
            }
        }
        let QueueChange { set, unset, .. } = change;
        let edit =
            TopicEdit { name: topic_name(&stream.name, 0), set, unset, replication_factor: 0 };
        self.topics.alter_known_topic(&self.gate.own_session(), &edit, false).await.map(drop)
    }

    /// Deletes a stream with its bindings. Its topic stays if it existed before, or if a queue reads it.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_stream(
        &self,
        session: &Session,
        stream: &Queue,
    ) -> Result<(), BrokerError> {
        self.gate.catch_up_for(session, Operation::Delete, Resource::Queue(&stream.name)).await?;
        let local = self.gate.admit(session, Operation::Delete, Resource::Queue(&stream.name))?;
        let current = self.known_stream(&stream.name)?.filter(|it| it.id == stream.id);
        let Some(id) = current.and_then(|it| it.topics.keys().next().copied()) else {
            return Ok(());
        };
        let name = topic_name(&stream.name, 0);
        let is_read = local.metadata().state().queues().of_topic(id).next().is_some();
        if stream.settings.contains_key(ID) && !is_read {
            self.topics.delete_topic(session, &name, id).await?;
        } else {
            let unset = stream.settings.keys().filter(|key| key.starts_with(PREFIX)).cloned();
            let edit = TopicEdit { name, unset: unset.collect(), ..TopicEdit::default() };
            self.topics.alter_known_topic(session, &edit, false).await?;
        }
        await_applied(local, local.metadata().applied()).await;
        Ok(())
    }
}
