//! A cluster of processes in its own directory.

use std::path::{Path, PathBuf};

use duramen_client::{Client, ClientOptions, NodeId, PartitionId};
use tempfile::TempDir;

use super::{Node, Outcome, Tool, eventually, free_addresses, say};

/// Number of lines of each node's log to print when a test fails.
const LINES_SHOWN: usize = 60;

/// Nodes with their directory. Dropping it kills all nodes.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes in the order of their ids. They are dropped before the directory.
    pub nodes: Vec<Node>,
    program: PathBuf,
    dir: TempDir,
    passed: bool,
}

impl Cluster {
    /// Starts `count` nodes with the same seed list and waits until all are ready.
    ///
    /// # Errors
    /// The nodes could not be started or were not ready in time.
    pub async fn start(program: &Path, count: u16) -> Outcome<Self> {
        let addresses = free_addresses(count)?;
        let dir = tempfile::Builder::new().prefix("duramen-cluster-").tempdir()?;
        let node = |id| Node::new(program, dir.path(), id, &addresses);
        let nodes = (1..=u64::from(count)).map(node).collect();
        Self::of(program, dir, nodes).await
    }

    /// Starts these nodes, whose data is in `dir`, and waits until all are ready.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn of(program: &Path, dir: TempDir, nodes: Vec<Node>) -> Outcome<Self> {
        let mut cluster = Self { nodes, program: program.to_owned(), dir, passed: false };
        cluster.start_all()?;
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Returns the node with this id.
    ///
    /// # Panics
    /// If the node does not exist.
    pub fn node(&mut self, id: u64) -> &mut Node {
        let node = self.nodes.iter_mut().find(|node| node.id == id);
        node.expect("the cluster has this node")
    }

    /// Returns the node with an id from a response.
    ///
    /// # Panics
    /// If the node does not exist.
    pub fn node_named(&mut self, id: NodeId) -> &mut Node {
        self.node(id.get())
    }

    /// Returns the cluster's directory, in which tests may store their own files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory when this value is dropped, and returns it.
    pub fn keep(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    /// Returns a tool that runs the program's other commands with this cluster.
    #[must_use]
    pub fn tool(&self) -> Tool {
        Tool::new(&self.program, &self.addresses(), self.dir.path())
    }

    /// Returns the nodes' addresses for clients.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.addresses.client.clone()).collect()
    }

    /// Creates a client that knows all nodes.
    ///
    /// # Errors
    /// No node responds.
    pub async fn client(&self) -> Outcome<Client> {
        Ok(Client::connect(ClientOptions::new(self.addresses())).await?)
    }

