//! Calls for listeners that keep their own state in the metadata and clean it up themselves.

pub(crate) mod amqp;
pub(crate) mod relay;

use std::sync::{Arc, OnceLock, Weak};

use duramen_auth::Owner;
use duramen_boxed::boxed;
use duramen_metadata::{Command, State};
use duramen_node::find_fresh;
use duramen_raft::Sickness;
use duramen_types::{FeatureLevel, NodeId, label};

use self::amqp::AmqpListener;
use self::relay::Relay;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::gate::Gate;
use crate::access::session::Session;
use crate::deletion::{Confirmed, Deletion, confirm};
use crate::error::BrokerError;
use crate::forward::send::await_applied;

/// Serves listeners that keep their own state, and that work with their peers on other nodes.
#[derive(Debug)]
pub struct Housekeeping {
    gate: Arc<Gate>,
    relay: OnceLock<Arc<dyn Relay>>,
    grpc: OnceLock<Weak<dyn Relay>>,
    amqp: OnceLock<Weak<dyn AmqpListener>>,
}

impl Housekeeping {
    pub(crate) const fn new(gate: Arc<Gate>) -> Self {
        Self { gate, relay: OnceLock::new(), grpc: OnceLock::new(), amqp: OnceLock::new() }
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.gate.options.id
    }

    /// Returns the session of this node, which has all permissions. A listener must not use it to
    /// do for a client what the client may not do itself.
    #[must_use]
    pub fn own_session(&self) -> Session {
        self.gate.own_session()
    }

    /// Returns a session with the current permissions and quotas of a setting's owner.
    #[must_use]
    pub fn owner_session(&self, owner: &Owner) -> Session {
        self.gate.session(Caller::of_owner(owner))
    }

    /// Reads this node's metadata without checking permissions. `read` must not call the broker.
    ///
    /// # Errors
    /// [`BrokerError`] if the node is not ready.
    pub fn with_metadata<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, BrokerError> {
        Ok(read(&self.gate.local()?.metadata().state()))
    }

    /// Checks that this node may choose the recipients of a message.
    ///
    /// # Errors
    /// [`BrokerError::SteppedAside`] if other nodes may have confirmed routes that this one lacks.
    pub fn check_routes_are_current(&self) -> Result<(), BrokerError> {
        Ok(self.gate.local()?.check_metadata_is_current()?)
    }

    /// Sets a label of the cluster.
    ///
    /// # Errors
    /// [`BrokerError`], also below feature level 10.
    #[boxed]
    pub async fn set_label(
        &self,
        session: &Session,
        key: &'static str,
        value: String,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::AlterConfigs, Resource::Cluster)?;
        local.metadata().state().require(FeatureLevel::TEN)?;
        if value.len() > label::BYTES_MAX {
            return Err(BrokerError::invalid(
                "label",
                format!("must have at most {} bytes", label::BYTES_MAX),
            ));
        }
        local.writer.propose(&Command::SetLabel(key.to_owned(), value)).await?;
        Ok(())
    }

    /// Returns the cluster's feature level as this node knows it.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.gate.local().map_or(FeatureLevel::BASE, |local| local.metadata().level())
    }

    /// Whether a node is this one, or has a working connection to it and receives the metadata. A node
    /// without the metadata sends its clients away, and cannot clean up after them.
    /// It may keep them if this node's metadata has stalled too.
    #[must_use]
    pub fn may_have_clients(&self, node: NodeId) -> bool {
        if node == self.gate.options.id {
            return true;
        }
        let Ok(local) = self.gate.local() else { return false };
        let is_stalled = |node| local.host.sickness(node).is_some_and(Sickness::stops_metadata);
        local.host.is_node_up(node) && (!is_stalled(node) || is_stalled(self.gate.options.id))
    }

    /// Whether this node has announced its stop. It still serves calls while it hands over its work.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.gate.local().is_ok_and(|local| local.host.is_stopping(self.gate.options.id))
    }

    /// Waits until this node knows every change of the metadata that was committed before the call.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available.
    #[boxed]
    pub async fn refresh_metadata(&self) -> Result<(), BrokerError> {
        find_fresh(self.gate.local()?, |_| None::<()>).await?;
        Ok(())
    }

    /// Like [`Self::refresh_metadata`], without its limit of the rate. A listener calls it after it
    /// has authorized a change, and before it plans the change.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available.
    #[boxed]
    pub async fn catch_up(&self) -> Result<(), BrokerError> {
        Ok(duramen_node::catch_up(self.gate.local()?).await?)
    }

    /// Waits for a limited time until all reachable nodes know the metadata that this node knows.
    #[boxed]
    pub async fn spread_metadata(&self) {
        if let Ok(local) = self.gate.local() {
            await_applied(local, local.metadata().applied()).await;
        }
    }

    /// Returns those of the planned deletions that the cluster's current metadata allows.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available. Nothing may be deleted then.
    pub async fn confirm<D: Deletion>(
        &self,
        planned: Vec<D>,
    ) -> Result<Vec<Confirmed<D>>, BrokerError> {
        confirm(self.gate.local()?, planned).await
    }
}
