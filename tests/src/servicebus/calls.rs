//! The operations of Service Bus. A link is identified by its handle.

use std::collections::BTreeMap;

use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::{self, Accepted, DeliveryState, Modified, TargetArchetype};
use fe2o3_amqp_types::performatives::{Attach, Disposition, Performative};
use fe2o3_amqp_types::transaction::{
    Coordinator, Declare, Discharge, TransactionId, TransactionalState,
};
use serde_amqp::Value;
use serde_amqp::primitives::Symbol;

use super::format::{ANNOTATIONS, APPLICATION, VALUE, attach, message, section, text};
use super::{Delivery, Failed, Outcome, Peer};

/// The links for the requests about one session.
pub(crate) struct Management {
    requests: u32,
    replies: u32,
    session: String,
}

fn within(transaction: &TransactionId, outcome: Option<messaging::Outcome>) -> DeliveryState {
    DeliveryState::TransactionalState(TransactionalState { txn_id: transaction.clone(), outcome })
}

impl Peer {
    pub(crate) async fn sender(&mut self, queue: &str) -> Outcome<u32> {
        self.attach(attach(Role::Sender, queue)).await
    }

    /// Attaches a receiver, which locks the session if there is one.
    pub(crate) async fn receiver(&mut self, queue: &str, session: Option<&str>) -> Outcome<u32> {
        let mut wanted = attach(Role::Receiver, queue);
        if let (Some(source), Some(name)) = (&mut wanted.source, session) {
            let filter = (Symbol::from("com.microsoft:session-filter"), Value::from(name));
            source.filter = Some([filter].into_iter().collect());
        }
        self.attach(wanted).await
    }

    pub(crate) async fn coordinator(&mut self) -> Outcome<u32> {
        let target = TargetArchetype::Coordinator(Coordinator { capabilities: None });
        self.attach(Attach { target: Some(Box::new(target)), ..attach(Role::Sender, "") }).await
    }

    pub(crate) async fn management(&mut self, queue: &str, session: &str) -> Outcome<Management> {
        let path = format!("{queue}/$management");
        let requests = self.sender(&path).await?;
        let replies = self.receiver(&path, None).await?;
        Ok(Management { requests, replies, session: session.to_owned() })
    }

    pub(crate) async fn send(
        &mut self,
        link: u32,
        session: &str,
        body: &[u8],
        transaction: Option<&TransactionId>,
    ) -> Outcome {
        let state = transaction.map(|it| within(it, None));
        self.transfer(link, &message(session, body), state).await.map(drop)
    }

    /// Returns the messages that are available now. The link has no credit afterwards.
    pub(crate) async fn drain(&mut self, link: u32, credit: u32) -> Outcome<Vec<Delivery>> {
        self.flow(Some((link, credit)), true).await?;
        loop {
            if let Performative::Flow(flow) = self.next().await?
                && flow.drain
            {
                let count = self.counts[link as usize];
                assert_eq!((flow.delivery_count, flow.link_credit), (Some(count), Some(0)));
                return Ok(std::mem::take(&mut self.arrived));
            }
        }
    }

    pub(crate) async fn complete(
        &mut self,
        delivery: &Delivery,
        transaction: Option<&TransactionId>,
    ) -> Outcome {
        let state = match transaction {
            Some(id) => within(id, Some(Accepted {}.into())),
            None => Accepted {}.into(),
        };
        self.settle(delivery.id, state).await
    }

    pub(crate) async fn abandon(&mut self, delivery: &Delivery) -> Outcome {
        let state = Modified {
            delivery_failed: Some(true),
            undeliverable_here: None,
            message_annotations: None,
        };
        self.settle(delivery.id, state.into()).await
    }

    async fn settle(&mut self, id: u32, state: DeliveryState) -> Outcome {
        let disposition = Disposition {
            role: Role::Receiver,
            first: id,
            last: None,
            settled: false,
            state: Some(state),
            batchable: false,
        };
        self.put(&disposition).await?;
        self.outcome(Role::Sender, id).await.map(drop)
    }

    pub(crate) async fn declare(&mut self, coordinator: u32) -> Outcome<TransactionId> {
        let request = section(VALUE, &Declare { global_id: None });
        let state = self.transfer(coordinator, &request, None).await?;
        Ok(state.declared_or(()).expect("the node declares or rejects").txn_id)
    }

    pub(crate) async fn commit(&mut self, coordinator: u32, txn_id: TransactionId) -> Outcome {
        let request = section(VALUE, &Discharge { txn_id, fail: Some(false) });
        self.transfer(coordinator, &request, None).await.map(drop)
    }

    pub(crate) async fn renew(&mut self, links: &Management) -> Outcome {
        self.request(links, "renew-session-lock", Value::Null, None).await.map(drop)
    }

    pub(crate) async fn state(&mut self, links: &Management) -> Outcome<Option<Vec<u8>>> {
        let reply = self.request(links, "get-session-state", Value::Null, None).await?;
        Ok(match reply.field(VALUE, "session-state") {
            Some(Value::Binary(state)) => Some(state.to_vec()),
            _ => None,
        })
    }

    pub(crate) async fn set_state(
        &mut self,
        links: &Management,
        state: &[u8],
        transaction: Option<&TransactionId>,
    ) -> Outcome {
        let state = Value::Binary(state.to_vec().into());
        self.request(links, "set-session-state", state, transaction).await.map(drop)
    }

    /// Schedules a message in a transaction, for a time in milliseconds since 1970.
    pub(crate) async fn schedule(
        &mut self,
        links: &Management,
        body: &[u8],
        due: i64,
        transaction: &TransactionId,
    ) -> Outcome {
        let due = (Symbol::from("x-opt-scheduled-enqueue-time"), Value::Timestamp(due.into()));
        let bytes = [section(ANNOTATIONS, &BTreeMap::from([due])), message(&links.session, body)];
        let item = BTreeMap::from([("message", Value::Binary(bytes.concat().into()))]);
        let body = BTreeMap::from([("messages", Value::List(vec![item.into()]))]);
        self.call(links, "schedule-message", body, Some(transaction)).await.map(drop)
    }

    async fn request(
        &mut self,
        links: &Management,
        operation: &str,
        state: Value,
        transaction: Option<&TransactionId>,
    ) -> Outcome<Delivery> {
        let session = Value::from(links.session.as_str());
        let body = BTreeMap::from([("session-id", session), ("session-state", state)]);
        self.call(links, operation, body, transaction).await
    }

    async fn call(
        &mut self,
        links: &Management,
        operation: &str,
        body: BTreeMap<&str, Value>,
        transaction: Option<&TransactionId>,
    ) -> Outcome<Delivery> {
        let head = BTreeMap::from([("operation", format!("com.microsoft:{operation}"))]);
        let request =
            [section(APPLICATION, &Value::from(head)), section(VALUE, &Value::from(body))];
        self.flow(Some((links.replies, 1)), false).await?;
        self.transfer(links.requests, &request.concat(), transaction.map(|it| within(it, None)))
            .await?;
        while self.arrived.is_empty() {
            self.next().await?;
        }
        let reply = self.arrived.remove(0);
        if reply.field(APPLICATION, "statusCode") == Some(&Value::Int(200)) {
            return Ok(reply);
        }
        let field = |name: &str| reply.field(APPLICATION, name).map_or("", text).to_owned();
        Err(Failed::Refused(field("errorCondition"), field("statusDescription")))
    }
}
