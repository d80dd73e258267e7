//! Request and reply: stores a record and waits for a worker's answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1;
use tokio::time::Instant;

use super::call::saturate;
use super::message::{headers, wire_record};
use super::options::check;
use crate::cluster::{Cluster, attempt_until};
use crate::retry::Attempts;
use crate::{ClientError, ProducerRecord, RecordHeader, limits};

/// A worker's reply to [`Client::request`](crate::Client::request).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The key; `None` is null.
    pub key: Option<Bytes>,
    /// The value; `None` is null.
    pub value: Option<Bytes>,
    /// The headers.
    pub headers: Vec<RecordHeader>,
}

pub(crate) async fn request(
    cluster: &Cluster,
    topic: &str,
    record: ProducerRecord,
    timeout: Duration,
) -> Result<Reply, ClientError> {
    let valid = Duration::from_millis(1)..=limits::REPLY_WAIT_MAX;
    check(valid.contains(&timeout), "timeout", "from 1 ms to 5 min")?;
    check(record.partition.is_none(), "partition", "cannot be chosen for a request")?;
    let record = wire_record(record);
    let mut attempts = Attempts::new("send the request", timeout);
    loop {
        let remaining = attempts.deadline().saturating_duration_since(Instant::now());
        let request = v1::RequestRequest {
            topic: topic.to_owned(),
            record: Some(record.clone()),
            timeout_ms: saturate(remaining.as_nanos().div_ceil(1_000_000)).max(1),
        };
        let node = cluster.node(&cluster.any_address());
        let deadline = attempts.deadline() + limits::ANSWER_GRACE;
        let failure = match attempt_until(deadline, &node, node.queue().request(request)).await {
            Ok(response) => {
                let reply = response.reply.ok_or(ClientError::Protocol { what: "no reply" })?;
                let headers = headers(reply.headers);
                return Ok(Reply { key: reply.key, value: reply.value, headers });
            }
            Err(failure) => failure,
        };
        cluster.prefer_other_than(node.address());
        // Credentials may also expire while the request waits for its reply.
        if failure.maybe_done() || failure.code() == Some(v1::ErrorCode::Unauthenticated) {
            let source = Some(Arc::new(failure.into_error()));
            return Err(ClientError::UnknownOutcome { what: "the request", source });
        }
        if Instant::now() >= attempts.slow_at() {
            node.warn_slow(attempts.what());
        }
        cluster.check_login(&failure, attempts.deadline()).await?;
        attempts.again(failure, cluster.random()).await?;
    }
}
