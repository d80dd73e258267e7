//! Leases messages for unary and streaming pulls.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{ReceiveRequest, Received};
use duramen_net::grpc::Charged;
use duramen_queue::Take;
use prost::Message as _;

use crate::call::Call;
use crate::error::CallError;
use crate::format::AckId;
use crate::names::{self, SUBSCRIPTIONS};
use crate::{limits, message, settings, v1};

/// A number and a size of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

pub(crate) async fn pull(
    call: &Call,
    request: v1::PullRequest,
) -> Result<Charged<v1::PullResponse>, CallError> {
    let (_, queue) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    let messages = usize::try_from(request.max_messages).ok().filter(|count| *count > 0);
    let messages =
        messages.ok_or_else(|| CallError::invalid("max_messages", "must be positive"))?;
    #[expect(deprecated, reason = "clients still set it")]
    let wait_max = if request.return_immediately { Duration::ZERO } else { limits::PULL_WAIT };
    // The response should arrive before the client gives up, or its messages would stay leased.
    let wait = call.timeout.map_or(wait_max, |timeout| wait_max.min(timeout / 4 * 3));
    call.session.reads().admit_unknown().await?;
    let leasing = lease(call, queue, Room { messages, bytes: usize::MAX }, wait, None);
    let Some(received) = call.until_ended(leasing).await? else {
        return Ok(Charged { message: v1::PullResponse::default(), charge: None });
    };
    let Charged { message: received_messages, charge } = convert(call, queue, received, 0);
    Ok(Charged { message: v1::PullResponse { received_messages }, charge })
}

/// Leases messages. Returns `None` if there were none in time.
pub(crate) async fn lease(
    call: &Call,
    queue: &str,
    room: Room,
    wait: Duration,
    lease: Option<Duration>,
) -> Result<Option<Received>, CallError> {
    let take = Take {
        // A worker with a name would receive messages with expired deadlines one at a time.
        worker: String::new(),
        messages_max: room.messages.min(limits::PULL_MESSAGES),
        bytes_max: room.bytes.min(limits::PULL_BYTES),
        wait,
        lease,
    };
    let request = ReceiveRequest::from(take);
    Ok(call.broker().queues().receive(&call.session, queue, &request, &call.account).await?)
}

/// Converts leased messages, and counts them for the caller's quota.
pub(crate) fn convert(
    call: &Call,
    queue: &str,
    mut received: Received,
    stream: u64,
) -> Charged<Vec<v1::ReceivedMessage>> {
    let queue = call.broker().queues().known_queue(&call.session, queue).ok().flatten();
    let counts_attempts = queue.is_some_and(|it| settings::has_dead_letter_topic(&it.settings));
    let deliveries = std::mem::take(&mut received.taken.deliveries).into_iter();
    let messages = deliveries.map(|delivery| v1::ReceivedMessage {
        ack_id: AckId { receipt: received.receipt(delivery.id), stream }.encode(),
        message: Some(message::from_record(delivery.record, &received.source)),
        delivery_attempt: if counts_attempts { delivery.attempt.into() } else { 0 },
    });
    let messages: Vec<_> = messages.collect();
    call.session.reads().count(messages.iter().map(|it| it.encoded_len()).sum());
    Charged { message: messages, charge: Some(Arc::new(received.charge)) }
}
