//! Deletes entities. The part that clients name goes last, so an interrupted call can be repeated.

use std::sync::Arc;

use duramen_broker::labels::is_topic_of;
use duramen_broker::{Operation, Resource};
use duramen_metadata::Queue;
use duramen_queue::keys;
use http::Response;

use super::find::Found;
use super::{Call, Reply};
use crate::entity::properties::Kind;
use crate::entity::{DEAD_LETTERS, topic_of};
use crate::error::{Condition, Failure};

impl Call<'_> {
    pub(super) async fn delete(&self, path: &str) -> Reply {
        let name = self.node.name_of(path);
        let found = self.existing(&name)?;
        for queue in self.plan_deletion(&name, &found)? {
            self.queues().delete_with_topics(self.user, &queue).await?;
        }
        if let Found::Topic(topic) = found {
            self.node.broker.topics().delete_topic(self.user, &topic.name, topic.id).await?;
        }
        self.node.broker.metadata().spread().await;
        Ok(Response::default())
    }

    /// Returns the queues in the order of their deletion. It checks all permissions first, so that a
    /// denied call deletes nothing.
    fn plan_deletion(&self, name: &str, found: &Found) -> Result<Vec<Arc<Queue>>, Failure> {
        self.user.authorize(Operation::Delete, found.resource())?;
        let mut named = self.subscriptions(name)?;
        match found {
            Found::Queue(queue) => named.push(Arc::clone(queue)),
            Found::Topic(topic) => {
                let readers = self.queues_where(|it| it.topics.contains_key(&topic.id))?;
                if readers.iter().any(|reader| named.iter().all(|it| it.id != reader.id)) {
                    return Err(Condition::NotAllowed.because(format!(
                        "a queue that is not a subscription reads '{name}': delete that queue first"
                    )));
                }
            }
        }
        let mut all = Vec::new();
        for queue in named {
            if let Some(Found::Queue(it)) =
                self.look_up(&format!("{}{DEAD_LETTERS}", queue.name))?
            {
                all.push(it);
            }
            all.push(queue);
        }
        for queue in &all {
            self.user.authorize(Operation::Delete, Resource::Queue(&queue.name))?;
            let topic = topic_of(&queue.name);
            let is_own =
                self.node.broker.metadata().read(|state| {
                    state.topic(&topic).is_some_and(|it| is_topic_of(it, &queue.name))
                })?;
            if is_own {
                self.user.authorize(Operation::Delete, Resource::Topic(&topic))?;
            }
        }
        let topic = topic_of(name);
        let sources =
            self.queues_where(|it| keys::DEAD_LETTERS.topic(&it.settings) == Some(topic.as_str()))?;
        if found.kind() != Kind::Subscription
            && sources.iter().any(|source| all.iter().all(|it| it.id != source.id))
        {
            return Err(Condition::NotAllowed.because(format!(
                "'{name}' receives another entity's dead letters: change its ForwardDeadLetteredMessagesTo first"
            )));
        }
        Ok(all)
    }
}
