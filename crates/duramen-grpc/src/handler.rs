//! Handles the calls of the log service with the node's broker.

use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::{Broker, BrokerError, PartitionName, SelfMetered};
use duramen_env::Env;
use duramen_net::Account;
use duramen_proto::v1;
use duramen_types::{MetadataIndex, PartitionId, ProducerId};
use tonic::Status;

use crate::error::status;
use crate::service::{ChargedFetch, LogHandler, MessageStream};
use crate::{append, fetch, limits, produce, translate};

pub(crate) struct BrokerHandler {
    env: Env,
    broker: Arc<Broker>,
    /// Whether streams are passed on to leaders.
    is_routed: bool,
}

impl BrokerHandler {
    pub(crate) fn new(env: &Env, broker: &Arc<Broker>, is_routed: bool) -> Self {
        Self { env: env.clone(), broker: Arc::clone(broker), is_routed }
    }
}

#[async_trait]
impl LogHandler for BrokerHandler {
    async fn produce(
        &self,
        session: &SelfMetered,
        request: v1::ProduceRequest,
    ) -> Result<v1::ProduceResponse, Status> {
        produce::once(&self.broker, session, request).await
    }

    fn produce_stream(
        &self,
        session: &SelfMetered,
        requests: MessageStream<v1::ProduceRequest>,
    ) -> MessageStream<v1::ProduceResponse> {
        Box::pin(produce::stream(
            &self.env,
            Arc::clone(&self.broker),
            session.clone(),
            requests,
            self.is_routed,
        ))
    }

    async fn append(
        &self,
        session: &SelfMetered,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Status> {
        append::append(&self.broker, session, request).await.map_err(|error| status(&error))
    }

    async fn fetch(
        &self,
        session: &SelfMetered,
        request: v1::FetchRequest,
        account: &Account,
    ) -> Result<ChargedFetch, Status> {
        fetch::once(&self.broker, session, &request, account).await.map_err(|error| status(&error))
    }

    async fn fetch_stream(
        &self,
        session: &SelfMetered,
        requests: MessageStream<v1::FetchStreamRequest>,
        account: Account,
    ) -> Result<MessageStream<ChargedFetch>, Status> {
        Ok(Box::pin(
            fetch::stream(
                &self.env,
                Arc::clone(&self.broker),
                session.clone(),
                requests,
                account,
                self.is_routed,
            )
            .await?,
        ))
    }

    async fn list_offsets(
        &self,
        session: &SelfMetered,
        request: v1::ListOffsetsRequest,
    ) -> Result<v1::ListOffsetsResponse, BrokerError> {
        let (count, max) = (request.partitions.len(), limits::LISTED_PARTITIONS_MAX);
        if count > max {
            return Err(translate::invalid("partitions", &format!("can contain at most {max}")));
        }
        let topic_id = translate::topic_id(&request.topic_id)?;
        let mut named = topic_id;
        let mut partitions = Vec::with_capacity(count);
        for asked in request.partitions {
            let name = PartitionName {
                topic: request.topic.clone(),
                topic_id,
                partition: PartitionId::new(asked.partition),
                metadata_index: MetadataIndex::new(request.metadata_index),
            };
            let position = translate::position(asked.position)?;
            let outcome = match self.broker.log().offset_reader(session, &name).await {
                Ok(reader) => {
                    named = reader.topic_id();
                    reader.locate(position).await
                }
                // These errors concern all partitions.
                Err(
                    error @ (BrokerError::UnknownTopic { .. }
                    | BrokerError::Denied { .. }
                    | BrokerError::Unauthenticated { .. }
                    | BrokerError::TopicReplaced { .. }
                    | BrokerError::SteppedAside(_)
                    | BrokerError::MetadataUnavailable { .. }),
                ) => return Err(error),
                Err(error) => Err(error),
            };
            partitions.push(translate::listed(asked.partition, outcome));
        }
        Ok(v1::ListOffsetsResponse { topic_id: translate::topic_id_to_wire(named), partitions })
    }

    async fn init_producer(&self, session: &SelfMetered) -> Result<ProducerId, BrokerError> {
        self.broker.log().init_producer(session).await
    }
}
