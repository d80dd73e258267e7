//! The service for consumer groups.

pub(crate) mod member;
mod outputs;
pub(crate) mod translate;

use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::{Broker, BrokerError, Session};
use duramen_env::Env;
use duramen_group::MemberEpoch;
use duramen_net::Account;
use duramen_net::grpc::{Charged, Direct, Messages, respond};
use duramen_net::limits::MEMORY_PER_BYTE;
use duramen_proto::v1;
use duramen_proto::v1::group_service_server::GroupService;
use futures::{Stream, StreamExt as _};
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};

use self::translate::{group_name, member_id, partition_from_wire};
use crate::error::{group_status, node, status};
use crate::gate::{session_of, split};
use crate::queue::read;
use crate::service::{one, served_directly};
use crate::{anywhere, limits};

/// The group service of a node.
pub(crate) struct GroupApi {
    env: Env,
    broker: Arc<Broker>,
}

impl GroupApi {
    pub(crate) const fn new(env: Env, broker: Arc<Broker>) -> Self {
        Self { env, broker }
    }

    /// Serves member streams and commits with outputs without the generated code, which cannot
    /// charge their memory. Returns any other request unchanged.
    pub(crate) fn direct(
        self: &Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        match request.uri().path() {
            "/duramen.v1.GroupService/Member" => Ok(self.serve_member(request)),
            "/duramen.v1.GroupService/CommitWithOutputs" => Ok(self.serve_outputs(request)),
            _ => Err(Box::new(request)),
        }
    }

    fn serve_outputs(&self, request: http::Request<Body>) -> Direct {
        let (broker, account) = (Arc::clone(&self.broker), Account::of(&request));
        let session = session_of(request.extensions());
        Box::pin(async move {
            let answer = async {
                let request = read(request, &account, limits::REQUEST_BYTES_MAX).await?;
                outputs::commit(&broker, &session, request, &account)
                    .await
                    .map_err(|it| status(&it))
            };
            respond(answer.await.map(one))
        })
    }

    fn serve_member(self: &Arc<Self>, request: http::Request<Body>) -> Direct {
        let api = Arc::clone(self);
        Box::pin(async move {
            let session = session_of(request.extensions());
            let account = Account::of(&request);
            let is_routed = anywhere::is_routed(&api.broker, request.headers());
            let requests =
                Messages::of_request(request.into_body(), limits::SMALL_REQUEST_BYTES_MAX);
            let requests = Box::pin(requests.charged_to(&account, MEMORY_PER_BYTE));
            let open = if is_routed { anywhere::member::stream } else { member::stream };
            let answers =
                open(&api.env, Arc::clone(&api.broker), session.into(), requests, account.clone());
            let answers = answers.map(move |answer| Charged::to(&account, answer?));
            respond(Ok(Box::pin(answers)))
        })
    }

    async fn coordinator(
        &self,
        session: &Session,
        request: v1::FindCoordinatorRequest,
    ) -> Result<v1::FindCoordinatorResponse, BrokerError> {
        let group = group_name(&request.group)?;
        let found = self.broker.groups().find_coordinator(session, &group).await?;
        let coordinator = Some(node(&found.node));
        Ok(v1::FindCoordinatorResponse { coordinator, shard: found.shard.get() })
    }

    async fn commit(
        &self,
        session: &Session,
        request: v1::CommitOffsetsRequest,
    ) -> Result<v1::CommitOffsetsResponse, BrokerError> {
        let group = group_name(&request.group)?;
        let offsets = translate::commits(&self.broker, session, request.offsets)?;
        let fence = request.fence.map(MemberEpoch::new);
        let refused = self.broker.groups().commit_offsets(session, &group, offsets, fence).await?;
        Ok(v1::CommitOffsetsResponse { refused: translate::refused(&self.broker, &refused) })
    }

    async fn describe(
        &self,
        session: &Session,
        request: v1::DescribeGroupRequest,
    ) -> Result<v1::DescribeGroupResponse, BrokerError> {
        let group = group_name(&request.group)?;
        let after = request.after.map(|after| partition_from_wire(&self.broker, session, &after));
        let after = after.transpose()?;
        let (described, own) = self.broker.groups().describe_group(session, &group).await?;
        let own = own.as_ref().map(node);
        let response = move || translate::description(&described, own, after);
        Ok(self.env.tasks.compute("group-description", response).await)
    }

