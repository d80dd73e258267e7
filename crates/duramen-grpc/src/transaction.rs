//! The service for transactions.

use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::{Broker, BrokerError, Membership, SelfMetered, Session};
use duramen_group::Advance;
use duramen_net::Account;
use duramen_net::grpc::{Direct, respond};
use duramen_proto::v1;
use duramen_proto::v1::transaction_service_server::TransactionService;
use duramen_transaction::{Producer, TransactionError, TransactionalId, Verdict};
use duramen_types::{FeatureLevel, ProducerEpoch, ProducerId};
use tonic::body::Body;
use tonic::{Request, Response, Status};

use crate::error::status;
use crate::gate::{session_of, split};
use crate::group::translate::{advanced_offsets, commits, group_name, member_id};
use crate::pacing::size;
use crate::service::{answered, messages, one, only, served_directly};
use crate::translate::{ack, invalid};
use crate::{limits, produce};

type Reply<T> = Result<Response<T>, Status>;

/// The timeout of a transaction if the producer names none, as in Kafka's clients.
const TIMEOUT_MS_DEFAULT: u32 = 60_000;

/// The transaction service of a node.
pub(crate) struct TransactionApi {
    broker: Arc<Broker>,
}

impl TransactionApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Serves the call with records, which charges their memory. Returns any other request unchanged.
    pub(crate) fn direct(
        self: &Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        if request.uri().path() != "/duramen.v1.TransactionService/AddRecords" {
            return Err(Box::new(request));
        }
        let api = Arc::clone(self);
        let session = session_of(request.extensions());
        let account = Account::of(&request);
        Ok(Box::pin(async move {
            let answer = async {
                let mut requests = messages(request, &account, limits::BATCH_REQUEST_BYTES_MAX);
                let request = only(requests.message().await?)?;
                api.records(&session, request).await.map_err(|error| status(&fenced(error)))
            };
            respond(answer.await.map(one))
        }))
    }

    /// Fails while a coordinator or a leader may be a node without this service.
    fn require_level(&self) -> Result<(), BrokerError> {
        Ok(self.broker.metadata().read(|state| state.require(FeatureLevel::FOURTEEN))??)
    }

    async fn init(
        &self,
        session: &Session,
        request: v1::InitTransactionsRequest,
    ) -> Result<v1::InitTransactionsResponse, BrokerError> {
        self.require_level()?;
        let id = transactional_id(&request.transactional_id)?;
        let timeout_ms =
            if request.timeout_ms == 0 { TIMEOUT_MS_DEFAULT } else { request.timeout_ms };
        let transactions = self.broker.transactions();
        let producer = transactions.init_transactions(session, &id, timeout_ms, None).await?;
        Ok(v1::InitTransactionsResponse { handle: Some(to_wire(&id, producer)) })
    }

    async fn records(
        &self,
        session: &SelfMetered,
        request: v1::AddRecordsRequest,
    ) -> Result<v1::AddRecordsResponse, BrokerError> {
        self.require_level()?;
        let meter = session.writes();
        meter.admit(size(meter, &request)).await?;
        let (membership, request) = records_from_wire(request)?;
        let transactions = self.broker.transactions();
        let produced = transactions.add_records(session, &membership, request).await?;
        Ok(v1::AddRecordsResponse { ack: Some(ack(&produced)) })
    }

    async fn offsets(
        &self,
        session: &Session,
        request: v1::AddOffsetsRequest,
    ) -> Result<v1::AddOffsetsResponse, BrokerError> {
        self.require_level()?;
        let membership = from_wire(request.handle)?;
        let group = group_name(&request.group)?;
        let transactions = self.broker.transactions();
        if request.member_id.is_empty() && request.processed.is_empty() {
            let offsets = commits(&self.broker, session, request.offsets)?;
            transactions.stage_standalone(session, &membership, &group, offsets).await?;
            return Ok(v1::AddOffsetsResponse {});
        }
        if !request.offsets.is_empty() {
            return Err(invalid("offsets", "must be empty for a member, which sets `processed`"));
        }
        let member = member_id(&request.member_id)?;
        let offsets = advanced_offsets(&self.broker, session, request.processed)?;
        transactions
            .stage_advance(session, &membership, Advance { group, member, offsets })
            .await?;
        Ok(v1::AddOffsetsResponse {})
    }

    async fn commit(
        &self,
        session: &Session,
        request: v1::CommitTransactionRequest,
    ) -> Result<v1::CommitTransactionResponse, BrokerError> {
        self.require_level()?;
        let Membership { id, producer, .. } = from_wire(request.handle)?;
        let transactions = self.broker.transactions();
        let who = (id.clone(), producer);
        match transactions.end_transaction(session, who, Verdict::Commit, true).await {
            Ok(next) => Ok(v1::CommitTransactionResponse { next: Some(to_wire(&id, next)) }),
            Err(BrokerError::Transaction(TransactionError::NotOpen)) => {
                Err(invalid("handle", "must have added records or offsets before a commit"))
            }
            Err(error) => Err(error),
        }
    }

    async fn roll_back(
        &self,
        session: &Session,
        request: v1::RollbackTransactionRequest,
    ) -> Result<v1::RollbackTransactionResponse, BrokerError> {
        self.require_level()?;
        let Membership { id, producer, .. } = from_wire(request.handle)?;
        let transactions = self.broker.transactions();
        let (verdict, next) = transactions.roll_back(session, &id, producer).await?;
        let committed = verdict == Verdict::Commit;
        Ok(v1::RollbackTransactionResponse { next: Some(to_wire(&id, next)), committed })
    }
}

