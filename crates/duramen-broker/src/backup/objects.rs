//! Exports the lists of tiered partitions for catalogs, and checks them before a restore.

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::TierConfig;
use duramen_raft::tier::List;
use duramen_types::{ClusterId, FeatureLevel};
use tokio::time::timeout;

use super::Backup;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::cold::TierError;
use crate::error::BrokerError;
use crate::limits;
use crate::log::Log;
use crate::log::fetch::PartitionName;

impl Backup {
    /// Returns the cluster's id if this node must write its catalogs: the node leads the metadata,
    /// and a tiered topic is open for clients.
    #[must_use]
    pub fn cluster_to_catalog(&self) -> Option<ClusterId> {
        let local = self.gate.local().ok()?;
        let is_writer = local.controller() == Some(local.host.identity().node)
            && local.metadata().level() >= FeatureLevel::THIRTEEN
            && local
                .metadata()
                .state()
                .topics()
                .any(|it| TierConfig::is_enabled(&it.settings) && !it.is_restoring());
        is_writer.then(|| local.host.identity().cluster)
    }

    /// Returns the encoded applied list of a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn export_objects(
        &self,
        session: &Session,
        name: &PartitionName,
    ) -> Result<Bytes, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let reader = self.log.open_reader(session, Operation::Read, name).await?;
        let topic = local.find_topic(&name.topic, reader.topic_id())?;
        let list = reader.group().tier().filter(|_| TierConfig::is_enabled(&topic.settings));
        reader.lease()?;
        Ok(list.unwrap_or_default().encode())
    }

    /// Checks that this node could adopt an encoded list.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn check_objects(&self, session: &Session, list: &[u8]) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Alter, Resource::Cluster)?;
        let list = decode_foreign(local, list)?;
        check_readable(&self.log, &list)
            .await
            .map_err(|error| BrokerError::invalid("list", format!("is not readable: {error}")))
    }
}

/// Decodes a list of another cluster.
pub(super) fn decode_foreign(local: &ServingNode, list: &[u8]) -> Result<List, BrokerError> {
    let list = List::decode(list).ok_or_else(|| BrokerError::invalid("list", "is damaged"))?;
    local.metadata().state().require(FeatureLevel::THIRTEEN)?;
    // This cluster would delete the objects together with their original topic.
    if list.items.iter().any(|it| it.owner.cluster == local.host.identity().cluster) {
        return Err(BrokerError::invalid("list", "must belong to another cluster"));
    }
    Ok(list)
}

/// Reads the last record of a list, or a byte of its oldest object if that fails. Either shows that the
/// node's store has the objects.
pub(super) async fn check_readable(log: &Log, list: &List) -> Result<(), TierError> {
    let Some(oldest) = &list.oldest else { return Ok(()) };
    let reading = Box::pin(log.cold.load(list, list.end.saturating_sub(1), list.end));
    match timeout(limits::TIER_READ_WAIT, reading).await.map_err(|_| TierError::Loading)? {
        Err(TierError::Store { .. } | TierError::Damaged { .. }) => {
            timeout(limits::TIER_READ_WAIT, log.cold.check_served(oldest))
                .await
                .map_err(|_| TierError::Loading)?
        }
        result => result.map(drop),
    }
}
