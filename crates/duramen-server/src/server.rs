//! `duramen server`: one node of a cluster.

mod address;
mod config;
mod console;
mod external;
mod faults;
pub(crate) mod health;

mod jwks;
mod notify;
mod panics;
mod protocols;
mod run;
mod security;
mod security_config;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Args;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::logging;

#[cfg(feature = "fuzz")]
pub(crate) use config::read as read_config;
use config::{Layer, ServerConfig};
use console::ConsoleLayer;
use external::ExternalLayer;
pub use protocols::Protocol;
use protocols::ProtocolLayer;
use security_config::SecurityLayer;

const EXAMPLES: &str = "\
Examples:
  duramen server --config /etc/duramen/duramen.toml
  duramen server --id 1 --dir data --seed 127.0.0.1:7650    # a single node
  duramen server --id 1 --dir data/1 --listen 127.0.0.1:7650 \\
      --seed 127.0.0.1:7650,127.0.0.1:7660,127.0.0.1:7670

Servers started with the same seed list form a cluster; further servers join through any seed.
Options can also be set in the --config file or the environment: --id is `id` in the file and
DURAMEN_ID in the environment. Flags override variables, and variables override the file.
SIGTERM hands the node's leaderships over, and waits while a partition needs the node for its
majority. SIGINT or a second signal skips the wait.";

/// Returns the environment variables that configure a server.
pub fn variables() -> impl Iterator<Item = &'static str> {
    let lists: [&[&str]; 5] = [
        &config::ENVIRONMENT,
        &console::CONSOLE_ENVIRONMENT,
        &external::EXTERNAL_ENVIRONMENT,
        &protocols::PROTOCOL_ENVIRONMENT,
        &security_config::SECURITY_ENVIRONMENT,
    ];
    lists.into_iter().flatten().copied()
}

/// Options of `duramen server`. Missing ones are taken from the environment, the configuration file
/// or the defaults.
#[derive(Clone, Debug, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct ServerArgs {
    /// Configuration file with these options (TOML) [env: DURAMEN_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Node's id in the cluster, starting at 1
    #[arg(long)]
    id: Option<u64>,
    /// Data directory of the node
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Address for clients [default: 127.0.0.1:7650]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address for other nodes [default: --listen with its port + 2]
    #[arg(long, value_name = "HOST:PORT")]
    peer_listen: Option<String>,
    /// Address for the console, metrics, health checks and the schema registry, or "off" [default:
    /// --listen with its port + 1]
    #[arg(long, value_name = "HOST:PORT")]
    http_listen: Option<String>,
    /// Serve the schema registry on the HTTP port [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    schema_registry: Option<bool>,
    /// Address for Kafka clients, or "off" [default: port 9092, or --listen with its port + 3 if
    /// that is not port 7650]
    #[arg(long, value_name = "HOST:PORT")]
    kafka_listen: Option<String>,
    /// Address at which clients reach this node, if different from --listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Address at which other nodes reach this node, if different from --peer-listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise_peer: Option<String>,
    /// Address at which metrics and health checks are reached, if different from --http-listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise_http: Option<String>,
    /// Address at which Kafka clients reach this node, if different from --kafka-listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise_kafka: Option<String>,
    /// Client addresses of the founding nodes; use the same list, in the same order, on every node
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    seed: Option<Vec<String>>,
    /// Rack of the node; the replicas of a partition are spread over racks
    #[arg(long)]
    rack: Option<String>,
    /// Accept connections from other machines, although security is not enforced
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    insecure: Option<bool>,
    /// Stop accepting records when free disk space falls below this [default: 268435456]
    #[arg(long, value_name = "BYTES")]
    disk_reserve_bytes: Option<u64>,
    /// Write segments without the page cache if the file system allows it [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    direct_writes: Option<bool>,
    /// Bytes per second that the balancer moves; 0 moves only leaders [default: 67108864]
    #[arg(long, value_name = "BYTES")]
    balance_bytes_per_second: Option<u64>,
    /// Bytes per second that compaction reads; 0 pauses it [default: 134217728]
    #[arg(long, value_name = "BYTES")]
    compaction_bytes_per_second: Option<u64>,
    /// Assignor of consumer groups: uniform or range; use the same on every node [default: uniform]
    #[arg(long, value_name = "NAME")]
    group_assignor: Option<String>,
    /// How long a new group of Kafka clients waits for more members [default: 3000]
    #[arg(long, value_name = "MS")]
    group_initial_delay_ms: Option<u64>,
    /// Delete consumer groups that were unused for this long; 0 = never [default: 100]
    #[arg(long, value_name = "DAYS")]
    group_retention_days: Option<u64>,
    /// Create missing topics when Kafka clients request them
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    auto_create_topics: Option<bool>,
    /// Default number of partitions for topics that Kafka clients create [default: 1]
    #[arg(long, value_name = "N")]
    default_partitions: Option<u32>,
    /// How long SIGTERM waits while a partition needs this node for its majority [default: 30s]
    #[arg(long, value_name = "DURATION")]
    stop_wait: Option<String>,
    /// Exit when stdin is closed, for programs that start servers and may crash
    #[arg(long)]
    exit_with_stdin: bool,
    /// Inject the faults that are ordered on stdin, with this random seed; for `dev --faults`
    #[arg(long, hide = true, value_name = "SEED", requires = "exit_with_stdin")]
    faults_from_stdin: Option<u64>,
    #[command(flatten)]
    protocols: Box<ProtocolLayer>,
    #[command(flatten)]
    external: Box<ExternalLayer>,
    #[command(flatten)]
    security: Box<SecurityLayer>,
    #[command(flatten)]
    console: Box<ConsoleLayer>,
}

