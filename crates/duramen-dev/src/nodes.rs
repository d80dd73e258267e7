//! Runs nodes as local processes: their addresses, and how to start and stop them.

mod local;
mod ready;
mod secure;
pub(crate) mod servicebus;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;

use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::{HTTP_PORT_STEP, KAFKA_PORT, KAFKA_PORT_STEP, PEER_PORT_STEP};
use duramen_command::login::IDENTITY_ENVIRONMENT;
use duramen_env::{Env, Listener};
use duramen_server::Protocol;
use tokio::process::{Child, Command};

use crate::limits;
pub(crate) use local::LocalCluster;
pub(crate) use ready::wait_ready;
pub(crate) use secure::SecureFiles;

/// The only host on which local nodes listen.
const HOST: &str = "127.0.0.1";

/// A node of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodePlan {
    pub(crate) id: u64,
    pub(crate) grpc: String,
    pub(crate) http: String,
    pub(crate) peer: String,
    pub(crate) kafka: String,
    /// The addresses for [`Protocol::ALL`].
    pub(crate) protocols: [String; 4],
    pub(crate) dir: PathBuf,
}

impl NodePlan {
    /// Returns the addresses of all its listeners.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.grpc, &self.http, &self.peer, &self.kafka].into_iter().chain(&self.protocols)
    }

    /// Returns the listeners for clients of other queue systems.
    pub(crate) fn protocols(&self) -> impl Iterator<Item = (Protocol, &String)> {
        Protocol::ALL.into_iter().zip(&self.protocols)
    }
}

/// A local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterPlan {
    pub(crate) nodes: Vec<NodePlan>,
    /// Number of partitions of topics that Kafka clients create without specifying it.
    pub(crate) default_partitions: u32,
    /// The flags of tiered storage for every node.
    pub(crate) tier_flags: Vec<String>,
    /// Whether missing topics are created when Kafka clients request them.
    pub(crate) auto_create_topics: bool,
    /// How long a new group of Kafka clients waits for more members.
    pub(crate) group_initial_delay_ms: u64,
    /// Present if the nodes enforce security.
    pub(crate) secure: Option<SecureFiles>,
}

/// Listeners on the last port of each node's range. They stop other clusters from choosing the
/// range while its node starts or restarts.
pub(crate) type Reservation = Vec<Box<dyn Listener>>;

/// The destination of a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogTo {
    /// The file `log` in the node's directory.
    File,
    /// A pipe that the caller reads.
    Pipe,
}

impl ClusterPlan {
    /// Plans the nodes 1 to `count`. Node i uses port `port` + 10 (i - 1) for gRPC, the next one
    /// for HTTP and the one after that for other nodes. Its data is in `dir`/i.
    pub(crate) fn new(count: u64, port: u16, dir: &Path) -> Result<Self, CliError> {
        let nodes = (1..=count).map(|id| {
            let step = u16::try_from(id - 1).ok()?.checked_mul(limits::DEV_PORT_STEP)?;
            let grpc = port.checked_add(step)?;
            let http = grpc.checked_add(HTTP_PORT_STEP)?;
            let peer = grpc.checked_add(PEER_PORT_STEP)?;
            let kafka = grpc.checked_add(KAFKA_PORT_STEP)?;
            grpc.checked_add(limits::DEV_PORT_STEP - 1)?;
            Some(NodePlan {
                id,
                grpc: format!("{HOST}:{grpc}"),
                http: format!("{HOST}:{http}"),
                peer: format!("{HOST}:{peer}"),
                kafka: format!("{HOST}:{kafka}"),
                protocols: limits::PROTOCOL_PORT_STEPS.map(|it| format!("{HOST}:{}", grpc + it)),
                dir: dir.join(id.to_string()),
            })
        });
        let nodes = nodes.collect::<Option<Vec<_>>>();
        let nodes = nodes.filter(|nodes| !nodes.is_empty()).ok_or_else(|| {
            CliError::Usage(format!(
                "there are not enough ports for {count} nodes after {port}; use a lower --port"
            ))
        })?;
        Ok(Self {
            nodes,
            default_partitions: 1,
            tier_flags: Vec::new(),
            auto_create_topics: true,
            group_initial_delay_ms: 0,
            secure: None,
        })
    }

