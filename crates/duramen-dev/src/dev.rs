//! `duramen dev`: starts a local cluster with one command.

mod faults;
mod processes;
mod relay;
mod report;
mod supervisor;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use duramen_command::context::Context;
use duramen_command::direct::DirectAdmin;
use duramen_command::error::CliError;
use duramen_command::limits::DEV_PORT;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_env::{Env, TaskHandle};
use duramen_server::TierArgs;
use duramen_server::faults::{EXAMPLE, Occurrence, Plan, Target};
use duramen_types::plural;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::limits;
use crate::nodes::servicebus::Entities;
use crate::nodes::{ClusterPlan, LogTo, NodePlan, wait_ready};
use faults::{FaultEffect, Faults};
use processes::{ProcessEvent, Processes};
use report::Reporter;
use supervisor::{Effect, Event, Supervisor};

/// Random seeds are below this limit, so that they are easy to type.
const SEEDS_DRAWN: u64 = 1_000_000;

const EXAMPLES: &str = "\
Examples:
  duramen dev
  duramen dev --nodes 1
  duramen dev --secure                     with TLS, users and permissions
  duramen dev --dir data --port 9000       keep the data in data/1, data/2, data/3
  duramen dev --faults-example > plan.toml
  duramen dev --faults plan.toml --seed 7  test your client with faults

Node i serves clients on port + 10 (i - 1), metrics and the schema registry on the next port, and
Kafka clients on port 9091 + i, or with --port on the third port after its first one. Nodes that
exit are restarted: try kill -9. Ctrl-C stops the cluster. With --json, one line per event:
node, exit, restart, ready, and with --faults also fault and faults.";

/// Options of `duramen dev`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=limits::DEV_NODES_MAX))]
    nodes: u64,
    /// Data directory; default: a temporary directory that is removed at the end
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Port of the first node; 0 = any free ports
    #[arg(long, default_value_t = DEV_PORT)]
    port: u16,
    /// Require TLS, users and permissions; creates certificates and the user admin
    #[arg(long)]
    secure: bool,
    /// Number of partitions of topics that Kafka clients create without specifying it
    #[arg(long, value_name = "N", default_value_t = 1)]
    default_partitions: u32,
    /// Do not create missing topics when Kafka clients request them
    #[arg(long)]
    no_auto_create_topics: bool,
    /// How long a new group of Kafka clients waits for more members
    #[arg(long, value_name = "MS", default_value_t = 0)]
    group_initial_delay_ms: u64,
    /// Create the entities in this Config.json of Microsoft's Service Bus emulator
    #[arg(long, value_name = "FILE")]
    servicebus_config: Option<PathBuf>,
    /// Inject faults according to this plan (TOML) to test clients; see --faults-example
    #[arg(long, value_name = "FILE")]
    faults: Option<PathBuf>,
    /// Seed for all random choices of the faults: times, nodes and affected operations; default:
    /// random
    #[arg(long, requires = "faults")]
    seed: Option<u64>,
    /// Print a plan with all kinds of faults and explanations, and exit
    #[arg(long)]
    faults_example: bool,
    #[command(flatten)]
    tier: TierArgs,
}

