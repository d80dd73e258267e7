//! The cluster into which faults are injected. Each node has its own addresses and a proxy in front
//! of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use clap::ValueEnum;
use duramen_client::{Client, NewTopic};
use duramen_env::CrashMode;

use super::namespaces::{self, Namespaces};
use super::observer::Lives;
use super::{Links, NodeDisk, SmallDisk};
use crate::campaign::progress;
use crate::processes::{Cluster, Node, Outcome, Tool, distinct_addresses, eventually};

/// Options of a testbed.
#[derive(Clone, Debug)]
pub struct TestbedOptions {
    /// The program under test.
    pub program: PathBuf,
    /// Number of nodes, 3 to 5.
    pub nodes: u16,
    /// Where the nodes store their data.
    pub disks: Disks,
    /// How the nodes are connected.
    pub network: Network,
}

/// The network between the nodes of a testbed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Network {
    /// A proxy in front of each node, with loopback addresses. The proxies run in this process.
    #[default]
    Proxies,
    /// A network namespace for each node, connected by a bridge, which really drops packets. Needs
    /// root.
    Namespaces,
}

/// Where the nodes of a testbed store their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disks {
    /// In an ordinary directory.
    Plain,
    /// The last node uses a small file system. Needs root.
    SmallLast,
    /// All nodes use FUSE disks that can lose their power. The seed determines what a power failure
    /// keeps.
    Powered(u64),
}

/// A cluster with its network. The order of the fields is the order in which they are dropped:
/// disks must be unmounted before the cluster's directory is removed.
#[derive(Debug)]
pub struct Testbed {
    /// The disks of nodes that do not use an ordinary directory.
    pub disks: BTreeMap<u64, NodeDisk>,
    /// The nodes.
    pub cluster: Cluster,
    /// The network between the nodes.
    pub links: Links,
    replicas: usize,
    lives: Arc<Lives>,
    /// Directories of damaged replicas. A directory disappears when its replica has been replaced.
    damaged: BTreeMap<u64, Vec<PathBuf>>,
}

impl Testbed {
    /// Starts a cluster and waits until all nodes are ready.
    ///
    /// # Errors
    /// The cluster did not start, or was not ready in time.
    pub async fn start(options: &TestbedOptions) -> Outcome<Self> {
        let addresses = match options.network {
            Network::Proxies => distinct_addresses(options.nodes)?,
            Network::Namespaces => namespaces::addresses(options.nodes),
        };
        let dir = tempfile::Builder::new().prefix("duramen-chaos-").tempdir()?;
        let ids = 1..=u64::from(options.nodes);
        let peers: Vec<_> =
            ids.clone().zip(addresses.iter().map(|node| node.peer.clone())).collect();
        let links = match options.network {
            Network::Proxies => Links::start(&peers).await?,
            Network::Namespaces => {
                Links::of_namespaces(Namespaces::make(ids.clone()).await?, &peers)
            }
        };
        let mut nodes = Vec::new();
        for id in ids.clone() {
            let mut node = Node::new(&options.program, dir.path(), id, &addresses);
            node.set_option("--advertise-peer", links.address(id));
            if options.network == Network::Namespaces {
                // These addresses are not loopback addresses, but they are private to this test.
                node.add_switch("--insecure");
                node.set_launcher(links.launcher(id));
            }
            nodes.push(node);
        }
        let mut disks = BTreeMap::new();
        for node in &mut nodes {
            let disk = match options.disks {
                Disks::SmallLast if node.id == u64::from(options.nodes) => {
                    NodeDisk::Small(SmallDisk::under(node, dir.path())?)
                }
                Disks::Powered(seed) => NodeDisk::powered(node, seed)?,
                Disks::SmallLast | Disks::Plain => continue,
            };
            disks.insert(node.id, disk);
        }
        let cluster = Cluster::of(&options.program, dir, nodes).await?;
        let replicas = usize::from((options.nodes - 1) / 2 * 2 + 1);
        let lives = Arc::new(Lives::new(ids));
        Ok(Self { disks, cluster, links, replicas, lives, damaged: BTreeMap::new() })
    }

