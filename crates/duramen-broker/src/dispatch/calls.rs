//! Passes the calls of other nodes to the features that execute them.

use duramen_types::{Offset, TopicPartition};

use super::Dispatch;
use super::permissions::authorize;
use crate::access::authorize::Caller;
use crate::error::BrokerError;
use crate::features::Features;
use crate::forward::format::{self, Answer, Failure, LeaderCall, PeerCall};
use crate::{limits, retention};

impl Dispatch {
    /// Answers the encoded call of another node.
    pub(super) async fn answer_peer(&self, call: &[u8]) -> Result<Answer, Failure> {
        let Self { features, local } = self;
        match format::decode(call)? {
            PeerCall::Leader(id, call) => Ok(self.execute(None, id, call).await?),
            PeerCall::LeaderFor(id, call, origin) => {
                let caller = Caller::from(*origin);
                authorize(local, &caller, id, &call).await?;
                Ok(self.execute(Some(&caller), id, call).await?)
            }
            PeerCall::WorkerReplies(responses) => {
                features.queues.respond(None, responses);
                Ok(Answer::Received)
            }
            PeerCall::TopicReplies(topic, responses) => {
                features.queues.respond(Some(topic), responses);
                Ok(Answer::Received)
            }
            PeerCall::AwaitApplied(index) => {
                local.metadata().wait_for(index).await.map_err(BrokerError::from)?;
                Ok(Answer::Received)
            }
            PeerCall::CleanOffset(id, replica) => {
                let handle = local.replicas.get(id).filter(|it| it.group.replica() == replica);
                Ok(Answer::CleanOffset(handle.map_or(Offset::ZERO, |it| it.group.clean_offset())))
            }
            PeerCall::Memory(call) => Ok(features.queues.execute_in_memory(local, *call).await?),
            PeerCall::Consumers(queues) => Ok(Answer::Consumers(
                features.queues.activities(&queues).map(|it| it.consumers).collect(),
            )),
            PeerCall::Activity(queues) => {
                Ok(Answer::Activity(features.queues.activities(&queues).collect()))
            }
            PeerCall::Rates(names) => Ok(Answer::Rates(features.queues.own_rates(local, &names))),
            PeerCall::Store => Ok(Answer::Store(features.tier.store_state())),
            PeerCall::Object(key) => Ok(Answer::Object(features.tier.presence(local, &key).await)),
            PeerCall::Tier(id) => Ok(Answer::Tier(retention::describe_tier(local, id).await?)),
            PeerCall::Grpc(origin, question) => {
                features.peers.answer_grpc(Caller::from(*origin), question).await
            }
            PeerCall::Kafka(origin, question) => {
                features.peers.answer_kafka(Caller::from(*origin), question).await
            }
            PeerCall::Amqp(origin, question) => {
                Ok(features.peers.answer_amqp(Caller::from(*origin), &question))
            }
            PeerCall::Relay(origin, question) => {
                features.peers.answer_relayed(Caller::from(*origin), question).await
            }
        }
    }

    /// Executes a call in a partition that this node leads.
    async fn execute(
        &self,
        caller: Option<&Caller>,
        id: TopicPartition,
        call: LeaderCall,
    ) -> Result<Answer, BrokerError> {
        if call.wait() > limits::LONG_WAIT {
            return Err(BrokerError::invalid("wait", "is too long"));
        }
        let local = &self.local;
        let Features { log, queues, transactions, schemas, .. } = &*self.features;
        match call {
            LeaderCall::Queue(ledger, index, call) => {
                queues.execute(local, caller, (id, ledger), index, call).await
            }
            LeaderCall::History(ledger, offset) => queues.history(local, id, ledger, offset).await,
            LeaderCall::Produce(batches) => {
                log.append(local, id, batches).await.map(Answer::Produced)
            }
            LeaderCall::Offer(batches) => log.offer_here(local, id, batches).await,
            LeaderCall::Locate(position, wait) => log.locate_here(local, id, position, wait).await,
            LeaderCall::Fetch(offset, bytes_max) => {
                log.fetch_here(local, id, offset, bytes_max).await
            }
            LeaderCall::Transaction(call) => transactions.execute(local, id, *call).await,
            LeaderCall::Schemas(change) => schemas.execute(local, caller, id, *change).await,
        }
    }
}