/// Runs the command.
pub(crate) async fn run(args: DevArgs, mut context: Context) -> Result<(), CliError> {
    if args.faults_example {
        return output::write(EXAMPLE.as_bytes());
    }
    let faults = read_faults(&args, &context.env)?;
    let entities = args.servicebus_config.as_deref().map(Entities::read).transpose()?;
    let mut signals = Signals::new()?;
    let home = Home::open(&args)?;
    let (mut plan, _reservation) = match args.port {
        0 => ClusterPlan::on_free_ports(&context.env, args.nodes, home.path()).await?,
        port => (ClusterPlan::new(args.nodes, port, home.path())?, Vec::new()),
    };
    plan.tier_flags = args.tier.prepare()?;
    plan.default_partitions = args.default_partitions;
    plan.group_initial_delay_ms = args.group_initial_delay_ms;
    plan.auto_create_topics = !args.no_auto_create_topics;
    if args.port == DEV_PORT {
        plan.use_kafka_ports(&context.env).await;
        plan.use_protocol_ports(&context.env).await;
    }
    for node in &plan.nodes {
        check_ports(&context.env, node).await?;
    }
    if args.secure {
        plan.make_secure(&mut context, home.path())?;
    }
    // The emulator's clients use no TLS.
    let is_emulator = args.port == DEV_PORT && !args.secure;
    let relay = if is_emulator { relay_administration(&context.env, &plan).await } else { None };
    let log = if context.verbose > 0 { LogTo::Pipe } else { LogTo::File };
    let mut dev = Dev {
        supervisor: Supervisor::new(args.nodes),
        reporter: Reporter {
            json: context.json,
            is_kept: args.dir.is_some(),
            scheme: if args.secure { "https" } else { "http" },
            servicebus_admin: relay.as_ref().map(|_| limits::EMULATOR_ADMIN_ADDRESS),
        },
        processes: Processes::new(&context.env, &plan, log),
        context: context.clone(),
        plan: plan.clone(),
        faults,
        lookups: FuturesUnordered::new(),
        failure: None,
    };
    if let Some(faults) = &dev.faults {
        dev.reporter.faults_begin(faults.seed());
    }
    let ready = async {
        wait_ready(&context, &plan, limits::READY_TIMEOUT).await?;
        match entities {
            Some(entities) => Box::pin(entities.create(&context, &plan)).await,
            None => Ok(()),
        }
    };
    let outcome = Box::pin(dev.run(ready, &mut signals)).await;
    drop(dev);
    home.close()?;
    outcome
}

/// The directory that contains the data of all nodes.
enum Home {
    Given(PathBuf),
    Temporary(TempDir),
}

impl Home {
    fn open(args: &DevArgs) -> Result<Self, CliError> {
        let Some(dir) = &args.dir else {
            let dir = tempfile::Builder::new().prefix("duramen-dev-").tempdir();
            let dir =
                dir.map_err(|source| CliError::System { action: "make a directory", source })?;
            return Ok(Self::Temporary(dir));
        };
        std::fs::create_dir_all(dir).map_err(CliError::file("create", dir))?;
        // Nodes report their directories to each other and to users, so the path must be absolute.
        let dir = std::path::absolute(dir).map_err(CliError::file("find", dir))?;
        let earlier = (1..=limits::DEV_NODES_MAX).filter(|id| dir.join(id.to_string()).exists());
        let earlier = earlier.max().unwrap_or(args.nodes);
        if earlier != args.nodes {
            return Err(CliError::Usage(format!(
                "{} contains the data of {}; use --nodes {earlier} or another --dir",
                dir.display(),
                plural(earlier, "node")
            )));
        }
        Ok(Self::Given(dir))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Given(dir) => dir,
            Self::Temporary(dir) => dir.path(),
        }
    }

    fn close(self) -> Result<(), CliError> {
        match self {
            Self::Given(_) => Ok(()),
            Self::Temporary(dir) => {
                let path = dir.path().to_owned();
                dir.close().map_err(CliError::file("remove", path))
            }
        }
    }
}

/// Reports an occupied port immediately, instead of after four failed starts.
async fn check_ports(env: &Env, node: &NodePlan) -> Result<(), CliError> {
    for address in node.addresses() {
        env.net.listen(address).await.map_err(|error| {
            CliError::Failed(format!(
                "could not listen on {address}: {error}; if another cluster is running, use --port"
            ))
        })?;
    }
    Ok(())
}

/// Offers the first node's administration of Service Bus at the emulator's port, if that is free.
async fn relay_administration(env: &Env, plan: &ClusterPlan) -> Option<TaskHandle<()>> {
    let [_, _, amqp, _] = &plan.nodes.first()?.protocols;
    let listener = env.net.listen(limits::EMULATOR_ADMIN_ADDRESS).await.ok()?;
    Some(relay::start(env, listener, amqp.clone()))
}

