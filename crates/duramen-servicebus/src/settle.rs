//! Translates the outcomes of deliveries, and passes them to the broker.

use duramen_broker::{OutputTopic, Receipt, Session};
use duramen_env::panics::lock;
use duramen_queue::{Fate, NewState, Outcome, Output, Settled};
use fe2o3_amqp_types::definitions::Fields;
use fe2o3_amqp_types::messaging::{Accepted, DeliveryState, Modified, Rejected, Released};
use serde_amqp::Value;
use tokio::time::{Instant, sleep};

use crate::client::{Client, Verdict};
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::as_text;
use crate::limits;
use crate::message::property_changes;
use crate::shown::{DEAD_DESCRIPTION, DEAD_REASON};

pub(crate) fn lock_lost(has_sessions: bool) -> Failure {
    let condition = if has_sessions { Condition::SessionLost } else { Condition::LockLost };
    condition
        .because("the lock has expired, or the message has already been removed from the queue")
}

/// The clients of Service Bus abandon a message without `delivery-failed`.
pub(crate) fn outcome(state: Option<&DeliveryState>, is_service_bus: bool) -> Verdict {
    fn entries(fields: Option<&Fields>) -> Vec<(&str, &Value)> {
        fields
            .into_iter()
            .flat_map(Fields::iter)
            .map(|(key, value)| (key.as_str(), value))
            .collect()
    }
    match state {
        Some(DeliveryState::Accepted(_)) => Outcome::DONE,
        Some(DeliveryState::Rejected(it)) => {
            dead_letter(entries(it.error.as_ref().and_then(|it| it.info.as_deref())))
        }
        Some(DeliveryState::Modified(it)) => {
            let fate = if it.undeliverable_here == Some(true) { Fate::Defer } else { Fate::Retry };
            let changes = property_changes(entries(it.message_annotations.as_ref()));
            let has_failed = is_service_bus || it.delivery_failed == Some(true);
            // A release cannot change the message.
            if fate == Fate::Retry && !has_failed && changes.is_empty() {
                return Outcome::Release;
            }
            Outcome::Return(changes, fate)
        }
        Some(DeliveryState::TransactionalState(it)) => {
            outcome(it.outcome.clone().map(DeliveryState::from).as_ref(), is_service_bus)
        }
        _ => Outcome::Release,
    }
}

pub(crate) fn dead_letter(mut properties: Vec<(&str, &Value)>) -> Verdict {
    properties.retain(|(_, value)| **value != Value::Null);
    let texts = properties
        .iter()
        .filter(|(name, _)| [DEAD_REASON, DEAD_DESCRIPTION].contains(name))
        .filter_map(|(_, value)| as_text(value))
        .filter(|it| !it.is_empty());
    let error = texts.collect::<Vec<_>>().join(": ");
    Outcome::Return(property_changes(properties), Fate::Reject(error))
}

/// Returns the state that confirms an outcome. Java expects its own kind of state, and the other
/// clients take a rejection with an error for a failure.
pub(crate) fn confirmation(state: Option<&DeliveryState>) -> DeliveryState {
    match state {
        None | Some(DeliveryState::Accepted(_)) => Accepted {}.into(),
        Some(DeliveryState::Rejected(_)) => Rejected { error: None }.into(),
        Some(DeliveryState::Modified(it)) => Modified { message_annotations: None, ..*it }.into(),
        Some(_) => Released {}.into(),
    }
}

/// Returns one result for each outcome.
pub(crate) async fn all(
    client: &Client,
    user: &Session,
    entity: &Entity,
    outcomes: Vec<(Receipt, Verdict)>,
) -> Vec<Result<(), Failure>> {
    let results = store(client, user, entity, &outcomes).await.into_iter();
    results
        .map(|it| {
            (it? == Settled::Accepted)
                .then_some(())
                .ok_or_else(|| lock_lost(entity.policy.has_sessions))
        })
        .collect()
}

