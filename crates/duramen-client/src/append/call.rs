//! Sends a conditional append to its partition's leader, and repeats it until it has an outcome.

use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::{self, ErrorCode, append_response};
use duramen_types::Offset;

use super::AppendOutcome;
use crate::cluster::{LeaderCall, Node};
use crate::failure::Failure;
use crate::retry::Attempts;
use crate::{ClientError, ErrorKind};

/// The longest time for all attempts. A partition may forget a producer after five minutes, and a
/// retry would then conflict with its own first attempt.
const RETRY_TIME: Duration = Duration::from_mins(2);

/// One batch with its condition.
pub(super) struct Append<'a> {
    pub(super) call: LeaderCall<'a>,
    pub(super) expected: Offset,
}

impl Append<'_> {
    /// Returns the outcome. An error has the kind `UnknownOutcome` if any attempt may be stored.
    pub(super) async fn run(self) -> Result<AppendOutcome, ClientError> {
        let allowed = self.call.cluster.options.request_timeout.min(RETRY_TIME);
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
        let expected_offset = Some(self.expected.get());
        let append = |node: Arc<Node>, produce| {
            let request = v1::AppendRequest { produce: Some(produce), expected_offset };
            async move { node.log().append(request).await }
        };
        self.call.send(attempts, append, |failure| self.error(failure)).await
    }

    fn error(&self, failure: Failure) -> ClientError {
        match failure {
            Failure::Refused(error) if error.code() == ErrorCode::OffsetOutOfRange => {
                ClientError::OffsetOutOfRange {
                    topic: Arc::clone(&self.call.topic.name),
                    partition: self.call.partition,
                    offset: self.expected,
                    log_start_offset: error.log_start_offset.map(Offset::new),
                    high_watermark: error.high_watermark.map(Offset::new),
                }
            }
            failure => self.call.topic.error(self.call.partition, failure),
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
