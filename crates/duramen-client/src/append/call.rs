//! Sends a conditional append to its partition's leader, and repeats it until it has an outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1::{self, ErrorCode, append_response};
use duramen_types::{Offset, PartitionId};
use tokio::time::{Instant, timeout_at};

use super::AppendOutcome;
use crate::cluster::{Cluster, PinnedTopic, Route, attempt_until};
use crate::failure::Failure;
use crate::retry::Attempts;
use crate::{ClientError, ErrorKind};

/// The longest time for all attempts. A partition may forget a producer after five minutes, and a
/// retry would then conflict with its own first attempt.
const RETRY_TIME: Duration = Duration::from_mins(2);

/// One batch with its condition.
pub(super) struct Call<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) topic: &'a PinnedTopic,
    pub(super) partition: PartitionId,
    pub(super) expected: Offset,
    pub(super) batch: Bytes,
}

impl Call<'_> {
    /// Returns the outcome. An error has the kind `UnknownOutcome` if any attempt may be stored.
    pub(super) async fn run(self) -> Result<AppendOutcome, ClientError> {
        let allowed = self.cluster.options.request_timeout.min(RETRY_TIME);
        let mut attempts = Attempts::new("append", allowed);
        match self.send(&mut attempts).await {
            Ok(response) => outcome(&response),
            Err(error) if attempts.maybe_done() && error.kind() != ErrorKind::UnknownOutcome => {
                Err(unknown(error))
            }
            Err(error) => Err(error),
        }
    }

    async fn send(&self, attempts: &mut Attempts) -> Result<v1::AppendResponse, ClientError> {
        let Self { cluster, topic, partition, .. } = *self;
        let mut route = Route::default();
        loop {
            let node = cluster.node(&route.next(cluster, topic, partition));
            let deadline = attempts.attempt_deadline();
            let request = self.request(deadline);
            let failure = match attempt_until(deadline, &node, node.log().append(request)).await {
                Ok(response) => return Ok(response),
                Err(failure) if failure.is_transient() => failure,
                Err(failure) => return Err(self.error(failure)),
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

    fn request(&self, deadline: Instant) -> v1::AppendRequest {
        let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
        let produce = v1::ProduceRequest {
            topic: self.topic.name.to_string(),
            topic_id: self.topic.id_bytes(),
            partition: self.partition.get(),
            payload: Some(v1::produce_request::Payload::Batches(self.batch.clone())),
            // Zero would select the node's default.
            timeout_ms: u32::try_from(left_ms).unwrap_or(u32::MAX).max(1),
            metadata_index: self.cluster.metadata_index(),
            ..v1::ProduceRequest::default()
        };
        v1::AppendRequest { produce: Some(produce), expected_offset: Some(self.expected.get()) }
    }

    fn error(&self, failure: Failure) -> ClientError {
        match failure {
            Failure::Refused(error) if error.code() == ErrorCode::OffsetOutOfRange => {
                ClientError::OffsetOutOfRange {
                    topic: Arc::clone(&self.topic.name),
                    partition: self.partition,
                    offset: self.expected,
                    log_start_offset: error.log_start_offset.map(Offset::new),
                    high_watermark: error.high_watermark.map(Offset::new),
                }
            }
            failure => self.topic.error(self.partition, failure),
        }
    }
}

fn outcome(response: &v1::AppendResponse) -> Result<AppendOutcome, ClientError> {
    match &response.result {
        Some(append_response::Result::Stored(ack)) => {
            Ok(AppendOutcome::Stored { end: Offset::new(ack.last_offset).saturating_add(1) })
        }
        Some(append_response::Result::Conflict(conflict)) => {
            Ok(AppendOutcome::Conflict { end: Offset::new(conflict.end_offset) })
        }
        None => Err(unknown(ClientError::Protocol { what: "an append without a result" })),
    }
}

fn unknown(cause: ClientError) -> ClientError {
    ClientError::UnknownOutcome { what: "the append", source: Some(Arc::new(cause)) }
}
