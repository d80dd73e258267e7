//! Below feature level 9, each node writes the numbers of its consumers to a label of their queue.

use std::collections::BTreeMap;

use duramen_broker::Consumers;
use duramen_metadata::Settings;
use duramen_types::NodeId;

use crate::error::Failure;
use crate::labels::{CONSUMERS, Declared, EXPIRES, USED_AT};
use crate::node::Node;

/// Returns the consumers of each node that has some.
pub(super) fn recorded(queue: &Declared) -> impl Iterator<Item = (NodeId, Consumers)> {
    queue.labels(CONSUMERS).filter_map(|(key, value)| {
        let node = NodeId::new(key.strip_prefix(CONSUMERS)?.parse().ok()?);
        let (all, exclusive) = value.split_once(' ')?;
        let consumers = Consumers { all: all.parse().ok()?, exclusive: exclusive.parse().ok()? };
        (consumers.all > 0 && key == consumers_key(node)).then_some((node, consumers))
    })
}

fn consumers_key(node: NodeId) -> String {
    format!("{CONSUMERS}{node}")
}

impl Node {
    /// Returns the labels to set and to remove, if those of this node or of a lost one are outdated.
    pub(crate) fn outdated_counts(&self, queue: &Declared) -> Option<(Settings, Vec<String>)> {
        if self.has_level_nine() {
            return None;
        }
        let (this, local) = (self.broker.housekeeping().node_id(), self.usage.local(queue.id()));
        let before: BTreeMap<_, _> = recorded(queue).collect();
        let mut after = before.clone();
        after.retain(|node, _| *node != this && !self.is_gone(*node));
        after.extend((local.all > 0).then_some((this, local)));
        if before == after {
            return None;
        }
        let mut set = Settings::new();
        if local.all > 0 {
            set.insert(consumers_key(this), format!("{} {}", local.all, local.exclusive));
        }
        if queue.has(EXPIRES) {
            set.insert(USED_AT.to_owned(), self.env.clock.now().as_millis().to_string());
        }
        Some((
            set,
            before
                .into_keys()
                .filter(|node| !after.contains_key(node))
                .map(consumers_key)
                .collect(),
        ))
    }

    /// Brings the labels of a queue up to date.
    pub(crate) async fn record_consumers(&self, queue: &Declared) -> Result<(), Failure> {
        // An older count must not overwrite a newer one.
        let _writing = self.lock_usage(queue).await;
        match self.current(queue)?.and_then(|queue| self.outdated_counts(&queue)) {
            Some((set, unset)) => self.relabel(&self.own, queue, set, unset).await,
            None => Ok(()),
        }
    }
}
