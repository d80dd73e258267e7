//! The configuration of a server, which is combined from several layers.
//!
//! ```text
//! flag > environment variable > file > default
//! ```

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use duramen_auth::Mode;
use duramen_broker::limits::{
    BALANCE_BYTES_PER_SECOND, COMPACTION_BYTES_PER_SECOND, DISK_RESERVE_BYTES,
};
use duramen_command::connect::split_address;
use duramen_command::error::CliError;
use duramen_command::limits::{
    DEFAULT_SERVER, DEV_PORT, HTTP_PORT_STEP, KAFKA_PORT, KAFKA_PORT_STEP, PEER_PORT_STEP,
};
use duramen_command::logging::{LogFormat, LogOptions};
use duramen_group::{Assignor, UniformSticky};
use serde::Deserialize;

use super::address::{OFF, address, advertised, check_reach, ip, is_loopback, missing, port_after};
use super::console::ConsoleLayer;
use super::external::{ExternalConfig, ExternalLayer};
use super::protocols::{Protocol, ProtocolLayer};
use super::security_config::{SecurityConfig, SecurityLayer};
use crate::limits;

/// The variable with the path of the configuration file.
pub(crate) const FILE_VARIABLE: &str = "DURAMEN_CONFIG";

/// The default log filter. Libraries log a warning for every call to an unreachable node, several
/// per second and partition. Our own crates log the relevant ones once.
pub(crate) const LOG_DEFAULT: &str = "error,duramen=info,audit=info";

/// How long the first rebalance of an empty group of Kafka clients waits for more members. Kafka's
/// default: consumers that start together then get their partitions at once.
const GROUP_INITIAL_DELAY: Duration = Duration::from_secs(3);

/// How long an unused group is kept. A monthly job keeps its offsets even if it misses two runs.
const GROUP_RETENTION_DAYS: u64 = 100;

/// The environment variables, in the order of the fields in `Layer`.
pub(super) const ENVIRONMENT: [&str; 27] = [
    "DURAMEN_ID",
    "DURAMEN_DIR",
    "DURAMEN_LISTEN",
    "DURAMEN_PEER_LISTEN",
    "DURAMEN_HTTP_LISTEN",
    "DURAMEN_SCHEMA_REGISTRY",
    "DURAMEN_KAFKA_LISTEN",
    "DURAMEN_ADVERTISE",
    "DURAMEN_ADVERTISE_PEER",
    "DURAMEN_ADVERTISE_HTTP",
    "DURAMEN_ADVERTISE_KAFKA",
    "DURAMEN_SEED",
    "DURAMEN_RACK",
    "DURAMEN_INSECURE",
    "DURAMEN_DISK_RESERVE_BYTES",
    "DURAMEN_DIRECT_WRITES",
    "DURAMEN_BALANCE_BYTES_PER_SECOND",
    "DURAMEN_COMPACTION_BYTES_PER_SECOND",
    "DURAMEN_GROUP_ASSIGNOR",
    "DURAMEN_GROUP_INITIAL_DELAY_MS",
    "DURAMEN_GROUP_RETENTION_DAYS",
    "DURAMEN_AUTO_CREATE_TOPICS",
    "DURAMEN_DEFAULT_PARTITIONS",
    "DURAMEN_STOP_WAIT",
    "DURAMEN_LOG",
    "DURAMEN_LOG_FORMAT",
    FILE_VARIABLE,
];

