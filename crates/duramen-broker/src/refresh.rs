//! Brings the node's metadata up to date before it reports that something does not exist.

use duramen_metadata::{Command, State};
use tokio::time::Instant;

use crate::error::BrokerError;
use crate::limits;
use crate::local_node::LocalNode;

/// Looks something up in the metadata. If it is missing, another node may have created it a moment
/// ago, so this node catches up and looks again.
pub(crate) async fn find_fresh<T>(
    local: &LocalNode,
    find: impl Fn(&State) -> Option<T>,
) -> Result<Option<T>, BrokerError> {
    if let Some(found) = find(&local.metadata().state()) {
        return Ok(Some(found));
    }
    let refreshed = tokio::time::timeout(limits::METADATA_WAIT, Box::pin(refresh(local))).await;
    refreshed.map_err(|_| BrokerError::Deadline(limits::METADATA_WAIT))??;
    Ok(find(&local.metadata().state()))
}

/// Commits an empty command and waits for it. Calls that arrive together share one command.
async fn refresh(local: &LocalNode) -> Result<(), BrokerError> {
    let arrived = Instant::now();
    let mut refreshed_at = local.refreshed_at.lock().await;
    if let Some(last) = *refreshed_at {
        if last > arrived {
            return Ok(());
        }
        tokio::time::sleep_until(last + limits::REFRESH_INTERVAL).await;
    }
    let started = Instant::now();
    local.writer.propose(&Command::MarkFormed(Vec::new())).await?;
    *refreshed_at = Some(started);
    Ok(())
}
