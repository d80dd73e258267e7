//! The calls of workers and requesters. None of them holds a charge while it waits for a message or
//! a reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use duramen_broker::Meter;
use duramen_broker::{
    Broker, BrokerError, OutputTopic, PlainRecord, Receipt, ReceiveRequest, Received, Session,
};
use duramen_net::Account;
use duramen_net::grpc::Charged;
use duramen_proto::v1;
use duramen_queue::limits::REPLY_BYTES_MAX;
use duramen_queue::{Outcome, Output, Series, Settled, Standing, Step, Take};
use duramen_types::PartitionId;

use super::bounded::Bounded;
use super::translate::known;
use crate::pacing::size;
use crate::translate::{invalid, record_from_wire, record_to_wire};

pub(super) async fn receive(
    broker: &Broker,
    session: &Session,
    request: v1::ReceiveRequest,
    account: &Account,
) -> Result<Charged<v1::ReceiveResponse>, BrokerError> {
    let take = Take {
        worker: request.worker,
        messages_max: request.max_messages.max(1) as usize,
        bytes_max: if request.max_bytes == 0 {
            REPLY_BYTES_MAX
        } else {
            request.max_bytes as usize
        },
        wait: Duration::from_millis(request.max_wait_ms.into()),
        lease: (request.lease_ms > 0).then(|| Duration::from_millis(request.lease_ms.into())),
    };
    let (topic, partition) =
        (request.preferred_topic, PartitionId::new(request.preferred_partition));
    let preferred = (!topic.is_empty()).then_some((topic, partition));
    let standing = Standing { priority: request.worker_priority, ..Standing::default() };
    let series = if request.key_series { Series::ByAge } else { Series::Off };
    let extras = series.into();
    let with_state = request.with_state;
    let wanted = ReceiveRequest { preferred, standing, extras, with_state, ..take.into() };
    let meter = session.reads();
    meter.check()?;
    let Some(received) = broker.queues().receive(session, &request.queue, &wanted, account).await?
    else {
        return Ok(Charged { message: v1::ReceiveResponse::default(), charge: None });
    };
    let response = response(received);
    if let Err(error) = meter.admit(size(meter, &response.message)).await {
        // Parallel calls have used up the quota, and the leases could expire during a long delay.
        let receipts =
            response.message.messages.iter().filter_map(|it| Receipt::decode(&it.receipt));
        let releases = receipts.map(|receipt| (receipt, Outcome::Release)).collect();
        broker.queues().settle(session, &request.queue, releases).await?;
        return Err(error);
    }
    Ok(response)
}

pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn response(received: Received) -> Charged<v1::ReceiveResponse> {
    let mut receipts = BytesMut::with_capacity(received.taken.deliveries.len() * Receipt::BYTES);
    for delivery in &received.taken.deliveries {
        received.receipt(delivery.id).encode(&mut receipts);
    }
    let mut receipts = receipts.freeze();
    let Received { source, taken, states, charge, .. } = received;
    let mut states = states.into_iter();
    let messages = taken.deliveries.into_iter().map(|delivery| v1::Message {
        record: Some(record_to_wire(delivery.record)),
        receipt: receipts.split_to(Receipt::BYTES),
        attempt: delivery.attempt.into(),
        deliveries: delivery.id.number,
        state: states.next().flatten(),
    });
    let message = v1::ReceiveResponse {
        messages: messages.collect(),
        topic: source.topic.to_string(),
        partition: source.id.partition.get(),
        lease_ms: millis(taken.lease),
        waited_ms: millis(taken.waited),
        is_suspect: taken.is_suspect,
    };
    Charged { message, charge: Some(Arc::new(charge)) }
}

pub(super) async fn settle(
    broker: &Broker,
    session: &Session,
    request: Bounded<v1::SettleRequest>,
    account: &Account,
) -> Result<v1::SettleResponse, BrokerError> {
    let (request, _charge) = request.charge(account)?;
    admit_outputs(session.writes(), &request.settlements).await?;
    let asked: Vec<_> = request.settlements.iter().map(v1::Settlement::outcome).collect();
    let settlements = request.settlements.into_iter().map(settlement).collect::<Result<_, _>>()?;
    let results = broker.queues().settle(session, &request.queue, settlements).await?;
    let applied =
        asked.into_iter().zip(&results).map(|(asked, it)| applied(asked, it).into()).collect();
    let results = results.into_iter().map(|settled| match settled {
        Settled::Accepted => v1::SettleResult::Accepted,
        Settled::AlreadyEnded => v1::SettleResult::AlreadyEnded,
        Settled::LeaseLost => v1::SettleResult::LeaseLost,
        Settled::OutboxFull | Settled::Early => v1::SettleResult::OutboxFull,
    });
    Ok(v1::SettleResponse { results: results.map(i32::from).collect(), applied })
}

const fn applied(asked: v1::Outcome, settled: &Settled) -> v1::AppliedOutcome {
    match asked {
        _ if !matches!(settled, Settled::Accepted) => v1::AppliedOutcome::Unspecified,
        v1::Outcome::Done => v1::AppliedOutcome::Done,
        v1::Outcome::Retry => v1::AppliedOutcome::Retry,
        v1::Outcome::Reject => v1::AppliedOutcome::Reject,
        v1::Outcome::Release => v1::AppliedOutcome::Release,
        v1::Outcome::Extend => v1::AppliedOutcome::Extend,
        v1::Outcome::Step => v1::AppliedOutcome::Step,
    }
}