    /// Like [`new`](Self::new), with ports that are currently free.
    pub(crate) async fn on_free_ports(
        env: &Env,
        count: u64,
        dir: &Path,
    ) -> Result<(Self, Reservation), CliError> {
        let step = u64::from(limits::DEV_PORT_STEP);
        let slots = u64::try_from(limits::FREE_PORTS.len()).unwrap_or(0) / step;
        for _ in 0..slots {
            let offset = u16::try_from(env.random.below(slots) * step).unwrap_or(0);
            let port = limits::FREE_PORTS.start + offset;
            let plan = Self::new(count, port, dir)?;
            if let Some(reservation) = plan.reserve(env, port).await
                && plan.is_free(env).await
            {
                return Ok((plan, reservation));
            }
        }
        Err(CliError::Failed(format!("there are no free ports in {:?}", limits::FREE_PORTS)))
    }

    async fn reserve(&self, env: &Env, first_port: u16) -> Option<Reservation> {
        let step = limits::DEV_PORT_STEP;
        let mut reservation = Reservation::new();
        for port in (first_port + step - 1..).step_by(step.into()).take(self.nodes.len()) {
            reservation.push(env.net.listen(&format!("{HOST}:{port}")).await.ok()?);
        }
        Some(reservation)
    }

    async fn is_free(&self, env: &Env) -> bool {
        for address in self.nodes.iter().flat_map(NodePlan::addresses) {
            if env.net.listen(address).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Uses Kafka's usual ports: 9092 for the first node, 9093 for the second, and so on. Changes
    /// nothing if one of them is in use.
    pub(crate) async fn use_kafka_ports(&mut self, env: &Env) {
        let ports = (KAFKA_PORT..).map(|port| format!("{HOST}:{port}"));
        let ports: Vec<String> = ports.take(self.nodes.len()).collect();
        for address in &ports {
            if env.net.listen(address).await.is_err() {
                return;
            }
        }
        for (node, address) in self.nodes.iter_mut().zip(ports) {
            node.kafka = address;
        }
    }

    /// Gives the first node the usual ports of other queue systems, where they are free.
    pub(crate) async fn use_protocol_ports(&mut self, env: &Env) {
        let addresses = self.nodes.iter_mut().take(1).flat_map(|node| &mut node.protocols);
        for (address, port) in addresses.zip(limits::PROTOCOL_PORTS) {
            let usual = format!("{HOST}:{port}");
            if env.net.listen(&usual).await.is_ok() {
                *address = usual;
            }
        }
    }

    /// Creates certificates in `dir`, and makes `context` log in with that of a node.
    pub(crate) fn make_secure(
        &mut self,
        context: &mut Context,
        dir: &Path,
    ) -> Result<(), CliError> {
        let files = SecureFiles::create(context, self.nodes.len() as u64, dir)?;
        context.login = self.secure.insert(files).node_login()?;
        Ok(())
    }

    /// Returns the addresses for Kafka clients.
    pub(crate) fn kafka_servers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.kafka.clone()).collect()
    }

