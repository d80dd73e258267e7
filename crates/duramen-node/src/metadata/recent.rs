//! The queues and topics that have changed so recently that another node may route without the change.

use std::collections::VecDeque;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_metadata::Command;
use duramen_types::MetadataIndex;
use tokio::time::Instant;

use crate::limits;

/// A change of the metadata that this node has just applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecentChange {
    /// The index of its entry.
    pub index: MetadataIndex,
    /// From then on, a node that lacks the change no longer routes.
    pub settled_at: Instant,
}

impl RecentChange {
    fn new(index: MetadataIndex) -> Self {
        Self { index, settled_at: Instant::now() + limits::APPLIED_WAIT }
    }

    fn is_settled(&self) -> bool {
        self.settled_at <= Instant::now()
    }
}

#[derive(Debug, Default)]
pub(super) struct RecentChanges(Mutex<Changes>);

#[derive(Debug, Default)]
struct Changes {
    /// The oldest is first.
    named: VecDeque<(String, RecentChange)>,
    /// The last change that may concern any name.
    unnamed: Option<RecentChange>,
}

impl RecentChanges {
    /// Notes a command that may let a queue or a stream appear.
    pub(super) fn note(&self, index: MetadataIndex, command: &Command) {
        let name = match command {
            Command::CreateQueue(change) | Command::AlterQueue(change) => &change.name,
            Command::ChangeLifetime(change) => &change.name,
            Command::CreateTopic(topic) => &topic.name,
            Command::AlterTopic(change) => &change.name,
            _ => return,
        };
        let mut changes = lock(&self.0);
        while changes.named.front().is_some_and(|(_, change)| change.is_settled()) {
            changes.named.pop_front();
        }
        changes.named.push_back((name.clone(), RecentChange::new(index)));
        if changes.named.len() > limits::RECENT_CHANGES_MAX {
            let oldest = changes.named.pop_front().map(|(_, change)| change);
            changes.unnamed = changes.unnamed.max(oldest);
        }
    }

    /// Notes a snapshot, which may have changed anything.
    pub(super) fn note_all(&self, index: MetadataIndex) {
        lock(&self.0).unnamed = Some(RecentChange::new(index));
    }

    /// Returns the last change of the queues and topics with these names, unless it is settled.
    pub(super) fn last_of(&self, names: &[&str]) -> Option<RecentChange> {
        let changes = lock(&self.0);
        let named = changes.named.iter().rfind(|(name, _)| names.contains(&name.as_str()));
        let last = changes.unnamed.max(named.map(|(_, change)| *change));
        last.filter(|change| !change.is_settled())
    }
}

#[cfg(test)]
mod tests {
    use duramen_metadata::QueueChange;

    use super::*;

    fn create(changes: &RecentChanges, index: u64, name: &str) {
        let queue = QueueChange { name: name.to_owned(), ..QueueChange::default() };
        changes.note(MetadataIndex::new(index), &Command::CreateQueue(queue));
    }

    fn last_index(changes: &RecentChanges, name: &str) -> Option<u64> {
        changes.last_of(&[name]).map(|change| change.index.get())
    }

    #[tokio::test(start_paused = true)]
    async fn change_concerns_only_its_name_and_only_until_it_is_settled() {
        let changes = RecentChanges::default();
        create(&changes, 1, "jobs");
        tokio::time::advance(limits::ROUTES_AGE_MAX).await;
        create(&changes, 2, "replies");
        assert_eq!(last_index(&changes, "jobs"), Some(1));
        assert_eq!(last_index(&changes, "old"), None);
        tokio::time::advance(limits::ROUTES_AGE_MAX).await;
        assert_eq!(last_index(&changes, "jobs"), None);
        assert_eq!(last_index(&changes, "replies"), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_and_forgotten_change_concern_every_name() {
        let changes = RecentChanges::default();
        changes.note_all(MetadataIndex::new(1));
        assert_eq!(last_index(&changes, "jobs"), Some(1));
        create(&changes, 2, "jobs");
        for index in (3..).take(limits::RECENT_CHANGES_MAX) {
            create(&changes, index, "replies");
        }
        assert_eq!(lock(&changes.0).named.len(), limits::RECENT_CHANGES_MAX);
        assert_eq!(last_index(&changes, "jobs"), Some(2));
        assert_eq!(last_index(&changes, "other"), Some(2));
        tokio::time::advance(limits::APPLIED_WAIT).await;
        assert_eq!(last_index(&changes, "jobs"), None);
    }
}
