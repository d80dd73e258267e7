//! Limits and timings of the commands, with their reasons.

use std::time::Duration;

/// Default address of a node.
pub(crate) const DEFAULT_SERVER: &str = "127.0.0.1:7650";

/// Default port of the first node in a local cluster.
pub(crate) const DEV_PORT: u16 = 7650;

/// Distance between the ports of two local nodes, with space for gRPC, HTTP and peer ports.
pub(crate) const DEV_PORT_STEP: u16 = 10;

/// Default distance of the HTTP port from the gRPC port.
pub(crate) const HTTP_PORT_STEP: u16 = 1;

/// Default port for Kafka clients of the server with the default gRPC port.
pub(crate) const KAFKA_PORT: u16 = 9092;

/// Default distance of the port for Kafka clients from any other gRPC port.
pub(crate) const KAFKA_PORT_STEP: u16 = 3;

/// In a local cluster, the distances of the ports for Pub/Sub, SQS, AMQP and Azure from the gRPC port.
pub(crate) const PROTOCOL_PORT_STEPS: [u16; 4] = [4, 5, 6, 7];

/// The ports at which these clients expect a local server or an emulator.
pub(crate) const PROTOCOL_PORTS: [u16; 4] = [8085, 9324, 5672, 10001];

/// Default distance of the peer port from the gRPC port.
pub(crate) const PEER_PORT_STEP: u16 = 2;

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

/// Time for nodes to shut down before they are killed.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for asking leaders when a topic is described.
pub(crate) const DESCRIBE_LEADER: Duration = Duration::from_secs(2);

/// How often a command checks the progress of a move.
pub(crate) const MOVE_INTERVAL: Duration = Duration::from_millis(500);

/// Size of a read from the input.
pub(crate) const INPUT_BYTES: usize = 256 << 10;

/// Update interval of the progress indicator.
pub(crate) const SPINNER_TICK: Duration = Duration::from_millis(250);

/// Time limit for reading all records once.
pub(crate) const BENCH_PASS: Duration = Duration::from_secs(3600);

/// Maximum number of pending deliveries. More would only take memory.
pub(crate) const DELIVERIES: usize = 64 << 10;

/// Maximum size of a record's value from an input.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 20;

/// How many times larger a record can be as JSON, where a control character takes six bytes.
pub(crate) const JSON_GROWTH: usize = 7;

/// Size of the output buffer.
pub(crate) const OUTPUT_BYTES: usize = 64 << 10;

/// Maximum decompressed size of a batch.
pub(crate) const DECOMPRESSED_BYTES: usize = 128 << 20;

/// How often a replay saves its state.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of attempts of a replay whose sequence the nodes refuse, in addition to one for
/// each partition of the target. Late requests of an interrupted run arrive within moments.
pub(crate) const REPLAY_ATTEMPTS: usize = 4;

/// Number of partitions of a topic that an import copies at the same time.
pub(crate) const IMPORT_PARTITIONS: usize = 8;

/// HTTP connections that a node always accepts, so that clients cannot keep health checks out.
pub(crate) const HTTP_CONNECTIONS: usize = 64;

/// HTTP connections while the node has files left for clients. Many applications may start together
/// and ask for their schemas.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 1_024;

/// Buffer of an HTTP connection. It must hold the head of a request with the largest token.
pub(crate) const HTTP_BUFFER_BYTES: usize = 64 << 10;

/// Time limit for receiving the head of an HTTP request.
pub(crate) const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for looking up the leader that a fault targets.
pub(crate) const LEADER_LOOKUP: Duration = Duration::from_millis(500);

/// Maximum number of buffered records of a group consumer. If it is killed, they are read again.
pub(crate) const GROUP_RECORDS: usize = 1_000;

/// How often a group member checks whether it has read all of its partitions.
pub(crate) const GROUP_LOOK: Duration = Duration::from_millis(200);

/// How often a reset is planned again because the group has changed.
pub(crate) const RESET_ATTEMPTS: u32 = 5;

/// Delay before a reset is planned again, because members often join or leave together.
pub(crate) const RESET_WAIT: Duration = Duration::from_millis(300);

/// Minimum interval between reports of an unreachable coordinator.
pub(crate) const DISCONNECTED_AGAIN: Duration = Duration::from_secs(10);

/// The environment variable with the number of threads for asynchronous tasks, as in tokio.
pub(crate) const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Maximum number of these threads. It is far above the number of cores of any machine, so a higher
/// value is a mistake.
pub(crate) const THREADS_MAX: usize = 1_024;

/// How many windows of batches a benchmark's producer may have in flight.
pub(crate) const WINDOWS_AHEAD: usize = 4;

/// `produce` reports a delivery that takes this long. Most changes of leader take less.
pub(crate) const DELIVERY_SLOW: Duration = Duration::from_secs(2);

/// Time for a client command to flush and commit after SIGINT. A person is waiting, and a healthy
/// cluster needs milliseconds.
pub(crate) const INTERRUPT_GRACE: Duration = Duration::from_secs(1);

/// The same time after SIGTERM, which a service manager sends: longer than a failover.
pub(crate) const TERMINATE_GRACE: Duration = Duration::from_secs(5);

/// Extra time for `queue work`, whose last call for messages waits this long in an empty queue.
pub(crate) const WORK_GRACE: Duration = Duration::from_secs(1);

/// Time for the last message before a forced exit, because stderr may be blocked.
pub(crate) const LAST_NOTE_WAIT: Duration = Duration::from_millis(100);

