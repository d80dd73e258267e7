//! The web console and its API: which connections and pages may use them.

use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse as _;
use duramen_broker::{Broker, ErrorCode};
use duramen_env::{Boxed, Env};
use duramen_net::Remote;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};

use crate::api::Client;
use crate::v1::{ApiError, JsonApi};
use crate::{files, management, origin};

/// `default-src` does not cover the last three.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A proxy on this machine makes every request look local, but it usually adds one of these.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The connections that may use the console and its API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HttpAccess {
    /// None.
    Off,
    /// Those from this machine that do not come through a proxy.
    #[default]
    Local,
    /// All.
    All,
}

/// Options of a [`Console`].
#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// The connections that may use it.
    pub access: HttpAccess,
    /// The names by which it is reached without TLS, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
}

/// The files of the web console, and the JSON API under `/v1`.
#[derive(Debug)]
pub struct Console {
    options: ConsoleOptions,
    api: JsonApi,
}

impl Console {
    /// Creates the routes.
    #[must_use]
    pub fn new(env: &Env, options: ConsoleOptions) -> Self {
        Self { options, api: JsonApi::new(env) }
    }

    /// Makes a node answer the consoles of other nodes. Call this before the broker runs, even if
    /// the node has no HTTP listener.
    pub fn answer_other_nodes(broker: &Arc<Broker>) {
        JsonApi::answer_other_nodes(broker);
    }

    /// Whether a path belongs to the console or its API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path.starts_with("/v1/")
            || path.starts_with(management::PREFIX)
            || files::find(path).is_some()
    }

    /// Answers a request.
    pub fn answer<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        (remote, client): (&'a Arc<Remote>, Client),
        request: Request<Body>,
    ) -> Boxed<'a, Response<Body>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let answered = match (self.admit(remote, &head), files::find(head.uri.path())) {
                (Err(error), _) => Err(error),
                (_, Some(file)) if matches!(head.method, Method::GET | Method::HEAD) => {
                    Ok(file.respond(&head.headers))
                }
                (_, Some(_)) => Err(StatusCode::METHOD_NOT_ALLOWED.into()),
                (_, None) if origin::is_foreign(&head, remote.is_encrypted) => Err(ApiError::new(
                    ErrorCode::Denied,
                    "pages of other sites must not use this API",
                )),
                (_, None) if head.uri.path().starts_with(management::PREFIX) => {
                    Ok(management::answer(broker, client, head, body).await)
                }
                (_, None) => Box::pin(self.api.answer(broker, (remote, client), head, body)).await,
            };
            let mut response = answered.into_response();
            let headers = response.headers_mut();
            headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
            headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
            response
        })
    }

    fn admit(&self, remote: &Remote, head: &Parts) -> Result<(), ApiError> {
        let is_local = remote.address.to_canonical().is_loopback()
            && !PROXY_HEADERS.iter().any(|name| head.headers.contains_key(*name));
        let (text, hint) = match self.options.access {
            HttpAccess::Off => {
                ("the console and its API are off", "set http_access to local or all")
            }
            HttpAccess::Local if !is_local => (
                "the console and its API accept only direct connections from the node's machine",
                "use an ssh tunnel or kubectl port-forward, turn on security, or set http_access to all",
            ),
            // A page can make its own name resolve to this node, but has no certificate for it.
            _ if !remote.is_encrypted && !origin::has_known_host(head, &self.options.hosts) => {
                ("the Host header does not name this node", "add the name to http_hosts")
            }
            _ => return Ok(()),
        };
        Err(ApiError::new(ErrorCode::Denied, text).with_hint(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_depends_on_the_connection_and_the_host() {
        // The address, a header, and the results for `Off`, `Local` and `All`.
        let cases = [
            ("127.0.0.1", ("host", "localhost:1"), [false, true, true]),
            ("::ffff:127.0.0.1", ("host", "OAK:1"), [false, true, true]),
            ("10.0.0.1", ("host", "10.0.0.2"), [false, false, true]),
            ("::1", ("x-forwarded-for", "10.0.0.1"), [false, false, true]),
            ("::1", ("forwarded", "for=10.0.0.1"), [false, false, true]),
            ("127.0.0.1", ("host", "oak.evil"), [false; 3]),
        ];
        for case @ (address, (name, value), expected) in cases {
            let head = Request::builder().header(name, value).body(()).unwrap().into_parts().0;
            let admitted = [HttpAccess::Off, HttpAccess::Local, HttpAccess::All].map(|access| {
                let options = ConsoleOptions { access, hosts: vec!["oak".into()] };
                let remote = Remote::plaintext(address.parse().unwrap());
                Console::new(&Env::real(), options).admit(&remote, &head).is_ok()
            });
            assert_eq!(admitted, expected, "{case:?}");
        }
    }
}
