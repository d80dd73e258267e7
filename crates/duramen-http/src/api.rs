//! The steps that all requests share, and the router.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse as _;
use duramen_broker::{Broker, BrokerError, Session};
use duramen_env::Boxed;
use duramen_net::Account;
use http::{Method, Request, Response, StatusCode, Uri};
use tower_service::Service as _;

use crate::call::{Call, read_body};
use crate::error::Failure;
use crate::{limits, origin, registry};

/// The routes of a node.
#[derive(Clone, Debug)]
pub struct Api {
    /// `None` if the registry is off.
    registry: Option<Router>,
}

/// The sender of a request.
#[derive(Debug)]
pub struct Client {
    /// The result of its login.
    pub session: Result<Session, BrokerError>,
    /// Whether its connection uses TLS.
    pub is_encrypted: bool,
    /// The memory of its connection.
    pub account: Account,
}

impl Api {
    /// Creates the routes, with or without the schema registry.
    #[must_use]
    pub fn new(has_schema_registry: bool) -> Self {
        Self { registry: has_schema_registry.then(registry::router) }
    }

    /// Returns the method and the path of every route.
    pub fn routes() -> impl Iterator<Item = (Method, &'static str)> {
        registry::routes().into_iter().map(|(method, path, _)| (method, path))
    }

    /// Whether a path belongs to the API.
    #[must_use]
    pub fn serves(&self, path: &str) -> bool {
        self.registry.is_some() && registry::owns(path)
    }

    /// Answers a request.
    pub fn answer<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        client: Client,
        request: Request<Body>,
    ) -> Boxed<'a, Response<Body>> {
        Box::pin(async move { self.try_answer(broker, client, request).await.into_response() })
    }

    async fn try_answer(
        &self,
        broker: &Arc<Broker>,
        client: Client,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let mut router = self.registry.clone().ok_or(StatusCode::NOT_FOUND)?;
        let (head, body) = request.into_parts();
        origin::check(&head, client.is_encrypted)?;
        let session = client.session?;
        session.require_identity()?;
        session.requests().admit(1).await?;
        let (broker, account) = (Arc::clone(broker), client.account);
        let body = read_body(body, limits::BODY_BYTES_MAX, &account).await?;
        let query = head.uri.query().unwrap_or_default().to_owned();
        let mut request = Request::new(Body::empty());
        *request.method_mut() = head.method;
        // Some clients end their paths with a slash.
        let path = head.uri.path().trim_end_matches('/').parse::<Uri>();
        *request.uri_mut() = path.map_err(|_| StatusCode::NOT_FOUND)?;
        request.extensions_mut().insert(Arc::new(Call { broker, session, account, query, body }));
        let Ok(response) = router.call(request).await;
        Ok(response)
    }
}