/// Default number of messages in a table.
pub(crate) const PEEK_ROWS: usize = 100;

/// Number of messages that a list reads at once.
pub(crate) const PEEK_PAGE: usize = 1_000;

/// How often a command checks the progress of a redrive or drop.
pub(crate) const JOB_INTERVAL: Duration = Duration::from_millis(200);

/// Time limit for the calls of `queue work`, whose `--timeout` applies to its command.
pub(crate) const WORK_CALL: Duration = Duration::from_secs(30);

/// Maximum size of a command's stdout as a reply or output. It fits a batch of 1 MiB.
pub(crate) const COMMAND_OUTPUT_BYTES_MAX: usize = 1_000_000;

/// Bytes kept from the end of a command's stderr. With the exit status, they fit the 1,024 bytes
/// that a queue keeps of an error.
pub(crate) const COMMAND_ERROR_BYTES: usize = 960;

/// Maximum size of a key in a command's environment. Linux refuses variables of 128 KiB.
pub(crate) const KEY_VARIABLE_BYTES_MAX: usize = 32 << 10;

/// Maximum size of the key set that verifies tokens. Usual ones have a few kilobytes.
pub(crate) const JWKS_BYTES_MAX: usize = 1 << 20;

/// Maximum time to read or fetch the key set.
pub(crate) const JWKS_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the key set is fetched from a URL. Tokens with a withdrawn key are accepted until then.
pub(crate) const JWKS_FETCH_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two loads of the key set, which anybody can cause with a forged token. A
/// login can wait for the pause and a fetch.
pub(crate) const JWKS_PAUSE: Duration = Duration::from_secs(3);

/// How often the key set is read from a file, and how soon a failed fetch is retried.
pub(crate) const JWKS_READ_INTERVAL: Duration = Duration::from_secs(5);

/// Size of a file with a password, a token or certificates. A system's CAs take about 200 KiB.
pub(crate) const SECRET_FILE_BYTES_MAX: usize = 4 << 20;

/// A client in use reads such a file again after this time.
pub(crate) const SECRET_FILE_INTERVAL: Duration = Duration::from_millis(250);

/// Time for a server to close its logs. Each needs several fsyncs, and there may be thousands.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Default of `stop_wait`. With [`CLOSE_TIMEOUT`], it fits into the minute that supervisors allow.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(30);

/// How often `health --wait` and the reports to systemd check the node.
pub(crate) const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of one health check. Container engines allow a few seconds.
pub(crate) const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Bytes that `health` reads of a response, which is one line after its headers.
pub(crate) const HEALTH_RESPONSE_BYTES: u64 = 8 << 10;

/// How long `doctor` and `top` wait for a node, and for all consumer groups.
pub(crate) const SURVEY_CALL: Duration = Duration::from_secs(3);

/// Groups that are described at once. Each description makes a node ask the partitions' leaders.
pub(crate) const SURVEY_GROUPS_IN_PARALLEL: usize = 8;

/// The examples per finding, so that a report fits on a screen.
pub(crate) const DOCTOR_EXAMPLES: usize = 5;

/// Partitions or files that a backup, a restore or a check works on at the same time.
pub(crate) const BACKUP_JOBS: usize = 4;

/// Bytes of batches in one call of a backup or a restore. A larger batch is sent alone.
pub(crate) const BACKUP_CALL_BYTES: u32 = 1 << 20;

/// How often a backup repeats a step whose result the cluster has outdated, before it fails.
pub(crate) const BACKUP_ATTEMPTS: u32 = 5;

/// How often a backup checks whether the open transactions of a partition have ended.
pub(crate) const BACKUP_STABLE_INTERVAL: Duration = Duration::from_millis(100);

/// A backup names an open transaction after this wait. Most transactions end much earlier.
pub(crate) const BACKUP_QUIET_WAIT: Duration = Duration::from_secs(5);

/// A backup fails after this wait for a transaction. An abandoned one with Kafka's default timeout
/// of a minute has ended by then.
pub(crate) const BACKUP_TRANSACTION_WAIT: Duration = Duration::from_secs(75);

/// The wait with `--last-stable`. The transactions of pipelines end within nine seconds.
pub(crate) const BACKUP_LAST_STABLE_WAIT: Duration = Duration::from_secs(10);

/// A request to S3 fails after this time without progress.
pub(crate) const S3_STALL: Duration = Duration::from_secs(30);

/// The slowest upload whose response is awaited. Four of them need a link of 260 kbit/s.
pub(crate) const S3_BYTES_PER_SECOND_MIN: u64 = 8 << 10;

/// A failed request to S3 is repeated for this long. One file takes minutes on a slow link.
pub(crate) const S3_RETRY_TIME: Duration = Duration::from_secs(30 * 60);

/// A file of batches ends after this size. Each job holds one file in memory.
pub(crate) const CHUNK_BYTES: usize = 8 << 20;

/// Size of a file of a backup: more than a full chunk and the largest batch.
pub(crate) const BACKUP_FILE_BYTES_MAX: u64 = 32 << 20;

/// Size of a backup's manifest. It has room for the names of six million files, or 48 TB.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 512 << 20;

/// How long a command spends on a hint that it can do without.
pub(crate) const HINT_TIMEOUT: Duration = Duration::from_secs(2);

/// `doctor` reports older transactions. This is the default timeout of Kafka's clients.
pub(crate) const OLD_TRANSACTION_MS: u64 = 60_000;
