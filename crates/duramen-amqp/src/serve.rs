//! Accepts the connections of AMQP clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{
    Addressed, AmqpListener, Broker, ManagementRequest, PlainRecord, Publication, Session,
};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::{Admitted, Guest, Incoming};
use duramen_topology::names;
use futures::future::{BoxFuture, FutureExt as _, select};

use crate::error::Code;
use crate::node::{AmqpOptions, Node};
use crate::{connection, limits, management};

/// Serves AMQP clients on a listener. Returns when the node is stopping or `shutdown` has completed,
/// and all connections have ended.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    options: AmqpOptions,
    guest: Arc<dyn Guest>,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let node = Node::new(env, broker, options);
        node.broker.queues().set_memory_limit(options.exclusive_bytes);
        node.broker.peers().set_amqp_listener(Arc::<Node>::downgrade(&node));
        let watcher = env.tasks.request("amqp-watcher", watch(Arc::clone(&node)));
        let mut incoming = Incoming::new(listener, None, node.broker.admission("amqp"));
        // Connections end early, while the broker can still requeue their messages.
        let announced = async {
            while !node.broker.peers().is_stopping() {
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
        };
        let mut ending: Boxed<'_> = Box::pin(select(shutdown, Box::pin(announced)).map(drop));
        while let Some(admitted) = incoming.next(&mut ending).await {
            let Admitted { connection: stream, peer, stopping, .. } = admitted;
            let (node, guest) = (Arc::clone(&node), Arc::clone(&guest));
            env.tasks.connection("amqp-connection", async move {
                if let Err(error) =
                    Box::pin(connection::accept(node, guest, stream, peer, stopping)).await
                {
                    tracing::debug!(%peer, %error, "closed the connection of an AMQP client");
                }
            });
        }
        drop(watcher);
        incoming.close().await;
        node.expirers.stop();
    })
}

/// Closes a connection if someone else has deleted its virtual host or its exclusive queue. Its client would
/// otherwise wait for messages that never come.
async fn watch(node: Arc<Node>) {
    loop {
        tokio::time::sleep(limits::WATCH_INTERVAL).await;
        node.start_expirers();
        let lost = node.broker.queues().take_lost_queues().into_iter();
        let lost: BTreeMap<_, _> =
            lost.filter_map(|it| Some((it.lifetime().holder?.connection, it))).collect();
        for client in node.connections.clients() {
            if matches!(node.broker.exchanges().read(|it| it.has_host(&client.host)), Ok(false)) {
                client.fail(Code::ConnectionForced.because("the virtual host was deleted"));
            } else if let Some(queue) = lost.get(&client.owner.connection) {
                client.fail(Code::ConnectionForced.because(format!(
                    "the exclusive queue '{}' was deleted, perhaps while this node was unreachable",
                    names::local(&queue.name)
                )));
            }
        }
    }
}

impl AmqpListener for Node {
    fn arguments(&self, binding: &duramen_topology::Binding) -> String {
        management::arguments(binding)
    }

    fn properties(&self, record: &PlainRecord) -> Option<String> {
        crate::readable::properties(record)
    }

    fn manage(self: Arc<Self>, request: ManagementRequest) -> BoxFuture<'static, (u16, Bytes)> {
        Box::pin(management::answer(self, request))
    }

    fn answer_peer(&self, session: &Session, question: &[u8]) -> Bytes {
        management::clients::answer(self, session, question)
    }

    fn publish(
        self: Arc<Self>,
        session: Session,
        host: String,
        messages: Vec<Addressed>,
    ) -> BoxFuture<'static, Vec<Publication>> {
        Box::pin(self.publish_addressed(session, host, messages))
    }
}
