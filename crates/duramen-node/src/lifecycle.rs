//! The life of a node, from its data directory to its stop.
//!
//! [`Lifecycle::run`] forms or joins the cluster, starts the services of the layer above, and then
//! manages replicas and voters until the node is stopped.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use duramen_auth::Access;
use duramen_boxed::boxed;
use duramen_env::{Boxed, DirLock, Env, Listener};
use duramen_net::{Admission, Places, ServerOptions};
use duramen_proto::internal::peer_service_server::PeerServiceServer;
use duramen_proto::v1;
use duramen_raft::{FailStop, GroupId, GroupSpec, NodeIdentity, RaftHost, release_spare};
use duramen_types::{ClusterId, NodeId, ReplicaId, TopicId};
use tokio::sync::watch;
use tonic::service::Routes;

use crate::bootstrap::{self, FormServer};
use crate::cluster::stopping;
use crate::error::NodeError;
use crate::identity::shared::SharedIdentity;
use crate::identity::{Founder, Phase, is_recovering};
use crate::local_node::{LocalNode, metadata_log};
use crate::metadata::{MetadataCopy, MetadataWriter};
use crate::options::NodeOptions;
use crate::services::Services;
use crate::{background, files, limits, peer_calls, quarantine};

/// Creates the services of the layer above, once the node has opened its metadata.
pub type StartServices<'a> = Box<dyn FnOnce(&Arc<LocalNode>) -> Arc<dyn Services> + Send + 'a>;

/// Why a node serves no calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotServing {
    /// The node does not belong to a running cluster yet.
    Starting {
        /// What the node is waiting for.
        reason: String,
    },
    /// The node was stopped.
    ShuttingDown,
}

/// A node whose data directory is open.
#[derive(Debug)]
pub struct Lifecycle {
    env: Env,
    options: NodeOptions,
    identity: Arc<SharedIdentity>,
    /// Receives the users and permissions of the metadata.
    access: watch::Sender<Arc<Access>>,
    fail_stop: FailStop,
    status: watch::Sender<String>,
    /// An `Arc<LocalNode>`. With its type visible, the compiler would check all of a node's types
    /// again for each future that refers to this one, to prove it `Send`.
    local: OnceLock<Box<dyn Any + Send + Sync>>,
    shutdown: watch::Sender<bool>,
    places: Arc<Places>,
}

impl Lifecycle {
    /// Opens and locks a data directory. This reads from the disk. The caller must keep the lock
    /// until [`Lifecycle::run`] has ended.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the node must not start.
    pub fn open(
        env: &Env,
        options: NodeOptions,
        access: watch::Sender<Arc<Access>>,
    ) -> Result<(Self, Box<dyn DirLock>), NodeError> {
        let dir = options.dir.clone();
        let locked = env.disk.create_dir_all(&dir).and_then(|()| env.disk.lock(&dir.join("lock")));
        let lock = locked.map_err(|source| NodeError::Locked { dir: dir.clone(), source })?;
        if let Err(error) = release_spare(&*env.disk, &dir, options.disk_reserve_bytes) {
            tracing::warn!(%error, "could not determine the free disk space");
        }
        if is_recovering(&*env.disk, &dir)? {
            return Err(NodeError::Recovering { dir });
        }
        let identity = SharedIdentity::open(env, dir, options.id)?;
        env.disk.file_pool().set_limit(files::pool_files(options.files_max, 0));
        let places = Places::new(files::connections_max(options.files_max, 0));
        let lifecycle = Self {
            env: env.clone(),
            access,
            options,
            identity,
            fail_stop: FailStop::new(),
            status: watch::Sender::new("opening".to_owned()),
            local: OnceLock::new(),
            shutdown: watch::Sender::new(false),
            places,
        };
        Ok((lifecycle, lock))
    }

    /// Returns this node's identity for discovery.
    #[must_use]
    pub fn identify(&self) -> v1::IdentifyResponse {
        let identity = self.identity.get();
        // A cluster that is still being formed is not reported. If a seed restarts with an empty
        // directory, the others must still be able to form the cluster with it.
        let cluster = match identity.phase() {
            Phase::Member { .. } | Phase::Joining { .. } => identity.cluster(),
            Phase::Empty | Phase::Forming { .. } => None,
        };
        v1::IdentifyResponse {
            node_id: identity.node().get(),
            incarnation: identity.incarnation().get(),
            cluster_id: cluster
                .map(|cluster| bytes::Bytes::copy_from_slice(cluster.as_bytes()))
                .unwrap_or_default(),
            peer_address: self.options.peer_address.clone(),
            seeds: self.options.seeds.clone(),
            version: self.options.version.clone(),
            level: self.options.level.get(),
        }
    }

    /// Returns the name of a current or recently deleted topic.
    #[must_use]
    pub fn topic_name(&self, id: TopicId) -> Option<String> {
        self.opened()?.metadata().topic_name(id)
    }

    fn opened(&self) -> Option<&Arc<LocalNode>> {
        self.local.get()?.downcast_ref()
    }