/// Applies the outcomes, stores the state and sends the outputs of a transaction: all or none.
pub(crate) async fn together(
    client: &Client,
    user: &Session,
    entity: &Entity,
    outcomes: Vec<(Receipt, Verdict)>,
    state: Option<NewState>,
    outputs: Vec<Output<OutputTopic>>,
) -> Result<(), Failure> {
    outcomes.iter().try_for_each(|(_, it)| check(entity, it))?;
    let queues = client.node.broker.queues();
    let call =
        || queues.commit(user, entity.name(), outcomes.clone(), state.clone(), outputs.clone());
    let deadline = Instant::now() + limits::PATIENCE;
    loop {
        match persist(call).await? {
            Settled::Accepted => break,
            Settled::OutboxFull if Instant::now() < deadline => sleep(limits::RETRY_PAUSE).await,
            Settled::OutboxFull => return Err(outbox_full()),
            _ => return Err(lock_lost(entity.policy.has_sessions)),
        }
    }
    forget(client, entity, outcomes.iter().map(|(receipt, _)| receipt));
    Ok(())
}

fn check(entity: &Entity, outcome: &Verdict) -> Result<(), Failure> {
    if matches!(outcome, Outcome::Return(_, Fate::Reject(_))) && entity.has_dead_letters() {
        return Err(Condition::NotAllowed.because("a dead letter cannot be dead-lettered"));
    }
    Ok(())
}

fn outbox_full() -> Failure {
    Condition::Busy.because("the queue has too many unsent messages")
}

/// Ends messages before the client gets them. One whose lease was lost may then arrive twice.
pub(crate) async fn delete(
    client: &Client,
    user: &Session,
    entity: &Entity,
    receipts: &[Receipt],
) -> Result<(), Failure> {
    let outcomes: Vec<_> = receipts.iter().map(|it| (*it, Outcome::DONE)).collect();
    let results = store(client, user, entity, &outcomes).await;
    results.into_iter().try_for_each(|it| {
        if it? == Settled::LeaseLost && entity.policy.has_sessions {
            Err(lock_lost(true))
        } else {
            Ok(())
        }
    })
}

async fn store(
    client: &Client,
    user: &Session,
    entity: &Entity,
    outcomes: &[(Receipt, Verdict)],
) -> Vec<Result<Settled, Failure>> {
    let mut results: Vec<_> =
        outcomes.iter().map(|(_, it)| check(entity, it).map(|()| Settled::OutboxFull)).collect();
    let deadline = Instant::now() + limits::PATIENCE;
    loop {
        let mut bytes = 0;
        let open = (0..outcomes.len()).filter(|at| results[*at] == Ok(Settled::OutboxFull));
        let places: Vec<_> = open
            .take_while(|at| {
                let fits = bytes < limits::CALL_BYTES;
                bytes += outcomes[*at].1.bytes();
                fits
            })
            .collect();
        let Some(&first) = places.first() else { break };
        let call = || {
            client.node.broker.queues().settle(
                user,
                entity.name(),
                places.iter().map(|at| outcomes[*at].clone()).collect(),
            )
        };
        let answer =
            if Instant::now() < deadline { persist(call).await } else { Err(outbox_full()) };
        for (index, at) in places.iter().enumerate() {
            results[*at] = answer.as_ref().map(|all| all[index]).map_err(Failure::clone);
        }
        if results[first] == Ok(Settled::OutboxFull) {
            sleep(limits::RETRY_PAUSE).await;
        }
    }
    // After an error, the client may repeat its outcome.
    let ended = outcomes
        .iter()
        .zip(&results)
        .filter(|((_, it), result)| result.is_ok() || *it == Outcome::Release);
    forget(client, entity, ended.map(|((receipt, _), _)| receipt));
    results
}

/// Removes deliveries from the sessions that the connection holds.
fn forget<'a>(
    client: &Client,
    entity: &Entity,
    receipts: impl Iterator<Item = &'a Receipt> + Clone,
) {
    if !entity.policy.has_sessions {
        return;
    }
    for ((queue, _), held) in lock(&client.sessions).iter_mut() {
        if queue == entity.name() && !held.open.is_empty() {
            for receipt in receipts.clone() {
                held.open.remove(&receipt.delivery);
            }
        }
    }
}
