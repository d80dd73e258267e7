//! A node process: starts, stops, kills, pauses and inspects it.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};

use super::{NodeAddresses, Outcome, Wire, eventually, get};

/// Maximum time for a node to shut down.
const END_MAX: Duration = Duration::from_secs(30);

/// Reserved disk space of a node under test. Low, because CI machines have little free space.
const DISK_RESERVE_BYTES: &str = "1048576";

/// A node. Dropping it kills its process.
#[derive(Debug)]
pub struct Node {
    /// Its id.
    pub id: u64,
    /// The addresses that it listens on.
    pub addresses: NodeAddresses,
    /// Its data directory.
    pub dir: PathBuf,
    log: PathBuf,
    program: PathBuf,
    /// A command that starts the program, or an empty list.
    launcher: Vec<String>,
    /// Further command-line arguments.
    arguments: Vec<String>,
    child: Option<Child>,
    /// Kept open while the process runs, so that it stops if this process ends.
    stdin: Option<ChildStdin>,
}

impl Node {
    /// Creates a node without starting it. Its data and its log are in `home`. `all` contains the
    /// addresses of all nodes, which are the seeds.
    #[must_use]
    pub fn new(program: &Path, home: &Path, id: u64, all: &[NodeAddresses]) -> Self {
        let place = usize::try_from(id - 1).unwrap_or(usize::MAX);
        let seeds: Vec<_> = all.iter().map(|node| node.client.clone()).collect();
        Self::with_seeds(program, home, (id, all[place].clone()), &seeds)
    }

    /// Like [`new`](Self::new), with any id and any seeds.
    #[must_use]
    pub fn with_seeds(
        program: &Path,
        home: &Path,
        (id, addresses): (u64, NodeAddresses),
        seeds: &[String],
    ) -> Self {
        let dir = home.join(id.to_string());
        let arguments = [
            ("--id", id.to_string()),
            ("--dir", dir.display().to_string()),
            ("--kafka-listen", "off".to_owned()),
            ("--disk-reserve-bytes", DISK_RESERVE_BYTES.to_owned()),
        ];
        let arguments = arguments.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        let start = (id, addresses.clone());
        let mut node = Self::with_arguments(program, home, start, arguments.collect());
        node.set_addresses(addresses, seeds);
        node
    }

    /// Like [`new`](Self::new), with other arguments after `server`.
    #[must_use]
    pub fn with_arguments(
        program: &Path,
        home: &Path,
        (id, addresses): (u64, NodeAddresses),
        arguments: Vec<String>,
    ) -> Self {
        Self {
            id,
            addresses,
            dir: home.join(id.to_string()),
            log: home.join(format!("node-{id}.log")),
            program: program.to_owned(),
            launcher: Vec::new(),
            arguments,
            child: None,
            stdin: None,
        }
    }

    /// Sets a command-line option for the next start.
    pub fn set_option(&mut self, flag: &str, value: &str) {
        let place = self.arguments.iter().position(|argument| argument == flag);
        match place.and_then(|place| self.arguments.get_mut(place + 1)) {
            Some(argument) => value.clone_into(argument),
            None => self.arguments.extend([flag.to_owned(), value.to_owned()]),
        }
    }

    /// Sets the addresses and the seeds for the next start.
    pub fn set_addresses(&mut self, addresses: NodeAddresses, seeds: &[String]) {
        self.set_option("--listen", &addresses.client);
        self.set_option("--http-listen", &addresses.http);
        self.set_option("--peer-listen", &addresses.peer);
        self.set_option("--seed", &seeds.join(","));
        self.addresses = addresses;
    }

    /// Adds a command-line switch for the next start.
    pub fn add_switch(&mut self, switch: &str) {
        self.arguments.push(switch.to_owned());
    }

    /// Starts the program with another command, which must execute it. An empty one starts it
    /// directly.
    pub fn set_launcher(&mut self, launcher: Vec<String>) {
        self.launcher = launcher;
    }

