//! The configuration of a server: its options with their defaults, validated.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use duramen_auth::Mode;
use duramen_broker::MemoryBudget;
use duramen_broker::limits::{
    BALANCE_BYTES_PER_SECOND, COMPACTION_BYTES_PER_SECOND, DISK_RESERVE_BYTES,
};
use duramen_command::connect::split_address;
use duramen_command::error::CliError;
use duramen_command::limits::{
    DEFAULT_SERVER, DEV_PORT, HTTP_PORT_STEP, KAFKA_PORT, KAFKA_PORT_STEP, PEER_PORT_STEP,
};
use duramen_command::logging::LogOptions;
use duramen_group::{Assignor, UniformSticky};

use super::address::{OFF, address, advertised, check_reach, ip, is_loopback, missing, port_after};
use super::external::ExternalConfig;
use super::memory;
use super::options::Options;
use super::protocols::Protocol;
use super::security_config::SecurityConfig;
use super::tier::TierSettings;
use crate::limits;

/// The default log filter. Libraries log a warning for every call to an unreachable node, several
/// per second and partition. Our own crates log the relevant ones once.
pub(crate) fn log_default() -> String {
    format!("error,duramen=info,audit=info,{}", duramen_raft::LIBRARY_LOG_FILTER)
}

/// How long the first rebalance of an empty group of Kafka clients waits for more members. Kafka's
/// default: consumers that start together then get their partitions at once.
const GROUP_INITIAL_DELAY: Duration = Duration::from_secs(3);

/// How long an unused group is kept. A monthly job keeps its offsets even if it misses two runs.
const GROUP_RETENTION_DAYS: u64 = 100;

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
    /// The memory that the node may use.
    pub(crate) memory: MemoryBudget,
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
    pub(super) tier: Option<TierSettings>,
    pub(super) security: SecurityConfig,
    pub(super) console: duramen_http::ConsoleOptions,
    pub(super) external: ExternalConfig,
    /// The enabled listeners for clients of other queue systems.
    pub(super) protocols: Vec<(Protocol, String)>,
    pub(super) amqp: duramen_amqp::AmqpOptions,
    pub(super) push_hosts: duramen_pubsub::PushHosts,
}

impl ServerConfig {
    /// Adds the defaults and validates the configuration.
    pub(super) fn new(options: Options) -> Result<Self, CliError> {
        let options = options.with_full_paths()?.with_memory(memory::limit())?;
        let id = options.id.filter(|id| *id > 0);
        let id = id.ok_or_else(|| missing("id", "the node's id in the cluster, starting at 1"))?;
        let dir = options.dir.clone().ok_or_else(|| missing("dir", "the node's data directory"))?;
        let listen = options.listen.clone().unwrap_or_else(|| DEFAULT_SERVER.to_owned());
        address("listen", &listen)?;
        let behind = |step| port_after(&listen, step);
        let peer_listen = options.peer_listen.clone().map_or_else(|| behind(PEER_PORT_STEP), Ok)?;
        let http_listen = options.http_listen.clone().map_or_else(|| behind(HTTP_PORT_STEP), Ok)?;
        let http_listen = Some(http_listen).filter(|http| http != OFF);
        let kafka_listen = kafka_listen(options.kafka_listen.clone(), &listen)?;
        let may_expose = options.insecure == Some(true) || options.mode() == Mode::Enforce;
        let listeners = [
            ("listen", Some(&listen)),
            ("peer_listen", Some(&peer_listen)),
            ("http_listen", http_listen.as_ref()),
            ("kafka_listen", kafka_listen.as_ref()),
        ];
        for (name, listener) in listeners {
            listener.map_or(Ok(()), |listener| check_reach(name, listener, may_expose))?;
        }
        let advertise = advertised("advertise", options.advertise.clone(), &listen)?;
        let advertise_peer =
            advertised("advertise_peer", options.advertise_peer.clone(), &peer_listen)?;
        let http =
            |http: &String| advertised("advertise_http", options.advertise_http.clone(), http);
        let advertise_http = http_listen.as_ref().map(http).transpose()?.unwrap_or_default();
        let advertise_kafka = match &kafka_listen {
            Some(kafka) => advertised_kafka(options.advertise_kafka.clone(), kafka, &advertise)?,
            None => String::new(),
        };
        let group_initial_delay = options.group_initial_delay_ms.map(Duration::from_millis);
        Ok(Self {
            console: options.console([&advertise, &advertise_http])?,
            external: ExternalConfig::new(&options, kafka_listen.as_deref(), may_expose)?,
            protocols: options.protocols(may_expose)?,
            tier: TierSettings::new(&options)?,
            memory: options.budget(),
            amqp: options.amqp(),
            push_hosts: options.push_hosts()?,
            security: SecurityConfig::new(&options)?,
            id,
            dir,
            listen,
            peer_listen,
            http_listen,
            schema_registry: options.schema_registry.unwrap_or(true),
            kafka_listen,
            advertise,
            advertise_peer,
            advertise_http,
            advertise_kafka,
            seeds: seeds(options.seed)?,
            rack: options.rack.unwrap_or_default(),
            disk_reserve_bytes: options.disk_reserve_bytes.unwrap_or(DISK_RESERVE_BYTES),
            direct_writes: options.direct_writes.unwrap_or(true),
            balance_bytes_per_second: options
                .balance_bytes_per_second
                .unwrap_or(BALANCE_BYTES_PER_SECOND),
            compaction_bytes_per_second: options
                .compaction_bytes_per_second
                .unwrap_or(COMPACTION_BYTES_PER_SECOND),
            group_assignor: group_assignor(options.group_assignor)?,
            group_initial_delay: group_initial_delay.unwrap_or(GROUP_INITIAL_DELAY),
            group_retention: group_retention(options.group_retention_days),
            auto_create_topics: options.auto_create_topics.unwrap_or(false),
            default_partitions: options.default_partitions.unwrap_or(1),
            stop_wait: stop_wait(options.stop_wait)?,
            log: LogOptions { filter: options.log, format: options.log_format },
        })
    }