    /// Starts all nodes that are not running.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_all(&mut self) -> Outcome {
        self.nodes.iter_mut().filter(|node| !node.is_started()).try_for_each(Node::start)
    }

    /// Waits until every node is ready and considers all others alive.
    ///
    /// # Errors
    /// They are not ready in time.
    pub async fn wait_ready(&self) -> Outcome {
        for node in &self.nodes {
            node.wait_ready().await?;
            let what = format!("node {} sees all {} nodes", node.id, self.nodes.len());
            eventually(&what, async || {
                let alive = node.wire().describe_cluster().await?;
                let alive = alive.nodes.iter().filter(|node| node.alive).count();
                if alive == self.nodes.len() { Ok(()) } else { Err(format!("{alive}").into()) }
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until exactly these nodes are voters of the metadata group, according to one of them.
    ///
    /// # Errors
    /// If this takes too long.
    pub async fn wait_voters(&self, voters: &[u64]) -> Outcome {
        let last = self.nodes.iter().find(|node| voters.last() == Some(&node.id));
        let asked = last.ok_or("no such node")?;
        eventually(&format!("the metadata voters are {voters:?}"), async || {
            let known = asked.wire().describe_cluster().await?.nodes;
            let found = known.into_iter().filter(|node| node.metadata_voter);
            let found: Vec<_> = found.filter_map(|known| known.node.map(|node| node.id)).collect();
            if found == voters { Ok(()) } else { Err(format!("{found:?}").into()) }
        })
        .await
    }

    /// Kills all nodes at the same time and waits until their processes have ended.
    ///
    /// # Errors
    /// A node is not running.
    pub async fn kill_all(&mut self) -> Outcome {
        // Pause all of them first, so that none of them notices that another one has ended.
        self.nodes.iter().try_for_each(Node::freeze)?;
        self.nodes.iter().try_for_each(Node::send_kill)?;
        for node in &mut self.nodes {
            node.ended().await?;
        }
        Ok(())
    }

    /// Asks all nodes to shut down and waits until they have ended without an error.
    ///
    /// # Errors
    /// A node does not end, or ends with an error.
    pub async fn terminate_all(&mut self) -> Outcome {
        self.nodes.iter_mut().for_each(Node::close_stdin);
        for node in &mut self.nodes {
            let status = node.ended().await?;
            if !status.success() {
                return Err(format!("node {} ended with {status}", node.id).into());
            }
        }
        Ok(())
    }

    /// Returns the leader of a partition and its epoch, as reported by the leader itself.
    ///
    /// # Errors
    /// No node reports to be the leader in time.
    pub async fn leader(&self, topic: &str, partition: PartitionId) -> Outcome<(u64, u64)> {
        eventually(&format!("{topic}-{partition} has a leader"), async || {
            for node in self.nodes.iter().filter(|node| node.is_started()) {
                let Ok(topic) = node.wire().describe_topic(topic).await else { continue };
                let found = topic.partitions.iter().find(|found| found.id == partition.get());
                // Only a leader knows which replicas are in sync.
                if let Some(found) = found.filter(|found| !found.in_sync.is_empty())
                    && found.leader == node.id
                {
                    return Ok((node.id, found.leader_epoch));
                }
            }
            Err("no node leads".into())
        })
        .await
    }

    /// Waits until every partition of a topic has a leader that reports `count` replicas in sync,
    /// on nodes that are ready. A leader still reports a follower for a second after its death.
    ///
    /// # Errors
    /// This does not happen in time.
    pub async fn wait_in_sync(&self, topic: &str, count: usize) -> Outcome {
        let what = format!("{count} replicas of each partition of {topic} are in sync");
        eventually(&what, async || {
            let ready = self.ready_nodes().await;
            let mut in_sync = std::collections::BTreeMap::new();
            for node in self.nodes.iter().filter(|node| node.is_started()) {
                let Ok(topic) = node.wire().describe_topic(topic).await else { continue };
                for partition in topic.partitions {
                    let good = partition.in_sync.iter().filter(|id| ready.contains(id)).count();
                    let known = in_sync.entry(partition.id).or_insert(0);
                    *known = good.max(*known);
                }
            }
            let settled = !in_sync.is_empty() && in_sync.values().all(|known| *known >= count);
            if settled { Ok(()) } else { Err(format!("{in_sync:?}").into()) }
        })
        .await
    }

    async fn ready_nodes(&self) -> Vec<u64> {
        let mut ready = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_started()) {
            if matches!(node.health().await, Ok(Ok(()))) {
                ready.push(node.id);
            }
        }
        ready
    }

    /// Deletes all partition replicas of a node and waits until the node has new ones.
    ///
    /// # Errors
    /// They are not replaced in time.
    pub async fn replace_replicas(&mut self, id: u64) -> Outcome {
        let node = self.node(id);
        node.terminate().await?;
        let lost = node.replica_dirs()?;
        for dir in &lost {
            std::fs::remove_dir_all(dir)?;
        }
        node.start()?;
        node.wait_ready().await?;
        eventually("all replicas are replaced", async || {
            let dirs = node.replica_dirs()?;
            let is_new = dirs.len() == lost.len() && dirs.iter().all(|dir| !lost.contains(dir));
            if is_new { Ok(()) } else { Err(format!("{dirs:?}").into()) }
        })
        .await
    }

    /// Marks the test as passed, so that the logs are not printed.
    pub fn passed(mut self) {
        self.passed = true;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.passed {
            return;
        }
        for node in &self.nodes {
            let log = node.log().unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(LINES_SHOWN);
            say(format_args!("---- log of node {} without the first {skipped} lines", node.id));
            log.lines().skip(skipped).for_each(say);
        }
    }
}
