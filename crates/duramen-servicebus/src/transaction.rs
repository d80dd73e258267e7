//! Transactions. Their work waits in memory, and the commit is one entry of one partition: a
//! settlement with outputs, or a batch of records.

use std::collections::BTreeMap;

use duramen_broker::Receipt;
use duramen_env::panics::lock;
use duramen_net::Charge;
use duramen_queue::Outcome;
use duramen_queue::limits::SETTLE_BYTES_MAX;
use fe2o3_amqp_types::messaging::{Accepted, DeliveryState};
use fe2o3_amqp_types::transaction::{Declare, Declared, Discharge};
use tokio::time::Instant;

use crate::client::Client;
use crate::entity::{Entity, Use};
use crate::error::{Condition, Failure};
use crate::format::{Budget, decode};
use crate::link::Link;
use crate::memory::Share;
use crate::message::{Message, Payload};
use crate::routing::{Routed, Router};
use crate::settle::{self, Verdict};
use crate::{limits, work};

/// The open transactions of a connection. One that has failed keeps only its error.
#[derive(Default)]
pub(crate) struct Transactions(BTreeMap<Vec<u8>, (Instant, Result<Work, Failure>, Share)>);

/// What a commit does. The settlement and each send have the path of their link.
#[derive(Default)]
struct Work {
    settlement: Option<(String, Receipt, Verdict, (Charge, Share))>,
    sends: Vec<(String, Payload)>,
    /// The requests that have arrived, but have not succeeded.
    requests: i64,
}

pub(crate) fn unsupported() -> Failure {
    Condition::NotImplemented.because(
        "a transaction can settle one message, complete one and send others, or send to one entity",
    )
}

fn too_large() -> Failure {
    Condition::Limit.because(format!(
        "a transaction may have {} sends and {SETTLE_BYTES_MAX} bytes",
        limits::TRANSACTION_SENDS_MAX
    ))
}

fn unknown() -> Failure {
    Condition::UnknownTransaction
        .because("the transaction has ended, or belongs to another connection")
}

impl Transactions {
    pub(crate) fn send(
        &mut self,
        id: &[u8],
        path: &str,
        payload: Result<Payload, Failure>,
    ) -> Result<(), Failure> {
        self.change(id, |work| {
            work.sends.push((path.to_owned(), payload?));
            let bytes: usize = work.sends.iter().map(|(_, it)| it.bytes.len()).sum();
            if work.sends.len() > limits::TRANSACTION_SENDS_MAX || bytes > SETTLE_BYTES_MAX {
                Err(too_large())
            } else {
                Ok(())
            }
        })
    }

    pub(crate) fn settle(
        &mut self,
        client: &Client,
        id: &[u8],
        path: &str,
        receipt: Receipt,
        outcome: Verdict,
    ) -> Result<(), Failure> {
        self.change(id, |work| {
            let charge = client.enlisted.charge(outcome.bytes()).ok_or_else(Failure::no_memory)?;
            // The account does not count a small settlement.
            let rest = client.node.charge(path.len() + outcome.bytes() - charge.bytes())?;
            match work.settlement.replace((path.to_owned(), receipt, outcome, (charge, rest))) {
                Some((_, earlier, ..)) if earlier != receipt => Err(unsupported()),
                _ => Ok(()),
            }
        })
    }

    pub(crate) fn count_requests(&mut self, id: &[u8], change: i64) -> Result<(), Failure> {
        self.change(id, |work| {
            work.requests += change;
            Ok(())
        })
    }

    /// Makes the commit fail, because a part of the work is missing.
    pub(crate) fn fail(&mut self, id: &[u8], failure: &Failure) {
        drop(self.change(id, |_| Err(failure.clone())));
    }

    fn change(
        &mut self,
        id: &[u8],
        change: impl FnOnce(&mut Work) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (_, work, _) = self.0.get_mut(id).ok_or_else(unknown)?;
        change(work.as_mut().map_err(|it| it.clone())?)
            .inspect_err(|failure| *work = Err(failure.clone()))
    }

    pub(crate) fn expire(&mut self) {
        self.0.retain(|_, (since, ..)| since.elapsed() < limits::TRANSACTION_TIME);
    }
}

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
    if fail != Some(true) {
        commit(link, work?).await?;
    }
    Ok(DeliveryState::Accepted(Accepted {}))
}

fn declare(client: &Client, request: &Declare) -> Result<DeliveryState, Failure> {
    if request.global_id.is_some() {
        return Err(Condition::NotImplemented.because("distributed transactions are not supported"));
    }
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

async fn commit(link: &Link, Work { settlement, sends, requests }: Work) -> Result<(), Failure> {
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
    match &mut outcome {
        Outcome::Done { outputs, .. } => *outputs = routed.into_outputs(),
        _ if sends.is_empty() => {}
        _ => return Err(unsupported()),
    }
    user.writes().wait_for_short_debt().await;
    let entity =
        Entity::open(&client.node, &user, crate::management::entity_of(&path), Use::Manage).await?;
    settle::all(client, &user, &entity, vec![(receipt, outcome)]).await.into_iter().collect()
}
