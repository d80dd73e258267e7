//! Accepts the connections of Kafka clients.

use std::future::Future;
use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::{Env, Listener};
use duramen_net::Account;
use tokio::sync::watch;

use crate::calls::close_share_sessions;
use crate::connection::Server;
use crate::context::{Context, KafkaOptions};
use crate::limits;

/// Serves Kafka clients on a listener. Returns when `shutdown` has completed and all connections
/// have ended.
pub async fn serve<S>(
    env: &Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    options: KafkaOptions,
    shutdown: S,
) where
    S: Future<Output = ()> + Send,
{
    let (stop, stopping) = watch::channel(false);
    tokio::pin!(shutdown);
    let share = Arc::default();
    for number in 0..u64::MAX {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = listener.accept() => accepted,
        };
        let (connection, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection of a Kafka client");
                tokio::time::sleep(limits::ACCEPT_RETRY).await;
                continue;
            }
        };
        let Some(place) = broker.take_place() else {
            // The client then tries another node.
            tracing::debug!(%peer, "rejected a connection: the node has too many of them");
            continue;
        };
        let context = Context {
            env: env.clone(),
            broker: Arc::clone(&broker),
            options: options.clone(),
            share: Arc::clone(&share),
            connection: number,
            host: peer.ip().to_string().into(),
            account: Account::open(broker.client_memory()),
        };
        let stopping = stopping.clone();
        env.tasks.connection("kafka-connection", async move {
            let server = Server::new(connection, context.clone());
            if let Err(error) = Box::pin(server.run(stopping.clone())).await {
                tracing::debug!(%peer, %error, "closing the connection of a Kafka client");
            }
            let is_stopping = *stopping.borrow();
            Box::pin(close_share_sessions(&context, is_stopping)).await;
            drop(place);
        });
    }
    drop(stopping);
    stop.send_replace(true);
    stop.closed().await;
}
