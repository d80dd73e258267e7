//! Sends one batch to its partition's leader in a unary call, and repeats it until it has an answer.

use std::sync::Arc;

use bytes::Bytes;
use duramen_proto::v1;
use duramen_types::PartitionId;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{Cluster, Node, PinnedTopic, Route, attempt_until};
use crate::ClientError;
use crate::failure::Failure;
use crate::retry::Attempts;

/// A batch of an idempotent producer, which a leader stores only once.
pub(crate) struct LeaderCall<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) topic: &'a PinnedTopic,
    pub(crate) partition: PartitionId,
    pub(crate) batch: Bytes,
}

impl LeaderCall<'_> {
    /// Returns the response. `explain` converts a failure that no retry can change.
    pub(crate) async fn send<T, F>(
        &self,
        attempts: &mut Attempts,
        call: impl Fn(Arc<Node>, v1::ProduceRequest) -> F,
        explain: impl FnOnce(Failure) -> ClientError,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let Self { cluster, topic, partition, .. } = *self;
        let mut route = Route::default();
        loop {
            let node = cluster.node(&route.next(cluster, topic, partition));
            let deadline = attempts.attempt_deadline();
            let calling = call(Arc::clone(&node), self.request(deadline));
            let failure = match attempt_until(deadline, &node, calling).await {
                Ok(response) => return Ok(response),
                Err(failure) if failure.is_transient() => failure,
                Err(failure) => return Err(explain(failure)),
            };
            let knows_leader =
                failure.is_about_load() || cluster.follow_redirect(topic, partition, &failure);
            attempts.again(failure, cluster.random()).await?;
            if Instant::now() >= attempts.slow_at() {
                node.warn_slow(attempts.what());
            }
            if knows_leader {
                continue;
            }
            route.failures += 1;
            cluster.prefer_other_than(node.address());
            // Without an answer in time, the route tries the other replicas.
            let refreshed = timeout_at(attempts.attempt_deadline(), cluster.refresh(topic)).await;
            refreshed.unwrap_or(Ok(()))?;
        }
    }

    fn request(&self, deadline: Instant) -> v1::ProduceRequest {
        let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
        v1::ProduceRequest {
            topic: self.topic.name.to_string(),
            topic_id: self.topic.id_bytes(),
            partition: self.partition.get(),
            payload: Some(v1::produce_request::Payload::Batches(self.batch.clone())),
            // Zero would select the node's default.
            timeout_ms: u32::try_from(left_ms).unwrap_or(u32::MAX).max(1),
            metadata_index: self.cluster.metadata_index(),
            ..v1::ProduceRequest::default()
        }
    }
}