    /// Starts the process. It stops if this process ends.
    ///
    /// # Errors
    /// The node is already running, or cannot be started.
    pub fn start(&mut self) -> Outcome {
        if self.child.is_some() {
            return Err(format!("node {} is already running", self.id).into());
        }
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = match self.launcher.split_first() {
            None => Command::new(&self.program),
            Some((first, others)) => {
                let mut command = Command::new(first);
                command.args(others).arg(&self.program);
                command
            }
        };
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().starts_with(b"DURAMEN_") {
                command.env_remove(variable);
            }
        }
        command
            .env_remove("RUST_LOG")
            .arg("server")
            .args(&self.arguments)
            .arg("--exit-with-stdin")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        let mut child = command.spawn()?;
        self.stdin = child.stdin.take();
        self.child = Some(child);
        Ok(())
    }

    /// Returns whether the process was started and is not known to have ended.
    #[must_use]
    pub const fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the exit status if the process has ended unexpectedly.
    ///
    /// # Errors
    /// The operating system does not report it.
    pub fn has_died(&mut self) -> Outcome<Option<ExitStatus>> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?),
            None => Ok(None),
        }
    }

    /// Returns the process id.
    ///
    /// # Errors
    /// The node is not running.
    pub fn pid(&self) -> Outcome<u32> {
        let pid = self.child.as_ref().and_then(Child::id);
        pid.ok_or_else(|| format!("node {} is not running", self.id).into())
    }

    fn signal(&self, signal: Signal) -> Outcome {
        let pid = Pid::from_raw(i32::try_from(self.pid()?)?).ok_or("no process id")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Kills the process and waits until it has ended.
    ///
    /// # Errors
    /// The node is not running.
    pub async fn kill(&mut self) -> Outcome {
        self.send_kill()?;
        self.ended().await.map(drop)
    }

    /// Kills the process without waiting, so that several can be killed at the same time.
    /// [`ended`](Self::ended) waits for it.
    ///
    /// # Errors
    /// The node is not running.
    pub fn send_kill(&self) -> Outcome {
        self.signal(Signal::KILL)
    }

    /// Shuts the node down cleanly and waits until it has ended. This sends SIGINT, so the node
    /// stops even if partitions lose their majority.
    ///
    /// # Errors
    /// The node is not running, does not end, or ends with an error.
    pub async fn terminate(&mut self) -> Outcome {
        self.signal(Signal::INT)?;
        let status = self.ended().await?;
        if status.success() {
            return Ok(());
        }
        Err(format!("node {} ended with {status}", self.id).into())
    }

    /// Sends SIGTERM without waiting.
    ///
    /// # Errors
    /// The node is not running.
    pub fn ask_to_end(&self) -> Outcome {
        self.signal(Signal::TERM)
    }

    /// Closes the process's stdin, which also makes it shut down.
    pub fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Waits until the process has ended.
    ///
    /// # Errors
    /// The node is not running or does not end.
    pub async fn ended(&mut self) -> Outcome<ExitStatus> {
        let mut child = self.child.take().ok_or("the node is not running")?;
        let ended = tokio::time::timeout(END_MAX, child.wait()).await;
        self.stdin = None;
        Ok(ended.map_err(|_| format!("node {} does not end", self.id))??)
    }

    /// Pauses the process until it is [resumed](Self::thaw).
    ///
    /// # Errors
    /// The node is not running.
    pub fn freeze(&self) -> Outcome {
        self.signal(Signal::STOP)
    }

    /// Resumes a paused process.
    ///
    /// # Errors
    /// The node is not running.
    pub fn thaw(&self) -> Outcome {
        self.signal(Signal::CONT)
    }

    /// Returns whether the node reports that it is ready, or the reason why it is not.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn health(&self) -> Outcome<Result<(), String>> {
        match get(&self.addresses.http, "/health/ready").await? {
            (200, _) => Ok(Ok(())),
            (_, reason) => Ok(Err(reason)),
        }
    }

    /// Waits until the node reports that it is ready.
    ///
    /// # Errors
    /// It is not ready in time.
    pub async fn wait_ready(&self) -> Outcome {
        let what = format!("node {} is ready", self.id);
        eventually(&what, async || Ok(self.health().await??)).await
    }

    /// Returns the page with all metrics.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn metrics(&self) -> Outcome<String> {
        Ok(get(&self.addresses.http, "/metrics").await?.1)
    }

    /// Returns the sum of a metric over all labels, or `None` if it does not exist.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn metric(&self, name: &str) -> Outcome<Option<f64>> {
        let page = self.metrics().await?;
        let mut sum = None;
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((labels, value)) = line.rsplit_once(' ') else { continue };
            if labels.split('{').next() == Some(name) {
                sum = Some(sum.unwrap_or(0.0) + value.parse::<f64>()?);
            }
        }
        Ok(sum)
    }

    /// Returns the process's resident memory in bytes.
    ///
    /// # Errors
    /// The node is not running.
    pub fn resident_bytes(&self) -> Outcome<u64> {
        self.memory("VmRSS:")
    }

    /// Returns the process's peak resident memory in bytes.
    ///
    /// # Errors
    /// See [`Self::resident_bytes`].
    pub fn peak_bytes(&self) -> Outcome<u64> {
        self.memory("VmHWM:")
    }

    /// Returns the memory of the process in bytes, without mapped files, which the system can
    /// reclaim.
    ///
    /// # Errors
    /// The errors of [`Self::resident_bytes`].
    pub fn anonymous_bytes(&self) -> Outcome<u64> {
        self.memory("RssAnon:")
    }

    fn memory(&self, name: &str) -> Outcome<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()?))?;
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let text = line.and_then(|line| line.trim().strip_suffix(" kB")).ok_or("no such line")?;
        Ok(text.trim().parse::<u64>()? * 1024)
    }

    /// Returns the user and system time of the process.
    ///
    /// # Errors
    /// The node is not running.
    pub fn cpu_time(&self) -> Outcome<Duration> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid()?))?;
        let (_, fields) = stat.rsplit_once(')').ok_or("no process name")?;
        // Fields 14 and 15 count ticks of 10 ms.
        let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
        Ok(Duration::from_millis(10 * ticks.sum::<Result<u64, _>>()?))
    }

    /// Returns the generated gRPC clients for this node.
    #[must_use]
    pub fn wire(&self) -> Wire {
        Wire::new(&self.addresses.client)
    }

    /// Returns the node's log from all its starts.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn log(&self) -> Outcome<String> {
        Ok(std::fs::read_to_string(&self.log)?)
    }

    /// Empties the log, so that later entries can be distinguished.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn clear_log(&self) -> Outcome {
        Ok(File::options().write(true).open(&self.log)?.set_len(0)?)
    }

    /// Returns the sorted directories of the node's partition replicas.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn replica_dirs(&self) -> Outcome<Vec<PathBuf>> {
        let entries = std::fs::read_dir(self.dir.join("partitions"))?;
        let mut dirs = Vec::new();
        for entry in entries {
            dirs.push(entry?.path());
        }
        dirs.sort();
        Ok(dirs)
    }
}
