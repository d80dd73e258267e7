//! Finds the names of topics in the metadata of stopped nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use duramen_broker::read_state_machine;
use duramen_env::Disk;
use duramen_metadata::{Command, State};

/// The name for each topic id.
pub(super) struct TopicNames(BTreeMap<String, String>);

impl TopicNames {
    /// Reads the metadata in data directories, and skips its damaged parts. An id never gets another
    /// name, so uncommitted commands and the copies of different nodes cannot conflict.
    pub(super) fn read(disk: &Arc<dyn Disk>, dirs: &BTreeSet<PathBuf>) -> Self {
        let mut names = BTreeMap::new();
        for dir in dirs {
            let snapshot = read_state_machine(disk, &dir.join("metadata"), &mut |command| {
                if let Ok(Command::CreateTopic(topic)) = Command::decode(command) {
                    names.insert(topic.id.to_string(), topic.name);
                }
            });
            if let Some(state) = snapshot.and_then(|bytes| State::decode(&bytes).ok()) {
                names.extend(state.topics().map(|it| (it.id.to_string(), it.name.clone())));
            }
        }
        Self(names)
    }

    /// Returns the name of the topic in `ID-PARTITION`.
    pub(super) fn of(&self, partition: &str) -> Option<String> {
        self.0.get(partition.rsplit_once('-')?.0).cloned()
    }
}
