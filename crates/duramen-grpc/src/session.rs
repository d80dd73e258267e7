//! The service for the sessions of queues. A lost or busy lock is part of a response, because a new
//! error code would break programs that match all codes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use duramen_broker::{Broker, BrokerError, Receipt, Session};
use duramen_net::Account;
use duramen_net::grpc::{Charged, Direct, respond};
use duramen_proto::v1;
use duramen_proto::v1::session_service_server::SessionService;
use duramen_queue::limits::REPLY_BYTES_MAX;
use duramen_queue::{Accept, DeliveryId, Granted, QueueError, SessionLock, Take};
use duramen_types::Timestamp;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use crate::error::status;
use crate::gate::{session_of, split};
use crate::limits;
use crate::pacing::size;
use crate::queue::read;
use crate::queue::work::{millis, response};
use crate::service::{answered, one, served_directly};
use crate::translate::invalid;

type Reply<T> = Result<Response<T>, Status>;

/// The session service of a node.
pub(crate) struct SessionApi {
    broker: Arc<Broker>,
}

impl SessionApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Serves the calls that wait, which charge their own memory. Returns any other request unchanged.
    pub(crate) fn direct(
        &self,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        let (broker, account) = (Arc::clone(&self.broker), Account::of(&request));
        let session = session_of(request.extensions());
        match request.uri().path() {
            "/duramen.v1.SessionService/AcceptSession" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::FETCH_REQUEST_BYTES_MAX).await?;
                    accept(&broker, &session, request).await.map_err(|it| status(&it))
                };
                respond(answer.await.map(|message| one(Charged { message, charge: None })))
            })),
            "/duramen.v1.SessionService/ReceiveFromSession" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::SMALL_REQUEST_BYTES_MAX).await?;
                    receive(&broker, &session, request, &account).await.map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            _ => Err(Box::new(request)),
        }
    }
}

async fn accept(
    broker: &Broker,
    session: &Session,
    request: v1::AcceptSessionRequest,
) -> Result<v1::AcceptSessionResponse, BrokerError> {
    // All workers that omit the token would share one lock.
    if request.token == 0 {
        return Err(invalid("token", "must be a random number other than 0"));
    }
    let accept = Accept {
        name: request.key.map(|key| key.to_vec()),
        token: request.token,
        lease: (request.lease_ms > 0).then(|| Duration::from_millis(request.lease_ms.into())),
        wait: Duration::from_millis(request.max_wait_ms.into()),
    };
    let granted = broker.queues().accept_session(session, &request.queue, accept).await;
    match granted {
        Ok(Some(Granted { lock: SessionLock { name, token }, lease, waited })) => {
            Ok(v1::AcceptSessionResponse {
                lock: Some(v1::SessionLock { queue: request.queue, key: name.into(), token }),
                lease_ms: millis(lease),
                waited_ms: millis(waited),
                locked_by_another: false,
            })
        }
        Ok(None) => Ok(v1::AcceptSessionResponse::default()),
        Err(BrokerError::Queue(QueueError::SessionLocked)) => {
            Ok(v1::AcceptSessionResponse { locked_by_another: true, ..Default::default() })
        }
        Err(error) => Err(error),
    }
}

async fn receive(
    broker: &Broker,
    session: &Session,
    request: v1::ReceiveFromSessionRequest,
    account: &Account,
) -> Result<Charged<v1::ReceiveFromSessionResponse>, BrokerError> {
    let (queue, lock) = lock_from_wire(request.lock)?;
    let unsettled = deliveries(&request.unsettled_receipts)?;
    drop(request.unsettled_receipts);
    let _charge =
        account.charge(size_of_val(unsettled.as_slice())).ok_or(BrokerError::Overloaded)?;
    let take = Take {
        worker: request.worker,
        messages_max: request.max_messages.max(1) as usize,
        bytes_max: match request.max_bytes {
            0 => REPLY_BYTES_MAX,
            bytes => bytes as usize,
        },
        wait: Duration::from_millis(request.max_wait_ms.into()),
        lease: None,
    };
    let meter = session.reads();
    meter.check()?;
    let held = broker.queues().held(session, &queue, &lock);
    let Some(received) = unless_lost(held.receive(take, unsettled, account).await)? else {
        let message = v1::ReceiveFromSessionResponse { received: None, lock_lost: true };
        return Ok(Charged { message, charge: None });
    };
    let Charged { message, charge } = response(received);
    // If the quota rejects the messages, the worker's next call delivers them again.
    meter.admit(size(meter, &message)).await?;
    let message = v1::ReceiveFromSessionResponse { received: Some(message), lock_lost: false };
    Ok(Charged { message, charge })
}

