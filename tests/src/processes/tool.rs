//! Runs the program's other commands and reads their output as JSON.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::{Child, Command};

use super::{Failure, Outcome};

/// Size of a frame without its payload.
const FRAME_OVERHEAD_BYTES: u64 = 120;

/// Timeout of a command.
const COMMAND_MAX: Duration = Duration::from_secs(120);

/// Runs the program with a cluster.
#[derive(Clone, Debug)]
pub struct Tool {
    program: PathBuf,
    servers: String,
    home: PathBuf,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// Its exit code, or `None` if a signal ended it.
    pub code: Option<i32>,
    /// Its output to stdout.
    pub stdout: String,
    /// Its output to stderr.
    pub stderr: String,
}

impl Output {
    /// Parses each line of stdout as JSON.
    ///
    /// # Errors
    /// A line is not valid JSON.
    pub fn json_lines(&self) -> Outcome<Vec<Value>> {
        self.stdout.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }

    fn failure(&self, arguments: &[&str]) -> Failure {
        let Self { code, stdout, stderr } = self;
        format!("{arguments:?} ended with {code:?}: {stderr}{stdout}").into()
    }
}

impl Tool {
    /// Creates a tool that runs `program` with these servers and `home` as home directory.
    #[must_use]
    pub fn new(program: &Path, servers: &[String], home: &Path) -> Self {
        Self { program: program.to_owned(), servers: servers.join(","), home: home.to_owned() }
    }

    /// Returns a command that reads no input, writes to pipes and ends with this process.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("DURAMEN_SERVERS", &self.servers)
            .env("HOME", &self.home)
            .env_remove("XDG_STATE_HOME")
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("DURAMEN_PROFILE")
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Starts a command that the test ends itself.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn(&self, arguments: &[&str]) -> Outcome<Child> {
        Ok(self.command(arguments).spawn()?)
    }

    /// Runs a command and returns its result, even if it fails.
    ///
    /// # Errors
    /// The command cannot be started, does not end, or writes invalid text.
    pub async fn run(&self, arguments: &[&str]) -> Outcome<Output> {
        let running = self.command(arguments).output();
        let ended = tokio::time::timeout(COMMAND_MAX, running).await;
        let ended = ended.map_err(|_| format!("{arguments:?} does not end"))??;
        Ok(Output {
            code: ended.status.code(),
            stdout: String::from_utf8(ended.stdout)?,
            stderr: String::from_utf8(ended.stderr)?,
        })
    }

    /// Runs a command that must succeed.
    ///
    /// # Errors
    /// The command failed.
    pub async fn succeed(&self, arguments: &[&str]) -> Outcome<Output> {
        let output = self.run(arguments).await?;
        if output.code == Some(0) { Ok(output) } else { Err(output.failure(arguments)) }
    }

    /// Returns the result of `verify` for these directories.
    ///
    /// # Errors
    /// `verify` could not read them.
    pub async fn verify(&self, dirs: &[&Path]) -> Outcome<Verified> {
        let mut arguments = vec!["verify".to_owned(), "--json".to_owned()];
        arguments.extend(dirs.iter().map(|dir| dir.display().to_string()));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let output = self.run(&arguments).await?;
        let report = output.json_lines().ok().and_then(|mut lines| lines.pop());
        let report = report.ok_or_else(|| output.failure(&arguments))?;
        let verified = Verified::of(&report)?;
        let code = if verified.sound { Some(0) } else { Some(1) };
        assert_eq!(output.code, code, "the exit code must match the result");
        Ok(verified)
    }

    /// Returns the end of a segment's last valid frame, as shown by `dump`.
    ///
    /// # Errors
    /// The file cannot be read or has no frames.
    pub async fn end_of_frames(&self, segment: &Path) -> Outcome<u64> {
        let path = segment.display().to_string();
        let output = self.run(&["dump", "--json", &path]).await?;
        let lines = output.json_lines()?;
        let last = lines.iter().rfind(|line| line.get("kind").is_some());
        let number = |name: &str| last.and_then(|frame| frame[name].as_u64());
        let position = number("position").ok_or("a segment without frames")?;
        let payload = number("payload_bytes").ok_or("a frame without a length")?;
        Ok((position + FRAME_OVERHEAD_BYTES + payload).next_multiple_of(8))
    }
}

/// The result of `verify`.
#[derive(Clone, Debug)]
pub struct Verified {
    /// Whether there is no damage.
    pub sound: bool,
    /// The results for each replica.
    pub findings: Vec<Finding>,
    /// Replicas with contradictory histories.
    pub disagreements: Vec<String>,
}

/// The result of `verify` for one replica.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Its directory.
    pub dir: PathBuf,
    /// Topic id and partition, or "metadata".
    pub partition: String,
    /// Number of records.
    pub records: u64,
    /// The first index and the index after the last.
    pub indexes: (u64, u64),
    /// The first offset and the offset after the last.
    pub offsets: (u64, u64),
    /// Chain hash of the last entry.
    pub chain: String,
    /// A hash of all payloads, including compacted ones.
    pub contents: String,
    /// Whether the log ends with a torn frame.
    pub torn: bool,
    /// Descriptions of the damage.
    pub problems: Vec<String>,
}

impl Verified {
    fn of(report: &Value) -> Outcome<Self> {
        let list = |name: &str| report[name].as_array().cloned().ok_or("a list is missing");
        let text = |value: &Value| value.as_str().map(str::to_owned).ok_or("a text is missing");
        let findings = list("replicas")?.iter().map(Finding::of).collect::<Outcome<_>>()?;
        let disagreements = list("disagreements")?;
        let disagreements = disagreements.iter().map(text).collect::<Result<_, _>>()?;
        let sound = report["sound"].as_bool().ok_or("sound is missing")?;
        Ok(Self { sound, findings, disagreements })
    }

    /// Returns the results for one partition.
    pub fn of_partition(&self, partition: &str) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.partition == partition)
    }
}

impl Finding {
    fn of(value: &Value) -> Outcome<Self> {
        let number = |name: &str| value[name].as_u64().ok_or(format!("{name} is missing"));
        let text = |name: &str| value[name].as_str().ok_or(format!("{name} is missing"));
        let problems = value["problems"].as_array().ok_or("problems is missing")?;
        let problem = |problem: &Value| problem.as_str().map_or(String::new(), str::to_owned);
        Ok(Self {
            dir: text("dir")?.into(),
            partition: text("partition")?.to_owned(),
            records: number("records")?,
            indexes: (number("start_index")?, number("end_index")?),
            offsets: (number("start_offset")?, number("end_offset")?),
            chain: text("chain")?.to_owned(),
            contents: text("contents")?.to_owned(),
            torn: value["torn"].as_bool().ok_or("torn is missing")?,
            problems: problems.iter().map(problem).collect(),
        })
    }
}