    /// Returns the source address for connections to other nodes. This is the address of the peer
    /// listener, if it is a specific IP address.
    pub(super) fn source(&self) -> Option<IpAddr> {
        let (host, _) = split_address(&self.peer_listen)?;
        ip(host).filter(|ip| !ip.is_unspecified())
    }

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

fn kafka_listen(given: Option<String>, listen: &str) -> Result<Option<String>, CliError> {
    let (host, port) = address("listen", listen)?;
    Ok(match given {
        Some(kafka) if kafka == OFF => None,
        Some(kafka) => Some(kafka),
        // Only the server on the default port uses Kafka's, so that several can share a machine.
        None if port == DEV_PORT => Some(format!("{host}:{KAFKA_PORT}")),
        None => Some(port_after(listen, KAFKA_PORT_STEP)?),
    })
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
    duramen_command::values::duration(&text).map_err(|error| {
        CliError::Usage(format!("--stop-wait {text:?} is not a duration such as 30s: {error}"))
    })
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
    Options::from_toml(text).is_ok_and(|options| ServerConfig::new(options).is_ok())
}

#[cfg(test)]
mod tests {

    use super::*;

    fn minimal() -> Options {
        Options {
            id: Some(1),
            dir: Some("data".into()),
            seed: Some(vec!["127.0.0.1:7650".into()]),
            ..Options::default()
        }
    }

    /// Adds the lines of a file to the minimal options.
    fn file(text: &str) -> Options {
        let Options { id, dir, seed, .. } = minimal();
        Options { id, dir, seed, ..Options::from_toml(text).unwrap() }
    }

    fn wrong(options: Options) -> String {
        ServerConfig::new(options).unwrap_err().to_string()
    }

    #[test]
    fn server_with_faults_is_only_reachable_locally() {
        let config = |listen: &str| {
            let (listen, insecure) = (Some(listen.to_owned()), Some(true));
            ServerConfig::new(Options { listen, insecure, ..minimal() }).unwrap()
        };
        config("127.0.0.1:7650").check_unreachable().unwrap();
        for listen in ["10.0.0.1:7650", "example.org:7650"] {
            let error = config(listen).check_unreachable().unwrap_err().to_string();
            assert!(error.starts_with(listen) && error.contains("injected faults"), "{error}");
        }
    }

    #[test]
    fn other_listeners_use_the_next_ports() {
        let config =
            ServerConfig::new(Options { listen: Some("[::1]:8000".into()), ..minimal() }).unwrap();
        assert_eq!(config.http_listen.as_deref(), Some("[::1]:8001"));
        assert_eq!(config.peer_listen, "[::1]:8002");
        assert_eq!(config.advertise, "[::1]:8000");
        assert_eq!(config.advertise_peer, "[::1]:8002");
        assert_eq!(config.advertise_http, "[::1]:8001");
        assert!(
            wrong(Options { listen: Some("127.0.0.1:65535".into()), ..minimal() })
                .contains("--peer-listen")
        );
    }

