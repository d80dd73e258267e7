//! Applies injected faults to calls, for tests of clients.

use std::time::Duration;

use duramen_broker::{BrokerError, Call, Cut, FetchLimits, FetchTarget, Fetched, Position};
use duramen_env::Boxed;
use duramen_types::{PartitionId, TopicId};

use crate::context::Context;
use crate::error::Rejected;

/// The faults of a response. They do not change the effect of the call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResponseFault {
    delay: Duration,
    /// Whether the response is dropped and the connection closed.
    is_lost: bool,
}

impl ResponseFault {
    fn add(&mut self, delay: Duration, is_lost: bool) {
        self.delay = self.delay.max(delay);
        self.is_lost |= is_lost;
    }

    /// Adds the fault of one partition in the response to a produce request.
    pub(crate) fn produced(&mut self, context: &Context, topic: (&str, TopicId), partition: i32) {
        if let Some(faults) = &context.options.faults {
            let fault = faults.produce(&name(context, topic), partition.unsigned_abs());
            self.add(fault.delay, fault.lost);
        }
    }

    /// Waits for the delay. Fails if the response is lost.
    pub(crate) async fn happen(self) -> Result<(), Rejected> {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        if self.is_lost { Err(Rejected::Lost) } else { Ok(()) }
    }
}

/// Returns the name of a topic in a request, which contains the name or the id. Fault plans contain
/// names.
fn name(context: &Context, (name, id): (&str, TopicId)) -> String {
    match context.broker.topics().topic_names([id]).remove(&id) {
        Some(known) if name.is_empty() => known,
        _ => name.to_owned(),
    }
}

/// Returns the injected error, if any, for a call without a partition.
pub(crate) fn refuse(context: &Context, call: Call) -> Result<(), BrokerError> {
    let faults = context.options.faults.as_ref();
    faults.and_then(|faults| faults.refusal(call, None)).map_or(Ok(()), Err)
}

/// Returns the injected error, if any, for a partition of a produce request.
pub(crate) fn refuse_produce(
    context: &Context,
    topic: (&str, TopicId),
    partition: PartitionId,
) -> Result<(), BrokerError> {
    let Some(faults) = &context.options.faults else { return Ok(()) };
    let place = (&*name(context, topic), partition.get());
    faults.refusal(Call::Produce, Some(place)).map_or(Ok(()), Err)
}

/// Fetches records and applies faults: rejects partitions, returns additional earlier records,
/// which clients skip, and delays or drops the response.
pub(crate) async fn fetch_many(
    context: &Context,
    mut targets: Vec<FetchTarget>,
    mut wanted: FetchLimits,
    interrupted: Boxed<'_>,
) -> (Vec<Result<Fetched, BrokerError>>, ResponseFault) {
    let (broker, session, account) = (&context.broker, context.session(), &context.account);
    let mut fault = ResponseFault::default();
    let Some(faults) = &context.options.faults else {
        return (
            broker.log().fetch_many(&session, &targets, wanted, account, interrupted).await,
            fault,
        );
    };
    let mut places = Vec::with_capacity(targets.len());
    for target in &mut targets {
        let partition = &target.partition;
        let topic = name(context, (&partition.topic, partition.topic_id));
        let refusal = faults.refusal(Call::Fetch, Some((&topic, partition.partition.get())));
        let again = faults.records_again(&topic, partition.partition.get());
        if again > 0
            && let Ok(reader) = broker.log().reader(&session, partition).await
            && let Ok(first) = reader.locate(Position::First).await
        {
            let before = target.offset.saturating_sub(again).max(first.offset);
            target.offset = before.min(target.offset);
        }
        if refusal.is_some() {
            wanted.wait_max = Duration::ZERO;
        }
        places.push((topic, partition.partition.get(), refusal));
    }
    let mut fetched =
        broker.log().fetch_many(&session, &targets, wanted, account, interrupted).await;
    for (part, (topic, partition, refusal)) in fetched.iter_mut().zip(places) {
        if let Some(refusal) = refusal {
            *part = Err(refusal);
        } else if part.as_ref().is_ok_and(|part| !part.batches.is_empty()) {
            let injected = faults.fetch(&topic, partition, true);
            fault.add(injected.delay, injected.cut == Cut::Before);
        }
    }
    (fetched, fault)
}
