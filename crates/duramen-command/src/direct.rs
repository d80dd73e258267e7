//! Sends calls to a specific node. The SDK may send them to any node, so it cannot tell what a
//! certain node knows.

use std::error::Error as _;
use std::future::Future;
use std::time::Duration;

use duramen_client::{ClientError, Credentials};
use duramen_net::{Channel, limits};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use http::header::AUTHORIZATION;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::context::Context;
use crate::error::full_text;

/// The admin service of one node.
#[derive(Clone, Debug)]
pub struct DirectAdmin {
    client: AdminServiceClient<Channel>,
    credentials: Option<Credentials>,
    timeout: Duration,
}

impl DirectAdmin {
    /// Creates a client that connects at the first call. `timeout` applies to each call.
    pub fn new(context: &Context, address: &str, timeout: Duration) -> Result<Self, ClientError> {
        let env = match &context.login.tls {
            Some(tls) => tls.secure(context.env.clone())?,
            None => context.env.clone(),
        };
        let client = AdminServiceClient::new(Channel::new(&env, address))
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX);
        Ok(Self { client, credentials: context.login.credentials.clone(), timeout })
    }

    /// Describes the cluster as seen by the node.
    pub async fn describe_cluster(&self) -> Result<v1::DescribeClusterResponse, String> {
        let mut client = self.client.clone();
        let request = v1::DescribeClusterRequest::default();
        said(self.within(client.describe_cluster(self.request(request))).await)
    }

    /// Returns the node's report about itself.
    pub async fn describe_node(
        &self,
        request: v1::DescribeNodeRequest,
    ) -> Result<v1::DescribeNodeResponse, Status> {
        let mut client = self.client.clone();
        self.within(client.describe_node(self.request(request))).await.map(Response::into_inner)
    }

    /// Describes a topic as seen by the node.
    pub async fn describe_topic(&self, name: &str) -> Result<Option<v1::Topic>, String> {
        self.topic_reply(name).await.map(|reply| reply.topic)
    }

    /// Describes a topic and its tier as seen by the node.
    pub async fn topic_reply(&self, name: &str) -> Result<v1::TopicReply, String> {
        let mut client = self.client.clone();
        let request = v1::DescribeTopicRequest { name: name.to_owned(), metadata_index: 0 };
        said(self.within(client.describe_topic(self.request(request))).await)
    }

    /// Checks whether the node could create such a topic now, without creating it.
    pub async fn could_create(&self, partitions: u32, replicas: u32) -> Result<(), String> {
        let mut client = self.client.clone();
        let request = v1::CreateTopicRequest {
            name: "readiness".to_owned(),
            partitions,
            replication_factor: replicas,
            validate_only: true,
            ..v1::CreateTopicRequest::default()
        };
        match self.within(client.create_topic(self.request(request))).await {
            // A topic with this name exists.
            Err(status) if status.code() == Code::AlreadyExists => Ok(()),
            created => said(created).map(|_| ()),
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let headers = self.credentials.iter().map(|it| (AUTHORIZATION, it.header())).collect();
        Request::from_parts(MetadataMap::from_headers(headers), Extensions::new(), message)
    }

    async fn within<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Response<T>, Status> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded("no response")),
        }
    }
}

/// Returns the response, or the error message with its causes.
fn said<T>(answer: Result<Response<T>, Status>) -> Result<T, String> {
    let text = |status: Status| status.source().map_or_else(|| status.message().into(), full_text);
    answer.map(Response::into_inner).map_err(text)
}
