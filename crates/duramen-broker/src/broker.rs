//! The broker: all operations of a node, from its first start.
//!
//! A [`Broker`] exists as soon as its data directory is open. It serves discovery immediately, and
//! all other requests after the node has become a member of a running cluster.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_env::{Boxed, Env, Listener};
use duramen_net::{ClientMemory, Place, Places, Share};
use duramen_node::{Lifecycle, LocalNode, NodeError, Services};
use duramen_proto::v1;
use duramen_types::MetadataIndex;

use crate::access::authorize::{Caller, Guard, Operation, Resource};
use crate::access::logins::Logins;
use crate::access::serving_node::ServingNode;
use crate::dispatch::Running;
use crate::error::BrokerError;
use crate::housekeeping::relay::Relay;
use crate::options::StartOptions;

/// The operations of a node.
#[derive(Debug)]
pub struct Broker {
    pub(crate) env: Env,
    pub(crate) options: StartOptions,
    pub(crate) guard: Arc<Guard>,
    pub(crate) logins: Logins,
    pub(crate) relay: OnceLock<Arc<dyn Relay>>,
    lifecycle: Lifecycle,
    /// An `Arc<ServingNode>`, whose type is hidden for the same reason as in [`Lifecycle`].
    serving: OnceLock<Box<dyn Any + Send + Sync>>,
    client_memory: Arc<ClientMemory>,
    _lock: Box<dyn duramen_env::DirLock>,
}

impl Broker {
    /// Opens and locks a data directory. This reads from the disk.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the node must not start.
    pub fn open(env: &Env, options: StartOptions) -> Result<Arc<Self>, NodeError> {
        let guard = Guard::new(options.node.security.mode, Arc::clone(&env.clock));
        let (lifecycle, lock) = Lifecycle::open(env, options.node.clone(), guard.access.clone())?;
        Ok(Arc::new(Self {
            env: env.clone(),
            guard,
            logins: Logins::new(env),
            relay: OnceLock::new(),
            client_memory: ClientMemory::with_limits(options.node.security.memory),
            options,
            lifecycle,
            serving: OnceLock::new(),
            _lock: lock,
        }))
    }

    /// Returns this node's identity for discovery.
    #[must_use]
    pub fn identify(&self) -> v1::IdentifyResponse {
        self.lifecycle.identify()
    }

    /// Returns the node's state as a member of a running cluster.
    ///
    /// # Errors
    /// Returns [`BrokerError::Starting`] until the node is a member, and
    /// [`BrokerError::ShuttingDown`] after it was stopped.
    pub(crate) fn local(&self) -> Result<&Arc<ServingNode>, BrokerError> {
        self.lifecycle.check_serving()?;
        let serving = self.serving.get().and_then(|serving| serving.downcast_ref());
        Ok(serving.expect("a node starts its services before it registers"))
    }

    /// Authorizes a call and returns the state that serves it. Every operation calls this first.
    pub(crate) fn admit(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        // A starting node does not know the permissions, and clients do not retry a refusal.
        let local = self.local()?;
        self.guard.authorize(caller, operation, resource)?;
        Ok(local)
    }

    /// Like [`Broker::admit`], and names the act in the audit log.
    pub(crate) fn admit_act(
        &self,
        caller: &Caller,
        (operation, resource): (Operation, Resource<'_>),
        act: &str,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        let local = self.local()?;
        self.guard.authorize_quietly(caller, operation, resource)?;
        self.guard.audit(caller, act)?;
        Ok(local)
    }

    /// Like [`Broker::admit_act`], for acts that need Alter on the cluster.
    pub(crate) fn admit_operator(
        &self,
        caller: &Caller,
        act: &str,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        self.admit_act(caller, (Operation::Alter, Resource::Cluster), act)
    }

    /// Like [`Broker::admit`], for calls that every authenticated caller may make.
    pub(crate) fn admit_user(&self, caller: &Caller) -> Result<&Arc<ServingNode>, BrokerError> {
        self.guard.authenticate(caller)?;
        self.local()
    }

    /// Like [`Broker::admit`], but also waits until this node knows the metadata up to `index`.
    pub(crate) async fn admit_at(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        index: MetadataIndex,
    ) -> Result<&Arc<ServingNode>, BrokerError> {
        let local = self.admit(caller, operation, resource)?;
        local.metadata().wait_for(index).await?;
        Ok(local)
    }

    /// Checks that the node belongs to a running cluster, has caught up, and is not stopping.
    ///
    /// # Errors
    /// Returns a description of what the node is waiting for.
    pub fn ready(&self) -> Result<(), String> {
        let local = self.local().map_err(|error| error.to_string())?;
        if local.host.is_stopping(self.options.node.id) {
            return Err(BrokerError::ShuttingDown.to_string());
        }
        local.awaited().map_or(Ok(()), Err)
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

    /// Returns how long the first rebalance of an empty group of Kafka clients waits for more
    /// members.
    #[must_use]
    pub const fn group_initial_delay(&self) -> Duration {
        self.options.groups.initial_delay
    }

    /// Returns how long a group without members and commits is kept.
    #[must_use]
    pub const fn group_retention(&self) -> Duration {
        self.options.groups.retention
    }

    /// Returns the places for the connections of all listeners.
    #[must_use]
    pub const fn places(&self) -> &Arc<Places> {
        self.lifecycle.places()
    }

    /// Prepares a stop: see [`Lifecycle::prepare_stop`].
    #[boxed]
    pub async fn prepare_stop(&self, wait: Option<Duration>) {
        self.lifecycle.prepare_stop(wait).await;
    }

    /// Stops the node; [`Broker::run`] then returns.
    pub fn stop(&self) {
        self.lifecycle.stop();
    }

    /// Waits until the node is asked to stop, so that endless streams can end.
    pub fn stopping(&self) -> Boxed<'_> {
        self.lifecycle.stopping()
    }

    /// Forms or joins the cluster and keeps the node running until it is stopped or has to stop.
    /// `peers` is the listener for other nodes.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the process should exit.
    pub fn run(&self, peers: Arc<dyn Listener>) -> Boxed<'_, Result<(), NodeError>> {
        self.lifecycle.run(peers, Box::new(|local| self.start_services(local)))
    }

    fn start_services(&self, local: &Arc<LocalNode>) -> Arc<dyn Services> {
        let serving = Arc::new(ServingNode::new(local, Arc::clone(&self.guard), &self.options));
        if let Some(relay) = self.relay.get() {
            serving.relay.get_or_init(|| Arc::clone(relay));
        }
        self.serving.get_or_init(|| Box::new(Arc::clone(&serving)));
        Arc::new(Running(serving))
    }
}