    #[test]
    fn connections_use_the_peer_listener_as_source_if_it_is_specific() {
        let source = |peers: &str| {
            let options =
                Options { peer_listen: Some(peers.into()), insecure: Some(true), ..minimal() };
            let options = Options { advertise_peer: Some("node-1.example:7652".into()), ..options };
            ServerConfig::new(options).unwrap().source().map(|ip| ip.to_string())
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
            let options = Options { listen, kafka_listen, insecure, ..minimal() };
            let advertise = Some("node-1.example:7650".to_owned());
            let (peer, http) = (advertise.clone(), advertise.clone());
            let options =
                Options { advertise, advertise_peer: peer, advertise_http: http, ..options };
            let config = ServerConfig::new(options).unwrap();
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
        let config = ServerConfig::new(Options { http_listen: Some("off".into()), ..minimal() });
        let config = config.unwrap();
        assert_eq!((config.http_listen, config.advertise_http), (None, String::new()));
    }

    #[test]
    fn serving_other_machines_requires_insecure() {
        for host in ["0.0.0.0", "10.0.0.1", "node-1.example", "[::]"] {
            let options = Options { listen: Some(format!("{host}:7650")), ..minimal() };
            assert!(wrong(options.clone()).contains("--insecure"), "{host}");
            let options = Options {
                insecure: Some(true),
                advertise: Some("node-1.example:7650".into()),
                advertise_peer: Some("node-1.example:7652".into()),
                advertise_http: Some("node-1.example:7651".into()),
                ..options
            };
            assert!(ServerConfig::new(options).is_ok(), "{host}");
        }
        for host in ["localhost", "127.0.0.1", "127.3.2.1", "[::1]"] {
            let options = Options { listen: Some(format!("{host}:7650")), ..minimal() };
            assert!(ServerConfig::new(options).is_ok(), "{host}");
        }
    }

    #[test]
    fn unspecified_address_cannot_be_advertised() {
        let options =
            Options { listen: Some("0.0.0.0:7650".into()), insecure: Some(true), ..minimal() };
        assert!(wrong(options).starts_with("--advertise is missing"));
    }

    #[test]
    fn error_for_a_missing_option_names_flag_and_variable() {
        let text = wrong(Options { id: None, ..minimal() });
        assert!(text.contains("--id") && text.contains("DURAMEN_ID"), "{text}");
        assert!(wrong(Options { id: Some(0), ..minimal() }).contains("--id"));
        assert!(wrong(Options { dir: None, ..minimal() }).contains("--dir"));
        assert!(wrong(Options { seed: Some(vec![]), ..minimal() }).contains("--seed"));
        let twice = vec!["a:1".into(), "b:1".into(), "a:1".into()];
        assert!(wrong(Options { seed: Some(twice), ..minimal() }).contains("a:1 twice"));
    }

    #[test]
    fn default_assignor_is_uniform() {
        let with =
            |name: Option<&str>| Options { group_assignor: name.map(str::to_owned), ..minimal() };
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
            ServerConfig::new(Options { group_retention_days, ..minimal() })
                .unwrap()
                .group_retention
        };
        let day = Duration::from_secs(24 * 60 * 60);
        assert_eq!([None, Some(7), Some(0)].map(retention), [day * 100, day * 7, Duration::MAX]);
    }

    #[test]
    fn only_enforced_security_replaces_insecure() {
        let with = |text: &str| file(&format!("listen = 'a:1'\ntls_dir = 'b'\n{text}"));
        assert_eq!(ServerConfig::new(with("")).unwrap().security.mode, Mode::Enforce);
        assert!(wrong(with("security = 'permissive'")).contains("--insecure"));
        assert!(wrong(with("security = 'off'")).contains("--insecure"));
    }

    #[test]
    fn external_listeners_follow_the_rules_of_the_others() {
        for name in ["external", "kafka_external"] {
            let open = format!("{name}_listen = '0.0.0.0:1'");
            let error = wrong(file(&open));
            assert!(error.contains("security is not enforced"), "{error}");
            let open = Options { insecure: Some(true), ..file(&open) };
            assert!(wrong(open.clone()).contains("external-advertise is missing"));
            let variable = format!("DURAMEN_{}_ADVERTISE", name.to_uppercase());
            let read = |asked: &str| (asked == variable).then(|| "example.org:2".to_owned());

            assert!(
                wrong(minimal().with_variables(read).unwrap())
                    .contains("external-listen is missing")
            );
            let config = ServerConfig::new(open.with_variables(read).unwrap()).unwrap();
            config.check_unreachable().unwrap_err();
            let addresses = config.external.advertised;
            assert_eq!(addresses.client + &addresses.kafka, "example.org:2");
        }
        let alone = file("kafka_listen = 'off'\nkafka_external_listen = '127.0.0.1:1'");
        assert!(wrong(alone).contains("needs --kafka-listen"));
    }
}
