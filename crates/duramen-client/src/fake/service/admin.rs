//! The admin service of a fake node.

use duramen_proto::v1::admin_service_server::AdminService;
use duramen_proto::v1::{self, ErrorCode};
use tonic::{Request, Response, Status};

use super::{FakeNode, Reply, error, refusal};

#[tonic::async_trait]
impl AdminService for FakeNode {
    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Reply<v1::TopicReply> {
        let request = request.into_inner();
        self.admin(|state| {
            if state.topics.contains_key(&request.name) {
                return Err(ErrorCode::TopicExists);
            }
            state.create(&request.name, request.partitions.max(1));
            Self::topic(state, &request.name)
        })
    }

    async fn alter_topic(&self, request: Request<v1::AlterTopicRequest>) -> Reply<v1::TopicReply> {
        let request = request.into_inner();
        self.admin(|state| {
            let topic = state.topics.get_mut(&request.name).ok_or(ErrorCode::UnknownTopic)?;
            topic.config.extend(request.set);
            topic.config.retain(|name, _| !request.unset.contains(name));
            Self::topic(state, &request.name)
        })
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Reply<v1::DeleteTopicResponse> {
        let request = request.into_inner();
        self.admin(|state| {
            let topic = state.topics.get(&request.name).ok_or(ErrorCode::UnknownTopic)?;
            if topic.id[..] != request.id {
                return Err(ErrorCode::UnknownTopicId);
            }
            state.topics.remove(&request.name);
            state.metadata_index += 1;
            Ok(v1::DeleteTopicResponse { metadata_index: state.metadata_index })
        })
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Reply<v1::ListTopicsResponse> {
        self.admin(|state| {
            // Each page has at most two topics.
            let after = request.get_ref().after.as_str();
            let is_whole = state.ignores_pages && !after.is_empty();
            let (after, most) = if is_whole { ("", usize::MAX) } else { (after, 2) };
            let mut names = state.topics.keys().filter(|name| name.as_str() > after);
            let topics =
                names.by_ref().take(most).filter_map(|name| state.describe(name)).collect();
            let more = names.next().is_some();
            Ok(v1::ListTopicsResponse { topics, more, metadata_index: state.metadata_index })
        })
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Reply<v1::TopicReply> {
        let request = request.into_inner();
        self.admin(|state| {
            // Behaves like a node that does not know about the first attempt yet.
            if state.moving.is_some() != request.cancel {
                return Err(ErrorCode::InvalidRequest);
            }
            state.moving = (!request.cancel).then_some((request.from, request.to));
            Self::topic(state, &request.topic)
        })
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Reply<v1::TopicReply> {
        let mut state = self.shared.lock();
        state.describes += 1;
        self.shared.changed.notify_waiters();
        let reply = Self::topic(&state, &request.into_inner().name);
        reply.map(Response::new).map_err(|code| refusal(&error(code)))
    }

    async fn describe_node(
        &self,
        _request: Request<v1::DescribeNodeRequest>,
    ) -> Reply<v1::DescribeNodeResponse> {
        Err(Status::unimplemented("the fake has no disks"))
    }

    async fn finalize_cluster(
        &self,
        _request: Request<v1::FinalizeClusterRequest>,
    ) -> Reply<v1::FinalizeClusterResponse> {
        Err(Status::unimplemented("the fake has no feature levels"))
    }

    async fn keep_node(&self, _: Request<v1::KeepNodeRequest>) -> Reply<v1::KeepNodeResponse> {
        Err(Status::unimplemented("the fake has no balancer"))
    }

    async fn pause_balance(
        &self,
        _: Request<v1::PauseBalanceRequest>,
    ) -> Reply<v1::PauseBalanceResponse> {
        Err(Status::unimplemented("the fake has no balancer"))
    }

    async fn list_transactions(
        &self,
        _: Request<v1::ListTransactionsRequest>,
    ) -> Reply<v1::ListTransactionsResponse> {
        Err(Status::unimplemented("the fake has no transactions"))
    }

    async fn abort_transaction(
        &self,
        _: Request<v1::AbortTransactionRequest>,
    ) -> Reply<v1::AbortTransactionResponse> {
        Err(Status::unimplemented("the fake has no transactions"))
    }

    async fn describe_balance(
        &self,
        _: Request<v1::DescribeBalanceRequest>,
    ) -> Reply<v1::DescribeBalanceResponse> {
        Err(Status::unimplemented("the fake has no balancer"))
    }

    async fn remove_node(
        &self,
        _request: Request<v1::RemoveNodeRequest>,
    ) -> Reply<v1::RemoveNodeResponse> {
        Err(Status::unimplemented("the fake cannot remove nodes"))
    }

    async fn move_leader(
        &self,
        _: Request<v1::MoveLeaderRequest>,
    ) -> Reply<v1::MoveLeaderResponse> {
        Err(Status::unimplemented("the fake cannot change partitions"))
    }

    async fn add_partitions(
        &self,
        _: Request<v1::AddPartitionsRequest>,
    ) -> Reply<v1::AddPartitionsResponse> {
        Err(Status::unimplemented("the fake cannot change partitions"))
    }

    async fn delete_records(
        &self,
        _: Request<v1::DeleteRecordsRequest>,
    ) -> Reply<v1::DeleteRecordsResponse> {
        Err(Status::unimplemented("the fake cannot change partitions"))
    }

    async fn describe_cluster(
        &self,
        _request: Request<v1::DescribeClusterRequest>,
    ) -> Reply<v1::DescribeClusterResponse> {
        let state = self.shared.lock();
        let nodes = state.addresses.iter().map(|(id, address)| v1::ClusterNode {
            node: Some(v1::Node { id: *id, address: address.clone(), ..v1::Node::default() }),
            alive: true,
            ..v1::ClusterNode::default()
        });
        Ok(Response::new(v1::DescribeClusterResponse {
            cluster_id: vec![9; 16].into(),
            nodes: nodes.collect(),
            this_node: self.id,
            metadata_index: state.metadata_index,
            ..v1::DescribeClusterResponse::default()
        }))
    }
}
