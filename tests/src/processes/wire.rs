//! The generated clients for one node, for requests that the SDK does not support.

use duramen_env::Env;
use duramen_net::Channel;
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_proto::v1::discovery_service_client::DiscoveryServiceClient;
use duramen_proto::v1::group_service_client::GroupServiceClient;
use duramen_proto::v1::log_service_client::LogServiceClient;
use duramen_proto::v1::queue_service_client::QueueServiceClient;
use prost::Message as _;
use tonic::{Response, Status, Streaming};

use super::Outcome;

/// The clients for one node.
#[derive(Clone, Debug)]
pub struct Wire {
    /// Producing and fetching.
    pub log: LogServiceClient<Channel>,
    /// Topics and the cluster.
    pub admin: AdminServiceClient<Channel>,
    /// Consumer groups.
    pub groups: GroupServiceClient<Channel>,
    /// Queues.
    pub queues: QueueServiceClient<Channel>,
    /// The node's identity.
    pub discovery: DiscoveryServiceClient<Channel>,
}

impl Wire {
    /// Creates the clients. The first call opens the connection.
    #[must_use]
    pub fn new(address: &str) -> Self {
        let channel = Channel::new(&Env::real(), address);
        Self {
            log: LogServiceClient::new(channel.clone()),
            admin: AdminServiceClient::new(channel.clone()),
            groups: GroupServiceClient::new(channel.clone()),
            queues: QueueServiceClient::new(channel.clone()),
            discovery: DiscoveryServiceClient::new(channel),
        }
    }

    /// Returns a topic as this node sees it.
    ///
    /// # Errors
    /// The error returned by the node.
    pub async fn describe_topic(mut self, name: &str) -> Outcome<v1::Topic> {
        let request = v1::DescribeTopicRequest { name: name.to_owned(), metadata_index: 0 };
        let reply = self.admin.describe_topic(request).await?.into_inner();
        Ok(reply.topic.ok_or("a reply without a topic")?)
    }

    /// Returns the cluster as this node sees it.
    ///
    /// # Errors
    /// The error returned by the node.
    pub async fn describe_cluster(mut self) -> Outcome<v1::DescribeClusterResponse> {
        let request = v1::DescribeClusterRequest { metadata_index: 0 };
        Ok(self.admin.describe_cluster(request).await?.into_inner())
    }

    /// Returns the node's identity.
    ///
    /// # Errors
    /// The error returned by the node.
    pub async fn identify(mut self) -> Outcome<v1::IdentifyResponse> {
        Ok(self.discovery.identify(v1::IdentifyRequest {}).await?.into_inner())
    }

    /// Produces one plain record, if this node is the leader.
    ///
    /// # Errors
    /// The response is neither an acknowledgement nor a typed error.
    pub async fn produce(
        &mut self,
        topic: &str,
        partition: u32,
        value: &(impl AsRef<[u8]> + ?Sized),
    ) -> Outcome<Result<v1::ProduceAck, v1::Error>> {
        let record = v1::Record {
            value: Some(bytes::Bytes::copy_from_slice(value.as_ref())),
            ..v1::Record::default()
        };
        let payload = v1::produce_request::Payload::Records(v1::RecordList::new(vec![record]));
        self.send(v1::ProduceRequest {
            topic: topic.to_owned(),
            partition,
            timeout_ms: 5_000,
            payload: Some(payload),
            ..v1::ProduceRequest::default()
        })
        .await
    }

    /// Sends a produce request unchanged. It uses a stream, so the node does not forward it.
    ///
    /// # Errors
    /// The response is neither an acknowledgement nor a typed error.
    pub async fn send(
        &mut self,
        request: v1::ProduceRequest,
    ) -> Outcome<Result<v1::ProduceAck, v1::Error>> {
        use v1::produce_response::Result as Answer;
        let responses = self.log.produce_stream(futures::stream::iter([request])).await;
        match first(responses).await {
            Err(status) => Ok(Err(refused(&status)?)),
            Ok(response) => match response.result {
                Some(Answer::Ack(ack)) => Ok(Ok(ack)),
                Some(Answer::Error(error)) => Ok(Err(error)),
                None => Err("a response without a result".into()),
            },
        }
    }

    /// Fetches plain records from an offset of a partition without waiting.
    ///
    /// # Errors
    /// The response is neither data nor a typed error.
    pub async fn fetch(
        &mut self,
        topic: &str,
        partition: u32,
        offset: u64,
    ) -> Outcome<Result<v1::FetchResponse, v1::Error>> {
        match self.log.fetch(fetch_request(topic, partition, offset)).await {
            Ok(response) => Ok(Ok(response.into_inner())),
            Err(status) => Ok(Err(refused(&status)?)),
        }
    }

    /// Like [`Self::fetch`], but uses a stream, so the node does not forward the request. Waits a
    /// second if there are no records.
    ///
    /// # Errors
    /// The response is neither data nor a typed error.
    pub async fn fetch_here(
        &mut self,
        topic: &str,
        partition: u32,
        offset: u64,
    ) -> Outcome<Result<v1::FetchResponse, v1::Error>> {
        let start = Some(fetch_request(topic, partition, offset));
        let request = v1::FetchStreamRequest { start, credit_bytes: 1 << 20 };
        let response = first(self.log.fetch_stream(futures::stream::iter([request])).await).await?;
        Ok(match response.data {
            Some(v1::fetch_response::Data::Error(error)) => Err(error),
            _ => Ok(response),
        })
    }

    /// Returns the offset after the last committed record of a partition.
    ///
    /// # Errors
    /// If the response is not a typed error.
    pub async fn end_offset(
        &mut self,
        topic: &str,
        partition: u32,
    ) -> Outcome<Result<u64, v1::Error>> {
        let position = v1::FetchPosition { position: Some(v1::fetch_position::Position::Last(0)) };
        let partitions = vec![v1::PartitionPosition { partition, position: Some(position) }];
        let request = v1::ListOffsetsRequest {
            topic: topic.to_owned(),
            partitions,
            ..v1::ListOffsetsRequest::default()
        };
        let listed = match self.log.list_offsets(request).await {
            Ok(response) => response.into_inner().partitions.pop(),
            Err(status) => return Ok(Err(refused(&status)?)),
        };
        let listed = listed.ok_or("the response has no such partition")?;
        Ok(listed.error.map_or(Ok(listed.offset), Err))
    }
}

/// Returns the typed error of a failed call.
///
/// # Errors
/// The status, if it contains no typed error because the node itself did not reject the call.
pub fn refused(status: &Status) -> Outcome<v1::Error> {
    let value = status.metadata().get_bin(v1::ERROR_TRAILER);
    let value = value.ok_or_else(|| format!("a status without a typed error: {status}"))?;
    Ok(v1::Error::decode(value.to_bytes()?)?)
}

fn fetch_request(topic: &str, partition: u32, offset: u64) -> v1::FetchRequest {
    let position = v1::fetch_position::Position::Offset(offset);
    v1::FetchRequest {
        topic: topic.to_owned(),
        partition,
        position: Some(v1::FetchPosition { position: Some(position) }),
        format: v1::FetchFormat::Records.into(),
        ..v1::FetchRequest::default()
    }
}

/// Returns the first response of a stream.
async fn first<T>(call: Result<Response<Streaming<T>>, Status>) -> Result<T, Status> {
    let mut responses = call?.into_inner();
    responses.message().await?.ok_or_else(|| Status::unavailable("the stream has no response"))
}