/// The options from one source. Missing options are `None`. The field names are the keys in the
/// file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Layer {
    pub(super) id: Option<u64>,
    pub(super) dir: Option<PathBuf>,
    pub(super) listen: Option<String>,
    pub(super) peer_listen: Option<String>,
    pub(super) http_listen: Option<String>,
    pub(super) schema_registry: Option<bool>,
    pub(super) kafka_listen: Option<String>,
    pub(super) advertise: Option<String>,
    pub(super) advertise_peer: Option<String>,
    pub(super) advertise_http: Option<String>,
    pub(super) advertise_kafka: Option<String>,
    pub(super) seed: Option<Vec<String>>,
    pub(super) rack: Option<String>,
    pub(super) insecure: Option<bool>,
    pub(super) disk_reserve_bytes: Option<u64>,
    pub(super) direct_writes: Option<bool>,
    pub(super) balance_bytes_per_second: Option<u64>,
    pub(super) compaction_bytes_per_second: Option<u64>,
    pub(super) group_assignor: Option<String>,
    pub(super) group_initial_delay_ms: Option<u64>,
    pub(super) group_retention_days: Option<u64>,
    pub(super) auto_create_topics: Option<bool>,
    pub(super) default_partitions: Option<u32>,
    pub(super) stop_wait: Option<String>,
    pub(super) log: Option<String>,
    pub(super) log_format: Option<LogFormat>,
    #[serde(skip)]
    pub(super) security: SecurityLayer,
    #[serde(skip)]
    pub(super) console: ConsoleLayer,
    #[serde(skip)]
    pub(super) external: ExternalLayer,
    #[serde(skip)]
    pub(super) protocols: ProtocolLayer,
}

