//! Transactions. Their work waits in memory, and the commit is one entry of one partition: a
//! settlement with outputs, or a batch of records.

use duramen_env::panics::lock;
use duramen_queue::Outcome;
use duramen_queue::limits::SETTLE_BYTES_MAX;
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
    let mut work = work?;
    let delivery = work.delivery.take();
    let committed = commit(link, work).await;
    match delivery {
        Some(delivery) if committed.is_ok() => delivery.confirm(),
        Some(delivery) => delivery.give_back(),
        None => {}
    }
    committed.map(|()| DeliveryState::Accepted(Accepted {}))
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

async fn commit(link: &Link, work: Work) -> Result<(), Failure> {
    let Work { settlement, sends, requests, .. } = work;
    if requests != 0 {
        return Err(Condition::NotAllowed.because("a request of the transaction has not succeeded"));
    }
    let client = link.client();
    let mut routing = work::Work::begin(link).await;
    let mut routed = Routed::default();
    for (path, payload) in &sends {
        let user = client.session(path)?;
        Router::open(&mut routing, &user, path).await?.route(payload, &mut routed).await?;
        if routed.bytes > SETTLE_BYTES_MAX {
            return Err(too_large());
        }
    }
    let Some((path, receipt, mut outcome, _enlisted)) = settlement else {
        let Some((path, _)) = sends.first() else { return Ok(()) };
        routed.check_one_batch()?;
        return routed
            .store(routing, &client.session(path)?)
            .await
            .into_iter()
            .try_for_each(|it| it.map(drop));
    };
    let user = client.session(&path)?;
    let _charge = routing.finish(&user, routed.bytes).await?;
    routed.await_routing(client.node.broker.queues()).await?;
    match &mut outcome {
        Outcome::Done { outputs, .. } => *outputs = routed.into_outputs(),
        _ if sends.is_empty() => {}
        _ => return Err(unsupported()),
    }
    user.writes().wait_for_short_debt().await;
    let entity = Entity::open(&client.node, &user, entity_of(&path), Use::Manage).await?;
    settle::all(client, &user, &entity, vec![(receipt, outcome)]).await.into_iter().collect()
}
