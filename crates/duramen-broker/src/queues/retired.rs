//! Topics that were deleted while their queues had a backlog. Each is removed when these are empty.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Queue, State, Topic, TopicEdit};
use duramen_types::TopicId;
use duramen_types::label::{PUBSUB_NAME, RETIRED, is_set};

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::deletion::{Deletion, confirm};
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::limits;

/// Labels that were copied to a topic with another name do not count.
fn is_retired(topic: &Topic) -> bool {
    is_set(&topic.settings, RETIRED)
        && topic
            .settings
            .get(PUBSUB_NAME)
            .is_some_and(|path| crate::labels::pubsub::is_stored_as(path, &topic.name))
}

impl Queues {
    /// Deletes a topic as soon as its queues are empty.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn retire_topic(&self, session: &Session, topic: &Topic) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Delete, Resource::Topic(&topic.name))?;
        let set = [(RETIRED.to_owned(), true.to_string())].into();
        let edit = TopicEdit { name: topic.name.clone(), set, ..TopicEdit::default() };
        self.topics.alter_known_topic(&self.gate.own_session(), &edit, false).await?;
        // All nodes stop publishing before the backlog is counted.
        await_applied(local, local.metadata().applied()).await;
        self.remove_if_retired(topic).await;
        Ok(())
    }

    /// Removes a topic if it is retired and no queue needs it. After a failure, the reaper does so.
    #[boxed]
    pub async fn remove_if_retired(&self, topic: &Topic) {
        if let Err(error) = self.try_remove_retired(topic).await {
            tracing::debug!(topic = topic.name, %error, "could not remove a deleted topic");
        }
    }

    /// Never returns.
    #[boxed]
    pub(super) async fn reap_topics(&self, local: &ServingNode) {
        loop {
            tokio::time::sleep(limits::RETIRED_INTERVAL).await;
            let retired: Vec<_> =
                local.metadata().state().topics().filter(|it| is_retired(it)).cloned().collect();
            for topic in retired {
                self.remove_if_retired(&topic).await;
            }
        }
    }

    async fn try_remove_retired(&self, topic: &Topic) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        let session = self.gate.own_session();
        let Some(queues) = readers(&local.metadata().state(), topic.id) else { return Ok(()) };
        for queue in &queues {
            for (source, summary) in self.describe_queue(&session, &queue.name).await? {
                let it = summary?;
                let counts = [it.backlog, it.ready, it.leased, it.waiting, it.parked, it.dead];
                if source.id.topic == topic.id && (counts != [0; 6] || it.outbox_bytes > 0) {
                    return Ok(());
                }
            }
        }
        for removal in confirm(local, vec![Removal { topic: topic.id, queues }]).await? {
            self.topics.delete_topic(&session, &topic.name, removal.topic).await?;
        }
        Ok(())
    }
}

/// The removal of a retired topic with queues that were found empty.
struct Removal {
    topic: TopicId,
    queues: Vec<Arc<Queue>>,
}

impl Deletion for Removal {
    fn is_allowed(&self, state: &State) -> bool {
        readers(state, self.topic).as_ref() == Some(&self.queues)
    }
}

/// Returns `None` unless the topic is retired. A restore has yet to create the queues of its topics.
fn readers(state: &State, id: TopicId) -> Option<Vec<Arc<Queue>>> {
    state.topic_by_id(id).filter(|it| is_retired(it.as_ref()) && !it.is_restoring())?;
    Some(state.queues().of_topic(id).map(|(_, queue)| Arc::clone(queue)).collect())
}
