//! The machines of a cluster and the work of their operator.

use std::path::{Path, PathBuf};

use duramen_env::{Random as _, SeededRandom};

use super::{Event, TOPIC};
use crate::campaign::progress;
use crate::processes::{Cluster, Node, NodeAddresses, Outcome, eventually, free_addresses};

/// Number of replicas of each partition in a cluster with enough nodes.
const REPLICAS: usize = 3;

/// Maximum number of voters in the metadata group.
const VOTERS_MAX: usize = 5;

/// The topic with the state of all consumer groups. It gets all of its replicas by itself when there
/// are three nodes.
const GROUPS_TOPIC: &str = "__duramen_groups";

/// A cluster whose machines change. Node ids are never reused.
#[derive(Debug)]
pub struct Machines {
    /// The current machines.
    pub cluster: Cluster,
    program: PathBuf,
    next_id: u64,
}

fn one_address() -> Outcome<NodeAddresses> {
    Ok(free_addresses(1)?.pop().ok_or("no address")?)
}

impl Machines {
    /// Starts a cluster with one machine.
    ///
    /// # Errors
    /// The node is not ready in time.
    pub async fn start(program: &Path) -> Outcome<Self> {
        let dir = tempfile::Builder::new().prefix("duramen-life-").tempdir()?;
        let addresses = one_address()?;
        let seeds = [addresses.client.clone()];
        let first = Node::with_seeds(program, dir.path(), (1, addresses), &seeds);
        let cluster = Cluster::of(program, dir, vec![first]).await?;
        Ok(Self { cluster, program: program.to_owned(), next_id: 2 })
    }

    /// Applies an event, runs the operator's commands, and waits until the cluster has recovered.
    ///
    /// # Errors
    /// A command failed, or the cluster has not recovered in time.
    pub async fn apply(&mut self, event: Event, random: &SeededRandom) -> Outcome {
        match event {
            Event::Grow => self.grow().await?,
            Event::Lose => {
                let lost = self.lose(random).await?;
                self.remove(lost).await?;
            }
            Event::Retire => {
                let retired = self.choose(random);
                self.remove(retired).await?;
                // A removed node stops by itself.
                self.cluster.node(retired).ended().await?;
                self.forget(retired)?;
            }
            Event::Replace => {
                let lost = self.lose(random).await?;
                self.add().await?;
                self.remove(lost).await?;
            }
            Event::Readdress => {
                let moved = self.choose(random);
                let seeds = self.cluster.addresses();
                let node = self.cluster.node(moved);
                node.terminate().await?;
                node.set_addresses(one_address()?, &seeds);
                node.start()?;
            }
            Event::Relocate => {
                self.cluster.terminate_all().await?;
                let addresses = free_addresses(u16::try_from(self.cluster.nodes.len())?)?;
                let seeds: Vec<_> = addresses.iter().map(|node| node.client.clone()).collect();
                for (node, addresses) in self.cluster.nodes.iter_mut().zip(addresses) {
                    node.set_addresses(addresses, &seeds);
                }
                self.cluster.start_all()?;
            }
            Event::Restart => {
                self.cluster.terminate_all().await?;
                self.cluster.start_all()?;
            }
            Event::Outage => {
                self.cluster.kill_all().await?;
                self.cluster.start_all()?;
            }
        }
        self.wait_recovered().await
    }

    /// Waits until all nodes are ready and know the current members, and all partitions have all of
    /// their replicas in sync.
    async fn wait_recovered(&mut self) -> Outcome {
        for node in &mut self.cluster.nodes {
            if let Some(status) = node.has_died()? {
                return Err(format!("node {} ended by itself: {status}", node.id).into());
            }
        }
        self.cluster.wait_ready().await?;
        let members = self.ids();
        let available = members.len().min(VOTERS_MAX);
        // An even number of voters tolerates no more failures than one less.
        let voters = if available.is_multiple_of(2) { available - 1 } else { available };
        for node in &self.cluster.nodes {
            eventually(&format!("node {} knows the members", node.id), async || {
                let known = node.wire().describe_cluster().await?.nodes;
                let mut ids: Vec<u64> =
                    known.iter().filter_map(|known| Some(known.node.as_ref()?.id)).collect();
                ids.sort_unstable();
                let found = known.iter().filter(|known| known.metadata_voter).count();
                if ids == members && found == voters {
                    return Ok(());
                }
                let expected = format!("not {members:?} with {voters}");
                Err(format!("it knows {ids:?} with {found} voters, {expected}").into())
            })
            .await?;
        }
        self.cluster.wait_in_sync(TOPIC, members.len().min(REPLICAS)).await?;
        let replicas = if members.len() >= REPLICAS { REPLICAS } else { 1 };
        self.cluster.wait_in_sync(GROUPS_TOPIC, replicas).await
    }

    fn ids(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.cluster.nodes.iter().map(|node| node.id).collect();
        ids.sort_unstable();
        ids
    }

    fn choose(&self, random: &SeededRandom) -> u64 {
        let ids = self.ids();
        let place = random.below(u64::try_from(ids.len()).unwrap_or(1));
        usize::try_from(place).ok().and_then(|place| ids.get(place).copied()).unwrap_or_default()
    }

    /// Kills a machine and deletes its disk. Returns its id.
    async fn lose(&mut self, random: &SeededRandom) -> Outcome<u64> {
        let lost = self.choose(random);
        self.cluster.node(lost).kill().await?;
        let dir = self.forget(lost)?;
        std::fs::remove_dir_all(dir)?;
        progress(format_args!("  node {lost} and its disk are lost"));
        Ok(lost)
    }

    /// Adds a machine. While partitions do not have all of their replicas, they get one more.
    async fn grow(&mut self) -> Outcome {
        self.add().await?;
        let nodes = self.cluster.nodes.len();
        if nodes <= REPLICAS {
            self.operate(&["topic", "alter", TOPIC, "--replicas", &nodes.to_string()]).await?;
        }
        Ok(())
    }

    /// Starts a new machine and waits until it is ready.
    async fn add(&mut self) -> Outcome {
        let seeds = self.cluster.addresses();
        let id = self.next_id;
        self.next_id += 1;
        let start = (id, one_address()?);
        let mut node = Node::with_seeds(&self.program, self.cluster.dir(), start, &seeds);
        node.start()?;
        let ready = node.wait_ready().await;
        self.cluster.nodes.push(node);
        ready
    }

    async fn remove(&self, id: u64) -> Outcome {
        self.operate(&["node", "remove", &id.to_string()]).await
    }

    /// Removes a stopped machine from the list. Returns its data directory.
    fn forget(&mut self, id: u64) -> Outcome<PathBuf> {
        let place = self.cluster.nodes.iter().position(|node| node.id == id);
        let place = place.ok_or_else(|| format!("there is no node {id}"))?;
        Ok(self.cluster.nodes.remove(place).dir)
    }

    /// Runs a command of the operator.
    async fn operate(&self, arguments: &[&str]) -> Outcome {
        progress(format_args!("  duramen {}", arguments.join(" ")));
        self.cluster.tool().succeed(arguments).await.map(drop)
    }
}
