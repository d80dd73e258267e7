//! A gRPC client that calls any path.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use duramen_env::{Env, Net};
use duramen_net::Channel;
use duramen_net::grpc::{Messages, call};
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

pub(crate) const WAIT: Duration = Duration::from_secs(30);

/// Builds a message. The values are converted, and the other fields have their defaults.
macro_rules! message {
    ($kind:ty: $($field:ident = $value:expr),+) => {{
        let mut message = <$kind>::default();
        $(message.$field = $value.into();)+
        message
    }};
}
pub(crate) use message;

/// Clones share their connection.
#[derive(Clone)]
pub(crate) struct Wire {
    channel: Channel,
    headers: HeaderMap,
}

impl Wire {
    pub(crate) fn new(net: Arc<dyn Net>, address: &str) -> Self {
        Self {
            channel: Channel::new(&Env { net, ..Env::real() }, address),
            headers: HeaderMap::new(),
        }
    }

    pub(crate) fn with_header(&self, name: &'static str, value: &str) -> Self {
        let mut wire = self.clone();
        wire.headers.insert(name, value.parse().unwrap());
        wire
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        self.with_header("authorization", &format!("Bearer {token}"))
    }

    /// Sends one message, and returns the first response.
    pub(crate) async fn call<U: Message + Default>(
        &self,
        path: &str,
        request: impl Message + 'static,
    ) -> Result<U, Status> {
        let mut wire = self.clone();
        let opening = call(&mut wire, full_path(path), stream::iter([request]));
        next(&mut timeout(WAIT, opening).await.unwrap()?).await
    }

    pub(crate) async fn code(&self, path: &str, request: impl Message + 'static) -> Code {
        code(self.call::<()>(path, request).await)
    }

    /// Sends messages, and leaves the stream open.
    pub(crate) async fn open<U: Message + Default>(
        &self,
        path: &str,
        requests: Vec<impl Message + Unpin + 'static>,
    ) -> Result<Messages<U>, Status> {
        let requests = stream::iter(requests).chain(stream::pending());
        timeout(WAIT, call(&mut self.clone(), full_path(path), requests)).await.unwrap()
    }
}

impl Service<Request<Body>> for Wire {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.headers_mut().extend(self.headers.clone());
        self.channel.call(request)
    }
}

/// Expands a short path such as `Log/Fetch`.
pub(crate) fn full_path(path: &str) -> &'static str {
    match path.split_once('/').unwrap() {
        ("", _) => path.to_owned().leak(),
        (service, method) => format!("/duramen.v1.{service}Service/{method}").leak(),
    }
}

pub(crate) async fn next<U: Message + Default>(stream: &mut Messages<U>) -> Result<U, Status> {
    timeout(WAIT, stream.message()).await.unwrap()?.ok_or_else(|| Status::unknown("no response"))
}

pub(crate) fn code<T>(result: Result<T, Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}
