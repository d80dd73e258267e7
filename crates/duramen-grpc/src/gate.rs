//! The layer in front of all routes. It identifies the caller and counts the call before the body
//! is read. The broker then authorizes the operation.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_auth::Mode;
use duramen_broker::{Broker, BrokerError, SelfMetered};
use duramen_net::Remote;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::{AxumBody, AxumRouter, Routes};

use crate::anywhere::Anywhere;
use crate::error::status;
use crate::limits;

/// Returns the name under which a client counts against quotas.
pub(crate) fn client_id(headers: &HeaderMap) -> &str {
    let id = headers.get("duramen-client-id");
    id.and_then(|id| str::from_utf8(id.as_bytes()).ok()).unwrap_or_default()
}

/// Puts the layer in front of the routes.
pub(crate) fn protect(calls: Arc<Anywhere>, broker: &Arc<Broker>) -> Routes {
    let gate = Gate { calls, broker: Arc::clone(broker) };
    AxumRouter::new().fallback_service(gate).into()
}

/// Returns the session of a request.
pub(crate) fn session_of(extensions: &Extensions) -> SelfMetered {
    extensions.get().cloned().expect("the layer adds it to requests")
}

/// Returns the session and the message of a request.
pub(crate) fn split<T>(request: tonic::Request<T>) -> (SelfMetered, T) {
    (session_of(request.extensions()), request.into_inner())
}

/// How the layer treats a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Needs no identity.
    Open,
    /// Waits for records, and can be ended at any time.
    Reading,
    /// Keeps a session or a lease alive, or lifts a quota.
    Urgent,
    Other,
}

impl Kind {
    fn of(path: &str) -> Self {
        match path {
            "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch" => Self::Open,
            "/duramen.v1.LogService/Fetch"
            | "/duramen.v1.LogService/FetchStream"
            | "/duramen.v1.LogService/SharedFetch"
            | "/duramen.v1.ConsumerService/Consume"
            | "/duramen.v1.QueueService/Receive"
            | "/duramen.v1.SessionService/AcceptSession"
            | "/duramen.v1.SessionService/ReceiveFromSession"
            | "/duramen.v1.SessionService/GetSessionState"
            | "/duramen.v1.SessionService/ListSessions"
            | "/duramen.v1.SessionService/PeekSession"
            | "/duramen.v1.QueueService/Peek" => Self::Reading,
            "/duramen.v1.GroupService/FindCoordinator"
            | "/duramen.v1.GroupService/Member"
            | "/duramen.v1.QueueService/Settle"
            | "/duramen.v1.SessionService/RenewSession"
            | "/duramen.v1.SessionService/ReleaseSession"
            | "/duramen.v1.SecurityService/SetQuota" => Self::Urgent,
            _ => Self::Other,
        }
    }
}

#[derive(Clone)]
struct Gate {
    calls: Arc<Anywhere>,
    broker: Arc<Broker>,
}

impl Gate {
    async fn admit(&self, head: &mut Parts, kind: Kind) -> Result<SelfMetered, BrokerError> {
        let remote: &Arc<Remote> = head.extensions.get().expect("the server adds it to requests");
        let header = head.headers.remove(AUTHORIZATION);
        let header = header.as_ref().map(HeaderValue::as_bytes);
        let user = self.broker.gate().login_with_header(remote, header).await?;
        user.require_identity()?;
        // This listener counts bytes on the wire, and paces its streams.
        let session = user.for_call(client_id(&head.headers)).self_metered();
        let meter = session.requests();
        if kind == Kind::Urgent {
            meter.admit_urgent(1)?;
        } else {
            meter.admit(1).await?;
        }
        Ok(session)
    }

    async fn serve(
        self,
        request: Request<AxumBody>,
        kind: Kind,
    ) -> Result<Response<Body>, BrokerError> {
        let (mut head, body) = request.into_parts();
        let session = self.admit(&mut head, kind).await?;
        head.extensions.insert(session.clone());
        // A stream continues to guard its session in its own task, because a response is not polled
        // while the client does not read.
        let mut call = pin!(self.calls.call(Request::from_parts(head, body)));
        let Ok(response) = match session.until_ended(&mut call).await {
            // The call may have had an effect, so it must not look refused.
            Err(_) if kind != Kind::Reading => {
                let finished = tokio::time::timeout(limits::ENDED_SESSION_GRACE, call).await;
                finished.map_err(|_| BrokerError::UnknownOutcome)?
            }
            finished => finished?,
        };
        Ok(response)
    }
}

impl Service<Request<AxumBody>> for Gate {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<AxumBody>) -> Self::Future {
        let kind = Kind::of(request.uri().path());
        if kind == Kind::Open {
            return self.calls.call(request);
        }
        if self.broker.gate().security_mode() == Mode::Off {
            let session = self.broker.gate().anonymous(Ipv4Addr::UNSPECIFIED.into());
            request.extensions_mut().insert(session.self_metered());
            return self.calls.call(request);
        }
        let gate = self.clone();
        Box::pin(async move {
            Ok(gate.serve(request, kind).await.unwrap_or_else(|error| status(&error).into_http()))
        })
    }
}
