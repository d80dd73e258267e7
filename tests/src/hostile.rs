//! Hostile clients send every call of the public API to live nodes, in sequence and in parallel.
//! The requests are well-formed but have arbitrary contents. Some clients never read the responses.
//!
//! The nodes must survive, their memory must stay bounded, and an ordinary client must not notice.

mod batches;
mod bystander;
mod crowd;
mod idle;
mod kafka;
mod memory;
mod paused;
mod queues;
mod raw;
mod schema;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::{Random, SeededRandom};
use serde_json::{Map, Value};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::campaign::{Figures, Finding, progress};
use crate::processes::{Cluster, Node, Outcome, free_addresses};
use bystander::{Bystander, Noticed};
pub use crowd::{CrowdOptions, crowd};
use memory::Memory;
pub use paused::PausedConsumer;
use raw::{RawClient, framed, status_of};
use schema::Schema;

/// How long a hostile client reads a response before it gives up.
const READS_FOR: Duration = Duration::from_millis(200);

/// Maximum number of responses that a hostile client leaves unread.
const UNREAD_MAX: usize = 16;

/// Number of calls on one connection before the next one is opened.
const CALLS_PER_CONNECTION: u64 = 200;

/// Maximum memory of a node without mapped files: the sum of its limits.
const MEMORY_MAX: u64 = 768 << 20;

/// The longest time that the ordinary client may wait for one of its records.
const NOTICED_MAX: Duration = Duration::from_secs(5);

/// Interval between two checks of the nodes.
const LOOK: Duration = Duration::from_millis(500);

/// Interval between two progress messages.
const PROGRESS: Duration = Duration::from_secs(60);

/// Options of a run.
#[derive(Clone, Debug)]
pub struct HostileOptions {
    /// Duration of the run.
    pub time: Duration,
    /// Seed for generating the requests.
    pub seed: u64,
    /// Number of parallel hostile clients.
    pub clients: u64,
    /// Number of nodes.
    pub nodes: u16,
    /// Only methods whose path contains this text are called.
    pub only: String,
    /// Whether the Kafka listeners are attacked instead of the gRPC API.
    pub kafka: bool,
    /// Number of idle connections to the first Kafka listener.
    pub idle: u64,
    /// Number of connections to the first Kafka listener that send their requests byte by byte.
    pub slow: usize,
}

impl HostileOptions {
    fn command(&self) -> String {
        let minutes = self.time.as_secs_f64() / 60.0;
        let Self { seed, clients, nodes, only, idle, slow, .. } = self;
        let kafka = if self.kafka {
            format!(" --kafka --idle {idle} --slow {slow}")
        } else {
            String::new()
        };
        format!(
            "cargo xtask hostile --minutes {minutes} --seed {seed} --clients {clients} \
             --nodes {nodes} --only '{only}'{kafka}"
        )
    }

    /// Starts the nodes. Returns them with the addresses to attack.
    async fn start(&self, program: &Path) -> Outcome<(Cluster, Vec<String>)> {
        if !self.kafka {
            let cluster = Cluster::start(program, self.nodes).await?;
            let attacked = cluster.addresses();
            return Ok((cluster, attacked));
        }
        let mut addresses = free_addresses(2 * self.nodes)?;
        let attacked = addresses.split_off(usize::from(self.nodes));
        let attacked: Vec<_> = attacked.into_iter().map(|address| address.client).collect();
        let dir = tempfile::Builder::new().prefix("duramen-hostile-").tempdir()?;
        let nodes = (1..).zip(&attacked).map(|(id, kafka)| {
            let mut node = Node::new(program, dir.path(), id, &addresses);
            node.set_option("--kafka-listen", kafka);
            node
        });
        let nodes = nodes.collect();
        Ok((Cluster::of(program, dir, nodes).await?, attacked))
    }
}

/// How often calls ended with each gRPC status, or in another way.
type Statuses = BTreeMap<String, u64>;

