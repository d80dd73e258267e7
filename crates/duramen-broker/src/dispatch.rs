//! Connects the node to the features: background work, new replicas, and calls from other nodes.

mod calls;
mod permissions;

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_metadata::Topic;
use duramen_node::{Attachments, NewReplica, Services};
use duramen_raft::{RaftGroup, StateMachine};
use duramen_types::{NodeId, PartitionId, TopicPartition};

use crate::access::serving_node::ServingNode;
use crate::features::Features;
use crate::forward::format;
use crate::groups::shard::ShardCopy;
use crate::log::fetch::ReplicaReads;
use crate::queues::shared::ReplicaQueues;
use crate::tier::ReplicaTier;

/// The features, on a node that has opened its metadata.
pub(crate) struct Dispatch {
    pub(crate) features: Arc<Features>,
    pub(crate) local: Arc<ServingNode>,
}

impl Services for Dispatch {
    fn run(&self) -> Boxed<'_> {
        let Self { features, local } = self;
        Box::pin(async move {
            tokio::select! {
                biased;
                () = features.retention.run(local) => {}
                () = features.queues.run(local) => {}
                () = Box::pin(features.tier.run(local, &features.queues)) => {}
                () = Box::pin(features.transactions.run(local)) => {}
                () = features.admin.run(local) => {}
                () = Box::pin(features.tier.measure(local)) => {}
            }
        })
    }

    fn prepare_replica(&self, id: TopicPartition, topic: &Topic) -> Box<dyn NewReplica + '_> {
        let shard = topic.is_internal().then(ShardCopy::new);
        Box::new(Opening { dispatch: self, partition: id.partition, shard })
    }

    fn may_return_leadership(&self, topic: &Topic, to: NodeId) -> bool {
        self.features.tier.may_return_leadership(topic, to)
    }

    fn answer(&self, call: Bytes) -> Boxed<'_, Bytes> {
        Box::pin(async move {
            let answer = self.answer_peer(&call).await;
            format::encode(&answer.map_err(|it| it.at_level(self.local.metadata().level())))
        })
    }
}

/// A replica that is being opened.
struct Opening<'a> {
    dispatch: &'a Dispatch,
    partition: PartitionId,
    /// The consumer groups, if the partition is a group shard.
    shard: Option<Arc<ShardCopy>>,
}

impl NewReplica for Opening<'_> {
    fn machine(&self) -> Option<Box<dyn StateMachine>> {
        self.shard.as_ref().map(|shard| shard.machine(self.dispatch.local.fail_stop.clone()))
    }

    fn attach(self: Box<Self>, group: &Arc<RaftGroup>) -> Attachments {
        let Dispatch { features, local } = self.dispatch;
        let mut all: Vec<Box<dyn Any + Send + Sync>> = vec![
            Box::new(features.log.write_queue(group)),
            Box::new(ReplicaReads::default()),
            Box::new(ReplicaQueues::default()),
            Box::new(ReplicaTier::default()),
        ];
        if let Some(copy) = self.shard {
            all.push(Box::new(features.groups.start_shard(local, self.partition, group, copy)));
        }
        all.into()
    }
}
