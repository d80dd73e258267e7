//! The backup service.

use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::{Broker, BrokerError, PartitionName, PrivateBatches, RestoreStep, Session};
use duramen_metadata::{Topic, TopicRequest};
use duramen_net::Account;
use duramen_net::grpc::{Charged, Direct, respond};
use duramen_proto::v1;
use duramen_proto::v1::backup_service_server::BackupService;
use duramen_proto::v1::restore_partition_request::Step;
use duramen_types::{MetadataIndex, Offset, PartitionId};
use tonic::body::Body;
use tonic::{Request, Response, Status};

use crate::error::status;
use crate::gate::{session_of, split};
use crate::service::{answered, messages, one, only, served_directly};
use crate::{limits, translate};

type Reply<T> = Result<Response<T>, Status>;

/// The backup service of a node.
pub(crate) struct BackupApi {
    broker: Arc<Broker>,
}

impl BackupApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Serves the calls with records, which charge their own memory. Returns any other request
    /// unchanged.
    pub(crate) fn direct(
        &self,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        let (broker, account) = (Arc::clone(&self.broker), Account::of(&request));
        let session = session_of(request.extensions());
        match request.uri().path() {
            "/duramen.v1.BackupService/ExportLedger" => Ok(Box::pin(async move {
                let answer = async {
                    let mut requests = messages(request, &account, limits::FETCH_REQUEST_BYTES_MAX);
                    let request = only(requests.message().await?)?;
                    export(&broker, &session, request, &account).await.map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.BackupService/RestorePartition" => Ok(Box::pin(async move {
                let answer = async {
                    let mut requests = messages(request, &account, limits::BATCH_REQUEST_BYTES_MAX);
                    let request = only(requests.message().await?)?;
                    restore(&broker, &session, request).await.map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            _ => Err(Box::new(request)),
        }
    }
}

#[async_trait]
impl BackupService for BackupApi {
    async fn list_catalog(
        &self,
        request: Request<v1::ListCatalogRequest>,
    ) -> Reply<v1::ListCatalogResponse> {
        let (session, request) = split(request);
        let index = MetadataIndex::new(request.metadata_index);
        let page = self.broker.backup().catalog(&session, &request.after, index).await;
        answered(page.map(|page| v1::ListCatalogResponse {
            topics: page.topics.iter().map(|topic| topic_to_wire(topic)).collect(),
            metadata_index: page.index.get(),
            producer_id_end: page.producer_id_end,
        }))
    }

    async fn describe_partition(
        &self,
        request: Request<v1::DescribePartitionRequest>,
    ) -> Reply<v1::DescribePartitionResponse> {
        let (session, request) = split(request);
        let v1::DescribePartitionRequest { topic, topic_id, partition, metadata_index } = request;
        let name = partition_name(Some(v1::BackupPartition {
            topic,
            topic_id,
            partition,
            metadata_index,
        }))
        .map_err(|it| status(&it))?;
        let state = self.broker.backup().partition_state(&session, &name).await;
        answered(state.map(|state| v1::DescribePartitionResponse {
            log_start_offset: state.log_start_offset.get(),
            last_stable_offset: state.last_stable_offset.get(),
            high_watermark: state.high_watermark.get(),
            compacted_offset: state.compaction.end.get(),
            clean_offset: state.compaction.clean.get(),
            tombstone_offset: state.compaction.tombstones.get(),
            open_producer_id: state.open_producer.map(|id| id.get()),
        }))
    }

    async fn export_ledger(
        &self,
        _: Request<v1::ExportLedgerRequest>,
    ) -> Reply<v1::ExportLedgerResponse> {
        Err(served_directly())
    }

    async fn export_objects(
        &self,
        request: Request<v1::ExportObjectsRequest>,
    ) -> Reply<v1::ExportObjectsResponse> {
        let (session, request) = split(request);
        let name = partition_name(request.partition).map_err(|it| status(&it))?;
        let list = self.broker.backup().export_objects(&session, &name).await;
        answered(list.map(|list| v1::ExportObjectsResponse { list }))
    }

    async fn check_objects(
        &self,
        request: Request<v1::CheckObjectsRequest>,
    ) -> Reply<v1::CheckObjectsResponse> {
        let (session, request) = split(request);
        let checked = self.broker.backup().check_objects(&session, &request.list).await;
        answered(checked.map(|()| v1::CheckObjectsResponse {}))
    }

    async fn restore_topic(
        &self,
        request: Request<v1::RestoreTopicRequest>,
    ) -> Reply<v1::RestoreTopicResponse> {
        let (session, request) = split(request);
        let v1::CatalogTopic { name, partitions, replication_factor, settings, backup, .. } =
            request.topic.unwrap_or_default();
        let result = if request.finish {
            let index = MetadataIndex::new(request.metadata_index);
            self.broker.backup().finish_restore(&session, &name, &backup, index).await
        } else {
            let settings = settings.into_iter().collect();
            let topic = TopicRequest {
                name,
                partitions,
                replication_factor,
                settings,
                ..Default::default()
            };
            self.broker
                .backup()
                .begin_restore(&session, topic, &backup, request.producer_id_end)
                .await
        };
        answered(result.map(|(topic, index)| v1::RestoreTopicResponse {
            topic: Some(topic_to_wire(&topic)),
            metadata_index: index.get(),
        }))
    }

    async fn restore_partition(
        &self,
        _: Request<v1::RestorePartitionRequest>,
    ) -> Reply<v1::RestorePartitionResponse> {
        Err(served_directly())
    }

    async fn export_security(
        &self,
        request: Request<v1::ExportSecurityRequest>,
    ) -> Reply<v1::ExportSecurityResponse> {
        let (session, request) = split(request);
        let page = self.broker.backup().export_security(&session, request.skip as usize).await;
        answered(page.map(|page| v1::ExportSecurityResponse {
            items: page.changes.iter().map(|change| change.encode().into()).collect(),
            more: page.has_more,
            signing_keys: u32::try_from(page.signing_keys).unwrap_or(u32::MAX),
        }))
    }

    async fn export_topology(
        &self,
        request: Request<v1::ExportTopologyRequest>,
    ) -> Reply<v1::ExportTopologyResponse> {
        let (session, request) = split(request);
        let page = self.broker.exchanges().export(&session, &request.after).await;
        answered(page.map(|items| v1::ExportTopologyResponse { items }))
    }

    async fn restore_topology(
        &self,
        request: Request<v1::RestoreTopologyRequest>,
    ) -> Reply<v1::RestoreTopologyResponse> {
        let (session, request) = split(request);
        let restored = self.broker.exchanges().restore(&session, &request.items).await;
        answered(restored.map(|()| v1::RestoreTopologyResponse {}))
    }

    async fn restore_security(
        &self,
        request: Request<v1::RestoreSecurityRequest>,
    ) -> Reply<v1::RestoreSecurityResponse> {
        let (session, request) = split(request);
        let added = self.broker.backup().restore_security(&session, &request.item).await;
        answered(added.map(|is_added| v1::RestoreSecurityResponse { conflict: !is_added }))
    }
}

async fn export(
    broker: &Broker,
    session: &Session,
    request: v1::ExportLedgerRequest,
    account: &Account,
) -> Result<Charged<v1::ExportLedgerResponse>, BrokerError> {
    let name = partition_name(request.partition)?;
    let private =
        if request.fetches_for_backup { PrivateBatches::Shown } else { PrivateBatches::Hidden };
    let exporting =
        broker.backup().export_ledger(session, &name, &request.queue, request.cursor, private);
    let (exported, start) = exporting.await?;
    let charge = account.take_now(exported.page.len()).ok_or(BrokerError::Overloaded)?;
    session.reads().admit(exported.page.len()).await?;
    let (page, cursor) = (exported.page.into(), exported.cursor.into());
    let message = v1::ExportLedgerResponse { page, cursor, log_start_offset: start.get() };
    Ok(Charged { message, charge: Some(Arc::new(charge)) })
}

async fn restore(
    broker: &Broker,
    session: &Session,
    request: v1::RestorePartitionRequest,
) -> Result<v1::RestorePartitionResponse, BrokerError> {
    let step = match request.step.ok_or_else(|| translate::invalid("step", "must be set"))? {
        Step::SkipTo(offset) => RestoreStep::SkipTo(Offset::new(offset)),
        Step::Adopt(list) => RestoreStep::Adopt(list),
        Step::Batches(batches) => RestoreStep::Batches(batches),
        Step::ImportedBatches(batches) => RestoreStep::Imported(batches),
        Step::Page(it) => RestoreStep::Page(it.queue, it.page),
        Step::Complete(it) => RestoreStep::Complete {
            end_offset: Offset::new(it.end_offset),
            delete_before: Offset::new(it.delete_before),
        },
    };
    let end = broker
        .backup()
        .restore_partition(session, &partition_name(request.partition)?, step)
        .await?;
    Ok(v1::RestorePartitionResponse { end_offset: end.get() })
}

fn partition_name(partition: Option<v1::BackupPartition>) -> Result<PartitionName, BrokerError> {
    let wire = partition.unwrap_or_default();
    Ok(PartitionName {
        topic: wire.topic,
        topic_id: translate::topic_id(&wire.topic_id)?,
        partition: PartitionId::new(wire.partition),
        metadata_index: MetadataIndex::new(wire.metadata_index),
    })
}

fn topic_to_wire(topic: &Topic) -> v1::CatalogTopic {
    v1::CatalogTopic {
        name: topic.name.clone(),
        id: translate::topic_id_to_wire(topic.id),
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        replication_factor: topic.replication_factor,
        settings: topic.user_settings().into_iter().collect(),
        backup: topic.restored_from().unwrap_or_default().to_owned(),
        restoring: topic.is_restoring(),
    }
}
