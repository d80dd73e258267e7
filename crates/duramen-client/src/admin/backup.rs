//! The calls from which `duramen backup` and `duramen restore` are built.

use std::sync::Arc;

use bytes::Bytes;
use duramen_proto::v1;
use duramen_proto::v1::restore_partition_request::Step;
use duramen_types::Offset;
use tonic::{Response, Status};

use crate::cluster::{Cluster, Node, PinnedTopic, Route, attempt_until};
use crate::retry::Attempts;
use crate::{ClientError, NamedPartition, Start};

/// Sends the calls of `backup.proto` to the right nodes, and retries them. Applications run the
/// commands instead. Each partition must have the id of its topic.
#[derive(Clone, Debug)]
pub struct BackupAdmin {
    cluster: Arc<Cluster>,
}

impl BackupAdmin {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Returns all topics.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the user may read all topics and queues.
    pub async fn catalog(&self) -> Result<v1::ListCatalogResponse, ClientError> {
        let (cluster, mut topics) = (&self.cluster, Vec::<v1::CatalogTopic>::new());
        loop {
            let after = topics.last().map_or("", |topic| topic.name.as_str());
            let call = cluster.call_any("list the catalog", |node| async move {
                let (after, metadata_index) = (after.to_owned(), cluster.metadata_index());
                node.backup().list_catalog(v1::ListCatalogRequest { after, metadata_index }).await
            });
            let page = Box::pin(call).await?;
            cluster.saw_metadata_index(page.metadata_index);
            if page.topics.last().is_none_or(|last| last.name.as_str() <= after) {
                return Ok(v1::ListCatalogResponse { topics, ..page });
            }
            topics.extend(page.topics);
        }
    }

    /// Returns all queues, in a state that is at least as new as the last [`Self::catalog`].
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn queues(&self) -> Result<Vec<v1::Queue>, ClientError> {
        let (cluster, mut queues) = (&self.cluster, Vec::<v1::Queue>::new());
        loop {
            let after = queues.last().map_or("", |queue| queue.name.as_str());
            let call = cluster.call_any("list the queues", |node| async move {
                // This empty page of the catalog waits until the node has the metadata.
                let (end, metadata_index) = (char::MAX.to_string(), cluster.metadata_index());
                let waiting = v1::ListCatalogRequest { after: end, metadata_index };
                node.backup().list_catalog(waiting).await?;
                node.queue().list_queues(v1::ListQueuesRequest { after: after.to_owned() }).await
            });
            let page = Box::pin(call).await?;
            let advances = page.queues.last().is_some_and(|last| last.name.as_str() > after);
            queues.extend(page.queues);
            if !page.has_more || !advances {
                return Ok(queues);
            }
        }
    }

    /// Reads stored batches without waiting for new ones.
    ///
    /// # Errors
    /// [`ClientError`], with the code `OFFSET_OUT_OF_RANGE` if the records were deleted.
    pub async fn fetch(
        &self,
        partition: &NamedPartition,
        start: Start,
        max_bytes: u32,
    ) -> Result<v1::FetchResponse, ClientError> {
        self.fetch_batches(partition, start, max_bytes, false).await
    }

    /// Like [`Self::fetch`], with the messages that the rules of queues have made for their own receivers.
    ///
    /// # Errors
    /// The errors of [`Self::fetch`].
    pub async fn fetch_for_backup(
        &self,
        partition: &NamedPartition,
        start: Start,
        max_bytes: u32,
    ) -> Result<v1::FetchResponse, ClientError> {
        self.fetch_batches(partition, start, max_bytes, true).await
    }

    async fn fetch_batches(
        &self,
        partition: &NamedPartition,
        start: Start,
        max_bytes: u32,
        for_backup: bool,
    ) -> Result<v1::FetchResponse, ClientError> {
        let call = self.call_leader("fetch batches", partition, |node, place| async move {
            let request = v1::FetchRequest {
                topic: place.topic,
                topic_id: place.topic_id,
                partition: place.partition,
                metadata_index: place.metadata_index,
                position: Some(start.into()),
                format: v1::FetchFormat::Batches.into(),
                max_bytes,
                for_backup,
                ..v1::FetchRequest::default()
            };
            node.log().fetch(request).await
        });
        Box::pin(call).await
    }

