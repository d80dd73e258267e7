//! The connections on which a node forwards calls, and the leaders that answered last.

use std::collections::BTreeMap;
use std::sync::Mutex;

use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_net::Channel;
use duramen_types::{NodeId, TopicPartition};

use crate::limits;

#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// Waiting calls have their own connection, so that they cannot occupy all streams.
    channels: Mutex<BTreeMap<(NodeId, bool), Channel>>,
    leaders: Mutex<BTreeMap<TopicPartition, NodeId>>,
}

impl Channels {
    pub(crate) fn channel(&self, env: &Env, node: NodeId, address: &str, waits: bool) -> Channel {
        let mut channels = lock(&self.channels);
        let channel = channels.entry((node, waits)).or_insert_with(|| Channel::new(env, address));
        if channel.address() != address {
            *channel = Channel::new(env, address);
        }
        channel.clone()
    }

    pub(crate) fn leader(&self, partition: TopicPartition) -> Option<NodeId> {
        lock(&self.leaders).get(&partition).copied()
    }

    pub(crate) fn set_leader(&self, partition: TopicPartition, leader: Option<NodeId>) {
        let mut leaders = lock(&self.leaders);
        leaders.remove(&partition);
        if leaders.len() >= limits::LEADERS_REMEMBERED {
            leaders.clear();
        }
        leaders.extend(leader.map(|node| (partition, node)));
    }
}
