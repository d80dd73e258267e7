//! The start of a link between two nodes: its path and its first message.

use duramen_proto::internal as pb;
use duramen_types::{ClusterId, FeatureLevel, NodeId, ReplicaId};

/// The path of requests that open a link.
pub(super) const LINK_PATH: &str = "/duramen.internal.v1.PeerService/Link";

/// How this node identifies itself to its peers.
#[derive(Clone, Copy, Debug)]
pub struct NodeIdentity {
    /// The cluster it belongs to.
    pub cluster: ClusterId,
    /// The cluster that its files name. It differs from `cluster` if the node survived a recovery.
    pub origin: ClusterId,
    /// Its node id.
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: ReplicaId,
    /// A random number for each start of the process.
    pub boot_id: u64,
    /// The newest feature level that it supports: [`FeatureLevel::NEWEST`], or a lower one in
    /// tests.
    pub level: FeatureLevel,
}

impl NodeIdentity {
    pub(super) fn hello(&self, class: pb::LinkClass, to: NodeId) -> pb::PeerFrame {
        let hello = pb::Hello {
            cluster_id: bytes::Bytes::copy_from_slice(self.cluster.as_bytes()),
            node_id: self.node.get(),
            incarnation: self.incarnation.get(),
            boot_id: self.boot_id,
            class: class.into(),
            level: self.level.get(),
            to_node: to.get(),
        };
        pb::PeerFrame { frame: Some(pb::peer_frame::Frame::Hello(hello)) }
    }
}