/// Runs hostile clients against a cluster.
///
/// # Errors
/// The cluster did not start, or something could not be measured.
pub async fn hostile(program: &Path, options: HostileOptions) -> Outcome<(Figures, Vec<Finding>)> {
    let (mut cluster, attacked) = options.start(program).await?;
    let client = cluster.client().await?;
    let receipts = queues::create(&client, &cluster.nodes[0].addresses.client).await?;
    let schema = Arc::new(Schema::read(&options.only, receipts)?);
    let bystander = Bystander::start(&client).await?;
    let (_idle, idle_bytes) = idle::open(&cluster.nodes[0], &attacked[0], options.idle).await?;
    let end = Instant::now() + options.time;
    let mut clients = JoinSet::new();
    for number in 0..options.slow {
        clients.spawn(idle::send_slowly_until(end, attacked[0].clone(), number));
    }
    for (number, address) in (0..options.clients).zip(attacked.into_iter().cycle()) {
        let random = SeededRandom::new(options.seed.wrapping_mul(1_000) + number);
        if options.kafka {
            clients.spawn(kafka::lie_until(end, address, random));
        } else {
            clients.spawn(lie_until(end, Arc::clone(&schema), address, random));
        }
    }
    let mut found = Vec::new();
    let mut memory = Memory::new(cluster.nodes.len());
    found.extend(watch(&mut cluster, &mut memory, end).await?);
    let mut statuses = Statuses::new();
    while let Some(seen) = clients.join_next().await {
        for (status, count) in seen?? {
            *statuses.entry(status).or_default() += count;
        }
    }
    let noticed = match bystander.end().await {
        Ok(noticed) => noticed,
        Err(error) => {
            found.push(format!("another client noticed: {error}"));
            Noticed::default()
        }
    };
    if noticed.slowest > NOTICED_MAX {
        found.push(format!("another client waited {} ms", noticed.slowest.as_millis()));
    }
    found.extend(memory.finding(MEMORY_MAX));
    if let Err(error) = cluster.wait_ready().await {
        found.push(format!("a node no longer responds: {error}"));
    }
    let mut figures = Figures::default();
    let statuses: Map<String, Value> =
        statuses.into_iter().map(|(status, count)| (status, count.into())).collect();
    let calls: u64 = statuses.values().filter_map(Value::as_u64).sum();
    figures.set("seconds", options.time.as_secs()).set("calls", calls);
    figures.set("outcomes", Value::Object(statuses));
    memory.report(&mut figures);
    if options.idle > 0 {
        figures.set("bytes_per_idle_connection", idle_bytes);
    }
    figures
        .set("bystander_records", noticed.records)
        .set("bystander_worst_ms", u64::try_from(noticed.slowest.as_millis())?)
        .set("bystander_mean_ms", u64::try_from(noticed.mean().as_millis())?)
        .set("findings", found.len());
    if found.is_empty() {
        cluster.passed();
    } else {
        progress(format_args!("the nodes' data is in {}", cluster.keep().display()));
    }
    let repeat = options.command();
    let finding = |what| Finding { what, repeat: repeat.clone() };
    Ok((figures, found.into_iter().map(finding).collect()))
}

/// Watches the nodes until the end. Returns a finding if one of them dies.
async fn watch(
    cluster: &mut Cluster,
    memory: &mut Memory,
    end: Instant,
) -> Outcome<Option<String>> {
    let begin = Instant::now();
    let mut next = begin + PROGRESS;
    while Instant::now() < end {
        for node in &mut cluster.nodes {
            if let Some(status) = node.has_died()? {
                return Ok(Some(format!("node {} ended with {status}", node.id)));
            }
        }
        memory.look(&cluster.nodes)?;
        if Instant::now() >= next {
            next += PROGRESS;
            let seconds = begin.elapsed().as_secs();
            progress(format_args!("{seconds} s: the nodes use {memory}"));
        }
        tokio::time::sleep(LOOK).await;
    }
    Ok(None)
}

/// Runs one hostile client.
async fn lie_until(
    end: Instant,
    schema: Arc<Schema>,
    address: String,
    random: SeededRandom,
) -> Outcome<Statuses> {
    let mut statuses = Statuses::new();
    while Instant::now() < end {
        let window = 1 << (10 + random.below(14));
        // The node may reject connections, and close those that read nothing.
        let Ok(mut client) = RawClient::connect(&address, window).await else {
            *statuses.entry("not_connected".to_owned()).or_default() += 1;
            tokio::time::sleep(READS_FOR).await;
            continue;
        };
        let mut unread = Vec::new();
        for _ in 0..CALLS_PER_CONNECTION {
            if Instant::now() >= end || client.is_closed() {
                break;
            }
            let status = call_once(&mut client, &schema, &random, &mut unread).await?;
            *statuses.entry(status).or_default() += 1;
            if unread.len() > UNREAD_MAX {
                unread.clear();
            }
        }
    }
    Ok(statuses)
}

/// Calls a random method. Returns the gRPC status, or a description of another outcome.
async fn call_once(
    client: &mut RawClient,
    schema: &Schema,
    random: &SeededRandom,
    unread: &mut Vec<http::Response<hyper::body::Incoming>>,
) -> Outcome<String> {
    let call = &schema.calls[usize::try_from(random.below(schema.calls.len() as u64))?];
    let messages = if call.is_stream { 1 + random.below(6) } else { 1 };
    // Compressing batches must not delay the ordinary client in this process.
    let mut messages: Vec<_> = tokio::task::block_in_place(|| {
        (0..messages).map(|place| framed(&schema.draw(call, place == 0, random))).collect()
    });
    let is_cut = random.below(32) == 0;
    if is_cut && let Some(last) = messages.last_mut() {
        // The rest of the message never comes.
        last.truncate(usize::try_from(random.below(last.len() as u64))?);
    }
    let stays_open = is_cut || (call.is_stream && random.below(2) == 0);
    let calling = client.call(&call.path, messages, stays_open);
    let Ok(Ok(response)) = tokio::time::timeout(READS_FOR, calling).await else {
        return Ok("given_up".to_owned());
    };
    if random.below(8) == 0 {
        unread.push(response);
        return Ok("unread".to_owned());
    }
    Ok(status_of(response, READS_FOR).await.unwrap_or_else(|| "unfinished".to_owned()))
}