/// Decodes concatenated receipts.
pub(crate) fn deliveries(receipts: &[u8]) -> Result<Vec<DeliveryId>, BrokerError> {
    let all = receipts.chunks(Receipt::BYTES).map(|it| Some(Receipt::decode(it)?.delivery));
    all.collect::<Option<_>>()
        .ok_or_else(|| invalid("unsettled_receipts", "must be receipts of received messages"))
}

/// Returns the name of the queue, and the lock.
fn lock_from_wire(lock: Option<v1::SessionLock>) -> Result<(String, SessionLock), BrokerError> {
    let lock = lock.ok_or_else(|| invalid("lock", "must be set"))?;
    Ok((lock.queue, SessionLock { name: lock.key.to_vec(), token: lock.token }))
}

/// Returns `None` if the lock has ended.
fn unless_lost<T>(result: Result<T, BrokerError>) -> Result<Option<T>, BrokerError> {
    match result {
        Err(BrokerError::Queue(QueueError::SessionLost)) => Ok(None),
        result => result.map(Some),
    }
}

#[async_trait]
impl SessionService for SessionApi {
    async fn accept_session(
        &self,
        _: Request<v1::AcceptSessionRequest>,
    ) -> Reply<v1::AcceptSessionResponse> {
        Err(served_directly())
    }

    async fn receive_from_session(
        &self,
        _: Request<v1::ReceiveFromSessionRequest>,
    ) -> Reply<v1::ReceiveFromSessionResponse> {
        Err(served_directly())
    }

    async fn renew_session(
        &self,
        request: Request<v1::RenewSessionRequest>,
    ) -> Reply<v1::RenewSessionResponse> {
        let (session, request) = split(request);
        let (queue, lock) = lock_from_wire(request.lock).map_err(|it| status(&it))?;
        let renewed = self.broker.queues().held(&session, &queue, &lock).renew().await;
        answered(unless_lost(renewed).map(|lease| v1::RenewSessionResponse {
            lease_ms: lease.map_or(0, millis),
            lock_lost: lease.is_none(),
        }))
    }

    async fn release_session(
        &self,
        request: Request<v1::ReleaseSessionRequest>,
    ) -> Reply<v1::ReleaseSessionResponse> {
        let (session, request) = split(request);
        let (queue, lock) = lock_from_wire(request.lock).map_err(|it| status(&it))?;
        let released = self.broker.queues().held(&session, &queue, &lock).release().await;
        answered(released.map(|()| v1::ReleaseSessionResponse {}))
    }

    async fn get_session_state(
        &self,
        request: Request<v1::GetSessionStateRequest>,
    ) -> Reply<v1::GetSessionStateResponse> {
        let (session, request) = split(request);
        let (queue, lock) = lock_from_wire(request.lock).map_err(|it| status(&it))?;
        let (meter, held) = (session.reads(), self.broker.queues().held(&session, &queue, &lock));
        let answer = async {
            meter.check()?;
            let state = unless_lost(held.state().await)?;
            let found =
                v1::GetSessionStateResponse { lock_lost: state.is_none(), state: state.flatten() };
            meter.admit(size(meter, &found)).await.map(|()| found)
        };
        answered(answer.await)
    }

    async fn set_session_state(
        &self,
        request: Request<v1::SetSessionStateRequest>,
    ) -> Reply<v1::SetSessionStateResponse> {
        let (session, request) = split(request);
        let meter = session.writes();
        meter.admit(size(meter, &request)).await.map_err(|it| status(&it))?;
        let (queue, lock) = lock_from_wire(request.lock).map_err(|it| status(&it))?;
        let held = self.broker.queues().held(&session, &queue, &lock);
        let stored = unless_lost(held.set_state(request.state, request.sequence).await);
        answered(stored.map(|it| v1::SetSessionStateResponse { lock_lost: it.is_none() }))
    }

    async fn peek_session(
        &self,
        request: Request<v1::PeekSessionRequest>,
    ) -> Reply<v1::PeekSessionResponse> {
        let (session, request) = split(request);
        let meter = session.reads();
        let answer = async {
            meter.check()?;
            let queues = self.broker.queues();
            let state = queues.peek_session(&session, &request.queue, &request.key).await?;
            let found = v1::PeekSessionResponse { state };
            meter.admit(size(meter, &found)).await.map(|()| found)
        };
        answered(answer.await)
    }

    async fn list_sessions(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Reply<v1::ListSessionsResponse> {
        let (session, request) = split(request);
        let (since, skip) =
            (request.state_since.map(Timestamp::from_millis), request.skip as usize);
        let meter = session.reads();
        let answer = async {
            meter.check()?;
            let keys =
                self.broker.queues().list_sessions(&session, &request.queue, since, skip).await?;
            let page =
                v1::ListSessionsResponse { keys: keys.into_iter().map(Bytes::from).collect() };
            meter.admit(size(meter, &page)).await.map(|()| page)
        };
        answered(answer.await)
    }
}
