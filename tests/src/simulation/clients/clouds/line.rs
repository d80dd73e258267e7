//! The connection of one client, which moves among the nodes as behind a load balancer.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use duramen_env::{Env, TaskHandle};
use duramen_net::Channel;
use http::Response;
use http::request::Builder;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout};

use super::super::{CALL_TIMEOUT, env};
use super::{Call, Outcome};
use crate::simulation::clouds::Cloud;
use crate::simulation::plan::Plan;
use crate::simulation::world::World;

/// The mean number of calls on a healthy connection.
const CALLS: u64 = 20;

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: TaskHandle<hyper::Result<()>>,
}

pub(super) struct Line {
    env: Env,
    cloud: Cloud,
    nodes: u64,
    /// Counts from 0.
    node: Cell<u64>,
    http: Cell<Option<Connection>>,
    grpc: RefCell<Option<Channel>>,
}

impl Line {
    pub(super) fn new(world: &World, cloud: Cloud, client: u64) -> Self {
        let env = env(world, client);
        let nodes = world.plan.nodes;
        let node = Cell::new(env.random.below(nodes));
        Self { env, cloud, nodes, node, http: Cell::default(), grpc: RefCell::default() }
    }

    fn address(&self) -> String {
        format!("{}:{}", Plan::node_name(1 + self.node.get()), self.cloud.port())
    }

    /// Limits the time of a call. After a failed or slow one, the next goes to another node.
    pub(super) async fn attempt<T>(&self, call: Call<'_, T>) -> Result<T, String> {
        let began = Instant::now();
        let result = timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|late| Err(late.into()));
        let result = result.map_err(|error| format!("{}: {error}", self.address()));
        let random = &self.env.random;
        if result.is_err() || began.elapsed() > CALL_TIMEOUT / 2 || random.below(CALLS) == 0 {
            self.node.update(|node| (node + 1 + random.below(self.nodes - 1)) % self.nodes);
            self.http.take();
            self.grpc.take();
        }
        result
    }

    pub(super) fn channel(&self) -> Channel {
        let open = || Channel::new(&self.env, &self.address());
        self.grpc.borrow_mut().get_or_insert_with(open).clone()
    }

    /// Sends an HTTP request. Fails unless its status is a success.
    pub(super) async fn request(&self, head: Builder, body: String) -> Outcome<Response<String>> {
        let request = head.header("host", self.address()).body(Full::from(body))?;
        let mut connection = match self.http.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        connection.sender.ready().await?;
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        let text = String::from_utf8(body.collect().await?.to_bytes().into())?;
        self.http.set(Some(connection));
        if !head.status.is_success() {
            return Err(format!("{} {text}", head.status).into());
        }
        Ok(Response::from_parts(head, text))
    }

    async fn connect(&self) -> Outcome<Connection> {
        let stream = self.env.net.connect(&self.address()).await?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        Ok(Connection { sender, _driver: self.env.tasks.request("http-client", driver) })
    }
}
