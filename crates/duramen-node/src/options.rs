//! The options with which a node is started.

use std::path::PathBuf;

use duramen_auth::{Mode, NameRules};
use duramen_env::Scale;
use duramen_metadata::ExternalAddresses;
use duramen_net::{Acceptor, MemoryLimits};
use duramen_types::{FeatureLevel, NodeId};

use crate::memory::MemoryBudget;

/// The options of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The node's id.
    pub id: NodeId,
    /// The data directory.
    pub dir: PathBuf,
    /// Client addresses of the founding nodes. The list must be the same on every node.
    pub seeds: Vec<String>,
    /// The address for clients.
    pub client_address: String,
    /// The address for other nodes.
    pub peer_address: String,
    /// The address of the metrics; empty if there are none.
    pub http_address: String,
    /// The address for Kafka clients; empty if there is none.
    pub kafka_address: String,
    /// The addresses for clients in another network.
    pub external: ExternalAddresses,
    /// The node's rack.
    pub rack: String,
    /// The version of the software.
    pub version: String,
    /// The newest feature level that the node supports: [`FeatureLevel::NEWEST`], or a lower one in
    /// tests that need a node with an earlier version.
    pub level: FeatureLevel,
    /// Free disk space in bytes below which the node accepts no records.
    pub disk_reserve_bytes: u64,
    /// Bytes per second that the balancer moves on average; with 0 it moves only leaders.
    pub balance_bytes_per_second: u64,
    /// The memory that the node may use.
    pub memory: MemoryBudget,
    /// Shrinks the shares of that memory, and the thresholds at which the node paces its work.
    pub scale: Scale,
    /// Number of files that the process may open.
    pub files_max: usize,
    /// Entries after which the state of the metadata, or of an internal partition, is written as a
    /// snapshot; `None` for the default.
    pub snapshot_entries: Option<u64>,
    /// The size of the journal in bytes; `None` for its share of the memory.
    pub journal_bytes: Option<u64>,
    /// Encryption and authentication.
    pub security: SecurityOptions,
}

/// How a node protects itself. The default is not at all.
#[derive(Clone, Debug, Default)]
pub struct SecurityOptions {
    /// How strictly callers are checked.
    pub mode: Mode,
    /// Accepts the connections of clients.
    pub clients: Acceptor,
    /// Accepts the connections of other nodes.
    pub peers: Acceptor,
    /// Maps client certificates to user names.
    pub name_rules: NameRules,
    /// The number of connections of one user; 0 for no limit.
    pub connections_per_user: usize,
    /// The memory for the requests and responses of clients.
    pub memory: MemoryLimits,
}
