//! Tells tasks of only those changes of the metadata that concern them. A node has thousands of
//! queues, and each declaration or binding is a change.

use std::collections::BTreeMap;
use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_metadata::Command;
use duramen_types::TopicId;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(super) struct Watchers {
    pub(super) layout: watch::Sender<()>,
    queues: Mutex<BTreeMap<TopicId, watch::Sender<()>>>,
}

impl Watchers {
    pub(super) fn of_queues(&self, topic: TopicId) -> watch::Receiver<()> {
        lock(&self.queues).entry(topic).or_default().subscribe()
    }

    /// Reports a command that may affect the queues of some topics.
    pub(super) fn notify(&self, command: &Command, topics: &[TopicId]) {
        if command.changes_layout() {
            self.layout.send_replace(());
        }
        let mut queues = lock(&self.queues);
        topics.iter().filter_map(|topic| queues.get(topic)).for_each(|it| it.send_replace(()));
        if command.deletes_topics() {
            queues.retain(|_, sender| !sender.is_closed());
        }
    }

    pub(super) fn notify_all(&self) {
        self.layout.send_replace(());
        lock(&self.queues).retain(|_, sender| sender.send(()).is_ok());
    }
}
