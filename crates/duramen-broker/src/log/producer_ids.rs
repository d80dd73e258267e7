//! Allocates unique producer ids in blocks from the metadata group.

use duramen_boxed::boxed;
use duramen_metadata::{Command, Outcome};
use duramen_types::ProducerId;
use tokio::sync::Mutex;

use super::Log;
use crate::access::authorize::{Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// This node's block of producer ids. Ids that remain when the node stops are never used.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds {
    /// The next id and the end of the block, exclusive.
    block: Mutex<(u64, u64)>,
}

impl ProducerIds {
    /// Returns an unused producer id.
    pub(crate) async fn next(&self, local: &ServingNode) -> Result<ProducerId, BrokerError> {
        let mut block = self.block.lock().await;
        // A restore from a recovered cluster outdates the block.
        let is_outdated = local.metadata().state().predates_recovery(ProducerId::new(block.0));
        if block.0 >= block.1 || is_outdated {
            let command = Command::AllocateProducers { count: limits::PRODUCER_BLOCK };
            match local.writer.propose_harmless(&command).await?.1 {
                Outcome::ProducersAllocated { first, count } => {
                    // In a request with plain records, an id of 0 means that there is no producer.
                    *block = (first.get().max(1), first.get().saturating_add(count));
                }
                Outcome::Refused(refusal) => return Err(refusal.into()),
                other => {
                    let reason = format!("the metadata group returned {other:?}");
                    return Err(BrokerError::MetadataUnavailable { reason });
                }
            }
        }
        let id = ProducerId::new(block.0);
        block.0 += 1;
        Ok(id)
    }
}

impl Log {
    /// Returns an unused producer id.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn init_producer(&self, session: &Session) -> Result<ProducerId, BrokerError> {
        let local = self.gate.admit_user(session)?;
        if !local.guard.allows(session, Operation::IdempotentWrite, Resource::Cluster) {
            local.guard.authorize_any(session, Operation::Write, ResourceKind::Topic)?;
        }
        self.producer_ids.next(local).await
    }
}
