//! Acknowledgements and changes of deadlines. As at Google, an outdated ack id is an error only with
//! exactly-once delivery.

use duramen_broker::OutputTopic;
use duramen_metadata::Queue;
use duramen_queue::{Outcome, Settled};
use duramen_types::label::is_set;
use tonic::{Code, Status};
use tonic_types::{ErrorInfo, StatusExt as _};

use crate::call::Call;
use crate::error::CallError;
use crate::format::AckId;
use crate::labels::EXACTLY_ONCE;
use crate::window::Verdict;
use crate::{limits, projects, time, v1};

impl Verdict {
    /// Returns the meaning of a new deadline.
    pub(crate) fn of_deadline(field: &str, seconds: i32) -> Result<Self, CallError> {
        Ok(time::deadline(field, seconds)?.map_or(Self::Nack, Self::Extend))
    }

    const fn outcome(self) -> Outcome<OutputTopic> {
        match self {
            Self::Ack => Outcome::DoneInTurn,
            Self::Nack => Outcome::Retry { delay: None, error: String::new() },
            Self::Extend(lease) => Outcome::Extend(Some(lease)),
        }
    }
}

pub(crate) async fn acknowledge(
    call: Call,
    request: v1::AcknowledgeRequest,
) -> Result<(), CallError> {
    answer(
        &call,
        &request.subscription,
        parse(request.ack_ids.iter().map(|id| (id, Verdict::Ack)))?,
    )
    .await
}

pub(crate) async fn modify_deadline(
    call: Call,
    request: v1::ModifyAckDeadlineRequest,
) -> Result<(), CallError> {
    let verdict = Verdict::of_deadline("ack_deadline_seconds", request.ack_deadline_seconds)?;
    answer(&call, &request.subscription, parse(request.ack_ids.iter().map(|id| (id, verdict)))?)
        .await
}

/// Decodes the ack ids of a request.
pub(crate) fn parse<'a>(
    verdicts: impl Iterator<Item = (&'a String, Verdict)>,
) -> Result<Vec<(AckId, Verdict)>, CallError> {
    let decode = |(index, (id, verdict)): (usize, (&String, Verdict))| {
        if index >= limits::ACK_IDS_MAX {
            let rule = format_args!("a request can have at most {}", limits::ACK_IDS_MAX);
            return Err(CallError::invalid("ack_ids", rule));
        }
        let malformed = || CallError::invalid("ack_ids", format_args!("{id:?} is not an ack id"));
        Ok((AckId::decode(id).ok_or_else(malformed)?, verdict))
    };
    verdicts.enumerate().map(decode).collect()
}

/// What became of a verdict in a subscription with exactly-once delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckResult {
    Recorded,
    Invalid,
    /// An earlier message of its key is not acknowledged yet.
    Unordered,
}

/// Records the verdicts, and then applies them to the flow control of the streams. Returns their
/// results if the subscription has exactly-once delivery.
pub(crate) async fn settle(
    call: &Call,
    subscription: &str,
    verdicts: &[(AckId, Verdict)],
) -> Result<Vec<AckResult>, CallError> {
    let queue = projects::find::<Queue>(call, subscription).await?;
    let settlements =
        verdicts.iter().map(|(id, verdict)| (id.receipt, verdict.outcome())).collect();
    let results = call.broker().queues().settle(&call.session, &queue.name, settlements).await?;
    call.node.windows.record(verdicts);
    let results =
        results.into_iter().zip(verdicts).map(|(result, (_, verdict))| match (result, verdict) {
            // The response to an earlier attempt may have been lost.
            (Settled::Accepted, _) | (Settled::AlreadyEnded, Verdict::Ack) => AckResult::Recorded,
            (Settled::Early, _) => AckResult::Unordered,
            _ => AckResult::Invalid,
        });
    Ok(if is_set(&queue.settings, EXACTLY_ONCE) { results.collect() } else { Vec::new() })
}

/// Answers a unary call. Java's client takes every ack id that an error does not list as recorded. Python's
/// repeats those after `ABORTED`, fails them after `INVALID_ARGUMENT`, and takes all as recorded if the
/// trailers are too long.
async fn answer(
    call: &Call,
    subscription: &str,
    verdicts: Vec<(AckId, Verdict)>,
) -> Result<(), CallError> {
    let results = settle(call, subscription, &verdicts).await?;
    let has_recorded = results.contains(&AckResult::Recorded);
    let mut failures = verdicts.iter().zip(results).filter_map(|((id, _), result)| {
        let name = match result {
            AckResult::Recorded => return None,
            AckResult::Invalid => "PERMANENT_FAILURE_INVALID_ACK_ID",
            AckResult::Unordered => "TRANSIENT_FAILURE_UNORDERED_ACK_ID",
        };
        Some((id.encode(), name.to_owned()))
    });
    let most = if call.has_short_trailers { limits::LISTED_FAILURES } else { usize::MAX };
    let info = ErrorInfo {
        reason: "EXACTLY_ONCE_ACKID_FAILURE".to_owned(),
        domain: "pubsub.googleapis.com".to_owned(),
        metadata: failures.by_ref().take(most).collect(),
    };
    if info.metadata.is_empty() {
        return Ok(());
    }
    Err(Status::with_error_details_vec(
        if has_recorded || failures.next().is_some() {
            Code::Aborted
        } else {
            Code::InvalidArgument
        },
        "some ack ids are outdated, or out of order",
        [info.into()],
    )
    .into())
}

/// Returns the response to the verdicts on a stream.
pub(crate) fn confirmation(
    verdicts: &[(AckId, Verdict)],
    results: Vec<AckResult>,
) -> v1::StreamingPullResponse {
    let mut response = v1::StreamingPullResponse::default();
    let acks = response.acknowledge_confirmation.get_or_insert_default();
    let deadlines = response.modify_ack_deadline_confirmation.get_or_insert_default();
    for ((id, verdict), result) in verdicts.iter().zip(results) {
        let list = match (verdict, result) {
            (Verdict::Ack, AckResult::Recorded) => &mut acks.ack_ids,
            (Verdict::Ack, AckResult::Invalid) => &mut acks.invalid_ack_ids,
            (_, AckResult::Unordered) => &mut acks.unordered_ack_ids,
            (_, AckResult::Recorded) => &mut deadlines.ack_ids,
            (_, AckResult::Invalid) => &mut deadlines.invalid_ack_ids,
        };
        list.push(id.encode());
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_ids_of_a_request_are_limited() {
        let id = "A".repeat(70);
        let count =
            |count| parse(std::iter::repeat_n((&id, Verdict::Ack), count)).map(|it| it.len()).ok();
        assert_eq!(count(limits::ACK_IDS_MAX), Some(limits::ACK_IDS_MAX));
        assert_eq!(count(limits::ACK_IDS_MAX + 1), None);
    }
}