    /// Checks that the node is a member of a running cluster, and was not stopped.
    pub fn check_serving(&self) -> Result<(), NotServing> {
        if *self.shutdown.borrow() {
            return Err(NotServing::ShuttingDown);
        }
        // A node that is not registered may have no metadata yet. It must not report that a topic
        // does not exist.
        let local = self.opened().filter(|local| local.is_registered());
        let starting = || NotServing::Starting { reason: self.status.borrow().clone() };
        let local = local.ok_or_else(starting)?;
        // Without topics there is nothing to serve. Clients should try the nodes of the other
        // cluster.
        match local.claimed_by() {
            Some(reason) if local.metadata().state().topic_count() == 0 => {
                Err(NotServing::Starting { reason })
            }
            _ => Ok(()),
        }
    }

    /// Returns the places for the connections of all listeners.
    #[must_use]
    pub const fn places(&self) -> &Arc<Places> {
        &self.places
    }

    /// Hands all leaderships over and stops seeking new ones. With `wait`, also gives clients a
    /// moment to find the new leaders, and waits up to that long while a group needs this node for
    /// its majority. [`Lifecycle::run`] must continue meanwhile, and [`Lifecycle::stop`] must follow.
    #[boxed]
    pub async fn prepare_stop(&self, wait: Option<Duration>) {
        if let Some(local) = self.opened() {
            stopping::prepare(local, wait).await;
        }
    }

    /// Stops the node; [`Lifecycle::run`] then returns.
    pub fn stop(&self) {
        self.shutdown.send_replace(true);
    }

    /// Waits until the node is asked to stop, so that endless streams can end.
    #[boxed]
    pub async fn stopping(&self) {
        let mut shutdown = self.shutdown.subscribe();
        drop(shutdown.wait_for(|stop| *stop).await);
    }

    /// Forms or joins the cluster and keeps the node running until it is stopped or has to stop.
    /// `peers` is the listener for other nodes.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the process should exit.
    pub fn run<'a>(
        &'a self,
        peers: Arc<dyn Listener>,
        start: StartServices<'a>,
    ) -> Boxed<'a, Result<(), NodeError>> {
        Box::pin(async move {
            let mut stopping = self.shutdown.subscribe();
            let cluster = tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => return Ok(()),
                exchanged = self.identity.exchanged(&self.env.tasks) => return Err(exchanged.into()),
                cluster = self.bootstrap(Arc::clone(&peers)) => cluster?,
            };
            let local = tokio::select! {
                biased;
                local = self.open_or_rejoin(cluster) => local?,
                _ = stopping.wait_for(|stop| *stop) => return Ok(()),
            };
            let services = start(&local);
            let served = {
                let handler = peer_calls::Handler::new(Arc::clone(&local), Arc::clone(&services));
                let routes = local.host.peer_routes(Arc::new(handler));
                let mut stopping = self.shutdown.subscribe();
                let stopped = async move { drop(stopping.wait_for(|stop| *stop).await) };
                let options = self.peer_options();
                let tasks = self.env.tasks.clone();
                let serving = duramen_net::serve(tasks, peers, routes, options, stopped);
                self.env.tasks.critical("peer-listener", serving)
            };
            self.status.send_replace("joining the metadata group".to_owned());
            let background = background::run(&local, &*services, &self.identity, &self.status);
            let outcome = tokio::select! {
                biased;
                reason = self.fail_stop.failed() => Err(NodeError::Failed(reason)),
                outcome = background => outcome,
                _ = stopping.wait_for(|stop| *stop) => Ok(()),
                exchanged = self.identity.exchanged(&self.env.tasks) => {
                    self.stop();
                    // A clean shutdown would write to the wrong directory.
                    return Err(exchanged.into());
                }
            };
            self.stop();
            drop(served);
            close(local.shutdown(), outcome, &self.fail_stop).await
        })
    }

    fn peer_options(&self) -> ServerOptions {
        ServerOptions {
            admission: Admission::Nodes(Arc::clone(&self.places)),
            acceptor: self.options.security.peers.clone(),
            ..ServerOptions::default()
        }
    }

    /// Serves requests of other founders while the cluster is being formed.
    async fn bootstrap(&self, peers: Arc<dyn Listener>) -> Result<ClusterId, NodeError> {
        let form = FormServer::new(Arc::clone(&self.identity));
        let (done, over) = tokio::sync::oneshot::channel::<()>();
        let routes = Routes::new(PeerServiceServer::new(form));
        let over = async move { drop(over.await) };
        let (tasks, options) = (self.env.tasks.clone(), self.peer_options());
        let serving = duramen_net::serve(tasks, peers, routes, options, over);
        let serving = self.env.tasks.critical("form-listener", serving);
        let status = |reason| {
            self.status.send_replace(reason);
        };
        let cluster = bootstrap::run(&self.env, &self.options, &self.identity, &status).await?;
        drop(done);
        serving.join().await;
        Ok(cluster)
    }

    /// Opens the node's state. If its files are damaged, the node joins the cluster again as a new
    /// member.
    async fn open_or_rejoin(&self, cluster: ClusterId) -> Result<Arc<LocalNode>, NodeError> {
        loop {
            let error = match self.open_local_node(cluster).await {
                Ok(local) => return Ok(local),
                Err(error) => error,
            };
            let place = (self.options.dir.as_path(), self.options.peer_address.as_str());
            if !quarantine::rejoin_as_new(&self.env, place, &self.identity, &error)? {
                return Err(error);
            }
        }
    }

    /// Opens the node's votes and its replica of the metadata.
    async fn open_local_node(&self, cluster: ClusterId) -> Result<Arc<LocalNode>, NodeError> {
        let identity = self.identity.get();
        let own = NodeIdentity {
            cluster,
            origin: identity.origin().unwrap_or(cluster),
            node: identity.node(),
            incarnation: identity.incarnation(),
            boot_id: self.env.random.next_u64(),
            level: self.options.level,
        };
        let host = RaftHost::open_at_scale(
            &self.env,
            &self.options.dir,
            own,
            self.fail_stop.clone(),
            self.options.scale,
        )?;
        let memory = self.options.memory;
        host.set_memory_limits(memory.logs(), memory.link_bytes());
        host.set_journal_bytes(self.options.journal_bytes.unwrap_or(memory.journal_bytes()));
        for founder in identity.founders().iter().filter(|founder| founder.node != 0) {
            host.set_node_address(NodeId::new(founder.node), &founder.peer_address);
        }
        let copy = MetadataCopy::new(
            host.cluster_level().clone(),
            self.options.level,
            self.access.clone(),
        );
        let group = GroupId::Metadata;
        let was_member = matches!(identity.phase(), Phase::Member { .. });
        if !was_member {
            let created = host.create_replica(group, own.incarnation, metadata_log());
            created.await.map_err(NodeError::Metadata)?;
        }
        let spec = GroupSpec {
            id: group,
            replica: own.incarnation,
            members: founders_by_replica(identity.founders()),
            log: metadata_log(),
            machine: Some(copy.machine(self.fail_stop.clone())),
            snapshot_entries: self.options.snapshot_entries,
        };
        let metadata_group = match host.open_group(spec).await {
            Ok(group) => group,
            Err(error) => {
                // A command of a later version stops the replay, and its reason says what to do.
                let reason = self.fail_stop.reason();
                host.shutdown().await;
                return Err(reason.map_or(NodeError::Metadata(error), NodeError::Failed));
            }
        };
        if let Phase::Forming { first: true, founders, .. } = identity.phase() {
            let voters = founders.iter().map(|founder| ReplicaId::new(founder.incarnation));
            // Rejected if an earlier attempt was successful. The group exists in both cases.
            if let Err(error) = host.initialize(&metadata_group, &voters.collect()).await {
                tracing::debug!(%error, "the metadata group already exists");
            }
        }
        let env = self.env.clone();
        let founders = identity.founders().to_vec();
        let leader = Arc::default();
        let writer = MetadataWriter { host, copy, env, cluster, founders, leader };
        let local = LocalNode::new(
            self.env.clone(),
            writer,
            self.options.clone(),
            Arc::clone(&self.places),
            self.fail_stop.clone(),
        );
        self.local.get_or_init(|| Box::new(Arc::clone(&local)));
        Ok(local)
    }
}

