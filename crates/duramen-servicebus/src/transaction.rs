//! Transactions. Their work waits in memory, and the commit is one entry of one partition: the
//! settlements and the state with outputs, or a batch of records.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use duramen_broker::Session;
use duramen_env::panics::lock;
use duramen_queue::limits::SETTLE_BYTES_MAX;
use duramen_queue::{NewState, Outcome};
use fe2o3_amqp_types::messaging::{Accepted, DeliveryState};
use fe2o3_amqp_types::transaction::{Declare, Declared, Discharge};
use tokio::time::Instant;

use crate::client::Client;
use crate::client::link::Link;
use crate::client::transactions::{Work, too_large, undo, unknown, unsupported};
use crate::entity::{Entity, Use, entity_of};
use crate::error::{Condition, Failure};
use crate::format::{Budget, decode};
use crate::message::Message;
use crate::routing::{Routed, Router};
use crate::{limits, settle, work};

/// Declares or discharges a transaction.
pub(crate) async fn control(link: &Link, request: &Message) -> Result<DeliveryState, Failure> {
    let client = link.client();
    let budget = &mut Budget::new(limits::CONTROL_VALUES_MAX);
    let body = request.body.value()?;
    let Ok(Discharge { txn_id, fail }) = decode(&body, budget) else {
        return declare(client, &decode(&body, budget)?);
    };
    let (_, work, _) =
        lock(&client.transactions).0.remove(txn_id.as_slice()).ok_or_else(unknown)?;
    if fail == Some(true) {
        undo(work);
        return Ok(DeliveryState::Accepted(Accepted {}));
    }
    let work = work?;
    if let Err(failure) = commit(link, &work).await {
        undo(Ok(work));
        return Err(failure);
    }
    for delivery in work.deliveries {
        delivery.confirm();
    }
    Ok(DeliveryState::Accepted(Accepted {}))
}

fn declare(client: &Client, request: &Declare) -> Result<DeliveryState, Failure> {
    if request.global_id.is_some() {
        return Err(Condition::NotImplemented.because("distributed transactions are not supported"));
    }
    client.check_room(limits::ENTRY_BYTES)?;
    let open = &mut lock(&client.transactions).0;
    if open.len() >= limits::TRANSACTIONS_MAX {
        return Err(Condition::Limit.because("the connection has too many open transactions"));
    }
    let id = client.node.env.random.next_u64().to_be_bytes().to_vec();
    open.insert(
        id.clone(),
        (Instant::now(), Ok(Work::default()), client.node.charge(limits::ENTRY_BYTES)?),
    );
    Ok(DeliveryState::Declared(Declared { txn_id: id.into() }))
}

async fn commit(link: &Link, work: &Work) -> Result<(), Failure> {
    if work.requests != 0 {
        return Err(Condition::NotAllowed.because("a request of the transaction has not succeeded"));
    }
    let client = link.client();
    let source = open_source(client, work).await?;
    let mut routing = work::Work::begin(link).await;
    let mut routed = Routed::default();
    for (path, payload) in &work.sends {
        let user = client.session(path)?;
        let mut router = Router::open(&mut routing, &user, entity_of(path)).await?;
        router.route(payload, &mut routed).await?;
        if routed.bytes > SETTLE_BYTES_MAX {
            return Err(too_large());
        }
    }
    let Some((user, entity)) = source else {
        let Some((path, _)) = work.sends.first() else { return Ok(()) };
        routed.check_one_batch()?;
        let stored = routed.store(routing, &client.session(path)?).await;
        return stored.into_iter().try_for_each(|it| it.map(drop));
    };
    let _charge = routing.finish(&user, routed.bytes).await?;
    routed.await_routing(client.node.broker.queues()).await?;
    user.writes().wait_for_short_debt().await;

    let outputs = routed.into_outputs();
    let outcomes: Vec<_> = work.settlements.iter().map(|it| it.what.clone()).collect();
    let state = work.state.as_ref().map(|it| {
        let (lock, state) = it.what.clone();
        NewState { lock, state, number: client.next_state.fetch_add(1, Ordering::Relaxed) }
    });
    // One settlement also works below feature level 14.
    let single = match (&outcomes[..], &state) {
        ([(receipt, Outcome::Done { .. })], None) => {
            (*receipt, Outcome::Done { outputs, reply: None })
        }
        ([single], None) if outputs.is_empty() => single.clone(),
        _ => return settle::together(client, &user, &entity, outcomes, state, outputs).await,
    };
    settle::all(client, &user, &entity, vec![single]).await.into_iter().collect()
}

/// Returns the one entity in which a transaction settles or stores a state, if it does.
async fn open_source(client: &Client, work: &Work) -> Result<Option<(Session, Entity)>, Failure> {
    let settled = work.settlements.iter().map(|it| &it.path);
    let paths: BTreeSet<_> = settled.chain(work.state.as_ref().map(|it| &it.path)).collect();
    let mut source: Option<(Session, Entity)> = None;
    // Each link may have its own token.
    for path in paths {
        let user = client.session(path)?;
        let entity = Entity::open(&client.node, &user, entity_of(path), Use::Manage).await?;
        if source.as_ref().is_some_and(|(_, first)| first.name() != entity.name()) {
            return Err(unsupported());
        }
        source.get_or_insert((user, entity));
    }
    Ok(source)
}
