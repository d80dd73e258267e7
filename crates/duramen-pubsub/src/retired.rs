//! Finds the successor of a deleted dead-letter topic.

use duramen_broker::QueueEdit;
use duramen_metadata::{Queue, State, dead_topic};
use duramen_queue::keys;

use crate::call::Call;
use crate::error::CallError;
use crate::labels::DEAD_TOPIC_PATH;
use crate::projects::is_retired;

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
        let owner =
            queue.owners.dead_topic.as_ref().map(|it| call.broker().gate().owner_session(it));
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
