//! The administration API: HTTP with Atom XML. This file has the steps that all requests share.

mod atom;
mod change;
mod delete;
mod describe;
mod find;
mod rule;
mod target;

use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{Queues, Session};
use duramen_net::http1::{Handler, Request, RequestError};
use http::{Response, StatusCode};
use percent_encoding::percent_decode_str;

use self::target::Target;
use crate::entity::properties::Version;
use crate::error::{Condition, Failure, persist};
use crate::format::xml;
use crate::limits::XML_BYTES_MAX;
use crate::login::Grant;
use crate::node::Node;

type Reply = Result<Response<Bytes>, Failure>;

impl Handler for Node {
    async fn answer(self: &Arc<Self>, request: Request) -> Response<Bytes> {
        Box::pin(try_answer(self, request)).await.unwrap_or_else(|failure| {
            let status = StatusCode::from_u16(failure.condition.wire().1);
            atom::error(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), &failure.text)
        })
    }

    fn reject(&self, error: RequestError) -> Response<Bytes> {
        atom::error(error.status(), &error.to_string())
    }
}

async fn try_answer(node: &Node, mut request: Request) -> Reply {
    if is_from_browser(&request) {
        return Ok(node.reject(RequestError::FromBrowser));
    }
    node.wait_until_ready().await?;
    let path = percent_decode_str(request.head.uri.path())
        .decode_utf8_lossy()
        .trim_matches('/')
        .to_owned();
    let grant = match request.header("authorization") {
        Some(token) => node.log_in(&request.remote, token).await?,
        None => Grant::unlimited(node.broker.gate().login_with_certificate(&request.remote)?),
    };
    grant.session.require_identity()?;
    if !grant.covers(&path) {
        return Err(Condition::Unauthorized.because("the token was signed for another entity"));
    }
    let body = match request.read_body(XML_BYTES_MAX).await {
        Ok(body) => body,
        Err(error) => return Ok(node.reject(error)),
    };
    grant.session.requests().admit(1).await?;
    persist(|| node.broker.metadata().refresh()).await?;
    node.check_level()?;
    let _charge = node.charge(xml::memory_bytes(&body)?)?;
    let call = Call { node, user: &grant.session, grant: &grant, request: &request, body: &body };
    call.execute(Target::parse(&path)?).await
}

/// Recognizes a GET after DNS rebinding: a page cannot remove `Accept-Language`. Node's `fetch` also
/// sends that header, but with `Sec-Fetch-Mode`. A page cannot set this one, and a browser sends it only
/// with `Sec-Fetch-Site`, which the HTTP server rejects.
fn is_from_browser(request: &Request) -> bool {
    let has = |name: &str| request.head.headers.contains_key(name);
    !request.remote.is_encrypted
        && ((has("accept-language") && !has("sec-fetch-mode"))
            || request.header("user-agent").is_some_and(|it| it.starts_with("Mozilla/")))
}

/// A request of a known user. The node's metadata is fresh.
struct Call<'a> {
    node: &'a Node,
    user: &'a Session,
    grant: &'a Grant,
    request: &'a Request,
    body: &'a [u8],
}

impl Call<'_> {
    async fn execute(&self, target: Target<'_>) -> Reply {
        match (self.request.head.method.as_str(), target) {
            ("GET", Target::Namespace) => Ok(self.namespace()),
            ("GET", Target::List(kind, parent)) => Box::pin(self.list(kind, parent)).await,
            ("GET", Target::Entity(path)) => Box::pin(self.get(path)).await,
            ("PUT", Target::Entity(path)) => Box::pin(self.put(path)).await,
            ("DELETE", Target::Entity(path)) => Box::pin(self.delete(path)).await,
            ("GET", Target::Rules(path)) => self.list_rules(path),
            ("GET", Target::Rule(path, name)) => self.get_rule(path, name),
            ("PUT", Target::Rule(path, name)) => Box::pin(self.put_rule(path, name)).await,
            ("DELETE", Target::Rule(path, name)) => Box::pin(self.delete_rule(path, name)).await,
            _ => Ok(atom::error(
                StatusCode::METHOD_NOT_ALLOWED,
                "HTTP only administers entities: send and receive with AMQP",
            )),
        }
    }

    fn queues(&self) -> &Queues {
        self.node.broker.queues()
    }

    fn is_update(&self) -> bool {
        self.request.header("if-match").is_some()
    }

    fn version(&self) -> Version {
        let query = self.request.head.uri.query().unwrap_or_default();
        if query.split('&').any(|it| it == "api-version=2017-04") {
            return Version::Of2017;
        }
        Version::Current
    }

    /// Returns the response to a PUT.
    fn written(&self, entry: String) -> Response<Bytes> {
        let mut response = atom::response("entry", entry);
        if !self.is_update() {
            *response.status_mut() = StatusCode::CREATED;
        }
        response
    }
}

/// Reads a body both as a queue and as a rule.
#[cfg(feature = "fuzz")]
pub(crate) fn decode(body: &[u8]) -> Result<(), Failure> {
    use crate::entity::properties;

    let description = xml::description(body)?;
    properties::Properties::read(properties::Kind::Queue, &description)?;
    crate::rules::store::checked_label(&[].into(), "r", &rule::read(&description)?).map(drop)
}
