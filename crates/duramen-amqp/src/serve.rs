//! Accepts the connections of AMQP clients.

use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{AmqpListener, Broker, Consumers, ManagementRequest, PlainRecord};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::{Admitted, Guest, Incoming};
use duramen_types::QueueId;
use futures::future::{BoxFuture, FutureExt as _, select};

use crate::node::{AmqpOptions, Node};
use crate::{connection, limits, management, sweeper};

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
        node.broker.housekeeping().set_amqp_listener(Arc::<Node>::downgrade(&node));
        let sweeper = env.tasks.request("amqp-sweeper", sweeper::sweep(Arc::clone(&node)));
        let mut incoming = Incoming::new(listener, None, node.broker.admission("amqp"));
        // Connections end early, while the broker can still requeue their messages.
        let announced = async {
            while !node.broker.housekeeping().is_stopping() {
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
        drop(sweeper);
        incoming.close().await;
        node.expirers.stop();
    })
}

impl AmqpListener for Node {
    fn consumers(&self, queue: QueueId) -> Consumers {
        self.usage.local(queue)
    }

    fn arguments(&self, binding: &duramen_topology::Binding) -> String {
        management::arguments(binding)
    }

    fn properties(&self, record: &PlainRecord) -> Option<String> {
        crate::readable::properties(record)
    }

    fn manage(self: Arc<Self>, request: ManagementRequest) -> BoxFuture<'static, (u16, Bytes)> {
        Box::pin(management::answer(self, request))
    }
}