fn founders_by_replica(founders: &[Founder]) -> std::collections::BTreeMap<ReplicaId, NodeId> {
    let known = founders.iter().filter(|founder| founder.node != 0);
    known.map(|founder| (ReplicaId::new(founder.incarnation), NodeId::new(founder.node))).collect()
}

/// Waits until the replicas are closed, but not long after a failure, because the disk may hang.
async fn close(
    closing: impl Future<Output = ()>,
    outcome: Result<(), NodeError>,
    fail_stop: &FailStop,
) -> Result<(), NodeError> {
    let has_failed = matches!(outcome, Err(NodeError::Failed(_)));
    let overdue = async {
        if !has_failed {
            fail_stop.failed().await;
        }
        tokio::time::sleep(limits::CLOSE_AFTER_FAILURE).await;
    };
    tokio::select! {
        biased;
        () = closing => {}
        () = overdue => tracing::warn!("not all replicas were closed: the next start checks their logs"),
    }
    outcome.and(fail_stop.reason().map_or(Ok(()), |reason| Err(NodeError::Failed(reason))))
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_before_or_during_the_close_limits_the_wait() {
        let limit = limits::CLOSE_AFTER_FAILURE;
        for (outcome, wait) in
            [(Err(NodeError::Failed("early".into())), limit), (Ok(()), 4 * limit)]
        {
            let (fail_stop, started) = (FailStop::new(), Instant::now());
            let hanging = async {
                sleep(3 * limit).await;
                fail_stop.fail("late".into());
                std::future::pending::<()>().await;
            };
            let ended = timeout(10 * limit, close(hanging, outcome, &fail_stop)).await;
            assert!(matches!(ended, Ok(Err(NodeError::Failed(_)))), "{ended:?}");
            assert_eq!(started.elapsed(), wait);
        }
    }
}
