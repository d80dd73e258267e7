//! The steps that all requests share: the login, the quota and the choice of the operation.

use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{Broker, BrokerError, Session, random_id};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::Incoming;
use duramen_net::http1::{self, Handler, Request, RequestError};
use http::header::ACCEPT_LANGUAGE;
use http::{Response, StatusCode};

use crate::call::Call;
use crate::document;
use crate::error::{Code, Failure, Reply};
use crate::format::set_header;
use crate::limits;
use crate::operation::Operation;
use crate::shared_access::SharedAccess;
use crate::signature::{SCHEME, Signature};
use crate::target::{Query, Resource};

const VERSION: &str = "x-ms-version";
const CLIENT_ID: &str = "x-ms-client-request-id";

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
        let incoming = Incoming::new(listener, None, broker.admission("azure"));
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
        if let Some(id) =
            request.header(CLIENT_ID).filter(|it| it.len() <= limits::REQUEST_ID_BYTES_MAX)
        {
            set_header(&mut response, CLIENT_ID, id);
        }
        if let Some(version) = request.header(VERSION) {
            set_header(&mut response, VERSION, version);
        }
        self.with_id(response)
    }

    fn reject(&self, error: RequestError) -> Response<Bytes> {
        self.with_id(Failure::from(error).response())
    }
}

impl Server {
    fn with_id(&self, mut response: Response<Bytes>) -> Response<Bytes> {
        set_header(&mut response, "x-ms-request-id", &random_id(&*self.env.random));
        response
    }

    async fn try_answer(&self, request: &mut Request) -> Reply {
        if is_from_browser(request) {
            return Err(RequestError::FromBrowser.into());
        }
        let query = &Query::parse(&request.head.uri)?;
        let shared = SharedAccess::of(request, query);
        // A link in a web page cannot set this header, so it cannot get messages.
        if request.header(VERSION).is_none() && shared.is_none() {
            return Err(Code::MissingRequiredHeader.because(format!("{VERSION} is missing")));
        }
        let resource = Resource::parse(request.head.uri.path())?;
        let session = &match shared {
            Some(it) => it.log_in(self.broker.gate(), request, &resource, self.env.clock.now())?,
            None => self.log_in(request, query).await?,
        };
        let body = &request.read_body(limits::BODY_BYTES_MAX).await?;
        session.requests().admit(1).await?;
        let call = Call { env: &self.env, broker: &self.broker, session, request, query, body };
        let operation = Operation::of(&resource, request.head.method.as_str(), query)?;
        if let Some(shared) = shared {
            shared.authorize(&call, operation, &resource).await?;
        }
        Box::pin(execute(&call, operation, &resource)).await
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

async fn execute(call: &Call<'_>, operation: Operation, resource: &Resource) -> Reply {
    let (name, id) = (resource.queue(), resource.message());
    match operation {
        Operation::ListQueues => call.list_queues(),
        Operation::GetService => {
            Ok(document::to_xml(&call.service_properties().await?).response(StatusCode::OK))
        }
        Operation::SetService => call.set_service_properties().await,
        Operation::GetStatistics => call.statistics().await,
        Operation::CreateQueue => call.create_queue(name).await,
        Operation::DeleteQueue => call.delete_queue(name).await,
        Operation::GetMetadata => call.properties(name).await,
        Operation::SetMetadata => call.set_metadata(name).await,
        Operation::GetPolicies => {
            Ok(document::to_xml(&call.policies(name).await?).response(StatusCode::OK))
        }
        Operation::SetPolicies => call.set_policies(name).await,
        Operation::Put => call.put(name).await,
        Operation::Peek => call.peek(name).await,
        Operation::Get => call.get(name).await,
        Operation::Clear => call.clear(name).await,
        Operation::Update => call.update(name, id).await,
        Operation::Delete => call.delete(name, id).await,
    }
}
