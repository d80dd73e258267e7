//! Accepts the connections of Kafka clients.

use std::net::SocketAddr;
use std::sync::Arc;

use duramen_broker::{Broker, Caller};
use duramen_env::{Boxed, Connection, Env, Listener};
use duramen_net::{Account, Listeners, Remote};
use tokio::sync::{Semaphore, watch};

use crate::calls::close_share_sessions;
use crate::connection::{Ended, Server};
use crate::context::{Context, KafkaOptions};
use crate::fetch_session::SessionSlot;
use crate::limits;

/// Serves Kafka clients on a listener. Returns when `shutdown` has completed and all connections
/// have ended.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    mut options: KafkaOptions,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let (stop, stopping) = watch::channel(false);
        tokio::pin!(shutdown);
        let listeners = Listeners { internal: listener, external: options.external.take() };
        let share = Arc::default();
        let session_room = Arc::new(Semaphore::new(limits::FETCH_SESSIONS_PARTITIONS_MAX));
        for number in 0..u64::MAX {
            let accepted = tokio::select! {
                biased;
                () = &mut shutdown => break,
                accepted = listeners.accept() => accepted,
            };
            let (connection, peer, side) = match accepted {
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
                fetch_session: Arc::new(SessionSlot::new(Arc::clone(&session_room), number)),
                connection: number,
                side,
                host: peer.ip().to_string().into(),
                account: Account::open(broker.client_memory()),
                remote: Arc::new(Remote::plaintext(peer.ip())),
                caller: Caller::anonymous(peer.ip()),
            };
            let (connection, stopping) = (place.occupy(connection), stopping.clone());
            env.tasks.connection("kafka-connection", async move {
                if let Err(error) =
                    Box::pin(serve_connection(context, connection, peer, stopping)).await
                {
                    tracing::debug!(%peer, %error, "closing the connection of a Kafka client");
                }
            });
        }
        drop(stopping);
        stop.send_replace(true);
        stop.closed().await;
    })
}

async fn serve_connection(
    mut context: Context,
    connection: Connection,
    peer: SocketAddr,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Ended> {
    let accepting = Box::pin(context.broker.gate().acceptor().accept(connection, peer));
    let (connection, remote) = tokio::select! {
        biased;
        accepted = accepting => accepted.map_err(Ended::Accept)?,
        _ = stopping.wait_for(|stop| *stop) => return Ok(()),
    };
    context.caller = context.broker.gate().login_with_certificate(&remote)?;
    context.remote = remote;
    let mut server = Server::new(connection, context);
    let served = Box::pin(server.run(stopping.clone())).await;
    let (context, is_stopping) = (server.close(), *stopping.borrow());
    Box::pin(close_share_sessions(&context, is_stopping)).await;
    served
}
