//! Limits and timings of local clusters and benchmarks, with their reasons.

use std::time::Duration;

/// Distance between the ports of two local nodes, with space for gRPC, HTTP and peer ports.
pub(crate) const DEV_PORT_STEP: u16 = 10;

/// In a local cluster, the distances of the ports for Pub/Sub, SQS, AMQP and Azure from the gRPC port.
pub(crate) const PROTOCOL_PORT_STEPS: [u16; 4] = [4, 5, 6, 7];

/// The ports at which these clients expect a local server or an emulator.
pub(crate) const PROTOCOL_PORTS: [u16; 4] = [8085, 9324, 5672, 10001];

/// Where clients administer Microsoft's emulator of Service Bus, whatever their connection string says.
pub(crate) const EMULATOR_ADMIN_ADDRESS: &str = "127.0.0.1:5300";

/// Connections at that address. Each takes two files, and further ones wait.
pub(crate) const RELAYED_MAX: usize = 256;

/// Maximum number of nodes in a local cluster.
pub(crate) const DEV_NODES_MAX: u64 = 9;

/// Range for choosing free ports, below the range that the system uses for outgoing connections.
pub(crate) const FREE_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Maximum time until a new cluster is ready.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How often to check whether the cluster is ready.
pub(crate) const READY_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit for one check.
pub(crate) const READY_CALL: Duration = Duration::from_secs(2);

/// Shortest delay before a node is restarted.
pub(crate) const RESTART_MIN: Duration = Duration::from_millis(200);

/// Longest delay before a node is restarted.
pub(crate) const RESTART_MAX: Duration = Duration::from_secs(5);

/// After running for this time, a node is no longer considered failing, and its restart delay is
/// reset.
pub(crate) const RESTART_FORGET: Duration = Duration::from_secs(10);

/// A node is given up if it exits this often in a row without ever being ready.
pub(crate) const STARTS_MAX: u32 = 4;

/// Time limit for reading all records once.
pub(crate) const BENCH_PASS: Duration = Duration::from_secs(3600);

/// Time limit for looking up the leader that a fault targets.
pub(crate) const LEADER_LOOKUP: Duration = Duration::from_millis(500);

/// How many windows of batches a benchmark's producer may have in flight.
pub(crate) const WINDOWS_AHEAD: usize = 4;