/// Reads the plan of faults, if any.
fn read_faults(args: &DevArgs, env: &Env) -> Result<Option<Faults>, CliError> {
    let Some(path) = &args.faults else { return Ok(None) };
    let text = duramen_command::input::file_text(path).map_err(CliError::file("read", path))?;
    let plan = Plan::parse(&text).and_then(|plan| {
        plan.check_nodes(args.nodes)?;
        Ok(plan)
    });
    let plan = plan.map_err(|error| CliError::Usage(format!("{}: {error}", path.display())))?;
    let seed = args.seed.unwrap_or_else(|| env.random.below(SEEDS_DRAWN));
    Ok(Some(Faults::new(plan, seed, args.nodes)))
}

/// A running cluster.
struct Dev {
    context: Context,
    plan: ClusterPlan,
    supervisor: Supervisor,
    reporter: Reporter,
    processes: Processes,
    faults: Option<Faults>,
    /// Faults that wait for the leader of their partition to be looked up.
    lookups: FuturesUnordered<BoxFuture<'static, (Occurrence, Option<u64>)>>,
    failure: Option<CliError>,
}

/// The event that woke the main loop.
enum Woken {
    Signal,
    ProcessEvent(ProcessEvent),
    Ready(Result<(), CliError>),
    Found(Occurrence, Option<u64>),
    Due,
}

impl Dev {
    async fn run(
        &mut self,
        ready: impl Future<Output = Result<(), CliError>>,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        tokio::pin!(ready);
        let mut is_waiting = true;
        let mut event = Event::Tick;
        loop {
            let effects = self.supervisor.step(self.now(), event);
            if self.perform(effects).await? {
                self.tell_faults();
                return self.failure.take().map_or(Ok(()), Err);
            }
            self.step_faults().await;
            let due = self.next_due();
            let wait = due.map_or(Duration::MAX, |due| due.saturating_sub(self.now()));
            let woken = tokio::select! {
                () = signals.next() => Woken::Signal,
                heard = self.processes.next() => Woken::ProcessEvent(heard),
                outcome = &mut ready, if is_waiting => Woken::Ready(outcome),
                Some((occurrence, leader)) = self.lookups.next() => Woken::Found(occurrence, leader),
                () = tokio::time::sleep(wait), if due.is_some() => Woken::Due,
            };
            is_waiting &= !matches!(woken, Woken::Ready(_));
            event = self.take(woken).await;
        }
    }

    /// Handles an event. Returns the event for the supervisor.
    async fn take(&mut self, woken: Woken) -> Event {
        match woken {
            Woken::Signal => {
                self.processes.thaw_all();
                Event::Stop
            }
            Woken::Due => Event::Tick,
            Woken::ProcessEvent(ProcessEvent::Exit((node, status))) => {
                self.reporter.exited(node, status.as_ref().ok());
                Event::Exited { node }
            }
            Woken::ProcessEvent(ProcessEvent::Report(node, report)) => {
                let now = self.now();
                let effects = self.faults.as_mut().map(|faults| faults.reported(now, node, report));
                self.inject(effects.unwrap_or_default()).await;
                Event::Tick
            }
            Woken::Found(occurrence, leader) => {
                let effects = self.faults.as_mut().map(|faults| faults.found(&occurrence, leader));
                self.inject(effects.unwrap_or_default()).await;
                Event::Tick
            }
            Woken::Ready(Ok(())) => {
                let now = self.now();
                if let Some(faults) = &mut self.faults {
                    faults.begin(now);
                }
                self.reporter.ready(&self.plan);
                Event::Ready
            }
            Woken::Ready(Err(error)) => {
                self.failure = Some(error);
                Event::Stop
            }
        }
    }

    fn now(&self) -> Duration {
        self.context.env.clock.monotonic()
    }

    fn next_due(&self) -> Option<Duration> {
        let faults = self.faults.as_ref().filter(|_| !self.supervisor.is_stopping());
        let due = faults.and_then(Faults::next_due);
        self.supervisor.next_due().into_iter().chain(due).min()
    }

    /// Executes the supervisor's decisions. Returns whether all nodes have ended.
    async fn perform(&mut self, effects: Vec<Effect>) -> Result<bool, CliError> {
        for effect in effects {
            match effect {
                Effect::Start { node } => self.start(node).await?,
                Effect::Announce { node, wait } => self.reporter.restarting(node, wait),
                Effect::Stop { node } => self.processes.stop(node),
                Effect::KillAll => self.processes.kill_all(),
                Effect::GiveUp { node } => {
                    self.failure = Some(self.gave_up(node));
                }
                Effect::Done => return Ok(true),
            }
        }
        Ok(false)
    }