    async fn reset(
        &self,
        session: &Session,
        request: v1::ResetOffsetsRequest,
    ) -> Result<v1::ResetOffsetsResponse, BrokerError> {
        let group = group_name(&request.group)?;
        let offsets = translate::commits(&self.broker, session, request.offsets)?;
        let fence = request.fence.map(MemberEpoch::new);
        let fence = self.broker.groups().reset_offsets(session, &group, offsets, fence).await?;
        Ok(v1::ResetOffsetsResponse { fence: fence.get() })
    }

    async fn delete_some(
        &self,
        session: &Session,
        request: v1::DeleteOffsetsRequest,
    ) -> Result<v1::DeleteOffsetsResponse, BrokerError> {
        let group = group_name(&request.group)?;
        let partitions = request.partitions.iter();
        let partitions =
            partitions.map(|partition| partition_from_wire(&self.broker, session, partition));
        let partitions = partitions.collect::<Result<_, _>>()?;
        let refused = self.broker.groups().delete_offsets(session, &group, partitions).await?;
        Ok(v1::DeleteOffsetsResponse { refused: translate::refused(&self.broker, &refused) })
    }

    async fn delete(
        &self,
        session: &Session,
        request: v1::DeleteGroupRequest,
    ) -> Result<v1::DeleteGroupResponse, BrokerError> {
        self.broker.groups().delete_group(session, &group_name(&request.group)?).await?;
        Ok(v1::DeleteGroupResponse {})
    }

    async fn remove(
        &self,
        session: &Session,
        request: v1::RemoveMemberRequest,
    ) -> Result<v1::RemoveMemberResponse, BrokerError> {
        let (group, member) = (group_name(&request.group)?, member_id(&request.member_id)?);
        self.broker.groups().remove_member(session, &group, member).await?;
        Ok(v1::RemoveMemberResponse {})
    }
}

fn answered<T>(answer: Result<T, BrokerError>) -> Result<Response<T>, Status> {
    answer.map(Response::new).map_err(|error| group_status(&error))
}

#[async_trait]
impl GroupService for GroupApi {
    type MemberStream = Pin<Box<dyn Stream<Item = Result<v1::MemberResponse, Status>> + Send>>;

    async fn find_coordinator(
        &self,
        request: Request<v1::FindCoordinatorRequest>,
    ) -> Result<Response<v1::FindCoordinatorResponse>, Status> {
        let (session, request) = split(request);
        answered(self.coordinator(&session, request).await)
    }

    async fn member(
        &self,
        _request: Request<Streaming<v1::MemberRequest>>,
    ) -> Result<Response<Self::MemberStream>, Status> {
        Err(served_directly())
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        let (session, request) = split(request);
        answered(self.commit(&session, request).await)
    }

    async fn commit_with_outputs(
        &self,
        _request: Request<v1::CommitWithOutputsRequest>,
    ) -> Result<Response<v1::CommitWithOutputsResponse>, Status> {
        Err(served_directly())
    }

    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        let (session, request) = split(request);
        let after = request.after;
        let groups = self.broker.groups().list_groups(&session);
        answered(groups.map(|groups| translate::list(groups, &after)))
    }

    async fn describe_group(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::DescribeGroupResponse>, Status> {
        let (session, request) = split(request);
        answered(self.describe(&session, request).await)
    }

    async fn reset_offsets(
        &self,
        request: Request<v1::ResetOffsetsRequest>,
    ) -> Result<Response<v1::ResetOffsetsResponse>, Status> {
        let (session, request) = split(request);
        answered(self.reset(&session, request).await)
    }

    async fn delete_offsets(
        &self,
        request: Request<v1::DeleteOffsetsRequest>,
    ) -> Result<Response<v1::DeleteOffsetsResponse>, Status> {
        let (session, request) = split(request);
        answered(self.delete_some(&session, request).await)
    }

    async fn delete_group(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        let (session, request) = split(request);
        answered(self.delete(&session, request).await)
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberResponse>, Status> {
        let (session, request) = split(request);
        answered(self.remove(&session, request).await)
    }
}
