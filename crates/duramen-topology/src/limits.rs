//! Limits of the topology, each with its reason.

/// Size of a topology: about 180,000 bindings. Every node keeps it in memory, and every snapshot and
/// backup has it.
pub const TOPOLOGY_BYTES_MAX: usize = 32 << 20;

/// Size of one host, exchange or binding. An AMQP method is smaller.
pub const TOPOLOGY_ITEM_BYTES_MAX: usize = 64 << 10;

/// Policies of a cluster. Each is compared with every queue of its virtual host.
pub const POLICIES_MAX: usize = 2_000;

/// Size of the policies that one change sets. They are one entry of the metadata.
pub const POLICIES_BYTES_MAX: usize = 1 << 20;

/// What an item counts besides its names and arguments.
pub(crate) const ITEM_BYTES: usize = 128;

/// Length of the prefix of a virtual host. The full name of a queue has at most 249 bytes.
pub(crate) const HOST_PREFIX_BYTES: usize = 128;
