//! Leases messages for unary and streaming pulls.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Operation, Queues, ReceiveRequest, Received, Resource, Session};
use duramen_metadata::Queue;
use duramen_net::grpc::Charged;
use duramen_queue::{Outcome, Series, Take};
use duramen_types::label::PUSH_ENDPOINT;
use prost::Message as _;
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::format::AckId;
use crate::labels::DETACHED;
use crate::window::Room;
use crate::{limits, message, projects, settings, v1};

pub(crate) async fn pull(
    call: &Call,
    request: v1::PullRequest,
) -> Result<Charged<v1::PullResponse>, CallError> {
    let messages = usize::try_from(request.max_messages).ok().filter(|count| *count > 0);
    let messages =
        messages.ok_or_else(|| CallError::invalid("max_messages", "must be positive"))?;
    #[expect(deprecated, reason = "clients still set it")]
    let wait_max = if request.return_immediately { Duration::ZERO } else { limits::PULL_WAIT };
    // The response should arrive before the client gives up, or its messages would stay leased.
    let wait = call.timeout.map_or(wait_max, |timeout| wait_max.min(timeout / 4 * 3));
    call.session.reads().admit_unknown().await?;
    let leasing =
        lease(call, &request.subscription, Room { messages, bytes: usize::MAX }, wait, None);
    let Some((queue, received)) = call.until_ended(leasing).await? else {
        return Ok(Charged { message: v1::PullResponse::default(), charge: None });
    };
    let Charged { message: received_messages, charge } = convert(call, &queue, received, 0)?;
    Ok(Charged { message: v1::PullResponse { received_messages }, charge })
}

/// Returns the queue of a subscription from which the caller can pull.
pub(crate) async fn open(call: &Call, subscription: &str) -> Result<Arc<Queue>, CallError> {
    let queue: Arc<Queue> = projects::find(call, subscription).await?;
    call.session.authorize(Operation::Read, Resource::Queue(&queue.name))?;
    for (label, problem) in [
        (DETACHED, "the subscription is detached"),
        (PUSH_ENDPOINT, "cannot pull from a push subscription: clear its push_config first"),
    ] {
        if queue.settings.contains_key(label) {
            return Err(CallError::new(Code::FailedPrecondition, problem));
        }
    }
    Ok(queue)
}

/// Leases messages. Returns `None` if there were none in time.
pub(crate) async fn lease(
    call: &Call,
    subscription: &str,
    room: Room,
    wait: Duration,
    lease: Option<Duration>,
) -> Result<Option<(Arc<Queue>, Received)>, CallError> {
    let take = Take {
        // A worker with a name would receive messages with expired deadlines one at a time.
        worker: String::new(),
        messages_max: room.messages.min(limits::PULL_MESSAGES),
        bytes_max: room.bytes.min(limits::PULL_BYTES),
        wait,
        lease,
    };
    let request = ReceiveRequest { extras: Series::ByAge.into(), ..take.into() };
    let name = &open(call, subscription).await?.name;
    let received =
        call.broker().queues().receive(&call.session, name, &request, &call.account).await;
    // During the wait, the subscription may have changed, or another project may have got the name.
    let queue = open(call, subscription).await;
    if let Ok(Some(received)) = &received
        && !queue.as_ref().is_ok_and(|it| it.name == *name)
    {
        release(call.broker().queues(), &call.session, name, received).await?;
        return queue.map(|_| None);
    }
    Ok(Some(queue?).zip(received?))
}

/// Returns messages that were not delivered.
pub(crate) async fn release(
    queues: &Queues,
    session: &Session,
    name: &str,
    received: &Received,
) -> Result<(), CallError> {
    let releases =
        received.taken.deliveries.iter().map(|it| (received.receipt(it.id), Outcome::Release));
    Ok(queues.settle(session, name, releases.collect()).await.map(drop)?)
}

/// Converts leased messages, and counts them for the caller's quota.
pub(crate) fn convert(
    call: &Call,
    queue: &Queue,
    mut received: Received,
    stream: u64,
) -> Result<Charged<Vec<v1::ReceivedMessage>>, CallError> {
    let counts_attempts = settings::has_dead_letter_topic(&queue.settings);
    let until = call.metadata(message::position_ids_until)?;
    let deliveries = std::mem::take(&mut received.taken.deliveries).into_iter();
    let messages = deliveries.map(|delivery| v1::ReceivedMessage {
        ack_id: AckId { receipt: received.receipt(delivery.id), stream }.encode(),
        message: Some(message::from_record(delivery.record, &received.source, until)),
        delivery_attempt: if counts_attempts { delivery.attempt.into() } else { 0 },
    });
    let messages: Vec<_> = messages.collect();
    call.session.reads().count(messages.iter().map(|it| it.encoded_len()).sum());
    Ok(Charged { message: messages, charge: Some(Arc::new(received.charge)) })
}