/// Runs the command.
pub(crate) async fn run(args: ServerArgs, context: Context) -> Result<(), CliError> {
    let stdin = match (args.exit_with_stdin, args.faults_from_stdin) {
        (_, Some(seed)) => Stdin::Faults { seed },
        (true, None) => Stdin::Life,
        (false, None) => Stdin::Unused,
    };
    let config = args.resolve(&context)?;
    if matches!(stdin, Stdin::Faults { .. }) {
        config.check_unreachable()?;
    }
    logging::init(&config.log, config::LOG_DEFAULT)?;
    run::run(config, context, stdin).await
}

/// The purpose of the server's stdin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stdin {
    /// Not used.
    Unused,
    /// The server exits when stdin is closed.
    Life,
    /// The same, and stdin also contains orders for fault injection.
    Faults {
        /// The seed for random choices.
        seed: u64,
    },
}

impl ServerArgs {
    /// Combines flags, environment variables, the configuration file and the defaults.
    fn resolve(self, context: &Context) -> Result<ServerConfig, CliError> {
        let below = Layer::load(self.config.clone())?;
        let mut flags = self.layer();
        flags.log.clone_from(&context.log.filter);
        flags.log_format = context.log.format;
        ServerConfig::new(flags.or(below))
    }

    fn layer(self) -> Layer {
        Layer {
            id: self.id,
            dir: self.dir,
            listen: self.listen,
            peer_listen: self.peer_listen,
            http_listen: self.http_listen,
            schema_registry: self.schema_registry,
            kafka_listen: self.kafka_listen,
            advertise: self.advertise,
            advertise_peer: self.advertise_peer,
            advertise_http: self.advertise_http,
            advertise_kafka: self.advertise_kafka,
            seed: self.seed,
            rack: self.rack,
            insecure: self.insecure,
            disk_reserve_bytes: self.disk_reserve_bytes,
            direct_writes: self.direct_writes,
            balance_bytes_per_second: self.balance_bytes_per_second,
            compaction_bytes_per_second: self.compaction_bytes_per_second,
            group_assignor: self.group_assignor,
            group_initial_delay_ms: self.group_initial_delay_ms,
            group_retention_days: self.group_retention_days,
            auto_create_topics: self.auto_create_topics,
            default_partitions: self.default_partitions,
            protocols: *self.protocols,
            external: *self.external,
            security: *self.security,
            console: *self.console,
            stop_wait: self.stop_wait,
            log: None,
            log_format: None,
        }
    }
}
