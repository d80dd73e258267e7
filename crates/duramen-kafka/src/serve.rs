//! Accepts the connections of Kafka clients.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::{Boxed, Connection, Env, Listener};
use duramen_net::{Account, Admitted, Incoming, LogLimit, Remote, Side};
use futures::future::{FutureExt as _, select};
use tokio::sync::{Semaphore, watch};

use crate::calls::close_share_sessions;
use crate::connection::{Ended, Server};
use crate::context::{Context, KafkaOptions};
use crate::error::Rejected;
use crate::fetch_session::SessionSlot;
use crate::frames::FrameError;
use crate::limits;
use crate::relay::Relayed;

/// Serves Kafka clients on a listener. Returns when the node has stopped or `shutdown` has completed,
/// and all connections have ended.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    mut options: KafkaOptions,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let mut incoming =
            Incoming::new(listener, options.external.take(), broker.admission("kafka"));
        let share = Arc::default();
        let warnings = Arc::<LogLimit>::default();
        let session_room = Arc::new(Semaphore::new(limits::FETCH_SESSIONS_PARTITIONS_MAX));
        let new_context = |number: u64, side: Side, address: IpAddr| Context {
            env: env.clone(),
            broker: Arc::clone(&broker),
            options: options.clone(),
            share: Arc::clone(&share),
            election_wait: Arc::default(),
            refusals: Arc::default(),
            is_librdkafka: Arc::default(),
            is_java: Arc::default(),
            is_relayed: false,
            fetch_session: Arc::new(SessionSlot::new(Arc::clone(&session_room), number)),
            connection: number,
            side,
            host: address.to_string().into(),
            account: Account::open(broker.client_memory()),
            remote: Arc::new(Remote::plaintext(address)),
            session: broker.gate().anonymous(address).self_metered(),
        };
        // No connection gets this number, and the relayed calls use no address.
        let _relayed =
            Relayed::start(new_context(u64::MAX, Side::Internal, Ipv4Addr::UNSPECIFIED.into()));
        // A hanging disk can delay the exit, and clients stay with a node until it closes.
        let mut shutdown: Boxed<'_> = Box::pin(select(shutdown, broker.stopping()).map(drop));
        for number in 0..u64::MAX {
            let Some(admitted) = incoming.next(&mut shutdown).await else { break };
            let Admitted { connection, peer, side, stopping, .. } = admitted;
            let context = new_context(number, side, peer.ip());
            let warnings = Arc::clone(&warnings);
            env.tasks.connection("kafka-connection", async move {
                if let Err(error) =
                    Box::pin(serve_connection(context, connection, peer, stopping)).await
                {
                    log_end(peer, &error, &warnings);
                }
            });
        }
        incoming.close().await;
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
    context.session = context.broker.gate().login_with_certificate(&remote)?.self_metered();
    context.remote = remote;
    let mut server = Server::new(connection, context);
    let served = Box::pin(server.run(&mut stopping)).await;
    let (context, is_stopping) = (server.close(), *stopping.borrow());
    Box::pin(close_share_sessions(&context, is_stopping)).await;
    served
}

/// The protocol has no answer for a request that cannot be read, so only the log has the cause.
fn log_end(peer: SocketAddr, error: &Ended, warnings: &LogLimit) {
    let cause: &dyn std::error::Error = match error {
        Ended::Rejected(Rejected::Decode(cause)) => cause,
        Ended::Frame(FrameError::Length { .. } | FrameError::Decode(_) | FrameError::Timeout) => {
            error
        }
        _ => return tracing::debug!(%peer, %error, "closing the connection of a Kafka client"),
    };
    if let Some(omitted) = warnings.admit() {
        tracing::warn!(%peer, %cause, omitted, "could not read the request of a Kafka client");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn listener_closes_when_the_node_stops_although_the_process_stays() {
        let env = Env::real();
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let broker = Arc::clone(&Context::starting().broker);
        let exit = Box::pin(std::future::pending());
        let mut serving =
            serve(&env, listener.into(), Arc::clone(&broker), KafkaOptions::default(), exit);
        tokio::time::timeout(Duration::from_secs(60), &mut serving).await.unwrap_err();
        broker.stop();
        tokio::time::timeout(Duration::from_secs(60), serving).await.unwrap();
    }
}
