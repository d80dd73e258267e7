//! The broker: a node, and the services of its features.
//!
//! A [`Broker`] exists as soon as its data directory is open. It serves discovery immediately, and
//! all other requests after the node has become a member of a running cluster.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::{Boxed, Env, Listener};
use duramen_net::Admission;
use duramen_net::{ClientMemory, Place, Places, Share};
use duramen_node::{LocalNode, NodeError, Services};
use duramen_proto::v1;
use duramen_types::{Timestamp, TopicId};

use crate::access::gate::Gate;
use crate::admin::Admin;
use crate::backup::Backup;
use crate::dispatch::Dispatch;
use crate::error::BrokerError;
use crate::exchanges::Exchanges;
use crate::features::{Features, StartOptions};
use crate::groups::Groups;
use crate::log::Log;
use crate::metadata::Metadata;
use crate::peers::Peers;
use crate::queues::Queues;
use crate::schemas::Schemas;
use crate::tier::Tier;
use crate::topics::Topics;
use crate::transactions::Transactions;
use crate::users::Users;

const CUT_OFF: &str = "this node is cut off from a majority of the nodes";

/// The operations of a node.
#[derive(Debug)]
pub struct Broker {
    gate: Arc<Gate>,
    features: Arc<Features>,
    client_memory: Arc<ClientMemory>,
    _lock: Box<dyn duramen_env::DirLock>,
}

impl Broker {
    /// Opens and locks a data directory. This reads from the disk.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the node must not start.
    pub fn open(env: &Env, mut options: StartOptions) -> Result<Arc<Self>, NodeError> {
        options.node.memory = options.node.memory.at_scale(options.node.scale);
        let (gate, lock) = Gate::open(env, options.node.clone())?;
        let client_memory = ClientMemory::with_limits(options.node.security.memory);
        Ok(Arc::new(Self {
            features: Arc::new(Features::new(&gate, &options, &client_memory)),
            gate,
            client_memory,
            _lock: lock,
        }))
    }

