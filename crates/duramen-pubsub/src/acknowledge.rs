//! Acknowledgements and changes of deadlines. As at Google, an outdated ack id is not an error.

use std::time::Duration;

use duramen_broker::OutputTopic;
use duramen_queue::Outcome;

use crate::call::Call;
use crate::error::CallError;
use crate::format::AckId;
use crate::names::{self, SUBSCRIPTIONS};
use crate::{limits, time, v1};

/// A subscriber's answer to a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ack,
    Nack,
    Extend(Duration),
}

impl Verdict {
    /// Returns the meaning of a new deadline.
    pub(crate) fn of_deadline(field: &str, seconds: i32) -> Result<Self, CallError> {
        Ok(time::deadline(field, seconds)?.map_or(Self::Nack, Self::Extend))
    }

    const fn outcome(self) -> Outcome<OutputTopic> {
        match self {
            Self::Ack => Outcome::DONE,
            Self::Nack => Outcome::Retry { delay: None, error: String::new() },
            Self::Extend(lease) => Outcome::Extend(Some(lease)),
        }
    }
}

pub(crate) async fn acknowledge(
    call: Call,
    request: v1::AcknowledgeRequest,
) -> Result<(), CallError> {
    let (_, queue) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    settle(&call, queue, parse(request.ack_ids.iter().map(|id| (id, Verdict::Ack)))?).await
}

pub(crate) async fn modify_deadline(
    call: Call,
    request: v1::ModifyAckDeadlineRequest,
) -> Result<(), CallError> {
    let (_, queue) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    let verdict = Verdict::of_deadline("ack_deadline_seconds", request.ack_deadline_seconds)?;
    settle(&call, queue, parse(request.ack_ids.iter().map(|id| (id, verdict)))?).await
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

/// Records the verdicts, and then applies them to the flow control of the streams.
pub(crate) async fn settle(
    call: &Call,
    queue: &str,
    verdicts: Vec<(AckId, Verdict)>,
) -> Result<(), CallError> {
    let settlements =
        verdicts.iter().map(|(id, verdict)| (id.receipt, verdict.outcome())).collect();
    call.broker().queues().settle(&call.session, queue, settlements).await?;
    call.node.windows.record(&verdicts);
    Ok(())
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
