//! The admin service: topics and the cluster.

mod partitions;
mod transactions;

use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::{Broker, MoveRequest, TopicDescription};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_server::AdminService;
use duramen_types::{MetadataIndex, NodeId, PartitionId};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::gate::split;
use crate::report;
use crate::service::answered;
use crate::{balance, limits, translate};

/// The admin service of a node.
pub(crate) struct AdminApi {
    broker: Arc<Broker>,
}

impl AdminApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }
}

#[async_trait]
impl AdminService for AdminApi {
    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::TopicReply>, Status> {
        let (session, request) = split(request);
        let only = request.validate_only;
        let topic = translate::topic_request(request);
        let created = self.broker.topics().create_topic(&session, topic, only).await;
        answered(created.map(|(topic, index)| translate::topic_reply(topic, index)))
    }

    async fn alter_topic(
        &self,
        request: Request<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::TopicReply>, Status> {
        let (session, request) = split(request);
        let only = request.validate_only;
        let edit = translate::topic_edit(request);
        let altered = self.broker.topics().alter_topic(&session, &edit, only).await;
        answered(altered.map(|(topic, index)| translate::topic_reply(topic, index)))
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        let (session, request) = split(request);
        let deleted = async {
            let id = translate::topic_id(&request.id)?;
            self.broker.topics().delete_topic(&session, &request.name, id).await
        };
        let response =
            |index: MetadataIndex| v1::DeleteTopicResponse { metadata_index: index.get() };
        answered(deleted.await.map(response))
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        let (session, request) = split(request);
        let index = MetadataIndex::new(request.metadata_index);
        let listed = self.broker.topics().list_topics(&session, index).await;
        answered(listed.map(|(topics, index)| topic_page(topics, &request.after, index)))
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::TopicReply>, Status> {
        let (session, request) = split(request);
        let index = MetadataIndex::new(request.metadata_index);
        let described = self.broker.topics().describe_topic(&session, &request.name, index).await;
        let tier = self.broker.tier().describe(&session, Some(request.name.as_str())).await;
        let reply = described.map(|(topic, index)| translate::topic_reply(topic, index));
        answered(reply.map(|reply| v1::TopicReply { tier, ..reply }))
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::TopicReply>, Status> {
        let (session, request) = split(request);
        let request = MoveRequest {
            topic: request.topic,
            partition: PartitionId::new(request.partition),
            from: NodeId::new(request.from),
            to: NodeId::new(request.to),
            cancel: request.cancel,
            metadata_index: MetadataIndex::new(request.metadata_index),
        };
        let moved = self.broker.admin().move_replica(&session, &request).await;
        answered(moved.map(|(topic, index)| translate::topic_reply(topic, index)))
    }

    async fn move_leader(
        &self,
        request: Request<v1::MoveLeaderRequest>,
    ) -> Result<Response<v1::MoveLeaderResponse>, Status> {
        let (session, request) = split(request);
        answered(partitions::move_leader(&self.broker, &session, request).await)
    }

    async fn add_partitions(
        &self,
        request: Request<v1::AddPartitionsRequest>,
    ) -> Result<Response<v1::AddPartitionsResponse>, Status> {
        let (session, request) = split(request);
        answered(partitions::add_partitions(&self.broker, &session, request).await)
    }

    async fn delete_records(
        &self,
        request: Request<v1::DeleteRecordsRequest>,
    ) -> Result<Response<v1::DeleteRecordsResponse>, Status> {
        let (session, request) = split(request);
        answered(partitions::delete_records(&self.broker, &session, request).await)
    }

    async fn describe_cluster(
        &self,
        request: Request<v1::DescribeClusterRequest>,
    ) -> Result<Response<v1::DescribeClusterResponse>, Status> {
        let (session, request) = split(request);
        let index = MetadataIndex::new(request.metadata_index);
        let described = self.broker.admin().describe_cluster(&session, index).await;
        answered(described.map(|cluster| translate::cluster(&cluster)))
    }

    async fn describe_node(
        &self,
        request: Request<v1::DescribeNodeRequest>,
    ) -> Result<Response<v1::DescribeNodeResponse>, Status> {
        let (session, request) = split(request);
        let own = self.broker.admin().describe_node(&session, request.probe).await;
        let has_tier = request.probe && own.is_ok();
        let tier = if has_tier { self.broker.tier().describe(&session, None).await } else { None };
        answered(own.map(|own| report::node(own, tier)))
    }

    async fn finalize_cluster(
        &self,
        request: Request<v1::FinalizeClusterRequest>,
    ) -> Result<Response<v1::FinalizeClusterResponse>, Status> {
        let (session, _) = split(request);
        let finalized = self.broker.admin().finalize_cluster(&session).await;
        answered(finalized.map(|finalized| v1::FinalizeClusterResponse {
            level: finalized.level.get(),
            previous: finalized.previous.get(),
            metadata_index: finalized.metadata_index.get(),
        }))
    }

    async fn keep_node(
        &self,
        request: Request<v1::KeepNodeRequest>,
    ) -> Result<Response<v1::KeepNodeResponse>, Status> {
        let (session, request) = split(request);
        let kept = self.broker.admin().keep_node(&session, NodeId::new(request.node_id)).await;
        answered(kept.map(|index| v1::KeepNodeResponse { metadata_index: index.get() }))
    }

    async fn pause_balance(
        &self,
        request: Request<v1::PauseBalanceRequest>,
    ) -> Result<Response<v1::PauseBalanceResponse>, Status> {
        let (session, request) = split(request);
        let set = self.broker.admin().pause_balance(&session, request.paused).await;
        answered(set.map(|index| v1::PauseBalanceResponse { metadata_index: index.get() }))
    }

    async fn list_transactions(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Result<Response<v1::ListTransactionsResponse>, Status> {
        let (session, _) = split(request);
        answered(
            self.broker
                .transactions()
                .list_transactions(&session)
                .await
                .map(transactions::response),
        )
    }

    async fn abort_transaction(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Result<Response<v1::AbortTransactionResponse>, Status> {
        let (session, request) = split(request);
        answered(transactions::abort(&self.broker, &session, &request).await)
    }

    async fn describe_balance(
        &self,
        request: Request<v1::DescribeBalanceRequest>,
    ) -> Result<Response<v1::DescribeBalanceResponse>, Status> {
        let (session, request) = split(request);
        let index = MetadataIndex::new(request.metadata_index);
        let described = self.broker.admin().describe_balance(&session, request.plan, index).await;
        answered(described.map(balance::response))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let (session, request) = split(request);
        let node = NodeId::new(request.node_id);
        let removed = self.broker.admin().remove_node(&session, node).await;
        answered(removed.map(|index| v1::RemoveNodeResponse { metadata_index: index.get() }))
    }
}

/// Returns the first topics with names after `after` that fit into a response, and at least one.
fn topic_page(
    mut topics: Vec<TopicDescription>,
    after: &str,
    index: MetadataIndex,
) -> v1::ListTopicsResponse {
    topics.retain(|topic| topic.name.as_str() > after);
    topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut page = v1::ListTopicsResponse { metadata_index: index.get(), ..Default::default() };
    let mut bytes = 0;
    for topic in topics.into_iter().map(translate::topic) {
        bytes += topic.encoded_len();
        if bytes > limits::TOPIC_PAGE_BYTES && !page.topics.is_empty() {
            page.more = true;
            break;
        }
        page.topics.push(topic);
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_topics_fit_the_default_limit_of_grpc_clients() {
        let names: Vec<String> = (0..20_000).map(|number| format!("{number:0249}")).collect();
        let topic = |name: &String| TopicDescription {
            name: name.clone(),
            id: duramen_types::TopicId::NIL,
            replication_factor: 1,
            partitions: vec![],
            config: vec![],
            inert_settings: [].into(),
            labels: [].into(),
        };
        let mut listed: Vec<String> = Vec::new();
        for more in [true, true, false] {
            let after = listed.last().map_or("", String::as_str);
            let page =
                topic_page(names.iter().rev().map(topic).collect(), after, MetadataIndex::ZERO);
            assert!(page.encoded_len() < 4 << 20);
            assert_eq!(page.more, more);
            listed.extend(page.topics.into_iter().map(|topic| topic.name));
        }
        assert!(listed == names);
    }
}