    /// Returns the ids of all nodes.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.cluster.nodes.iter().map(|node| node.id).collect()
    }

    /// Returns how many nodes can fail while the others still form a majority.
    #[must_use]
    pub fn minority(&self) -> usize {
        self.cluster.nodes.len().saturating_sub(1) / 2
    }

    /// Creates a topic with small segments and the usual number of replicas.
    ///
    /// # Errors
    /// The cluster is not available.
    pub async fn create_topic(&self, topic: NewTopic) -> Outcome<Client> {
        let client = self.cluster.client().await?;
        let topic = topic.replication_factor(u32::try_from(self.replicas)?);
        let topic = topic.config("segment.bytes", "64KiB").config("max.message.bytes", "16KiB");
        client.admin().create_topic(topic).await?;
        Ok(client)
    }

    /// Returns the number of replicas per partition, which is three for four nodes.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.replicas.min(self.cluster.nodes.len())
    }

    /// Returns the leaders of a topic's partitions, as reported by the leaders themselves.
    ///
    /// # Errors
    /// A partition has no leader in time.
    pub async fn leaders(&self, topic: &str, partitions: u32) -> Outcome<BTreeMap<u32, u64>> {
        let mut leaders = BTreeMap::new();
        for partition in 0..partitions {
            let leader = self.cluster.leader(topic, duramen_client::PartitionId::new(partition));
            leaders.insert(partition, leader.await?.0);
        }
        Ok(leaders)
    }

    /// Kills these nodes at the same time and waits until their processes have ended.
    ///
    /// # Errors
    /// A node is not running.
    pub async fn kill(&mut self, ids: &BTreeSet<u64>) -> Outcome {
        // Pause all of them first, so that none of them notices that another one has ended.
        self.freeze(ids)?;
        ids.iter().for_each(|id| self.lives.turn(*id));
        for id in ids {
            self.cluster.node(*id).send_kill()?;
        }
        for id in ids {
            self.cluster.node(*id).ended().await?;
        }
        Ok(())
    }

    /// Cuts the power of these nodes at the same time: first of their disks, then of their
    /// processes.
    ///
    /// # Errors
    /// A node is not running.
    pub async fn cut_power(&mut self, ids: &BTreeSet<u64>, mode: CrashMode) -> Outcome {
        self.freeze(ids)?;
        for disk in ids.iter().filter_map(|id| self.disks.get(id)) {
            disk.cut_power(mode);
        }
        self.kill(ids).await
    }

    /// Restores the power of these nodes without starting them.
    ///
    /// # Errors
    /// A disk cannot be mounted.
    pub fn power_on(&mut self, ids: &BTreeSet<u64>) -> Outcome {
        let mut disks = self.disks.iter_mut().filter(|(id, _)| ids.contains(id));
        disks.try_for_each(|(_, disk)| disk.power_on())
    }

    /// Keeps the cluster's directory when this value is dropped, and copies the data of FUSE disks
    /// into it. Returns the directory.
    pub fn keep(&mut self) -> PathBuf {
        let dir = self.cluster.keep().to_owned();
        for id in self.disks.keys() {
            let copy = dir.join(format!("{id}.copy"));
            let copied = std::process::Command::new("cp")
                .arg("-a")
                .args([dir.join(id.to_string()), copy])
                .status();
            if !copied.is_ok_and(|status| status.success()) {
                progress(format_args!("could not copy the data of node {id}"));
            }
        }
        dir
    }

    /// Shuts a node down cleanly.
    ///
    /// # Errors
    /// The node is not running, or fails to shut down.
    pub async fn terminate(&mut self, id: u64) -> Outcome {
        self.lives.turn(id);
        self.cluster.node(id).terminate().await
    }

    /// Starts these nodes without waiting until they are ready.
    ///
    /// # Errors
    /// A node cannot be started.
    pub fn start_nodes(&mut self, ids: &BTreeSet<u64>) -> Outcome {
        for id in ids {
            self.lives.turn(*id);
            self.cluster.node(*id).start()?;
        }
        Ok(())
    }

    /// Pauses these processes with SIGSTOP.
    ///
    /// # Errors
    /// A node is not running.
    pub fn freeze(&mut self, ids: &BTreeSet<u64>) -> Outcome {
        ids.iter().try_for_each(|id| self.cluster.node(*id).freeze())
    }

    /// Resumes paused processes.
    ///
    /// # Errors
    /// A node is not running.
    pub fn thaw(&mut self, ids: &BTreeSet<u64>) -> Outcome {
        ids.iter().try_for_each(|id| self.cluster.node(*id).thaw())
    }

    /// Waits until the metadata group has the expected number of voters.
    ///
    /// # Errors
    /// It does not in time.
    pub async fn wait_voters(&self) -> Outcome {
        let wanted = self.replicas();
        let node = self.cluster.nodes.first().ok_or("no node")?;
        eventually(&format!("the metadata group has {wanted} voters"), async || {
            let known = node.wire().describe_cluster().await?.nodes;
            let voters = known.iter().filter(|node| node.metadata_voter && node.alive).count();
            if voters >= wanted { Ok(()) } else { Err(format!("{voters} voters").into()) }
        })
        .await
    }

    /// Shuts all nodes down cleanly and verifies their files. The nodes stay down.
    ///
    /// # Errors
    /// A node fails to shut down, a file is damaged, or two replicas have different histories.
    pub async fn verify(&mut self) -> Outcome<usize> {
        for id in self.ids() {
            self.lives.turn(id);
        }
        self.cluster.terminate_all().await?;
        let tool = self.cluster.tool();
        verify(&tool, &self.cluster).await
    }

    /// Ignores reports from this node about its replicas, because they are being replaced.
    pub(super) fn distrust(&self, id: u64) {
        self.lives.distrust(id);
    }

    /// Notes that a replica of this node was damaged. It will be replaced when the damage is
    /// detected.
    pub(super) fn damaged(&mut self, id: u64, replica: PathBuf) {
        self.distrust(id);
        self.damaged.entry(id).or_default().push(replica);
    }

    /// Returns a node whose damage has not been detected yet.
    pub(super) fn unsound(&self) -> Option<u64> {
        let is_there = |replicas: &Vec<PathBuf>| replicas.iter().any(|replica| replica.exists());
        self.damaged.iter().find(|(_, replicas)| is_there(replicas)).map(|(id, _)| *id)
    }

    /// Waits until all damaged replicas are replaced, and their files removed.
    pub(super) async fn wait_repaired(&self) -> Outcome {
        eventually("damaged replicas are replaced", async || match self.unsound() {
            Some(id) => Err(format!("node {id} still has one").into()),
            None => Ok(()),
        })
        .await
    }

    /// Accepts reports from all nodes again, because all replicas are in sync. Nodes with
    /// undetected damage remain excluded.
    pub(super) fn trust_sound(&mut self) {
        for id in self.ids() {
            let damaged = self.damaged.entry(id).or_default();
            damaged.retain(|replica| replica.exists());
            if damaged.is_empty() {
                self.lives.trust(id);
            }
        }
    }

    pub(super) fn lives(&self) -> Arc<Lives> {
        Arc::clone(&self.lives)
    }
}

/// Checks that the files of all nodes are intact and consistent. Returns the number of pairs of
/// replicas that end with the same entry.
async fn verify(tool: &Tool, cluster: &Cluster) -> Outcome<usize> {
    let dirs: Vec<_> = cluster.nodes.iter().map(|node| node.dir.as_path()).collect();
    let verified = tool.verify(&dirs).await?;
    if !verified.sound || !verified.disagreements.is_empty() {
        return Err(format!("the nodes' files are damaged or inconsistent: {verified:?}").into());
    }
    let mut ends = BTreeMap::<(&str, u64), &str>::new();
    let mut alike = 0;
    for finding in &verified.findings {
        let (start, end) = finding.offsets;
        if finding.records != end - start {
            return Err(format!("missing entries in {finding:?}").into());
        }
        let place = (finding.partition.as_str(), finding.indexes.1);
        if let Some(chain) = ends.insert(place, &finding.chain) {
            alike += 1;
            if chain != finding.chain {
                let (partition, index) = place;
                return Err(format!("{partition}: two histories up to entry {index}").into());
            }
        }
    }
    Ok(alike)
}
