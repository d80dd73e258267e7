//! Shows the tier of a partition. The callers check permissions.

use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::TierConfig;
use duramen_types::{Offset, TopicPartition};

use super::Tier;
use super::job::notes;
use super::upload::Pending;
use crate::cold::TierError;
use crate::error::BrokerError;

/// Where the records of a tiered partition are, as one replica knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierStatus {
    /// The first offset that clients can read.
    pub log_start_offset: Offset,
    /// The first offset on this replica's disk.
    pub local_start_offset: Offset,
    /// One past the last uploaded record.
    pub tier_end_offset: Offset,
    /// Bytes on this replica's disk.
    pub local_bytes: u64,
    /// Bytes in the tier. Some of them are also on disk.
    pub tier_bytes: u64,
    /// An estimate of the bytes that are not uploaded.
    pub pending_bytes: u64,
    /// The age of the oldest record that is not uploaded.
    pub pending_age: Option<Duration>,
    /// Why this node cannot upload or delete.
    pub last_error: Option<String>,
}

impl Tier {
    /// Returns the status of this node's replica, if it has one and the topic is tiered. Makes no
    /// request to the store.
    #[boxed]
    pub async fn status(&self, id: TopicPartition) -> Option<TierStatus> {
        let local = self.gate.local().ok()?;
        TierConfig::of(&local.find_by_id(id).ok()?.topic.settings)?;
        let handle = local.replicas.get(id)?;
        let progress = *handle.group.progress().borrow();
        let pending = Pending::of(&handle, progress, local.host.time().now()).await;
        let error = notes(&handle).errors.iter().find_map(Clone::clone);
        let no_store = self.bucket.is_none().then(|| TierError::NoStore.to_string());
        Some(TierStatus {
            log_start_offset: progress.log_start_offset.max(local.first_offset(id)),
            local_start_offset: progress.local_start_offset,
            tier_end_offset: progress.tier_end_offset,
            local_bytes: handle.group.log_bytes(),
            tier_bytes: handle.group.tier().map_or(0, |list| list.bytes()),
            pending_bytes: pending.map_or(0, |it| it.bytes),
            pending_age: pending.map(|it| it.age),
            last_error: error.filter(|_| handle.group.serving_term().is_some()).or(no_store),
        })
    }

    /// Returns the encoded applied list of a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn export_list(&self, id: TopicPartition) -> Result<Bytes, BrokerError> {
        let local = self.gate.local()?;
        let handle = local.led(&local.find_by_id(id)?)?;
        handle.group.read_lease().ok_or(BrokerError::NoLeader)?;
        Ok(handle.group.tier().unwrap_or_default().encode())
    }
}
