//! Creates the Duramen queue for a declaration, and translates its arguments into settings.

use duramen_broker::labels::amqp::settings_of_arguments;
use duramen_broker::labels::policy::{self, Definition, HAS_DEFAULT_LIMIT};
use duramen_broker::{BrokerError, Operation, OwnedQueue, QueueEdit, Resource, Session};
use duramen_metadata::{Refusal, Settings};
use duramen_queue::keys::{self, Bury, DeadLetters, Span};

use crate::labels::{
    self, AUTO_DELETE, BURIES, DEAD_EXCHANGE, EXPIRES, Holder, ID, MAX_LENGTH, MAX_LENGTH_BYTES,
    MAX_PRIORITY, OVERFLOW, OWNER, QueueType, TWO_PRIORITIES, USED_AT, topic_name,
};
use crate::limits;
use crate::node::Node;

impl Node {
    /// Returns `false` if the queue existed before.
    pub(crate) async fn create_queue(
        &self,
        session: &Session,
        name: &str,
        labels: &Settings,
        holder: Option<Holder>,
    ) -> Result<bool, BrokerError> {
        let has_level_nine = self.has_level_nine();
        let mut set = settings(&self.stored_labels(labels), has_level_nine);
        set.insert(ID.to_owned(), format!("{:08x}", self.random_id()));
        if labels.contains_key(EXPIRES) {
            set.insert(USED_AT.to_owned(), self.broker.now_at_latest().as_millis().to_string());
        }
        let mut queue = OwnedQueue::new(name, set);
        if let Some(holder) = holder {
            // A queue with the name of a topic reads that topic.
            if has_level_nine
                && self.options.exclusive_bytes > 0
                && self.known_topic(&topic_name(name, 0)).is_none()
            {
                return self.create_in_memory(session, queue, holder).await;
            }
            queue
                .settings
                .insert(OWNER.to_owned(), format!("{} {}", holder.node, holder.connection));
        }
        let highest =
            labels.get(MAX_PRIORITY).filter(|_| !has_level_nine).and_then(|it| it.parse().ok());
        let topics = (0..labels::levels(highest.unwrap_or(0))).map(|level| topic_name(name, level));
        queue.topics = topics.zip(limits::PRIORITY_WEIGHTS).collect();
        queue.is_temporary =
            Some([OWNER, AUTO_DELETE, EXPIRES].iter().any(|it| queue.settings.contains_key(*it)));
        queue.topic_settings.extend(self.topic_settings());
        self.broker.queues().create_owned_queue(session, queue).await
    }

    pub(crate) fn topic_settings(&self) -> Settings {
        let largest = self.body_bytes_max() + limits::HEADERS_BYTES;
        [("max.message.bytes".to_owned(), largest.to_string())].into()
    }

    /// Adds the default delivery limit. Below feature level 14, no policy could lift that, or give a length.
    fn stored_labels(&self, declared: &Settings) -> Settings {
        let mut labels = declared.clone();
        if self.has_level_fourteen() {
            labels.extend(policy::change_for(declared, &Definition::new()).set);
            if QueueType::of(declared) == QueueType::Quorum {
                labels.insert(TWO_PRIORITIES.to_owned(), true.to_string());
            }
            return labels;
        }
        labels.remove(HAS_DEFAULT_LIMIT);
        if !labels.contains_key(MAX_LENGTH) && !labels.contains_key(MAX_LENGTH_BYTES) {
            labels.remove(OVERFLOW);
        }
        labels
    }

    async fn create_in_memory(
        &self,
        session: &Session,
        queue: OwnedQueue,
        holder: Holder,
    ) -> Result<bool, BrokerError> {
        // Publishers rely on the permissions of this topic, although it does not exist.
        authorize_own_topic(session, &queue.name)?;
        let edit = QueueEdit {
            name: queue.name,
            set: queue.settings,
            holder: Some(holder),
            ..QueueEdit::default()
        };
        match self.broker.queues().create_queue(session, edit, 0).await {
            Err(BrokerError::Refused(Refusal::QueueExists)) => Ok(false),
            created => created.map(|_| true),
        }
    }
}

/// Checks the permissions that the creation of a queue's topic needs.
pub(crate) fn authorize_own_topic(session: &Session, queue: &str) -> Result<(), BrokerError> {
    for operation in [Operation::Create, Operation::Read] {
        session.authorize(operation, Resource::Topic(&topic_name(queue, 0)))?;
    }
    Ok(())
}

/// Returns the labels with their settings. The broker refuses those that need a higher level.
fn settings(labels: &Settings, has_level_nine: bool) -> Settings {
    let mut set = labels.clone();
    if labels.contains_key(DEAD_EXCHANGE) && has_level_nine {
        set.extend(labels::flags([(BURIES, true)]));
        set.extend([keys::EXPIRED.with(Bury), keys::DEAD_RETENTION.with(Span::Unlimited)]);
    } else {
        set.extend([keys::DEAD_LETTERS.with(DeadLetters::Drop)]);
    }
    set.extend(settings_of_arguments(&set, has_level_nine));
    set
}
