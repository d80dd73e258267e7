//! Deleted topics whose subscriptions still have a backlog. Such a topic is hidden by a label, and removed
//! when its queues are empty.

use std::sync::Arc;

use duramen_broker::{BrokerError, Deletion, Operation, QueueEdit, Resource};
use duramen_metadata::{Queue, State, Topic, TopicEdit, dead_topic};
use duramen_queue::keys;
use duramen_types::TopicId;
use duramen_types::label::RETIRED;

use crate::call::{Call, Node};
use crate::error::CallError;
use crate::labels::DEAD_TOPIC_PATH;
use crate::limits;
use crate::projects::is_retired;

pub(crate) async fn retire(call: &Call, topic: &Topic) -> Result<(), CallError> {
    call.session.authorize(Operation::Delete, Resource::Topic(&topic.name))?;
    let housekeeping = call.broker().housekeeping();
    let set = [(RETIRED.to_owned(), "true".to_owned())].into();
    let edit = TopicEdit { name: topic.name.clone(), set, ..TopicEdit::default() };
    call.broker().topics().alter_known_topic(&housekeeping.own_session(), &edit, false).await?;
    // All nodes stop publishing before the backlog is counted.
    housekeeping.spread_metadata().await;
    sweep(&call.node, topic).await;
    Ok(())
}

/// Sends dead letters to a topic that was created again under another stored name. Each setting is
/// changed in the name of its owner.
pub(crate) async fn redirect_dead_letters(
    call: &Call,
    path: &str,
    name: &str,
) -> Result<(), CallError> {
    let is_astray = |state: &State, queue: &Queue| {
        queue.settings.get(DEAD_TOPIC_PATH).is_some_and(|it| it == path)
            && dead_topic(&queue.settings)
                .is_some_and(|old| state.topic(old).is_none_or(|it| is_retired(it.as_ref())))
    };
    let queues: Vec<_> = call.metadata(|state| {
        state.queues().iter().filter(|it| is_astray(state, it)).cloned().collect()
    })?;
    for queue in queues {
        let owner = queue
            .owners
            .dead_topic
            .as_ref()
            .map(|it| call.broker().housekeeping().owner_session(it));
        let set = [(keys::DEAD_LETTERS.name().to_owned(), name.to_owned())].into();
        let edit = QueueEdit { name: queue.name.clone(), set, ..QueueEdit::default() };
        if let Err(error) = call
            .broker()
            .queues()
            .alter_known_queue(owner.as_ref().unwrap_or(&call.session), edit)
            .await
        {
            tracing::warn!(queue = queue.name, %error, "could not dead-letter to a new topic: set the policy again");
        }
    }
    Ok(())
}

pub(crate) async fn sweep_forever(node: Arc<Node>) {
    loop {
        tokio::time::sleep(limits::SWEEP_INTERVAL).await;
        let retired = |state: &State| {
            Vec::from_iter(state.topics().filter(|it| is_retired(it.as_ref())).cloned())
        };
        for topic in node.broker.housekeeping().with_metadata(retired).unwrap_or_default() {
            sweep(&node, &topic).await;
        }
    }
}

/// Removes a topic if it is retired and no queue needs it. After a failure, a later sweep does so.
pub(crate) async fn sweep(node: &Node, topic: &Topic) {
    if let Err(error) = Box::pin(try_sweep(node, topic)).await {
        tracing::debug!(topic = topic.name, %error, "could not remove a deleted topic");
    }
}

async fn try_sweep(node: &Node, topic: &Topic) -> Result<(), BrokerError> {
    let housekeeping = node.broker.housekeeping();
    let session = housekeeping.own_session();

    let Some(queues) = housekeeping.with_metadata(|state| readers(state, topic.id))? else {
        return Ok(());
    };
    for queue in &queues {
        for (source, summary) in node.broker.queues().describe_queue(&session, &queue.name).await? {
            let it = summary?;
            if source.id.topic == topic.id
                && [
                    it.backlog,
                    it.ready,
                    it.leased,
                    it.waiting,
                    it.parked,
                    it.dead,
                    it.outbox_bytes,
                ] != [0; 7]
            {
                return Ok(());
            }
        }
    }
    for removal in housekeeping.confirm(vec![Removal { topic: topic.id, queues }]).await? {
        node.broker.topics().delete_topic(&session, &topic.name, removal.topic).await?;
    }
    Ok(())
}

/// The removal of a retired topic, whose queues were found empty.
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
