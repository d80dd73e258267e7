//! Takes over the connections of the AMQP port that speak AMQP 1.0 or HTTP.

use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::{Boxed, Env};
use duramen_net::{Guest, Opened, http1};
use tokio::sync::watch;

use crate::connection;
use crate::format::{AMQP_HEADER, SASL_HEADER};
use crate::node::Node;

/// Returns the protocol for the AMQP port. With `creates_entities`, a node without security creates
/// an entity at its first use.
#[must_use]
pub fn guest(env: &Env, broker: &Arc<Broker>, creates_entities: bool) -> Arc<dyn Guest> {
    Arc::new(Node::new(env, broker, creates_entities))
}

fn is_http(start: [u8; 8]) -> bool {
    ["GET /", "PUT /", "POST /", "DELETE /"].iter().any(|it| start.starts_with(it.as_bytes()))
}

impl Guest for Node {
    fn claims(&self, start: [u8; 8]) -> bool {
        matches!(start, AMQP_HEADER | SASL_HEADER) || is_http(start)
    }

    fn serve(self: Arc<Self>, opened: Opened, stopping: watch::Receiver<bool>) -> Boxed<'static> {
        if is_http(opened.start) {
            let memory = Arc::clone(self.broker.client_memory());
            return Box::pin(
                async move { http1::serve_opened(opened, &memory, self, stopping).await },
            );
        }
        Box::pin(async move {
            let address = opened.remote.address;
            if let Err(error) = connection::serve(self, opened, stopping).await {
                tracing::debug!(%address, %error, "closed the connection of an AMQP 1.0 client");
            }
        })
    }
}
