//! The condition of a node, which its replicas and the other nodes take into account.

use duramen_proto::internal as pb;

use crate::DiskRoom;

/// What limits the work that a node accepts. The default limits nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeCondition {
    pub(crate) room: DiskRoom,
    /// The node is about to stop. It still replicates and votes, but does not want to lead.
    pub(crate) is_stopping: bool,
    pub(crate) health: pb::NodeHealth,
}

impl NodeCondition {
    pub(crate) fn sickness(&self) -> Option<Sickness> {
        Sickness::from_wire(self.health.sickness())
    }
}

/// Why a running node should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Sickness {
    /// A sync does not end.
    #[error("its disk hangs")]
    DiskHangs,
    /// Its syncs take much longer than those of a majority of the nodes.
    #[error("its disk is slow")]
    DiskSlow,
    /// It reaches a majority of the nodes, but they do not reach it.
    #[error("it cannot be reached by the other nodes")]
    Unreachable,
    /// It does not hear the leader of the metadata group.
    #[error("it gets no metadata")]
    NoMetadata,
    /// Its round trips to a majority of the nodes are too long for its leases.
    #[error("its network is slow")]
    Distant,
}

impl Sickness {
    pub(crate) const fn from_wire(sickness: pb::Sickness) -> Option<Self> {
        match sickness {
            pb::Sickness::Unspecified => None,
            pb::Sickness::DiskHangs => Some(Self::DiskHangs),
            pb::Sickness::DiskSlow => Some(Self::DiskSlow),
            pb::Sickness::Unreachable => Some(Self::Unreachable),
            pb::Sickness::NoMetadata => Some(Self::NoMetadata),
            pb::Sickness::Distant => Some(Self::Distant),
        }
    }

    pub(crate) const fn to_wire(self) -> pb::Sickness {
        match self {
            Self::DiskHangs => pb::Sickness::DiskHangs,
            Self::DiskSlow => pb::Sickness::DiskSlow,
            Self::Unreachable => pb::Sickness::Unreachable,
            Self::NoMetadata => pb::Sickness::NoMetadata,
            Self::Distant => pb::Sickness::Distant,
        }
    }

    /// Whether the node's copy of the metadata stands still.
    #[must_use]
    pub const fn stops_metadata(self) -> bool {
        !matches!(self, Self::DiskSlow | Self::Distant)
    }
}