impl Layer {
    /// Reads the environment variables. Empty ones are ignored.
    pub(super) fn from_environment(
        read: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, CliError> {
        let text = |name: &str| read(name).filter(|text| !text.is_empty());
        let number = |name: &str| match text(name).map(|text| text.parse::<u64>()) {
            None => Ok(None),
            Some(Ok(number)) => Ok(Some(number)),
            Some(Err(_)) => Err(CliError::Usage(format!("{name} must be an integer"))),
        };
        let flag = |name: &str| match text(name).as_deref() {
            None => Ok(None),
            Some("1" | "true" | "yes") => Ok(Some(true)),
            Some("0" | "false" | "no") => Ok(Some(false)),
            Some(_) => Err(CliError::Usage(format!("{name} must be true or false"))),
        };
        let log_format =
            match text("DURAMEN_LOG_FORMAT") {
                None => None,
                Some(format) => Some(LogFormat::from_str(&format, true).map_err(|_| {
                    CliError::Usage("DURAMEN_LOG_FORMAT must be text or json".into())
                })?),
            };
        let seeds = |text: String| text.split(',').map(|seed| seed.trim().to_owned()).collect();
        Ok(Self {
            id: number("DURAMEN_ID")?,
            dir: text("DURAMEN_DIR").map(PathBuf::from),
            listen: text("DURAMEN_LISTEN"),
            peer_listen: text("DURAMEN_PEER_LISTEN"),
            http_listen: text("DURAMEN_HTTP_LISTEN"),
            schema_registry: flag("DURAMEN_SCHEMA_REGISTRY")?,
            kafka_listen: text("DURAMEN_KAFKA_LISTEN"),
            advertise: text("DURAMEN_ADVERTISE"),
            advertise_peer: text("DURAMEN_ADVERTISE_PEER"),
            advertise_http: text("DURAMEN_ADVERTISE_HTTP"),
            advertise_kafka: text("DURAMEN_ADVERTISE_KAFKA"),
            seed: text("DURAMEN_SEED").map(seeds),
            rack: text("DURAMEN_RACK"),
            insecure: flag("DURAMEN_INSECURE")?,
            disk_reserve_bytes: number("DURAMEN_DISK_RESERVE_BYTES")?,
            direct_writes: flag("DURAMEN_DIRECT_WRITES")?,
            balance_bytes_per_second: number("DURAMEN_BALANCE_BYTES_PER_SECOND")?,
            compaction_bytes_per_second: number("DURAMEN_COMPACTION_BYTES_PER_SECOND")?,
            group_assignor: text("DURAMEN_GROUP_ASSIGNOR"),
            group_initial_delay_ms: number("DURAMEN_GROUP_INITIAL_DELAY_MS")?,
            group_retention_days: number("DURAMEN_GROUP_RETENTION_DAYS")?,
            auto_create_topics: flag("DURAMEN_AUTO_CREATE_TOPICS")?,
            default_partitions: number("DURAMEN_DEFAULT_PARTITIONS")?
                .map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
            stop_wait: text("DURAMEN_STOP_WAIT"),
            log: text("DURAMEN_LOG"),
            log_format,
            console: ConsoleLayer::from_environment(text),
            external: ExternalLayer::from_environment(text),
            protocols: ProtocolLayer::from_environment(text),
            security: SecurityLayer::from_environment(text)?,
        })
    }

    /// Reads the environment variables and, below them, the configuration file.
    pub(super) fn load(file: Option<PathBuf>) -> Result<Self, CliError> {
        let environment = Self::from_environment(|name| std::env::var(name).ok())?;
        let file = file.or_else(|| std::env::var_os(FILE_VARIABLE).map(PathBuf::from));
        match file.filter(|path| !path.as_os_str().is_empty()) {
            Some(path) => Ok(environment.or(Self::from_file(&path)?)),
            None => Ok(environment),
        }
    }

    /// Reads a file. Unknown keys are errors, so that typos are found.
    pub(super) fn from_file(path: &Path) -> Result<Self, CliError> {
        let text = std::fs::read_to_string(path).map_err(CliError::file("read", path))?;
        Self::from_toml(&text)
            .map_err(|error| CliError::Usage(format!("{}: {error}", path.display())))
    }

    fn from_toml(text: &str) -> Result<Self, toml::de::Error> {
        let mut file: toml::Table = text.parse()?;
        let security = SecurityLayer::take_from(&mut file)?;
        let external = ExternalLayer::take_from(&mut file)?;
        let protocols = ProtocolLayer::take_from(&mut file)?;
        let console = ConsoleLayer::take_from(&mut file)?;
        Ok(Self { security, console, external, protocols, ..file.try_into::<Self>()? })
    }

    /// Combines this layer with one of lower priority.
    pub(super) fn or(self, below: Self) -> Self {
        Self {
            id: self.id.or(below.id),
            dir: self.dir.or(below.dir),
            listen: self.listen.or(below.listen),
            peer_listen: self.peer_listen.or(below.peer_listen),
            http_listen: self.http_listen.or(below.http_listen),
            schema_registry: self.schema_registry.or(below.schema_registry),
            kafka_listen: self.kafka_listen.or(below.kafka_listen),
            advertise: self.advertise.or(below.advertise),
            advertise_peer: self.advertise_peer.or(below.advertise_peer),
            advertise_http: self.advertise_http.or(below.advertise_http),
            advertise_kafka: self.advertise_kafka.or(below.advertise_kafka),
            seed: self.seed.or(below.seed),
            rack: self.rack.or(below.rack),
            insecure: self.insecure.or(below.insecure),
            disk_reserve_bytes: self.disk_reserve_bytes.or(below.disk_reserve_bytes),
            direct_writes: self.direct_writes.or(below.direct_writes),
            balance_bytes_per_second: self
                .balance_bytes_per_second
                .or(below.balance_bytes_per_second),
            compaction_bytes_per_second: self
                .compaction_bytes_per_second
                .or(below.compaction_bytes_per_second),
            group_assignor: self.group_assignor.or(below.group_assignor),
            group_initial_delay_ms: self.group_initial_delay_ms.or(below.group_initial_delay_ms),
            group_retention_days: self.group_retention_days.or(below.group_retention_days),
            auto_create_topics: self.auto_create_topics.or(below.auto_create_topics),
            default_partitions: self.default_partitions.or(below.default_partitions),
            stop_wait: self.stop_wait.or(below.stop_wait),
            log: self.log.or(below.log),
            log_format: self.log_format.or(below.log_format),
            console: self.console.or(below.console),
            external: self.external.or(below.external),
            protocols: self.protocols.or(below.protocols),
            security: self.security.or(below.security),
        }
    }
}

/// The complete and validated configuration of a server.
#[derive(Clone, Debug)]
pub(crate) struct ServerConfig {
    /// The node's id, starting at 1.
    pub(crate) id: u64,
    /// The data directory.
    pub(crate) dir: PathBuf,
    /// The address for clients.
    pub(crate) listen: String,
    /// The address for other nodes.
    pub(crate) peer_listen: String,
    /// The address for metrics and health checks; `None` = disabled.
    pub(crate) http_listen: Option<String>,
    /// Whether the HTTP listener serves the schema registry.
    pub(crate) schema_registry: bool,
    /// The address for Kafka clients; `None` = disabled.
    pub(crate) kafka_listen: Option<String>,
    /// The advertised address for clients.
    pub(crate) advertise: String,
    /// The advertised address for other nodes.
    pub(crate) advertise_peer: String,
    /// The advertised address for metrics and health checks; empty = disabled.
    pub(crate) advertise_http: String,
    /// The advertised address for Kafka clients; empty = disabled.
    pub(crate) advertise_kafka: String,
    /// The client addresses of the founding nodes.
    pub(crate) seeds: Vec<String>,
    /// The node's rack; may be empty.
    pub(crate) rack: String,
    /// Reject records when fewer bytes are free on the disk.
    pub(crate) disk_reserve_bytes: u64,
    /// Whether segments are written without the page cache.
    pub(crate) direct_writes: bool,
    /// Bytes per second that the balancer moves on average; with 0 it moves only leaders.
    pub(crate) balance_bytes_per_second: u64,
    /// Bytes per second that compaction reads; 0 pauses it.
    pub(crate) compaction_bytes_per_second: u64,
    /// Computes the assignment of partitions in consumer groups.
    pub(crate) group_assignor: &'static dyn Assignor,
    /// How long the first rebalance of an empty group of Kafka clients waits for more members.
    pub(crate) group_initial_delay: Duration,
    /// How long a group without members and commits is kept.
    pub(crate) group_retention: Duration,
    /// Whether missing topics are created when Kafka clients request them.
    pub(crate) auto_create_topics: bool,
    pub(crate) default_partitions: u32,
    /// How long SIGTERM waits while a partition needs this node for its majority.
    pub(crate) stop_wait: Duration,
    /// The logging options.
    pub(crate) log: LogOptions,
    pub(super) security: SecurityConfig,
    pub(super) console: duramen_http::ConsoleOptions,
    pub(super) external: ExternalConfig,
    /// The enabled listeners for clients of other queue systems.
    pub(super) protocols: Vec<(Protocol, String)>,
}

impl ServerConfig {
    /// Adds the defaults and validates the configuration.
    pub(super) fn new(layer: Layer) -> Result<Self, CliError> {
        let id = layer.id.filter(|id| *id > 0);
        let id = id.ok_or_else(|| missing("id", "the node's id in the cluster, starting at 1"))?;
        let dir = layer.dir.ok_or_else(|| missing("dir", "the node's data directory"))?;
        let listen = layer.listen.unwrap_or_else(|| DEFAULT_SERVER.to_owned());
        let (host, port) = address("listen", &listen)?;
        let behind = |step| port_after(&listen, step);
        let peer_listen = layer.peer_listen.map_or_else(|| behind(PEER_PORT_STEP), Ok)?;
        let http_listen = layer.http_listen.map_or_else(|| behind(HTTP_PORT_STEP), Ok)?;
        let http_listen = Some(http_listen).filter(|http| http != OFF);
        let kafka_listen = match layer.kafka_listen {
            Some(kafka) if kafka == OFF => None,
            Some(kafka) => Some(kafka),
            // Only the server on the default port uses Kafka's, so that several can share a
            // machine.
            None if port == DEV_PORT => Some(format!("{host}:{KAFKA_PORT}")),
            None => Some(behind(KAFKA_PORT_STEP)?),
        };
        let may_expose = layer.insecure == Some(true) || layer.security.mode() == Mode::Enforce;
        let listeners = [
            ("listen", Some(&listen)),
            ("peer_listen", Some(&peer_listen)),
            ("http_listen", http_listen.as_ref()),
            ("kafka_listen", kafka_listen.as_ref()),
        ];
        for (name, listener) in listeners {
            listener.map_or(Ok(()), |listener| check_reach(name, listener, may_expose))?;
        }
        let advertise = advertised("advertise", layer.advertise, &listen)?;
        let advertise_peer = advertised("advertise_peer", layer.advertise_peer, &peer_listen)?;
        let advertise_http = match &http_listen {
            Some(http) => advertised("advertise_http", layer.advertise_http, http)?,
            None => String::new(),
        };
        let advertise_kafka = match &kafka_listen {
            Some(kafka) => advertised_kafka(layer.advertise_kafka, kafka, &advertise)?,
            None => String::new(),
        };
        let group_initial_delay = layer.group_initial_delay_ms.map(Duration::from_millis);
        Ok(Self {
            console: layer.console.options(layer.security.mode(), [&advertise, &advertise_http])?,
            external: ExternalConfig::new(layer.external, kafka_listen.as_deref(), may_expose)?,
            protocols: layer.protocols.enabled(may_expose)?,
            id,
            dir,
            listen,
            peer_listen,
            http_listen,
            schema_registry: layer.schema_registry.unwrap_or(true),
            kafka_listen,
            advertise,
            advertise_peer,
            advertise_http,
            advertise_kafka,
            seeds: seeds(layer.seed)?,
            rack: layer.rack.unwrap_or_default(),
            disk_reserve_bytes: layer.disk_reserve_bytes.unwrap_or(DISK_RESERVE_BYTES),
            direct_writes: layer.direct_writes.unwrap_or(true),
            balance_bytes_per_second: layer
                .balance_bytes_per_second
                .unwrap_or(BALANCE_BYTES_PER_SECOND),
            compaction_bytes_per_second: layer
                .compaction_bytes_per_second
                .unwrap_or(COMPACTION_BYTES_PER_SECOND),
            group_assignor: group_assignor(layer.group_assignor)?,
            group_initial_delay: group_initial_delay.unwrap_or(GROUP_INITIAL_DELAY),
            group_retention: group_retention(layer.group_retention_days),
            auto_create_topics: layer.auto_create_topics.unwrap_or(false),
            default_partitions: layer.default_partitions.unwrap_or(1),
            stop_wait: stop_wait(layer.stop_wait)?,
            log: LogOptions { filter: layer.log, format: layer.log_format },
            security: SecurityConfig::new(layer.security)?,
        })
    }

