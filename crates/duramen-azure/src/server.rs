//! The steps that all requests share: the login, the quota and the choice of the operation.

use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{Broker, BrokerError, Session, random_id};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::Incoming;
use duramen_net::http1::{self, Handler, Request, RequestError};
use http::Response;
use http::header::ACCEPT_LANGUAGE;

use crate::call::Call;
use crate::error::{Code, Failure, Reply};
use crate::format::set_header;
use crate::limits;
use crate::signature::{SCHEME, Signature};
use crate::target::{Query, Resource};

const VERSION: &str = "x-ms-version";

/// Serves clients until `shutdown` completes.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let (acceptor, memory) =
            (broker.gate().acceptor().clone(), Arc::clone(broker.client_memory()));
        let incoming = Incoming::new(listener, None, broker.admission());
        let server = Arc::new(Server { env: env.clone(), broker });
        http1::serve(&env.tasks, incoming, acceptor, memory, server, shutdown).await;
    })
}

struct Server {
    env: Env,
    broker: Arc<Broker>,
}

impl Handler for Server {
    async fn answer(self: &Arc<Self>, mut request: Request) -> Response<Bytes> {
        let mut response = self.try_answer(&mut request).await.unwrap_or_else(|it| it.response());
        set_header(&mut response, "x-ms-request-id", &random_id(&*self.env.random));
        set_header(&mut response, VERSION, request.header(VERSION).unwrap_or_default());
        response
    }

    fn reject(&self, error: RequestError) -> Response<Bytes> {
        Failure::from(error).response()
    }
}

impl Server {
    async fn try_answer(&self, request: &mut Request) -> Reply {
        if is_from_browser(request) {
            return Err(RequestError::FromBrowser.into());
        }
        // A link in a web page cannot set this header, so it cannot get messages.
        if request.header(VERSION).is_none() {
            return Err(Code::MissingRequiredHeader.because(format!("{VERSION} is missing")));
        }
        let query = &Query::parse(&request.head.uri)?;
        let session = &self.log_in(request, query).await?;
        let body = &request.read_body(limits::BODY_BYTES_MAX).await?;
        session.requests().admit(1).await?;
        let call = Call { env: &self.env, broker: &self.broker, session, request, query, body };
        Box::pin(execute(&call)).await
    }

    async fn log_in(&self, request: &Request, query: &Query) -> Result<Session, BrokerError> {
        let (broker, remote) = (&self.broker, &request.remote);
        // The SDKs cannot omit credentials, so those on a connection without TLS are ignored.
        let authorization = request.header("authorization").filter(|_| remote.is_encrypted);
        if authorization.is_some_and(|it| it.starts_with(SCHEME)) {
            let unreadable =
                || broker.gate().reject_login(remote, "", "the signature or its date is invalid");
            let signature = Signature::of(&request.head).ok_or_else(unreadable)?;
            let login =
                broker.gate().start_signed_login(remote, signature.account, signature.signed_at)?;
            return broker
                .gate()
                .finish_signed_login(remote, login, |key| signature.verify(key.expose(), query));
        }
        if remote.is_encrypted && query.get("sig").is_some() {
            return Err(broker.gate().reject_login(
                remote,
                "",
                "shared access signatures are not supported",
            ));
        }
        let session =
            broker.gate().login_with_header(remote, authorization.map(str::as_bytes)).await?;
        session.require_identity()?;
        Ok(session)
    }
}

/// Recognizes a GET after DNS rebinding, which has neither `Origin` nor `Sec-Fetch-Site`. Some
/// browsers let a page replace `User-Agent`, but a page cannot remove `Accept-Language`.
fn is_from_browser(request: &Request) -> bool {
    !request.remote.is_encrypted
        && (request.head.headers.contains_key(ACCEPT_LANGUAGE)
            || request.header("user-agent").is_some_and(|it| it.starts_with("Mozilla/")))
}

async fn execute(call: &Call<'_>) -> Reply {
    let Call { request, query, .. } = call;
    let is_peek = match query.get("peekonly").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(Code::InvalidQueryParameterValue.because("peekonly is invalid")),
    };
    let resource = Resource::parse(request.head.uri.path())?;
    match (&resource, request.head.method.as_str(), query.get("comp")) {
        (Resource::Account, "GET", Some("list")) => call.list_queues(),
        (Resource::Queue(name), "PUT", None) => call.create_queue(name).await,
        (Resource::Queue(name), "GET" | "HEAD", Some("metadata")) => call.properties(name).await,
        (Resource::Queue(name), "PUT", Some("metadata")) => call.set_metadata(name).await,
        (Resource::Messages(name), "POST", None) => call.put(name).await,
        (Resource::Messages(name), "GET", None) if is_peek => call.peek(name).await,
        (Resource::Messages(name), "GET", None) => call.get(name).await,
        // With a pop receipt, the client means one message whose id the path has lost.
        (Resource::Messages(_) | Resource::Queue(_), "DELETE", None)
            if query.get("popreceipt").is_some() =>
        {
            Err(Code::InvalidUri.because("the id of the message is missing"))
        }
        (Resource::Queue(name), "DELETE", None) => call.delete_queue(name).await,
        (Resource::Messages(name), "DELETE", None) => call.clear(name).await,
        (Resource::Message { queue, id }, "PUT", None) => call.update(queue, id).await,
        (Resource::Message { queue, id }, "DELETE", None) => call.delete(queue, id).await,
        (_, _, Some(part)) => {
            Err(Code::UnsupportedQueryParameter.because(format!("comp={part} is not supported")))
        }
        (_, method, None) => {
            Err(Code::UnsupportedHttpVerb
                .because(format!("{method} is not supported for this path")))
        }
    }
}