    /// The logins, which return the sessions that all features need.
    #[must_use]
    pub const fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// The records of partitions.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.features.log
    }

    /// Topics, and the routes to their leaders.
    #[must_use]
    pub fn topics(&self) -> &Topics {
        &self.features.topics
    }

    /// Consumer groups.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.features.groups
    }

    /// Queues.
    #[must_use]
    pub fn queues(&self) -> &Queues {
        &self.features.queues
    }

    /// Transactions.
    #[must_use]
    pub fn transactions(&self) -> &Transactions {
        &self.features.transactions
    }

    /// The schema registry.
    #[must_use]
    pub fn schemas(&self) -> &Schemas {
        &self.features.schemas
    }

    /// Backup and restore.
    #[must_use]
    pub fn backup(&self) -> &Backup {
        &self.features.backup
    }

    /// The uploads and lists of tiered topics.
    #[must_use]
    pub fn tier(&self) -> &Tier {
        &self.features.tier
    }

    /// Users, API keys, ACLs and quotas.
    #[must_use]
    pub fn users(&self) -> &Users {
        &self.features.users
    }

    /// The cluster's administration.
    #[must_use]
    pub fn admin(&self) -> &Admin {
        &self.features.admin
    }

    /// The virtual hosts, exchanges and bindings of AMQP.
    #[must_use]
    pub fn exchanges(&self) -> &Exchanges {
        &self.features.exchanges
    }

    /// This node's copy of the metadata.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.features.metadata
    }

    /// The listeners of this node and of the others.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.features.peers
    }

    /// Returns the time to show to clients and to put into records: the cluster's, or that of this
    /// node's clock until it is known. Use [`Self::agreed_now`] to delay, skip or drop messages.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.gate.now()
    }

    /// Returns the time from which something expires. Until the cluster's time is known, it is
    /// rather too late than too early.
    #[must_use]
    pub fn now_at_latest(&self) -> Timestamp {
        match self.gate.local() {
            Ok(local) => local.host.time().at_latest(),
            Err(_) => self.now(),
        }
    }

    /// Returns the cluster's time if it is known.
    #[must_use]
    pub fn try_agreed_now(&self) -> Option<Timestamp> {
        self.gate.try_agreed_now()
    }

    /// Returns the cluster's time, which one wrong clock cannot change.
    ///
    /// # Errors
    /// [`BrokerError::TimeUnknown`] if no majority of the clocks has agreed on it after a short wait.
    #[boxed]
    pub async fn agreed_now(&self) -> Result<Timestamp, BrokerError> {
        self.gate.agreed_now().await
    }

    /// Returns this node's identity for discovery.
    #[must_use]
    pub fn identify(&self) -> v1::IdentifyResponse {
        self.gate.lifecycle.identify()
    }

    /// Returns the name of a current or recently deleted topic for the log. It checks no permission.
    #[must_use]
    pub fn topic_name(&self, id: TopicId) -> Option<String> {
        self.gate.lifecycle.topic_name(id)
    }

    /// Checks that the node belongs to a running cluster, has caught up, and is neither cut off nor
    /// stopping.
    ///
    /// # Errors
    /// Returns a description of what the node is waiting for.
    pub fn ready(&self) -> Result<(), String> {
        let local = self.gate.local().map_err(|error| error.to_string())?;
        if local.host.is_stopping(self.gate.options.id) {
            return Err(BrokerError::ShuttingDown.to_string());
        }
        if local.host.is_cut_off() {
            return Err(CUT_OFF.to_owned());
        }
        local.awaited().map_or(Ok(()), Err)
    }

    /// Whether this node has stepped aside and reaches no majority.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.gate.local().is_ok_and(|local| local.host.is_cut_off())
    }

    /// Waits until this node is cut off or misses changes of the metadata, and returns a text for clients.
    /// Those that use one connection for everything move to another node only if it is closed.
    #[boxed]
    pub async fn until_clients_should_move(&self) -> &'static str {
        loop {
            if let Ok(local) = self.gate.local() {
                local.metadata().until_stalled().await;
            }
            if self.is_cut_off() {
                return CUT_OFF;
            }
            if self.gate.local().is_ok_and(|local| local.check_metadata_is_current().is_err()) {
                return "this node has stepped aside, and its metadata is outdated";
            }
            tokio::time::sleep(crate::limits::CUT_OFF_INTERVAL).await;
        }
    }

    /// Like [`Self::ready`], but also fails while the node is sick. Load balancers should then avoid
    /// it, although it still serves the clients that come.
    ///
    /// # Errors
    /// Returns the reason.
    pub fn healthy(&self) -> Result<(), String> {
        match self.gate.local().ok().and_then(|local| local.sickness()) {
            Some(sickness) => Err(BrokerError::SteppedAside(sickness).to_string()),
            None => self.ready(),
        }
    }

    /// Returns the memory that the clients of all listeners share.
    #[must_use]
    pub const fn client_memory(&self) -> &Arc<ClientMemory> {
        &self.client_memory
    }

    /// Takes a place for a connection. The last tenth is left to gRPC, which operators need.
    #[must_use]
    pub fn take_place(&self) -> Option<Place> {
        self.places().take(Share::Most)
    }

    /// Returns how a listener other than gRPC counts its connections: see [`Self::take_place`].
    #[must_use]
    pub fn admission(&self, protocol: &'static str) -> Admission {
        Admission::Clients(Arc::clone(self.places()), Share::Most, protocol)
    }

    /// Returns the places for the connections of all listeners.
    #[must_use]
    pub fn places(&self) -> &Arc<Places> {
        self.gate.lifecycle.places()
    }

    /// Prepares a stop: see [`duramen_node::Lifecycle::prepare_stop`].
    #[boxed]
    pub async fn prepare_stop(&self, wait: Option<Duration>) {
        self.gate.lifecycle.prepare_stop(wait).await;
    }

    /// Stops the node; [`Broker::run`] then returns.
    pub fn stop(&self) {
        self.gate.lifecycle.stop();
    }

    /// Waits until the node is asked to stop, so that endless streams can end.
    pub fn stopping(&self) -> Boxed<'_> {
        self.gate.lifecycle.stopping()
    }

    /// Forms or joins the cluster and keeps the node running until it is stopped or has to stop.
    /// `peers` is the listener for other nodes.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the process should exit.
    pub fn run(&self, peers: Arc<dyn Listener>) -> Boxed<'_, Result<(), NodeError>> {
        self.gate.lifecycle.run(peers, Box::new(|local| self.start_services(local)))
    }

    fn start_services(&self, local: &Arc<LocalNode>) -> Arc<dyn Services> {
        Arc::new(Dispatch { features: Arc::clone(&self.features), local: self.gate.serve(local) })
    }
}
