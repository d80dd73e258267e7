//! Declares the options of a server. Each field is a flag, a key in the configuration file, and a
//! variable: `peer_listen` is `--peer-listen` and `DURAMEN_PEER_LISTEN`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use duramen_command::logging::LogFormat;
use duramen_command::values::size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

pub(super) const TIER: &str = "Tiered storage";
const PROTOCOLS: &str = "Clients of other queue systems";
const EXTERNAL: &str = "Clients in another network";
const SECURITY: &str = "Security";
const CONSOLE: &str = "Web console and JSON API";

/// The options as they were given. Missing ones are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Options {
    /// Node's id in the cluster, starting at 1
    #[arg(long)]
    pub(super) id: Option<u64>,
    /// Data directory of the node
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
    /// Address for clients [default: 127.0.0.1:7650]
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) listen: Option<String>,
    /// Address for other nodes [default: --listen with its port + 2]
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) peer_listen: Option<String>,
    /// Address for the console, metrics, health checks and the schema registry, or "off" [default:
    /// --listen with its port + 1]
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) http_listen: Option<String>,
    /// Serve the schema registry on the HTTP port [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub(super) schema_registry: Option<bool>,
    /// Address for Kafka clients, or "off" [default: port 9092, or --listen with its port + 3 if
    /// that is not port 7650]
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) kafka_listen: Option<String>,
    /// Address at which clients reach this node, if different from --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise: Option<String>,
    /// Address at which other nodes reach this node, if different from --peer-listen
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise_peer: Option<String>,
    /// Address at which metrics and health checks are reached, if different from --http-listen
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise_http: Option<String>,
    /// Address at which Kafka clients reach this node, if different from --kafka-listen
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise_kafka: Option<String>,
    /// Client addresses of the founding nodes; use the same list, in the same order, on every node
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(super) seed: Option<Vec<String>>,
    /// Rack of the node; the replicas of a partition are spread over racks
    #[arg(long)]
    pub(super) rack: Option<String>,
    /// Accept connections from other machines, although security is not enforced
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub(super) insecure: Option<bool>,
    /// Memory that the node may use, at least 512MiB [default: five sixths of the limit of its
    /// control group, or of the machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = size::<usize>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) memory: Option<usize>,
    /// Stop accepting records when free disk space falls below this [default: 268435456]
    #[arg(long, value_name = "BYTES", value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) disk_reserve_bytes: Option<u64>,
    /// Write segments without the page cache if the file system allows it [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub(super) direct_writes: Option<bool>,
    /// Bytes per second that the balancer moves; 0 moves only leaders [default: 67108864]
    #[arg(long, value_name = "BYTES", value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) balance_bytes_per_second: Option<u64>,
    /// Bytes per second that compaction reads; 0 pauses it [default: 134217728]
    #[arg(long, value_name = "BYTES", value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) compaction_bytes_per_second: Option<u64>,
    /// Assignor of consumer groups: uniform or range; use the same on every node [default: uniform]
    #[arg(long, value_name = "NAME")]
    pub(super) group_assignor: Option<String>,
    /// How long a new group of Kafka clients waits for more members [default: 3000]
    #[arg(long, value_name = "MS")]
    pub(super) group_initial_delay_ms: Option<u64>,
    /// Delete consumer groups that were unused for this long; 0 = never [default: 100]
    #[arg(long, value_name = "DAYS")]
    pub(super) group_retention_days: Option<u64>,
    /// Create missing topics when Kafka clients request them
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    pub(super) auto_create_topics: Option<bool>,
    /// Default number of partitions for topics that Kafka clients create [default: 1]
    #[arg(long, value_name = "N")]
    pub(super) default_partitions: Option<u32>,
    /// How long SIGTERM waits while a partition needs this node for its majority [default: 30s]
    #[arg(long, value_name = "DURATION")]
    pub(super) stop_wait: Option<String>,
    /// Store for the old records of tiered topics: s3://BUCKET/PREFIX or a directory
    #[arg(long, value_name = "URL", help_heading = TIER)]
    pub(super) tier: Option<String>,
    /// Longest time that a record waits for its upload [default: 1h]
    #[arg(long, value_name = "DURATION", help_heading = TIER)]
    pub(super) tier_interval: Option<String>,
    /// Upload when a partition has this many new bytes [default: 67108864]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) tier_object_bytes: Option<u64>,
    /// How long an object stays after it is no longer needed [default: 1h]
    #[arg(long, value_name = "DURATION", help_heading = TIER)]
    pub(super) tier_grace: Option<String>,
    /// Memory for data that was read from the store [default: a share of --memory]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) tier_cache_bytes: Option<u64>,
    /// Bytes per second that a node uploads; 0 = no limit [default: 0]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) tier_upload_rate: Option<u64>,
    /// Address for clients of Google Cloud Pub/Sub [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = PROTOCOLS)]
    pub(super) pubsub_listen: Option<String>,
    /// Hosts that push subscriptions may call, such as app:8080 or *.example.com [default: none]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', help_heading = PROTOCOLS)]
    pub(super) push_hosts: Option<Vec<String>>,
    /// Address for clients of Amazon SQS [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = PROTOCOLS)]
    pub(super) sqs_listen: Option<String>,
    /// Address for clients of RabbitMQ (AMQP 0-9-1) and Azure Service Bus (AMQP 1.0) [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = PROTOCOLS)]
    pub(super) amqp_listen: Option<String>,
    /// Memory for the messages of exclusive AMQP queues; 0 replicates them [default: a share of
    /// --memory]
    #[arg(long, value_name = "BYTES", help_heading = PROTOCOLS, value_parser = size::<usize>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) exclusive_queue_bytes: Option<usize>,
    /// Address for clients of Azure Storage Queue [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = PROTOCOLS)]
    pub(super) azure_listen: Option<String>,
    /// Second address for clients, which receive the external addresses of all nodes [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = EXTERNAL)]
    pub(super) external_listen: Option<String>,
    /// Address at which clients reach --external-listen, if different
    #[arg(long, value_name = "HOST:PORT", help_heading = EXTERNAL)]
    pub(super) external_advertise: Option<String>,
    /// The same as --external-listen, for Kafka clients [default: off]
    #[arg(long, value_name = "HOST:PORT", help_heading = EXTERNAL)]
    pub(super) kafka_external_listen: Option<String>,
    /// Address at which Kafka clients reach --kafka-external-listen, if different
    #[arg(long, value_name = "HOST:PORT", help_heading = EXTERNAL)]
    pub(super) kafka_external_advertise: Option<String>,
    /// Directory with ca.pem, node.pem and node.key, and optionally client-ca.pem and crl.pem
    #[arg(long, value_name = "DIR", help_heading = SECURITY)]
    pub(super) tls_dir: Option<PathBuf>,
    /// Whether TLS, identities and permissions are required [default: enforce with --tls-dir,
    /// otherwise off]
    #[arg(long, value_enum, value_name = "MODE", help_heading = SECURITY)]
    pub(super) security: Option<ModeName>,
    /// Rule that derives a user from a client certificate; can be repeated [default: cn:*]
    #[arg(long, value_name = "RULE", help_heading = SECURITY)]
    pub(super) certificate_name: Option<Vec<String>>,
    /// Client connections from one IP address; 0 = no limit [default: 1000 unless security is off]
    #[arg(long, value_name = "N", help_heading = SECURITY)]
    pub(super) connections_per_address: Option<usize>,
    /// Connections of one user; 0 = no limit [default: 10000]
    #[arg(long, value_name = "N", help_heading = SECURITY)]
    pub(super) connections_per_user: Option<usize>,
    /// Memory for the requests and unread responses of all clients [default: a share of --memory]
    #[arg(long, value_name = "BYTES", help_heading = SECURITY, value_parser = size::<usize>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) client_memory_bytes: Option<usize>,
    /// Share of one connection in that memory [default: 8388608]
    #[arg(long, value_name = "BYTES", help_heading = SECURITY, value_parser = size::<usize>)]
    #[serde(default, deserialize_with = "size_in_file")]
    pub(super) connection_memory_bytes: Option<usize>,
    /// File or https URL with the public keys that verify tokens (JWT)
    #[arg(long, value_name = "FILE|URL", help_heading = SECURITY)]
    pub(super) jwks: Option<String>,
    /// Issuer that tokens must have; required with --jwks
    #[arg(long, value_name = "ISSUER", help_heading = SECURITY)]
    pub(super) jwt_issuer: Option<String>,
    /// Audience that tokens must have; required with --jwks
    #[arg(long, value_name = "AUDIENCE", help_heading = SECURITY)]
    pub(super) jwt_audience: Option<String>,
    /// Claim of a token that contains the user's name [default: sub]
    #[arg(long, value_name = "CLAIM", help_heading = SECURITY)]
    pub(super) jwt_name_claim: Option<String>,
    /// Connections that may use the console and /v1: local, all or off [default: all if security is
    /// enforced, otherwise local]
    #[arg(long, value_name = "WHICH", help_heading = CONSOLE)]
    pub(super) http_access: Option<String>,
    /// Further host names by which the console is reached without TLS, such as that of a proxy
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = CONSOLE)]
    pub(super) http_hosts: Option<Vec<String>>,
    // All commands have these two flags.
    #[arg(skip)]
    pub(super) log: Option<String>,
    #[arg(skip)]
    pub(super) log_format: Option<LogFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ModeName {
    Off,
    Permissive,
    Enforce,
}

/// Reads a number of bytes, or a text with a unit.
fn size_in_file<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
    file: D,
) -> Result<Option<T>, D::Error> {
    let value = toml::Value::deserialize(file)?;
    size(value.as_str().unwrap_or(&value.to_string())).map(Some).map_err(D::Error::custom)
}
