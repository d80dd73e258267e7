//! What the broker runs on its node: background loops, and the state of each replica.

pub(crate) mod calls;
mod permissions;

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_metadata::Topic;
use duramen_node::{Attachments, NewReplica, Services};
use duramen_raft::{RaftGroup, StateMachine};
use duramen_types::{PartitionId, TopicPartition};

use crate::access::serving_node::ServingNode;
use crate::admin::gauges;
use crate::groups::coordinator::ShardHandle;
use crate::groups::shard::{Shard, ShardCopy};
use crate::log::partition::WriteQueue;
use crate::queues::background;
use crate::queues::shared::ReplicaQueues;
use crate::retention::{compaction, trim};

/// The broker's part of a node.
pub(crate) struct Running(pub(crate) Arc<ServingNode>);

impl Services for Running {
    fn run(&self) -> Boxed<'_> {
        let local = &self.0;
        Box::pin(async move {
            tokio::select! {
                biased;
                () = trim::run(local) => {}
                () = Box::pin(compaction::run(local)) => {}
                () = background::run(local) => {}
                () = Box::pin(crate::transactions::sweep::run(local)) => {}
                () = gauges::run(local) => {}
                () = crate::groups::metrics::run(local) => {}
                () = crate::admin::history::run(local) => {}
            }
        })
    }

    fn prepare_replica(&self, id: TopicPartition, topic: &Topic) -> Box<dyn NewReplica + '_> {
        let shard = topic.is_internal().then(ShardCopy::new);
        Box::new(Opening { local: &self.0, partition: id.partition, shard })
    }

    fn answer(&self, call: Bytes) -> Boxed<'_, Bytes> {
        Box::pin(async move { calls::answer(&self.0, &call).await })
    }
}

/// A replica that is being opened.
struct Opening<'a> {
    local: &'a ServingNode,
    partition: PartitionId,
    /// The consumer groups, if the partition is a group shard.
    shard: Option<Arc<ShardCopy>>,
}

impl NewReplica for Opening<'_> {
    fn machine(&self) -> Option<Box<dyn StateMachine>> {
        self.shard.as_ref().map(|shard| shard.machine(self.local.fail_stop.clone()))
    }

    fn attach(self: Box<Self>, group: &Arc<RaftGroup>) -> Attachments {
        let Self { local, partition, shard } = *self;
        let writes = WriteQueue::new(&local.env, Arc::clone(group), &local.writes);
        let mut all: Vec<Box<dyn Any + Send + Sync>> =
            vec![Box::new(writes), Box::new(ReplicaQueues::default())];
        if let Some(copy) = shard {
            let shard = Shard::new(local, &local.groups, partition, Arc::clone(group), copy);
            all.push(Box::new(ShardHandle::start(shard, local.groups.assignor)));
        }
        all.into()
    }
}
