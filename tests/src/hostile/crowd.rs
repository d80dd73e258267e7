//! Many clients of a node with little memory. Each client produces and reads; additional consumers may
//! read nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use duramen_client::{
    Client, ClientOptions, ConsumerOptions, NewTopic, PartitionId, ProducerOptions, ProducerRecord,
    Start,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::paused::PausedConsumer;
use crate::campaign::{Figures, Finding, progress};
use crate::processes::{Cluster, Failure, Node, Outcome, free_addresses};

const TOPIC: &str = "crowd";
const PARTITIONS: u32 = 12;

/// Interval between two records of a client.
const PACE: Duration = Duration::from_secs(1);

/// The longest time that a client may wait for its record.
const SLOWEST_MAX: Duration = Duration::from_secs(10);

/// Size of a record in bytes.
const VALUE_BYTES: usize = 1_000;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct CrowdOptions {
    /// Number of clients that produce and read.
    pub clients: u64,
    /// Number of consumers that read nothing.
    pub paused: u64,
    /// The duration after all clients have connected.
    pub time: Duration,
    /// Limits for the memory of the node's process, including cached files, from high to low. Empty for
    /// one run without a limit. Limits need root.
    pub memory_mb: Vec<u64>,
}

/// A control group that limits the memory of a process.
struct Limit(PathBuf);

impl Limit {
    fn new(bytes: u64) -> Outcome<Self> {
        let name = format!("duramen-crowd-{}-{bytes}", std::process::id());
        let first = Path::new("/sys/fs/cgroup/memory");
        let (dir, file) = if first.exists() {
            (first.join(name), "memory.limit_in_bytes")
        } else {
            (Path::new("/sys/fs/cgroup").join(name), "memory.max")
        };
        std::fs::create_dir(&dir)?;
        std::fs::write(dir.join(file), bytes.to_string())?;
        Ok(Self(dir))
    }

    /// Returns the command that starts a program with the limit.
    fn launcher(&self) -> Vec<String> {
        let enter = format!("echo $$ > {}/cgroup.procs && exec \"$0\" \"$@\"", self.0.display());
        vec!["sh".to_owned(), "-c".to_owned(), enter]
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        // This fails if the node is still running. An empty group costs nothing.
        drop(std::fs::remove_dir(&self.0));
    }
}

/// Runs clients against a node, with one memory limit after the other until one is too low.
///
/// # Errors
/// The node did not start.
pub async fn crowd(program: &Path, options: CrowdOptions) -> Outcome<(Figures, Vec<Finding>)> {
    let limits = options.memory_mb.iter().copied().map(Some);
    let limits: Vec<_> = if limits.len() == 0 { vec![None] } else { limits.collect() };
    let mut last = None;
    for limit in limits {
        let (mut figures, findings) = match (run(program, &options, limit).await, &last) {
            // The node may need more than this limit to start.
            (Err(error), Some(_)) => (Figures::default(), vec![error.to_string()]),
            (done, _) => done?,
        };
        if let Some(mb) = limit {
            progress(format_args!("{mb} MiB: {}, findings {findings:?}", figures.to_line()));
            figures.set("memory_limit_mb", mb);
        }
        match (findings.is_empty(), last) {
            (true, _) => last = Some(figures),
            (false, Some(enough)) => return Ok((enough, Vec::new())),
            (false, None) => {
                let memory = limit.map_or_else(String::new, |mb| format!(" --memory-mb {mb}"));
                let repeat = format!("cargo xtask hostile --crowd {}{memory}", options.clients);
                let finding = |what| Finding { what, repeat: repeat.clone() };
                return Ok((figures, findings.into_iter().map(finding).collect()));
            }
        }
    }
    Ok((last.unwrap_or_default(), Vec::new()))
}

/// Runs clients against a node with a memory limit. Returns the results and what went wrong.
async fn run(
    program: &Path,
    options: &CrowdOptions,
    memory_mb: Option<u64>,
) -> Outcome<(Figures, Vec<String>)> {
    let limit = memory_mb.map(|mb| Limit::new(mb << 20)).transpose()?;
    let addresses = free_addresses(1)?;
    let dir = tempfile::Builder::new().prefix("duramen-crowd-").tempdir()?;
    let mut node = Node::new(program, dir.path(), 1, &addresses);
    if let Some(limit) = &limit {
        node.set_launcher(limit.launcher());
    }
    let mut cluster = Cluster::of(program, dir, vec![node]).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let address = cluster.nodes[0].addresses.client.clone();
    let mut clients = JoinSet::new();
    for number in 0..options.clients {
        clients.spawn(one_client(address.clone(), number, options.time));
    }
    let mut paused = Vec::new();
    for _ in 0..options.paused {
        paused.push(PausedConsumer::open(&address, TOPIC, PARTITIONS).await?);
    }
    let (mut records, mut slowest, mut errors) = (0, Duration::ZERO, Vec::new());
    while let Some(ended) = clients.join_next().await {
        match ended? {
            Ok((read, worst)) => {
                records += read;
                slowest = slowest.max(worst);
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    let mut findings = Vec::new();
    if let Some(error) = errors.first() {
        findings.push(format!("{} clients failed: {error}", errors.len()));
    }
    if slowest > SLOWEST_MAX {
        findings.push(format!("a client waited {} ms for its record", slowest.as_millis()));
    }
    if let Some(status) = cluster.nodes[0].has_died()? {
        findings.push(format!("the node ended with {status}"));
    }
    let mut figures = Figures::default();
    figures
        .set("clients", options.clients)
        .set("paused", options.paused)
        .set("failed", errors.len())
        .set("records", records)
        .set("worst_ms", u64::try_from(slowest.as_millis())?)
        .set("memory_mb", cluster.nodes[0].anonymous_bytes().unwrap_or_default() >> 20);
    cluster.passed();
    Ok((figures, findings))
}

/// Produces one record per second and reads it. Returns the number of records and the longest time until
/// one was read.
async fn one_client(address: String, number: u64, time: Duration) -> Outcome<(u64, Duration)> {
    let client = Client::connect(ClientOptions::new([address])).await?;
    let partition = PartitionId::new(u32::try_from(number % u64::from(PARTITIONS))?);
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    let options = ConsumerOptions::default().start(Start::Last(0)).partitions([partition]);
    let mut consumer = client.consumer(TOPIC, options).await?;
    let end = Instant::now() + time;
    let (mut records, mut slowest) = (0, Duration::ZERO);
    while Instant::now() < end {
        let sent = Instant::now();
        let mut value = format!("{number} {records} ").into_bytes();
        value.resize(VALUE_BYTES, b'.');
        let record = ProducerRecord::new(value.clone()).partition(partition);
        producer.send(record).await?.await?;
        let reading = async {
            while let Some(read) = consumer.next().await {
                if read?.value.as_deref() == Some(&value[..]) {
                    return Outcome::Ok(());
                }
            }
            Err::<(), Failure>("the consumer ended".into())
        };
        tokio::time::timeout(crate::processes::DEADLINE, reading).await??;
        records += 1;
        slowest = slowest.max(sent.elapsed());
        tokio::time::sleep_until(sent + PACE).await;
    }
    Ok((records, slowest))
}
