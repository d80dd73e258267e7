//! What the features with an internal topic share.

use duramen_metadata::REPLICATION_FACTOR_DEFAULT;
use duramen_node::Founder;
use duramen_types::ReplicaId;

use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// Fails while a new topic for `purpose` would get too few replicas, because founders that were not
/// removed have not registered yet.
pub(crate) fn check_founders(
    local: &ServingNode,
    state: &duramen_metadata::State,
    purpose: &str,
) -> Result<(), BrokerError> {
    let replicas = usize::try_from(REPLICATION_FACTOR_DEFAULT).unwrap_or(usize::MAX);
    let is_expected = |founder: &&Founder| !state.is_retired(ReplicaId::new(founder.incarnation));
    let wanted = local.writer.founders.iter().filter(is_expected).count().min(replicas);
    if state.nodes().count() < wanted {
        let reason = format!("{purpose} require {wanted} registered nodes");
        return Err(BrokerError::MetadataUnavailable { reason });
    }
    Ok(())
}
