//! The names of topics for the log. They have their own lock, because lines are also logged under
//! that of the state. They outlast their topics, whose replicas close after the deletion.

use std::collections::BTreeMap;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_metadata::State;
use duramen_types::TopicId;

/// The names of deleted topics are dropped when there are more than this.
const DELETED_NAMES: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct TopicNames(Mutex<BTreeMap<TopicId, String>>);

impl TopicNames {
    pub(super) fn get(&self, id: TopicId) -> Option<String> {
        lock(&self.0).get(&id).cloned()
    }

    /// Remembers the name of a topic, if the state has it.
    pub(super) fn add(&self, state: &State, id: TopicId) {
        let Some(topic) = state.topic_by_id(id) else { return };
        let mut names = lock(&self.0);
        names.insert(id, topic.name.clone());
        if names.len() > state.topic_count() + DELETED_NAMES {
            names.retain(|id, _| state.topic_by_id(*id).is_some());
        }
    }
}
