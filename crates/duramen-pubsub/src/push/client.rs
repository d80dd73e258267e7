//! Sends requests to endpoints, and keeps some connections open. It follows no redirect and uses no proxy.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::{Env, Net as _};
use duramen_net::http_client::HttpConnection;
use duramen_net::tls::{ClientTls, TlsNet};
use http::{Request, StatusCode};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use crate::limits;
use crate::push_hosts::Endpoint;

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Client {
    env: Env,
    tls: OnceCell<TlsNet>,
    /// The connections without a request, and since when. The oldest one is first.
    idle: Mutex<VecDeque<(Link, Instant)>>,
}

struct Link {
    address: String,
    has_tls: bool,
    connection: HttpConnection,
}

impl Client {
    pub(super) fn new(env: Env) -> Self {
        Self { env, tls: OnceCell::new(), idle: Mutex::default() }
    }

    /// Closes unused connections before their servers do, which could make a request fail.
    pub(super) fn close_idle(&self) {
        lock(&self.idle).retain(|(_, since)| since.elapsed() < limits::PUSH_IDLE_TIME);
    }

    /// The caller limits the time.
    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        request: Request<Bytes>,
    ) -> Result<StatusCode, Failure> {
        let mut link = match self.reuse(endpoint) {
            Some(link) => link,
            None => self.connect(endpoint).await?,
        };
        let response = link.connection.send(request).await?;
        let status = response.status;
        let reading = response.read(limits::PUSH_RESPONSE_BYTES);
        if matches!(timeout(limits::PUSH_BODY_TIME, reading).await, Ok(Ok(_))) {
            let mut idle = lock(&self.idle);
            idle.push_back((link, Instant::now()));
            if idle.len() > limits::NODE_PUSHES {
                idle.pop_front();
            }
        }
        Ok(status)
    }

    fn reuse(&self, endpoint: &Endpoint) -> Option<Link> {
        self.close_idle();
        let mut idle = lock(&self.idle);
        let place = idle.iter().rposition(|(it, _)| {
            it.address == endpoint.address
                && it.has_tls == endpoint.has_tls
                && it.connection.is_ready()
        })?;
        idle.remove(place).map(|(link, _)| link)
    }

    async fn connect(&self, Endpoint { address, has_tls, .. }: &Endpoint) -> Result<Link, Failure> {
        let connection = if *has_tls {
            let net = Arc::clone(&self.env.net);
            let secure = move || TlsNet::new(net, ClientTls::default()).map(TlsNet::without_http2);
            self.tls
                .get_or_try_init(|| self.env.tasks.blocking("system-roots", secure))
                .await?
                .connect(address)
                .await?
        } else {
            self.env.net.connect(address).await?
        };
        let connection = HttpConnection::open(&self.env.tasks, connection).await?;
        Ok(Link { address: address.clone(), has_tls: *has_tls, connection })
    }
}