/// Counts outputs, replies, states and error texts. Error texts alone cause no delay, and neither do the
/// others in a call that extends a lease.
async fn admit_outputs(meter: Meter<'_>, all: &[v1::Settlement]) -> Result<(), BrokerError> {
    let producing =
        all.iter().filter(|it| !it.outputs.is_empty() || it.reply.is_some() || it.state.is_some());
    let bytes: usize = producing.map(|it| size(meter, it)).sum();
    let texts: usize = all.iter().map(|it| it.error.len()).sum();
    if bytes == 0 || all.iter().any(|it| it.outcome() == v1::Outcome::Extend) {
        return meter.admit_urgent(bytes + texts);
    }
    meter.admit(bytes + texts).await
}

fn settlement(wire: v1::Settlement) -> Result<(Receipt, Outcome<OutputTopic>), BrokerError> {
    let receipt = Receipt::decode(&wire.receipt)
        .ok_or_else(|| invalid("receipt", "must be the receipt of a received message"))?;
    let duration = wire.duration_ms.map(Duration::from_millis);
    let outcome = match known("outcome", wire.outcome)? {
        v1::Outcome::Step => Outcome::Step(Box::new(Step {
            state: wire.state,
            number: wire.state_sequence,
            outputs: wire.outputs.into_iter().map(output).collect::<Result<_, _>>()?,
            reply: wire.reply.map(|reply| Box::new(record_from_wire(*reply))),
        })),
        _ if wire.state.is_some() => {
            return Err(invalid("outcome", "must be STEP if there is a state"));
        }
        v1::Outcome::Done => Outcome::Done {
            outputs: wire.outputs.into_iter().map(output).collect::<Result<_, _>>()?,
            reply: wire.reply.map(|reply| Box::new(record_from_wire(*reply))),
        },
        _ if !wire.outputs.is_empty() || wire.reply.is_some() => {
            return Err(invalid("outcome", "must be DONE or STEP if there are outputs or a reply"));
        }
        v1::Outcome::Retry => Outcome::Retry { delay: duration, error: wire.error },
        v1::Outcome::Reject => Outcome::Reject { error: wire.error },
        v1::Outcome::Release => Outcome::Release,
        v1::Outcome::Extend if wire.duration_ms == Some(0) => {
            return Err(invalid("duration_ms", "must be between 1 second and 12 hours"));
        }
        v1::Outcome::Extend => Outcome::Extend(duration),
    };
    Ok((receipt, outcome))
}

pub(crate) fn output(wire: v1::Output) -> Result<Output<OutputTopic>, BrokerError> {
    let partition = wire.partition.map(PartitionId::new);
    let destination = OutputTopic { topic: wire.topic, partition };
    Ok(Output { destination, record: required(wire.record)? })
}

fn required(record: Option<v1::Record>) -> Result<PlainRecord, BrokerError> {
    record.map(record_from_wire).ok_or_else(|| invalid("record", "must be set"))
}

pub(super) async fn request(
    broker: &Broker,
    session: &Session,
    request: Bounded<v1::RequestRequest>,
    account: &Account,
) -> Result<Charged<v1::RequestResponse>, BrokerError> {
    let (request, charge) = request.charge(account)?;
    let meter = session.writes();
    let replies = session.reads();
    replies.check()?;
    meter.admit(size(meter, &request)).await?;
    let record = required(request.record)?;
    let timeout = Duration::from_millis(request.timeout_ms.into());
    let mut reply =
        broker.queues().request(session, &request.topic, record, timeout, charge).await?;
    // `Overloaded` would make the client repeat a request that a worker has processed.
    let charge = account.take_now(reply.memory_bytes()).ok_or(BrokerError::UnknownOutcome)?;
    // The reply is a slice of a worker's call, which may be much larger.
    reply.copy_out();
    let message = v1::RequestResponse { reply: Some(record_to_wire(reply)) };
    replies.count(size(replies, &message));
    Ok(Charged { message, charge: Some(Arc::new(charge)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclear_settlement_does_not_finish_its_message() {
        let done = v1::Settlement { receipt: vec![7; Receipt::BYTES].into(), ..Default::default() };
        assert_eq!(settlement(done.clone()).unwrap().1, Outcome::DONE);
        let (retry, reply) = (v1::Outcome::Retry.into(), Some(v1::Record::default()));
        for (wire, expected) in [
            (v1::Settlement { outcome: 99, ..done.clone() }, "outcome"),
            (v1::Settlement { state: Some("paid".into()), ..done.clone() }, "outcome"),
            (
                v1::Settlement { outcome: retry, reply: reply.map(Box::new), ..done.clone() },
                "outcome",
            ),
            (v1::Settlement { outputs: vec![v1::Output::default()], ..done.clone() }, "record"),
            (v1::Settlement { receipt: done.receipt.slice(1..), ..done }, "receipt"),
        ] {
            let error = settlement(wire).unwrap_err();
            assert!(
                matches!(error, BrokerError::InvalidRequest { field, .. } if field == expected)
            );
        }
    }
}