    /// Returns the source address for connections to other nodes. This is the address of the peer
    /// listener, if it is a specific IP address.
    pub(super) fn source(&self) -> Option<IpAddr> {
        let (host, _) = split_address(&self.peer_listen)?;
        ip(host).filter(|ip| !ip.is_unspecified())
    }
}

impl ServerConfig {
    /// Rejects fault injection if other machines could reach the server.
    pub(super) fn check_unreachable(&self) -> Result<(), CliError> {
        let listeners = [
            Some(&self.listen),
            Some(&self.peer_listen),
            self.http_listen.as_ref(),
            self.kafka_listen.as_ref(),
            self.external.listen.as_ref(),
            self.external.kafka_listen.as_ref(),
        ];
        let protocols = self.protocols.iter().map(|(_, address)| address);
        for listener in listeners.into_iter().flatten().chain(protocols) {
            if !split_address(listener).is_some_and(|(host, _)| is_loopback(host)) {
                return Err(CliError::Usage(format!(
                    "{listener} can be reached from other machines: a server with injected \
                     faults must listen on 127.0.0.1 only"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the address to advertise to Kafka clients. If the listener is bound to all addresses of
/// the machine, uses the host that is advertised to gRPC clients.
fn advertised_kafka(
    given: Option<String>,
    listen: &str,
    advertise: &str,
) -> Result<String, CliError> {
    let (host, port) = address("kafka_listen", listen)?;
    if given.is_none() && ip(host).is_some_and(|ip| ip.is_unspecified()) {
        let (host, _) = address("advertise", advertise)?;
        return Ok(format!("{host}:{port}"));
    }
    advertised("advertise_kafka", given, listen)
}

fn seeds(given: Option<Vec<String>>) -> Result<Vec<String>, CliError> {
    let seeds = given.unwrap_or_default();
    if seeds.is_empty() {
        let what =
            "the founding nodes, the same list on each of them; for a single node, its own address";
        return Err(missing("seed", what));
    }
    for (place, seed) in seeds.iter().enumerate() {
        address("seed", seed)?;
        if seeds.iter().take(place).any(|earlier| earlier == seed) {
            return Err(CliError::Usage(format!("--seed contains {seed} twice")));
        }
    }
    Ok(seeds)
}

fn group_assignor(given: Option<String>) -> Result<&'static dyn Assignor, CliError> {
    let Some(name) = given else { return Ok(&UniformSticky) };
    duramen_group::assignor(&name).ok_or_else(|| {
        let known = duramen_group::ASSIGNORS.map(Assignor::name).join(" or ");
        CliError::Usage(format!("unknown --group-assignor {name:?}; use {known}"))
    })
}

fn stop_wait(given: Option<String>) -> Result<Duration, CliError> {
    let Some(text) = given else { return Ok(limits::STOP_WAIT) };
    duramen_types::parse_duration(&text)
        .map_err(|_| CliError::Usage(format!("--stop-wait {text:?} is not a duration such as 30s")))
}

fn group_retention(days: Option<u64>) -> Duration {
    match days.unwrap_or(GROUP_RETENTION_DAYS) {
        0 => Duration::MAX,
        days => Duration::from_secs(days.saturating_mul(24 * 60 * 60)),
    }
}

/// For the fuzzer: whether a text is a valid configuration.
#[cfg(feature = "fuzz")]
pub(crate) fn read(text: &str) -> bool {
    Layer::from_toml(text).is_ok_and(|layer| ServerConfig::new(layer).is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn minimal() -> Layer {
        Layer {
            id: Some(1),
            dir: Some("data".into()),
            seed: Some(vec!["127.0.0.1:7650".into()]),
            ..Layer::default()
        }
    }

    fn wrong(layer: Layer) -> String {
        ServerConfig::new(layer).unwrap_err().to_string()
    }

    #[test]
    fn server_with_faults_is_only_reachable_locally() {
        let config = |listen: &str| {
            let (listen, insecure) = (Some(listen.to_owned()), Some(true));
            ServerConfig::new(Layer { listen, insecure, ..minimal() }).unwrap()
        };
        config("127.0.0.1:7650").check_unreachable().unwrap();
        for listen in ["10.0.0.1:7650", "example.org:7650"] {
            let error = config(listen).check_unreachable().unwrap_err().to_string();
            assert!(error.starts_with(listen) && error.contains("injected faults"), "{error}");
        }
    }

    #[test]
    fn flags_override_variables_the_file_and_defaults() {
        let flags = Layer { rack: Some("flag".into()), ..Layer::default() };
        let variables: BTreeMap<&str, &str> =
            [("DURAMEN_RACK", "variable"), ("DURAMEN_LISTEN", "127.0.0.1:1000")].into();
        let variables =
            Layer::from_environment(|name| variables.get(name).map(ToString::to_string)).unwrap();
        let file = Layer::from_toml(
            "rack = 'file'\nlisten = '127.0.0.1:2000'\nid = 9\ndir = 'data'\nseed = ['a:1']\n",
        )
        .unwrap();
        let config = ServerConfig::new(flags.or(variables).or(file)).unwrap();
        assert_eq!(config.rack, "flag");
        assert_eq!(config.listen, "127.0.0.1:1000");
        assert_eq!(config.id, 9);
        assert_eq!(config.disk_reserve_bytes, DISK_RESERVE_BYTES);
    }

    #[test]
    fn other_listeners_use_the_next_ports() {
        let config =
            ServerConfig::new(Layer { listen: Some("[::1]:8000".into()), ..minimal() }).unwrap();
        assert_eq!(config.http_listen.as_deref(), Some("[::1]:8001"));
        assert_eq!(config.peer_listen, "[::1]:8002");
        assert_eq!(config.advertise, "[::1]:8000");
        assert_eq!(config.advertise_peer, "[::1]:8002");
        assert_eq!(config.advertise_http, "[::1]:8001");
        assert!(
            wrong(Layer { listen: Some("127.0.0.1:65535".into()), ..minimal() })
                .contains("--peer-listen")
        );
    }

    #[test]
    fn connections_use_the_peer_listener_as_source_if_it_is_specific() {
        let source = |peers: &str| {
            let layer =
                Layer { peer_listen: Some(peers.into()), insecure: Some(true), ..minimal() };
            let layer = Layer { advertise_peer: Some("node-1.example:7652".into()), ..layer };
            ServerConfig::new(layer).unwrap().source().map(|ip| ip.to_string())
        };
        assert_eq!(source("127.0.0.2:7652").as_deref(), Some("127.0.0.2"));
        assert_eq!(source("[::1]:7652").as_deref(), Some("::1"));
        assert_eq!(source("localhost:7652"), None);
        assert_eq!(source("0.0.0.0:7652"), None);
    }

    #[test]
    fn kafka_clients_find_the_first_server_at_their_default_port() {
        let config = |listen: &str, kafka: Option<&str>| {
            let (listen, kafka_listen) = (Some(listen.into()), kafka.map(Into::into));
            let insecure = Some(true);
            let layer = Layer { listen, kafka_listen, insecure, ..minimal() };
            let advertise = Some("node-1.example:7650".to_owned());
            let (peer, http) = (advertise.clone(), advertise.clone());
            let layer = Layer { advertise, advertise_peer: peer, advertise_http: http, ..layer };
            let config = ServerConfig::new(layer).unwrap();
            (config.kafka_listen.unwrap_or_default(), config.advertise_kafka)
        };
        let same = |address: &str| (address.to_owned(), address.to_owned());
        assert_eq!(config("127.0.0.1:7650", None), same("127.0.0.1:9092"));
        assert_eq!(config("127.0.0.1:8000", None), same("127.0.0.1:8003"));
        assert_eq!(config("127.0.0.1:8000", Some("10.0.0.1:1")), same("10.0.0.1:1"));
        assert_eq!(config("127.0.0.1:8000", Some("off")), same(""));
        let (listen, advertise) = config("0.0.0.0:7650", None);
        assert_eq!((&*listen, &*advertise), ("0.0.0.0:9092", "node-1.example:9092"));
    }

    #[test]
    fn http_can_be_disabled() {
        let config = ServerConfig::new(Layer { http_listen: Some("off".into()), ..minimal() });
        let config = config.unwrap();
        assert_eq!((config.http_listen, config.advertise_http), (None, String::new()));
    }

    #[test]
    fn serving_other_machines_requires_insecure() {
        for host in ["0.0.0.0", "10.0.0.1", "node-1.example", "[::]"] {
            let layer = Layer { listen: Some(format!("{host}:7650")), ..minimal() };
            assert!(wrong(layer.clone()).contains("--insecure"), "{host}");
            let layer = Layer {
                insecure: Some(true),
                advertise: Some("node-1.example:7650".into()),
                advertise_peer: Some("node-1.example:7652".into()),
                advertise_http: Some("node-1.example:7651".into()),
                ..layer
            };
            assert!(ServerConfig::new(layer).is_ok(), "{host}");
        }
        for host in ["localhost", "127.0.0.1", "127.3.2.1", "[::1]"] {
            let layer = Layer { listen: Some(format!("{host}:7650")), ..minimal() };
            assert!(ServerConfig::new(layer).is_ok(), "{host}");
        }
    }

    #[test]
    fn unspecified_address_cannot_be_advertised() {
        let layer =
            Layer { listen: Some("0.0.0.0:7650".into()), insecure: Some(true), ..minimal() };
        assert!(wrong(layer).starts_with("--advertise is missing"));
    }

    #[test]
    fn error_for_a_missing_option_names_flag_and_variable() {
        let text = wrong(Layer { id: None, ..minimal() });
        assert!(text.contains("--id") && text.contains("DURAMEN_ID"), "{text}");
        assert!(wrong(Layer { id: Some(0), ..minimal() }).contains("--id"));
        assert!(wrong(Layer { dir: None, ..minimal() }).contains("--dir"));
        assert!(wrong(Layer { seed: Some(vec![]), ..minimal() }).contains("--seed"));
        let twice = vec!["a:1".into(), "b:1".into(), "a:1".into()];
        assert!(wrong(Layer { seed: Some(twice), ..minimal() }).contains("a:1 twice"));
    }

    #[test]
    fn default_assignor_is_uniform() {
        let with =
            |name: Option<&str>| Layer { group_assignor: name.map(str::to_owned), ..minimal() };
        let name = |given| ServerConfig::new(with(given)).unwrap().group_assignor.name();
        assert_eq!(
            [None, Some("uniform"), Some("range")].map(name),
            ["uniform", "uniform", "range"]
        );
        let text = wrong(with(Some("best")));
        assert!(text.contains("--group-assignor \"best\""), "{text}");
        assert!(text.contains("uniform or range"), "{text}");
    }

    #[test]
    fn group_retention_can_be_changed_or_disabled() {
        let retention = |group_retention_days| {
            ServerConfig::new(Layer { group_retention_days, ..minimal() }).unwrap().group_retention
        };
        let day = Duration::from_secs(24 * 60 * 60);
        assert_eq!([None, Some(7), Some(0)].map(retention), [day * 100, day * 7, Duration::MAX]);
    }

    #[test]
    fn unknown_key_is_rejected() {
        let error = Layer::from_toml("lisen = '127.0.0.1:1'").unwrap_err().to_string();
        assert!(error.contains("lisen") && error.contains("listen"), "{error}");
    }

    #[test]
    fn invalid_variable_is_named() {
        let with = |name: &'static str, value: &'static str| {
            Layer::from_environment(move |asked| (asked == name).then(|| value.to_owned()))
        };
        let text = with("DURAMEN_ID", "one").unwrap_err().to_string();
        assert!(text.starts_with("DURAMEN_ID"), "{text}");
        assert!(with("DURAMEN_INSECURE", "maybe").is_err());
        assert!(with("DURAMEN_LOG_FORMAT", "xml").is_err());
        assert_eq!(with("DURAMEN_ID", "").unwrap().id, None, "empty variables are ignored");
        let seeds = with("DURAMEN_SEED", "a:1, b:2").unwrap().seed;
        assert_eq!(seeds, Some(vec!["a:1".into(), "b:2".into()]));
    }

    #[test]
    fn only_enforced_security_replaces_insecure() {
        let with = |text: &str| {
            let file = Layer::from_toml(&format!("listen = 'a:1'\ntls_dir = 'b'\n{text}"));
            minimal().or(file.unwrap())
        };
        assert_eq!(ServerConfig::new(with("")).unwrap().security.mode, Mode::Enforce);
        assert!(wrong(with("security = 'permissive'")).contains("--insecure"));
        assert!(wrong(with("security = 'off'")).contains("--insecure"));
    }

    #[test]
    fn external_listeners_follow_the_rules_of_the_others() {
        let file = |text: &str| Layer::from_toml(text).unwrap().or(minimal());
        for name in ["external", "kafka_external"] {
            let open = format!("{name}_listen = '0.0.0.0:1'");
            let error = wrong(file(&open));
            assert!(error.contains("security is not enforced"), "{error}");
            let open = Layer { insecure: Some(true), ..file(&open) };
            assert!(wrong(open.clone()).contains("external-advertise is missing"));
            let variable = format!("DURAMEN_{}_ADVERTISE", name.to_uppercase());
            let read = |asked: &str| (asked == variable).then(|| "example.org:2".to_owned());
            let variables = Layer::from_environment(read).unwrap();
            assert!(wrong(variables.clone().or(minimal())).contains("external-listen is missing"));
            let config = ServerConfig::new(variables.or(open)).unwrap();
            config.check_unreachable().unwrap_err();
            let addresses = config.external.advertised;
            assert_eq!(addresses.client + &addresses.kafka, "example.org:2");
        }
        let alone = file("kafka_listen = 'off'\nkafka_external_listen = '127.0.0.1:1'");
        assert!(wrong(alone).contains("needs --kafka-listen"));
    }
}