    /// The client addresses of all nodes, used as the seed list.
    pub(crate) fn servers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.grpc.clone()).collect()
    }

    /// Starts a node by running this program as `duramen server`. The node exits when its stdin is
    /// closed, and therefore always together with this process. If `faults_seed` is set, the node
    /// accepts faults through stdin and reports them on stdout.
    pub(crate) fn spawn(
        &self,
        node: &NodePlan,
        log: LogTo,
        faults_seed: Option<u64>,
    ) -> Result<Child, CliError> {
        // After a new build has replaced the file, the system no longer tells its path.
        static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
        let program = std::env::current_exe()
            .map_err(|source| CliError::System { action: "find this program", source })?;
        let program = PROGRAM.get_or_init(|| program);
        std::fs::create_dir_all(&node.dir).map_err(CliError::file("create", &node.dir))?;
        let stderr = match log {
            LogTo::Pipe => Stdio::piped(),
            LogTo::File => {
                let path = node.dir.join("log");
                let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
                file.map_err(CliError::file("open", &path))?.into()
            }
        };
        let mut command = Command::new(program);
        // Variables that configure the user's own server must not affect these nodes.
        for variable in duramen_server::variables().chain(IDENTITY_ENVIRONMENT.map(String::from)) {
            command.env_remove(variable);
        }
        command
            .arg("server")
            .args(["--id", &node.id.to_string()])
            .arg("--dir")
            .arg(&node.dir)
            .args(["--listen", &node.grpc, "--peer-listen", &node.peer])
            .args(["--http-listen", &node.http, "--seed", &self.servers().join(",")])
            .args(["--kafka-listen", &node.kafka])
            .args(["--push-hosts", "localhost,127.0.0.1,[::1]"])
            // In a local cluster, new groups need not wait for more members.
            .args(["--group-initial-delay-ms", &self.group_initial_delay_ms.to_string()])
            .args(self.auto_create_topics.then_some("--auto-create-topics"))
            .args(["--default-partitions", &self.default_partitions.to_string()])
            .args(&self.tier_flags)
            .arg("--exit-with-stdin")
            .stdin(Stdio::piped())
            .stdout(if faults_seed.is_some() { Stdio::piped() } else { Stdio::null() })
            .stderr(stderr)
            // Only the parent should receive Ctrl-C. It then stops its nodes.
            .process_group(0)
            .kill_on_drop(true);
        for (protocol, address) in node.protocols() {
            command.arg(format!("--{}", protocol.flag())).arg(address);
        }
        if let Some(secure) = &self.secure {
            command.arg("--tls-dir").arg(secure.node_dir(node.id));
        }
        if let Some(seed) = faults_seed {
            command.args(["--faults-from-stdin", &seed.to_string()]);
        }
        command.spawn().map_err(|source| CliError::System { action: "start a node", source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_directories_depend_on_the_node_id() {
        let plan = ClusterPlan::new(3, 7650, Path::new("data")).unwrap();
        let third = NodePlan {
            id: 3,
            grpc: "127.0.0.1:7670".into(),
            http: "127.0.0.1:7671".into(),
            peer: "127.0.0.1:7672".into(),
            kafka: "127.0.0.1:7673".into(),
            protocols: [7674, 7675, 7676, 7677].map(|port| format!("127.0.0.1:{port}")),
            dir: "data/3".into(),
        };
        assert_eq!(plan.nodes[2], third);
        assert_eq!(plan.servers(), ["127.0.0.1:7650", "127.0.0.1:7660", "127.0.0.1:7670"]);
    }

    #[test]
    fn invalid_ports_are_rejected() {
        assert!(ClusterPlan::new(3, 65_520, Path::new("data")).is_err());
        assert!(ClusterPlan::new(0, 7650, Path::new("data")).is_err());
    }

    #[tokio::test]
    async fn free_ports_are_usable() {
        let env = Env::real();
        let (plan, _reservation) =
            ClusterPlan::on_free_ports(&env, 3, Path::new("data")).await.unwrap();
        let taken = env.net.listen(&plan.nodes[1].http).await.unwrap();
        assert!(!plan.is_free(&env).await);
        drop(taken);
        assert!(plan.is_free(&env).await);
    }

    #[tokio::test]
    async fn clusters_that_have_not_started_yet_get_different_ports() {
        let (env, mut planned) = (Env::real(), Vec::new());
        for _ in 0..80 {
            planned.push(ClusterPlan::on_free_ports(&env, 3, Path::new("data")).await.unwrap());
        }
        let servers = planned.iter().flat_map(|(plan, _)| plan.servers());
        assert_eq!(servers.collect::<std::collections::BTreeSet<_>>().len(), 240);
    }
}
