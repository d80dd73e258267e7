//! Calls for listeners that keep their own state in the metadata and clean it up themselves.

pub(crate) mod relay;

use std::net::Ipv4Addr;
use std::sync::Arc;

use duramen_auth::{Identity, Proof};
use duramen_boxed::boxed;
use duramen_metadata::Queue;
use duramen_node::find_fresh;
use duramen_types::{NodeId, Timestamp};

use crate::access::authorize::{Caller, Operation, Resource};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::forward::send::await_applied;

/// The start of the name of a queue that only stores an AMQP exchange. The listeners for other queue
/// systems neither list nor delete such a queue.
pub const EXCHANGE_PREFIX: &str = "amqp.exchange.";

impl Broker {
    /// Returns the id of this node.
    #[must_use]
    pub const fn node_id(&self) -> NodeId {
        self.options.node.id
    }

    /// Returns the identity of this node, which has all permissions. A listener must not use it to
    /// do for a client what the client may not do itself.
    #[must_use]
    pub fn own_caller(&self) -> Caller {
        let name = format!("node:{}", self.options.node.id);
        let proof = Proof::Node(Timestamp::from_millis(i64::MAX));
        Caller::new(Identity { name, proof }, Ipv4Addr::LOCALHOST.into())
    }

    /// Whether a node is this one, or has a working connection to it.
    #[must_use]
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.options.node.id || self.local().is_ok_and(|local| local.host.is_node_up(node))
    }

    /// Whether this node has announced its stop. It still serves calls while it hands over its work.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.local().is_ok_and(|local| local.host.is_stopping(self.options.node.id))
    }

    /// Returns the queues that this node knows and that the caller may describe.
    ///
    /// # Errors
    /// [`BrokerError`] if the caller has no identity or the node is not ready.
    pub fn known_queues(&self, caller: &Caller) -> Result<Vec<Arc<Queue>>, BrokerError> {
        let local = self.admit_user(caller)?;
        let mut queues: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
        queues.retain(|it| self.allows(caller, Operation::Describe, Resource::Queue(&it.name)));
        Ok(queues)
    }

    /// Waits until this node knows every change of the metadata that was committed before the call.
    ///
    /// # Errors
    /// [`BrokerError`] if the metadata group is not available.
    #[boxed]
    pub async fn refresh_metadata(&self) -> Result<(), BrokerError> {
        find_fresh(self.local()?, |_| None::<()>).await?;
        Ok(())
    }

    /// Waits for a limited time until all reachable nodes know the metadata that this node knows.
    #[boxed]
    pub async fn spread_metadata(&self) {
        if let Ok(local) = self.local() {
            await_applied(local, local.metadata().applied()).await;
        }
    }
}
