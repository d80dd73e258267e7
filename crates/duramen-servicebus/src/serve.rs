//! Takes over the connections of the AMQP port that speak AMQP 1.0 or HTTP.

use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::{Boxed, Env};
use duramen_net::limits::HTTP1_HEAD_TIMEOUT;
use duramen_net::{Guest, Opened, http1};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::connection;
use crate::error::Failure;
use crate::format::{AMQP_HEADER, SASL_HEADER};
use crate::node::Node;
use crate::websocket::{self, FirstRequest};

/// Returns the protocol for the AMQP port. With `creates_entities`, a node without security creates
/// an entity at its first use.
#[must_use]
pub fn guest(env: &Env, broker: &Arc<Broker>, creates_entities: bool) -> Arc<dyn Guest> {
    Arc::new(Node::new(env, broker, creates_entities))
}

fn is_http(start: [u8; 8]) -> bool {
    let starts = ["GET /", "GET http", "PUT /", "POST /", "DELETE /"];
    starts.iter().any(|it| start.starts_with(it.as_bytes()))
}

impl Guest for Node {
    fn claims(&self, start: [u8; 8]) -> bool {
        matches!(start, AMQP_HEADER | SASL_HEADER) || is_http(start)
    }

    fn serve(self: Arc<Self>, opened: Opened, stopping: watch::Receiver<bool>) -> Boxed<'static> {
        Box::pin(async move {
            let address = opened.remote.address;
            let served = if is_http(opened.start) {
                Box::pin(serve_http(self, opened, stopping)).await
            } else {
                connection::serve(self, opened, stopping).await
            };
            if let Err(error) = served {
                tracing::debug!(%address, %error, "closed the connection of an AMQP 1.0 client");
            }
        })
    }
}

async fn serve_http(
    node: Arc<Node>,
    opened: Opened,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let (opened, wish) = tokio::select! {
        biased;
        peeked = timeout(HTTP1_HEAD_TIMEOUT, websocket::peek(opened)) => {
            peeked.map_err(std::io::Error::from)??
        }
        _ = stopping.wait_for(|stop| *stop) => return Ok(()),
    };
    match wish {
        FirstRequest::Http => {
            let memory = Arc::clone(node.broker.client_memory());
            http1::serve_opened(opened, &memory, node, stopping).await;
            Ok(())
        }
        FirstRequest::WebSocket(protocol) => {
            websocket::serve(node, opened, protocol, stopping).await
        }
        FirstRequest::Refused(status, reason) => {
            Ok(websocket::refuse(opened, status, reason).await?)
        }
    }
}
