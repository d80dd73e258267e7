//! The node processes: starts, orders, signals and reports.

use std::collections::BTreeMap;
use std::process::ExitStatus;
use std::time::Duration;

use duramen_command::error::CliError;
use duramen_command::output;
use duramen_env::Env;
use duramen_server::faults::{Order, Report};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::mpsc;

use crate::nodes::{ClusterPlan, LogTo, NodePlan};

/// Maximum number of unprocessed reports. At this limit, the nodes wait.
const REPORTS_WAITING: usize = 1_024;

/// Timeout for sending an order. The pipe of a frozen node may be full.
const ORDER_TIMEOUT: Duration = Duration::from_millis(100);

/// The end of a node's process.
pub(super) type Exit = (u64, std::io::Result<ExitStatus>);

/// The processes of all nodes. Dropping this kills them.
pub(super) struct Processes {
    env: Env,
    plan: ClusterPlan,
    log: LogTo,
    /// A node exits when its stdin is closed.
    stdins: BTreeMap<u64, ChildStdin>,
    pids: BTreeMap<u64, u32>,
    /// How often each node was started.
    starts: BTreeMap<u64, u64>,
    exits: FuturesUnordered<BoxFuture<'static, Exit>>,
    said: mpsc::Receiver<(u64, Report)>,
    say: mpsc::Sender<(u64, Report)>,
}

impl Processes {
    /// Creates an empty set of processes.
    pub(super) fn new(env: &Env, plan: &ClusterPlan, log: LogTo) -> Self {
        let (say, said) = mpsc::channel(REPORTS_WAITING);
        Self {
            env: env.clone(),
            plan: plan.clone(),
            log,
            stdins: BTreeMap::new(),
            pids: BTreeMap::new(),
            starts: BTreeMap::new(),
            exits: FuturesUnordered::new(),
            said,
            say,
        }
    }

    /// How often a node was started.
    pub(super) fn starts(&self, id: u64) -> u64 {
        self.starts.get(&id).copied().unwrap_or(0)
    }

    /// Starts a node. Returns its plan and process id. With a seed, the node accepts orders for
    /// faults.
    pub(super) fn start(
        &mut self,
        id: u64,
        faults_seed: Option<u64>,
    ) -> Result<(NodePlan, u32), CliError> {
        let node = self.plan.nodes.iter().find(|node| node.id == id);
        let node = node.expect("the supervisor knows the nodes of the plan").clone();
        let mut child = self.plan.spawn(&node, self.log, faults_seed)?;
        let pid = child.id().unwrap_or_default();
        *self.starts.entry(id).or_default() += 1;
        self.pids.insert(id, pid);
        if let Some(stdin) = child.stdin.take() {
            self.stdins.insert(id, stdin);
        }
        if let Some(stderr) = child.stderr.take() {
            self.env.tasks.connection("dev-log", prefix(id, stderr));
        }
        if let Some(stdout) = child.stdout.take() {
            self.env.tasks.connection("dev-reports", hear(id, stdout, self.say.clone()));
        }
        self.exits.push(Box::pin(async move { (id, child.wait().await) }));
        Ok((node, pid))
    }

    /// Returns the next exit or report of a node.
    pub(super) async fn next(&mut self) -> ProcessEvent {
        tokio::select! {
            Some((node, report)) = self.said.recv() => ProcessEvent::Report(node, report),
            Some((id, status)) = self.exits.next() => {
                self.stdins.remove(&id);
                self.pids.remove(&id);
                ProcessEvent::Exit((id, status))
            }
            else => std::future::pending().await,
        }
    }

    /// Asks a node to shut down.
    pub(super) fn stop(&mut self, id: u64) {
        drop(self.stdins.remove(&id));
    }

    /// Kills all nodes, because dropping a process kills it.
    pub(super) fn kill_all(&mut self) {
        self.exits.clear();
    }

    /// Sends an order to a node. If the node is not running or does not read the order, it gets the
    /// order at its next start.
    pub(super) async fn order(&mut self, id: u64, order: &Order) {
        let Some(stdin) = self.stdins.get_mut(&id) else { return };
        let Ok(mut line) = serde_json::to_vec(order) else { return };
        line.push(b'\n');
        let written = tokio::time::timeout(ORDER_TIMEOUT, stdin.write_all(&line)).await;
        tracing::debug!(node = id, ?order, ?written, "ordered");
    }

    /// Sends a signal. Returns `false` if there is no such process.
    pub(super) fn signal(&self, id: u64, signal: Signal) -> bool {
        let pid = self.pids.get(&id).and_then(|pid| i32::try_from(*pid).ok());
        let pid = pid.and_then(Pid::from_raw);
        pid.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Resumes all frozen nodes, so that they can exit.
    pub(super) fn thaw_all(&self) {
        for id in self.pids.keys() {
            self.signal(*id, Signal::CONT);
        }
    }
}

/// An event from a node's process.
pub(super) enum ProcessEvent {
    /// The process exited.
    Exit(Exit),
    /// The node reports a fault.
    Report(u64, Report),
}

/// Copies a node's log to stderr.
async fn prefix(node: u64, stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        output::note(&format!("node {node} | {line}"));
    }
}

/// Receives a node's reports about its faults.
async fn hear(node: u64, stdout: ChildStdout, say: mpsc::Sender<(u64, Report)>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(report) => {
                if say.send((node, report)).await.is_err() {
                    return;
                }
            }
            // A secured node also prints its setup token, which must not be logged.
            Err(_) if !line.starts_with('{') => {}
            Err(error) => tracing::warn!(node, %error, line, "invalid report"),
        }
    }
}