    /// Returns the offset before which compaction may have removed records.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn compacted_offset(&self, named: &NamedPartition) -> Result<Offset, ClientError> {
        let asked = [(named.partition, Start::First)].into();
        let found = Box::pin(self.cluster.list_offsets(&pinned(named), &asked)).await?;
        let found = found.get(&named.partition).map(|offsets| offsets.compacted_offset);
        found.ok_or(ClientError::Protocol { what: "offsets are missing" })
    }

    /// Returns what a partition has removed, and what open transactions hold back.
    ///
    /// # Errors
    /// [`ClientError`], with the code `INVALID_REQUEST` if the leader is too old for this call.
    pub async fn describe_partition(
        &self,
        partition: &NamedPartition,
    ) -> Result<v1::DescribePartitionResponse, ClientError> {
        let call = self.call_leader("describe a partition", partition, |node, place| async move {
            let v1::BackupPartition { topic, topic_id, partition, metadata_index } = place;
            node.backup()
                .describe_partition(v1::DescribePartitionRequest {
                    topic,
                    topic_id,
                    partition,
                    metadata_index,
                })
                .await
        });
        Box::pin(call).await
    }

    /// Reads a page of a queue's ledger, or of the unsent outputs if `queue` is empty.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn export_ledger(
        &self,
        partition: &NamedPartition,
        queue: &str,
        cursor: &Bytes,
    ) -> Result<v1::ExportLedgerResponse, ClientError> {
        let call = self.call_leader("export a ledger", partition, |node, place| async move {
            let (partition, queue, cursor) = (Some(place), queue.to_owned(), cursor.clone());
            let request =
                v1::ExportLedgerRequest { partition, queue, cursor, fetches_for_backup: true };
            node.backup().export_ledger(request).await
        });
        Box::pin(call).await
    }

    /// Returns the encoded list of a partition's objects in the tier.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn export_objects(&self, partition: &NamedPartition) -> Result<Bytes, ClientError> {
        let call = self.call_leader("list the objects", partition, |node, place| async move {
            node.backup().export_objects(v1::ExportObjectsRequest { partition: Some(place) }).await
        });
        Ok(Box::pin(call).await?.list)
    }

    /// Checks that the cluster could adopt a list of [`Self::export_objects`].
    ///
    /// # Errors
    /// [`ClientError`], with the code `INVALID_REQUEST` if it could not.
    pub async fn check_objects(&self, list: &Bytes) -> Result<(), ClientError> {
        let call = self.cluster.call_any("check the objects", |node| async move {
            node.backup().check_objects(v1::CheckObjectsRequest { list: list.clone() }).await
        });
        Box::pin(call).await.map(drop)
    }

    /// Creates a topic for a restore, or opens it for clients.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn restore_topic(
        &self,
        request: &v1::RestoreTopicRequest,
    ) -> Result<v1::CatalogTopic, ClientError> {
        let metadata_index = self.cluster.metadata_index();
        let call = self.cluster.call_any("restore a topic", |node| async move {
            let request = v1::RestoreTopicRequest { metadata_index, ..request.clone() };
            node.backup().restore_topic(request).await
        });
        let response = Box::pin(call).await?;
        self.cluster.saw_metadata_index(response.metadata_index);
        response.topic.ok_or(ClientError::Protocol { what: "no topic" })
    }

    /// Creates a queue, unless a call with the same request id has done so.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn restore_queue(&self, request: &v1::ChangeQueueRequest) -> Result<(), ClientError> {
        let call = self.cluster.call_any("restore a queue", |node| async move {
            node.queue().create_queue(request.clone()).await
        });
        Box::pin(call).await.map(drop)
    }

    /// Executes a step of a restore. Returns the partition's high watermark.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn restore_partition(
        &self,
        partition: &NamedPartition,
        step: Step,
    ) -> Result<Offset, ClientError> {
        let is_large = step.encoded_len() > duramen_net::limits::CONNECTION_BYTES_MAX;
        let _turn = if is_large { Some(self.cluster.large_restore.lock().await) } else { None };
        let call = self.call_leader("restore a partition", partition, |node, place| {
            let request =
                v1::RestorePartitionRequest { partition: Some(place), step: Some(step.clone()) };
            async move { node.backup().restore_partition(request).await }
        });
        Ok(Offset::new(Box::pin(call).await?.end_offset))
    }

    /// Reads the page of users, API keys, ACLs and quotas that follows `skip` items.
    ///
    /// # Errors
    /// [`ClientError::Denied`] without Alter on the cluster; [`ClientError::InvalidOption`] without
    /// TLS, because the items contain the hashes of passwords.
    pub async fn export_security(
        &self,
        skip: u32,
    ) -> Result<v1::ExportSecurityResponse, ClientError> {
        self.cluster.options.require_tls()?;
        let call = self.cluster.call_any("export the users", |node| async move {
            node.backup().export_security(v1::ExportSecurityRequest { skip }).await
        });
        Box::pin(call).await
    }

    /// Adds an item of [`Self::export_security`]. Returns `false` instead if the cluster has a
    /// different user, key or quota in its place.
    ///
    /// # Errors
    /// The same as [`Self::export_security`].
    pub async fn restore_security(&self, item: &Bytes) -> Result<bool, ClientError> {
        self.cluster.options.require_tls()?;
        let call = self.cluster.call_any("restore the users", |node| async move {
            node.backup().restore_security(v1::RestoreSecurityRequest { item: item.clone() }).await
        });
        Ok(!Box::pin(call).await?.conflict)
    }

    /// Returns the virtual hosts, exchanges and bindings of AMQP as opaque items.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn export_topology(&self) -> Result<Vec<Bytes>, ClientError> {
        let mut items = Vec::new();
        loop {
            let request =
                &v1::ExportTopologyRequest { after: items.last().cloned().unwrap_or_default() };
            let call = self.cluster.call_any("export the exchanges", |node| async move {
                node.backup().export_topology(request.clone()).await
            });
            let page = Box::pin(call).await?.items;
            if page.is_empty() {
                return Ok(items);
            }
            items.extend(page);
        }
    }

    /// Adds items of [`Self::export_topology`].
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn restore_topology(&self, items: &[Bytes]) -> Result<(), ClientError> {
        let call = self.cluster.call_any("restore the exchanges", |node| async move {
            node.backup()
                .restore_topology(v1::RestoreTopologyRequest { items: items.to_vec() })
                .await
        });
        Box::pin(call).await.map(drop)
    }

    async fn call_leader<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &'static str,
        named: &NamedPartition,
        call: impl Fn(Arc<Node>, v1::BackupPartition) -> F,
    ) -> Result<T, ClientError> {
        let (cluster, partition, topic) = (&self.cluster, named.partition, pinned(named));
        let mut attempts = Attempts::new(what, cluster.options.request_timeout);
        let mut route = Route::default();
        loop {
            if route.failures > 0 || cluster.replica(&topic.name, partition, 0).is_none() {
                Box::pin(cluster.refresh(&topic)).await?;
            }
            let node = cluster.node(&route.next(cluster, &topic, partition));
            let place = v1::BackupPartition {
                topic: topic.name.to_string(),
                topic_id: topic.id_bytes(),
                partition: partition.get(),
                metadata_index: cluster.metadata_index(),
            };
            let sent = Box::pin(call(Arc::clone(&node), place));
            let failure = match attempt_until(attempts.attempt_deadline(), &node, sent).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let knows_leader =
                failure.is_about_load() || cluster.follow_redirect(&topic, partition, &failure);
            route.failures = if knows_leader { 0 } else { route.failures + 1 };
            attempts.again(failure, cluster.random()).await?;
        }
    }
}

fn pinned(named: &NamedPartition) -> PinnedTopic {
    let (name, partitions) = (Arc::clone(&named.topic), named.partition.get().saturating_add(1));
    PinnedTopic { name, id: named.topic_id, partitions }
}
