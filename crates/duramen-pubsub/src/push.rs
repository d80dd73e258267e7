//! Push subscriptions. Every node that may reach an endpoint is a worker of the subscription's queue, so
//! the queue keeps the order of keys, and returns the messages of a node that has died.

mod client;
mod request;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::TaskHandle;
use duramen_metadata::{Queue, State};
use duramen_net::ClientMemory;
use duramen_types::FeatureLevel;
use duramen_types::label::PUSH_ENDPOINT;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::client::Client;
use crate::call::Node;
use crate::limits;

/// What the push subscriptions of a node share.
struct Shared {
    node: Arc<Node>,
    client: Client,
    /// Has a permit for each further request.
    requests: Semaphore,
    memory: Arc<ClientMemory>,
}

/// Keeps a worker running for each push subscription, until the listener stops.
pub(crate) async fn run(node: Arc<Node>) {
    let client = Client::new(node.env.clone());
    let requests = Semaphore::new(limits::NODE_PUSHES);
    let shared = Arc::new(Shared {
        node: Arc::clone(&node),
        client,
        requests,
        memory: ClientMemory::new(limits::PUSH_MEMORY_BYTES),
    });
    let mut stopping = node.stopping.clone();
    let mut workers = BTreeMap::<String, TaskHandle<()>>::new();
    let mut seen = None;
    let mut names = Vec::new();
    while timeout(limits::PUSH_INTERVAL, stopping.changed()).await.is_err() {
        // This fails while the node starts.
        drop(node.broker.metadata().read(|state| {
            if seen.replace(state.applied()) != Some(state.applied()) {
                names = pushed_queues(state);
            }
        }));
        shared.client.close_idle();
        workers.retain(|_, task| !task.is_finished());
        for name in &names {
            workers.entry(name.clone()).or_insert_with(|| {
                node.env
                    .tasks
                    .request("pubsub-push-worker", worker::run(Arc::clone(&shared), name.clone()))
            });
        }
    }
    // Wait briefly for open requests, so that another node need not repeat them.
    let ending = futures::future::join_all(workers.into_values().map(TaskHandle::finished));
    drop(timeout(limits::PUSH_INTERVAL, ending).await);
}

fn is_pushed(queue: &Queue) -> bool {
    !queue.topics.is_empty() && queue.settings.contains_key(PUSH_ENDPOINT)
}

fn pushed_queues(state: &State) -> Vec<String> {
    let queues =
        state.queues().iter().filter(|it| state.level() >= FeatureLevel::TEN && is_pushed(it));
    queues.map(|it| it.name.clone()).collect()
}
