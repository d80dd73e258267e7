//! Writes the tier's catalogs while this node leads the metadata. The node is a client of its own
//! cluster, and its network presents the node's certificate.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, CatalogStatus, TierOptions};
use duramen_copy::CatalogState;
use duramen_env::{Env, TaskHandle};
use duramen_types::ClusterId;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::limits;

/// The time of the newest catalog, or 0 if it is unknown. Only the writing node reports it.
const NEWEST: &str = "duramen_tier_catalog_timestamp_seconds";

/// Number of failed attempts to write a catalog.
const FAILURES: &str = "duramen_tier_catalog_failures_total";

/// The writer shares its status with the thread that does the work.
type Status = watch::Sender<CatalogStatus>;

/// The newest catalog, or why none could be written.
type Written = Result<CatalogState, String>;

/// One attempt to write a catalog.
type Attempt<F> = fn(Writer, ClusterId, Status) -> F;

#[derive(Clone)]
struct Writer {
    env: Env,
    tier: TierOptions,
    address: String,
}

/// Starts the task, if the node has a tier. Clients reach the node at `address`.
pub(super) fn start(env: &Env, broker: &Arc<Broker>, address: &str) -> Option<TaskHandle<()>> {
    let tier = broker.tier().options()?.clone();
    let writer = Writer { env: env.clone(), tier, address: address.to_owned() };
    Some(env.tasks.request("catalogs", writer.run(Arc::clone(broker), Writer::write_in_task)))
}

/// Writes the catalogs of a simulated node, which has only one thread. Returns if the node has no
/// tier, or stops.
pub async fn write_catalogs_inline(env: &Env, broker: &Arc<Broker>, address: &str) {
    let Some(tier) = broker.tier().options().cloned() else { return };
    let writer = Writer { env: env.clone(), tier, address: address.to_owned() };
    writer.run(Arc::clone(broker), Writer::write).await;
}

impl Writer {
    async fn run(self, broker: Arc<Broker>, attempt: Attempt<impl Future<Output = Written>>) {
        metrics::counter!(FAILURES).absolute(0);
        loop {
            sleep(limits::CATALOG_CHECK_INTERVAL).await;
            let Some(cluster) = broker.backup().cluster_to_catalog() else { continue };
            let status = Status::new(CatalogStatus::new(self.env.clock.now()));
            let leading = async {
                while broker.backup().cluster_to_catalog().is_some() {
                    publish(&broker, &status);
                    sleep(limits::CATALOG_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = broker.stopping() => return,
                () = leading => {}
                () = self.write_regularly(&broker, cluster, &status, attempt) => {}
            }
            broker.tier().set_catalog_status(None);
        }
    }

    /// Never returns.
    async fn write_regularly(
        &self,
        broker: &Broker,
        cluster: ClusterId,
        status: &Status,
        attempt: Attempt<impl Future<Output = Written>>,
    ) {
        let (interval, mut retry) = (self.tier.interval, limits::CATALOG_RETRY);
        loop {
            let written = match broker.tier().check_store().await {
                Ok(()) => attempt(self.clone(), cluster, status.clone()).await,
                Err(error) => Err(error.to_string()),
            };
            let pause = match written {
                Ok(newest) => {
                    retry = limits::CATALOG_RETRY;
                    note_newest(status, newest);
                    status.send_modify(|it| it.last_error = None);
                    let age = self.env.clock.now().millis_since(newest.time);
                    interval.saturating_sub(Duration::from_millis(age))
                }
                Err(error) => {
                    metrics::counter!(FAILURES).increment(1);
                    tracing::warn!(%error, "could not write a catalog to the tier");
                    status.send_modify(|it| it.last_error = Some(error));
                    let pause = retry.min(interval);
                    retry = pause.saturating_mul(2);
                    pause
                }
            };
            publish(broker, status);
            sleep(pause.max(limits::CATALOG_CHECK_INTERVAL)).await;
        }
    }

    async fn write_in_task(self, cluster: ClusterId, status: Status) -> Written {
        let task = self.env.tasks.request("catalog", self.clone().write_in_thread(cluster, status));
        let written = task.finished().await.ok().flatten();
        written.unwrap_or_else(|| Err("the task has panicked".to_owned()))
    }

    /// Uses a thread, because a backup hashes and syncs files. Dropping the future cancels the work.
    async fn write_in_thread(self, cluster: ClusterId, status: Status) -> Written {
        let (_running, cancelled) = oneshot::channel::<()>();
        let (env, runtime) = (self.env.clone(), Handle::current());
        let work = move || {
            runtime.block_on(async move {
                tokio::select! {
                    biased;
                    _ = cancelled => Err("the task was cancelled".to_owned()),
                    state = self.write(cluster, status) => state,
                }
            })
        };
        env.tasks.compute("catalog", work).await
    }

    async fn write(self, cluster: ClusterId, status: Status) -> Written {
        let on_found = |found| note_newest(&status, found);
        let updating =
            duramen_copy::update_catalogs(&self.env, &self.tier, cluster, &self.address, &on_found);
        updating.await.map_err(|error| error.full_text())
    }
}

fn note_newest(status: &Status, newest: CatalogState) {
    status.send_modify(|it| {
        it.newest = Some(newest.time);
        it.stale_partitions = newest.stale_partitions;
    });
}

fn publish(broker: &Broker, status: &Status) {
    let status = status.borrow().clone();
    let millis = status.newest.and_then(|it| u64::try_from(it.as_millis()).ok());
    metrics::gauge!(NEWEST).set(Duration::from_millis(millis.unwrap_or(0)));
    broker.tier().set_catalog_status(Some(status));
}
