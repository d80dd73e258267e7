//! Accepts the connections of AMQP clients.

use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::{Boxed, Env, Listener};
use duramen_net::limits::ACCEPT_RETRY_WAIT;
use tokio::sync::watch;

use crate::node::Node;
use crate::{connection, limits, usage};

/// Serves AMQP clients on a listener. Returns when the node is stopping or `shutdown` has completed,
/// and all connections have ended.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let node = Node::new(env, broker);
        let sweeper = env.tasks.request("amqp-sweeper", usage::sweep(Arc::clone(&node)));
        let (stop, stopping) = watch::channel(false);
        // Connections end early, while the broker can still requeue their messages.
        let announced = async {
            while !node.broker.housekeeping().is_stopping() {
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
        };
        tokio::pin!(shutdown, announced);
        loop {
            let accepted = tokio::select! {
                        biased;
                        () = &mut shutdown => break,
            () = &mut announced => break,
                        accepted = listener.accept() => accepted,
                    };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "could not accept a connection of an AMQP client");
                    tokio::time::sleep(ACCEPT_RETRY_WAIT).await;
                    continue;
                }
            };
            let Some(place) = node.broker.take_place() else {
                tracing::debug!(%peer, "rejected a connection: the node has too many of them");
                continue;
            };
            let stream = place.occupy(stream);
            let (node, stopping) = (Arc::clone(&node), stopping.clone());
            env.tasks.connection("amqp-connection", async move {
                if let Err(error) = Box::pin(connection::serve(node, stream, peer, stopping)).await
                {
                    tracing::debug!(%peer, %error, "closed the connection of an AMQP client");
                }
            });
        }
        drop((listener, stopping, sweeper));
        stop.send_replace(true);
        stop.closed().await;
        node.expirers.stop();
    })
}
