//! The streams of AMQP. A stream is a topic with a label, so no ledger holds back its retention.

use std::sync::Arc;

use duramen_types::{FeatureLevel, LedgerId, QueueId, TopicId, label};
use xxhash_rust::xxh3::xxh3_64;

use super::State;
use crate::aliases::amqp::STREAM;
use crate::aliases::topic_name;
use crate::queue::{Queue, Subscription};
use crate::topic::Topic;

impl State {
    /// Returns a stream in the form of a queue with its topic and the labels of that topic.
    #[must_use]
    pub fn stream(&self, name: &str) -> Option<Arc<Queue>> {
        self.stream_of(self.topic(&topic_name(name, 0))?).filter(|it| it.name == name)
    }

    /// Returns all streams.
    pub fn streams(&self) -> impl Iterator<Item = Arc<Queue>> {
        self.topics().filter_map(|topic| self.stream_of(topic))
    }

    fn stream_of(&self, topic: &Topic) -> Option<Arc<Queue>> {
        let name = topic.settings.get(STREAM)?;
        if self.level < FeatureLevel::FOURTEEN || topic_name(name, 0) != topic.name {
            return None;
        }
        let mut settings = topic.settings.clone();
        settings.retain(|key, _| label::is_label(key));
        let subscription = Subscription { ledger: LedgerId::new(0), weight: 1, partitions: 1 };
        Some(Arc::new(Queue {
            name: name.clone(),
            id: QueueId::new(xxh3_64(topic.id.as_bytes())),
            topics: [(topic.id, subscription)].into(),
            settings,
            ..Queue::default()
        }))
    }

    /// Whether a binding can lead to a name.
    pub(super) fn is_destination(&self, name: &str) -> bool {
        self.queues.get(name).is_some() || self.stream(name).is_some()
    }

    /// Returns the name of the stream that a topic is.
    pub(super) fn stream_name(&self, id: TopicId) -> Option<String> {
        Some(self.stream_of(self.topic_by_id(id)?)?.name.clone())
    }

    /// Removes the bindings to what was a stream before a change of its topic.
    pub(super) fn unbind_stream(&mut self, name: Option<String>) {
        if let Some(name) = name {
            self.unbind_queue(&name);
        }
    }
}