/// Gives one code to all errors that mean that the producer's transaction has ended.
fn fenced(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::Transaction(TransactionError::UnknownId | TransactionError::NotOpen) => {
            TransactionError::Fenced.into()
        }
        other => other,
    }
}

pub(crate) fn transactional_id(text: &str) -> Result<TransactionalId, BrokerError> {
    let rule =
        "must have 1 to 512 bytes without control characters, and not start with __duramen_group/";
    TransactionalId::new(text).ok_or_else(|| invalid("transactional_id", rule))
}

fn from_wire(wire: Option<v1::TransactionHandle>) -> Result<Membership, BrokerError> {
    let not_issued = || invalid("handle", "must be the one that the last response has returned");
    let wire = wire.ok_or_else(not_issued)?;
    let epoch = u16::try_from(wire.producer_epoch).map_err(|_| not_issued())?;
    let producer =
        Producer { id: ProducerId::new(wire.producer_id), epoch: ProducerEpoch::new(epoch) };
    Ok(Membership { id: transactional_id(&wire.transactional_id)?, producer, may_add: true })
}

fn to_wire(id: &TransactionalId, producer: Producer) -> v1::TransactionHandle {
    v1::TransactionHandle {
        transactional_id: id.to_string(),
        producer_id: producer.id.get(),
        producer_epoch: producer.epoch.get().into(),
    }
}

pub(crate) fn records_from_wire(
    request: v1::AddRecordsRequest,
) -> Result<(Membership, duramen_broker::ProduceRequest), BrokerError> {
    let membership = from_wire(request.handle)?;
    let mut produce = request.produce.ok_or_else(|| invalid("produce", "is required"))?;
    produce.producer_id = membership.producer.id.get();
    produce.producer_epoch = membership.producer.epoch.get().into();
    Ok((membership, produce::from_wire(produce)?))
}

#[async_trait]
impl TransactionService for TransactionApi {
    async fn init_transactions(
        &self,
        request: Request<v1::InitTransactionsRequest>,
    ) -> Reply<v1::InitTransactionsResponse> {
        let (session, request) = split(request);
        answered(self.init(&session, request).await)
    }

    async fn add_records(
        &self,
        _: Request<v1::AddRecordsRequest>,
    ) -> Reply<v1::AddRecordsResponse> {
        Err(served_directly())
    }

    async fn add_offsets(
        &self,
        request: Request<v1::AddOffsetsRequest>,
    ) -> Reply<v1::AddOffsetsResponse> {
        let (session, request) = split(request);
        answered(self.offsets(&session, request).await.map_err(fenced))
    }

    async fn commit_transaction(
        &self,
        request: Request<v1::CommitTransactionRequest>,
    ) -> Reply<v1::CommitTransactionResponse> {
        let (session, request) = split(request);
        answered(self.commit(&session, request).await.map_err(fenced))
    }

    async fn rollback_transaction(
        &self,
        request: Request<v1::RollbackTransactionRequest>,
    ) -> Reply<v1::RollbackTransactionResponse> {
        let (session, request) = split(request);
        answered(self.roll_back(&session, request).await.map_err(fenced))
    }
}
