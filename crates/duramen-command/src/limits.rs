//! Limits and timings that several commands share, with their reasons.

use std::time::Duration;

/// Default address of a node.
pub const DEFAULT_SERVER: &str = "127.0.0.1:7650";

/// Default port of the first node in a local cluster.
pub const DEV_PORT: u16 = 7650;

/// Default distance of the HTTP port from the gRPC port.
pub const HTTP_PORT_STEP: u16 = 1;

/// Default port for Kafka clients of the server with the default gRPC port.
pub const KAFKA_PORT: u16 = 9092;

/// Default distance of the port for Kafka clients from any other gRPC port.
pub const KAFKA_PORT_STEP: u16 = 3;

/// Default distance of the peer port from the gRPC port.
pub const PEER_PORT_STEP: u16 = 2;

/// Time for nodes to shut down before they are killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Update interval of the progress indicator.
pub const SPINNER_TICK: Duration = Duration::from_millis(250);

/// Maximum number of pending deliveries. More would only take memory.
pub const DELIVERIES: usize = 64 << 10;

/// Maximum size of a record's value from an input.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

/// Size of the output buffer.
pub const OUTPUT_BYTES: usize = 64 << 10;

/// Time for a client command to flush and commit after SIGINT. A person is waiting, and a healthy
/// cluster needs milliseconds.
pub(crate) const INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// The same time after SIGTERM, which a service manager sends: longer than a failover.
pub(crate) const TERMINATE_GRACE: Duration = Duration::from_secs(5);

/// Time for the last message before a forced exit, because stderr may be blocked.
pub(crate) const LAST_NOTE_WAIT: Duration = Duration::from_millis(100);

/// Size of a file with a password, a token or certificates. A system's CAs take about 200 KiB.
pub(crate) const SECRET_FILE_BYTES_MAX: usize = 4 << 20;

/// The examples per finding, so that a report fits on a screen.
pub const DOCTOR_EXAMPLES: usize = 5;

/// How long a command spends on a hint that it can do without.
pub const HINT_TIMEOUT: Duration = Duration::from_secs(2);

/// How many partitions a command asks at the same time for a hint.
pub(crate) const HINT_CALLS_AT_ONCE: usize = 32;

/// A command that has not connected after this time checks whether any server listens. A running
/// node usually answers sooner, and a person does not notice the delay.
pub(crate) const UNREACHABLE_NOTE_DELAY: Duration = Duration::from_millis(250);

/// Size of an answer over HTTP: enough for the subjects of a full schema registry.
pub const HTTP_ANSWER_BYTES: usize = 32 << 20;

/// The wait before a request that a schema registry has throttled is sent again.
pub const THROTTLED_PAUSE: Duration = Duration::from_secs(1);

/// Bytes that are read from a file at once, and searched for its format.
pub const INPUT_BYTES: usize = 64 << 10;

/// Size of a file of settings or offsets after decompression: 100,000 offsets with their largest metadata.
pub const TEXT_FILE_BYTES: usize = 512 << 20;
