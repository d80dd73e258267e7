//! A replica of a partition that is in service on this node.

use std::any::Any;
use std::sync::{Arc, Mutex};

use duramen_raft::RaftGroup;

use super::write_rate::WriteRate;

/// What the layer above keeps for a replica, one value of each type. It ends with the replica.
pub type Attachments = Box<[Box<dyn Any + Send + Sync>]>;

/// A replica of a partition that is in service on this node.
#[derive(Debug)]
pub struct OpenReplica {
    /// The replica's Raft group.
    pub group: Arc<RaftGroup>,
    pub(crate) write_rate: Mutex<WriteRate>,
    attachments: Attachments,
}

impl OpenReplica {
    pub(crate) fn new(group: Arc<RaftGroup>, attachments: Attachments) -> Arc<Self> {
        Arc::new(Self { group, write_rate: Mutex::default(), attachments })
    }

    /// Returns the attachment of a type.
    pub fn attached<T: Any>(&self) -> Option<&T> {
        self.attachments.iter().find_map(|attachment| attachment.downcast_ref())
    }
}