    async fn start(&mut self, id: u64) -> Result<(), CliError> {
        let starts = self.processes.starts(id);
        let seed = self.faults.as_ref().map(|faults| faults.node_seed(id, starts));
        let (node, pid) = self.processes.start(id, seed)?;
        self.reporter.started(&node, pid);
        let orders = self.faults.as_ref().map(|faults| faults.orders_for(id)).unwrap_or_default();
        for order in orders {
            self.processes.order(id, &order).await;
        }
        Ok(())
    }

    /// Executes the faults that are due.
    async fn step_faults(&mut self) {
        let now = self.now();
        if let Some(faults) = self.faults.as_mut().filter(|_| !self.supervisor.is_stopping()) {
            let effects = faults.step(now);
            self.inject(effects).await;
        }
    }

    async fn inject(&mut self, effects: Vec<FaultEffect>) {
        for effect in effects {
            let injected = match effect {
                FaultEffect::Say(said) => {
                    self.reporter.fault(&said);
                    continue;
                }
                FaultEffect::Order { node, order } => {
                    self.processes.order(node, &order).await;
                    continue;
                }
                FaultEffect::Find { occurrence } => {
                    let finding = find_leader(self.context.clone(), self.plan.clone(), occurrence);
                    self.lookups.push(Box::pin(finding));
                    continue;
                }
                _ if self.supervisor.is_stopping() => continue,
                FaultEffect::Kill { node, down, id } => {
                    let is_injected = self.processes.signal(node, Signal::KILL);
                    if is_injected {
                        self.supervisor.expect_exit(node, down);
                    }
                    (id, node, is_injected, "kill -9")
                }
                FaultEffect::Freeze { node, still: true, id } => {
                    (id, node, self.processes.signal(node, Signal::STOP), "SIGSTOP")
                }
                FaultEffect::Freeze { node, still: false, .. } => {
                    self.processes.signal(node, Signal::CONT);
                    continue;
                }
            };
            self.note(injected);
        }
    }

    /// Counts and reports a fault that was executed or skipped.
    fn note(&mut self, (id, node, is_injected, how): (u64, u64, bool, &str)) {
        let now = self.now();
        let Some(faults) = &mut self.faults else { return };
        let said = match is_injected {
            true => faults.hit(now, id, node, 1, how.to_owned()),
            false => faults.missed(now, id, node),
        };
        if let Some(FaultEffect::Say(said)) = said {
            self.reporter.fault(&said);
        }
    }

    fn tell_faults(&self) {
        if let Some(faults) = &self.faults {
            self.reporter.faults(faults.seed(), faults.counts());
        }
    }

    fn gave_up(&self, id: u64) -> CliError {
        let node = self.plan.nodes.iter().find(|node| node.id == id);
        let log = node.map(|node| node.dir.join("log"));
        let text = log.as_ref().and_then(|log| std::fs::read_to_string(log).ok());
        let last = text.as_deref().and_then(|text| text.lines().last()).unwrap_or("");
        CliError::Failed(format!("node {id} does not start: {last}"))
    }
}

/// Looks up the leader of the partition that a fault targets.
async fn find_leader(
    context: Context,
    plan: ClusterPlan,
    occurrence: Occurrence,
) -> (Occurrence, Option<u64>) {
    let Target::Leader { topic, partition } = &occurrence.target else { return (occurrence, None) };
    for node in &plan.nodes {
        let Ok(admin) = DirectAdmin::new(&context, &node.grpc, limits::LEADER_LOOKUP) else {
            break;
        };
        let Ok(Some(found)) = admin.describe_topic(topic).await else { continue };
        let found = found.partitions.iter().find(|found| found.id == *partition);
        // Only the leader knows the in-sync replicas.
        if found.is_some_and(|found| found.leader == node.id && !found.in_sync.is_empty()) {
            return (occurrence, Some(node.id));
        }
    }
    (occurrence, None)
}
