//! `duramen verify`: reads the logs of a data directory and reports damage.

mod contents;
mod names;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use duramen_broker::read_journal;
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::{output, table};
use duramen_env::Disk;
use duramen_log::{
    FrameSight, JournalContent, JournalError, OpenError, Problem, ProblemClass, VerifyError,
    VerifyReport,
};
use duramen_record::{BatchError, split_batches};
use duramen_types::{LogIndex, Offset, Term, plural};
use serde::Serialize;

use self::names::TopicNames;
use super::backup;
use crate::archive::Archive;
use crate::limits;

const EXAMPLES: &str = "\
Examples:
  duramen verify /var/lib/duramen
  duramen verify data/1 data/2 data/3       also compare the replicas
  duramen verify data/1/metadata --json
  duramen verify s3://backups/duramen       list and check backups, also in a directory
  duramen verify s3://tier/duramen          check a tier's newest catalog and its objects

Verifies all checksums, the hash chain of the frames, the offsets and the contents of all record
batches, also in the node's journal. Stop the node first, because the end of an active log looks
torn. The exit code is 1 if there is any damage. A torn end is reported but is not damage: the next
start truncates it. A directory quarantine-… is checked only if you name it.";

/// How many directory levels to search for logs: DIR/node/partitions/replica.
const DEPTH_MAX: u32 = 4;

/// Maximum number of problems to print per replica.
const PROBLEMS_SHOWN: usize = 20;

/// Options of `duramen verify`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct VerifyArgs {
    /// Data directories, directories of single replicas, the destination of backups, or a tier
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
}

/// The result for one replica.
#[derive(Debug, Serialize)]
struct Finding {
    dir: String,
    /// The topic id and partition, or "metadata". It is the same for all replicas of a partition.
    partition: String,
    /// The topic's name, if the metadata has it.
    topic: Option<String>,
    replica: String,
    cluster: String,
    entries: u64,
    records: u64,
    batches: u64,
    bytes: u64,
    segments: usize,
    start_index: u64,
    end_index: u64,
    start_offset: u64,
    end_offset: u64,
    durable_end: u64,
    /// The chain hash of the last entry, in hexadecimal.
    chain: String,
    /// A hash of the payloads from the log start on, in hexadecimal. Replicas with the same range of
    /// entries have the same one when they have finished their compaction.
    contents: String,
    /// Whether there is a torn end, which the next start truncates.
    torn: bool,
    /// The damage.
    problems: Vec<String>,
}

impl Finding {
    /// Returns the partition with its topic's name, or with the id if the name is unknown.
    fn label(&self) -> String {
        match (&self.topic, self.partition.rsplit_once('-')) {
            (Some(topic), Some((_, number))) => format!("{topic}-{number}"),
            _ => self.partition.clone(),
        }
    }
}

/// A result, with the data for comparing replicas.
struct Checked {
    finding: Finding,
    chains: Chains,
}

/// The term and chain hash of each index.
type Chains = BTreeMap<LogIndex, (Term, u64)>;

/// Runs the command.
pub(crate) async fn run(args: VerifyArgs, context: &Context) -> Result<(), CliError> {
    if let Some(location) = args.dirs.iter().find(|dir| Archive::is_at(dir)) {
        if args.dirs.len() > 1 {
            return Err(CliError::Usage("verify a backup without other directories".into()));
        }
        return backup::verify(&location.to_string_lossy(), context).await;
    }
    let disk = &context.env.disk;
    let mut replicas = Vec::new();
    for dir in &args.dirs {
        let before = replicas.len();
        find_replicas(disk, dir, DEPTH_MAX, &mut replicas)?;
        if replicas.len() == before {
            return Err(CliError::Failed(format!(
                "there is no log in {}; use the data directory of a node or replica",
                dir.display()
            )));
        }
    }
    let names = TopicNames::read(disk, &replicas.iter().filter_map(|it| data_dir(it)).collect());
    let mut checked = Vec::with_capacity(replicas.len());
    let mut journal = (None, Ok(JournalContent::default()));
    for dir in &replicas {
        let data = data_dir(dir);
        if journal.0 != data {
            let read = data.as_ref().map(|data| read_journal(disk.as_ref(), data));
            journal = (data, read.unwrap_or_else(|| Ok(JournalContent::default())));
        }
        let mut next = check(disk, dir, journal.1.as_ref());
        next.finding.topic = names.of(&next.finding.partition);
        if context.verbose > 0 {
            output::note(&format!("{}: {}", dir.display(), plural(next.finding.entries, "entry")));
        }
        checked.push(next);
    }
    let disagreements = compare(&checked);
    let findings: Vec<Finding> = checked.into_iter().map(|checked| checked.finding).collect();
    let is_sound = disagreements.is_empty() && findings.iter().all(|f| f.problems.is_empty());
    if context.json {
        output::json(&serde_json::json!({
            "sound": is_sound, "replicas": findings, "disagreements": disagreements,
        }))?;
    } else {
        print(&findings, &disagreements)?;
    }
    if is_sound { Ok(()) } else { Err(CliError::Reported) }
}

/// Finds all directories that contain logs, except for those in a quarantine below `dir`.
fn find_replicas(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    depth: u32,
    found: &mut Vec<PathBuf>,
) -> Result<(), CliError> {
    let entries = disk.list(dir).map_err(CliError::file("look into", dir))?;
    let is_log_file = |name: &str| {
        matches!(name, "meta" | "log-start")
            || name.strip_suffix(".log").is_some_and(|stem| {
                stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit())
            })
    };
    if entries.iter().any(|entry| !entry.is_dir && is_log_file(&entry.name)) {
        found.push(dir.to_owned());
        return Ok(());
    }
    if depth > 0 {
        for entry in entries.iter().filter(|entry| entry.is_dir) {
            let below = dir.join(&entry.name);
            if entry.name.starts_with("quarantine-") {
                output::note(&format!("skipping {}, which no node uses", below.display()));
                continue;
            }
            find_replicas(disk, &below, depth - 1, found)?;
        }
    }
    Ok(())
}

/// Returns the data directory whose journal may continue a log. The metadata uses no journal.
fn data_dir(log: &Path) -> Option<PathBuf> {
    let is_partitions = |dir: &&Path| dir.ends_with("partitions");
    let above = |log: &Path| Some(log.parent().filter(is_partitions)?.parent()?.to_owned());
    // By name first, because `partitions` may be a link to another disk.
    above(log).or_else(|| above(&log.canonicalize().ok()?))
}

/// Verifies the log of one replica.
fn check(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    journal: Result<&JournalContent, &JournalError>,
) -> Checked {
    let mut walk = Walk::default();
    let empty = JournalContent::default();
    walk.problems.extend(journal.err().map(|error| full_text(error)));
    let outcome = journal.unwrap_or(&empty).verify(disk, dir, &mut |frame| walk.see(&frame));
    let Walk { batches, records, mut problems, chains, compacted } = walk;
    let partition = partition_name(dir);
    let finding = match outcome {
        Ok(report) => {
            let torn = report.problems.iter().any(|p| p.class == ProblemClass::Torn);
            let corrupt = report.problems.iter().filter(|p| p.class == ProblemClass::Corrupt);
            problems.extend(corrupt.map(describe));
            let contents = format!("{:016x}", contents::of_log(&compacted, &report));
            Finding { batches, records, torn, problems, contents, ..sound(dir, partition, &report) }
        }
        Err(error) => {
            problems.push(lost(&error));
            Finding { problems, batches, records, ..unreadable(dir, partition) }
        }
    };
    Checked { finding, chains }
}

/// The accumulated results for the frames of one log.
#[derive(Default)]
struct Walk {
    batches: u64,
    records: u64,
    problems: Vec<String>,
    chains: Chains,
    /// The index and the hash of each compacted payload.
    compacted: Vec<(LogIndex, u64)>,
}

impl Walk {
    fn see(&mut self, frame: &FrameSight<'_>) {
        let header = frame.header;
        // The chain hash of a gap is that of its last entry.
        self.chains.insert(header.end_index().saturating_sub(1), (header.term, header.chain));
        if header.compacted.is_some() {
            self.compacted.push((header.index, contents::of_payload(frame.payload, header.chain)));
        }
        // A data frame without a payload stands for offsets that are skipped or compacted away.
        if !header.is_data() || frame.payload.is_empty() {
            return;
        }
        match check_payload(frame.payload, header.base_offset, header.term) {
            Ok((batches, offsets, records)) if offsets == u64::from(header.records) => {
                self.batches += batches;
                self.records += records;
            }
            Ok((_, records, _)) => self.problems.push(format!(
                "entry {}: its batches contain {} instead of {}",
                header.index,
                plural(records, "record"),
                header.records
            )),
            Err(error) => self.problems.push(format!("entry {}: {error}", header.index)),
        }
    }
}

/// A problem in the batches of an entry.
#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error("a batch is damaged: {0}")]
    Batch(#[from] BatchError),
    #[error("a batch starts at offset {found} instead of {expected}")]
    Offset { found: Offset, expected: Offset },
    #[error("a batch has leader epoch {found:?} in an entry of term {term}")]
    Epoch { found: Option<Term>, term: Term },
}

/// Decodes every batch of an entry. Returns the number of batches, offsets and records.
fn check_payload(
    payload: &[u8],
    base: Offset,
    term: Term,
) -> Result<(u64, u64, u64), PayloadError> {
    let (mut batches, mut records, mut next) = (0, 0, base);
    for batch in split_batches(bytes::Bytes::copy_from_slice(payload)) {
        let batch = batch?;
        let header = batch.header();
        batch.view().validate()?;
        batch.records(&batch.payload(limits::DECOMPRESSED_BYTES)?).check()?;
        if header.base_offset != next {
            return Err(PayloadError::Offset { found: header.base_offset, expected: next });
        }
        if header.leader_epoch != Some(term) {
            return Err(PayloadError::Epoch { found: header.leader_epoch, term });
        }
        next = header.next_offset();
        batches += 1;
        records += u64::from(header.record_count);
    }
    Ok((batches, next.distance_from(base), records))
}

fn sound(dir: &Path, partition: String, report: &VerifyReport) -> Finding {
    Finding {
        entries: report.frames,
        bytes: report.bytes,
        segments: report.segments,
        start_index: report.start_index.get(),
        end_index: report.end_index.get(),
        start_offset: report.start_offset.get(),
        end_offset: report.end_offset.get(),
        durable_end: report.durable_end.get(),
        chain: format!("{:016x}", report.chain),
        replica: format!("{:016x}", report.identity.replica.get()),
        cluster: report.identity.cluster.to_string(),
        ..unreadable(dir, partition)
    }
}

fn unreadable(dir: &Path, partition: String) -> Finding {
    Finding {
        dir: dir.display().to_string(),
        partition,
        topic: None,
        replica: String::new(),
        cluster: String::new(),
        entries: 0,
        records: 0,
        batches: 0,
        bytes: 0,
        segments: 0,
        start_index: 0,
        end_index: 0,
        start_offset: 0,
        end_offset: 0,
        durable_end: 0,
        chain: String::new(),
        contents: String::new(),
        torn: false,
        problems: Vec::new(),
    }
}

fn lost(error: &VerifyError) -> String {
    match error {
        VerifyError::Open(OpenError::Missing) => {
            "the log's metadata file is missing: the replica is lost".into()
        }
        VerifyError::Open(error) => error.to_string(),
        VerifyError::Io { action, source } => format!("could not {action}: {source}"),
    }
}

fn describe(problem: &Problem) -> String {
    let Problem { file, position, index, next, fault, .. } = problem;
    let until = match next {
        Some(next) => format!("; valid again from entry {next}"),
        None => "; no valid entry follows".into(),
    };
    format!("entry {index} in {file} at byte {position}: {fault}{until}")
}

/// Returns the directory's name without the replica's id, so that it is the same on every node.
fn partition_name(dir: &Path) -> String {
    let name = dir.file_name().map_or_else(String::new, |name| name.to_string_lossy().into());
    match name.rsplit_once('-') {
        Some((partition, replica)) if replica.len() == 16 => partition.to_owned(),
        _ => name,
    }
}

/// Returns the partitions whose replicas have contradictory histories.
fn compare(checked: &[Checked]) -> Vec<String> {
    let mut by_partition: BTreeMap<(&str, &str), Vec<&Checked>> = BTreeMap::new();
    for replica in checked.iter().filter(|replica| !replica.chains.is_empty()) {
        let key = (replica.finding.cluster.as_str(), replica.finding.partition.as_str());
        by_partition.entry(key).or_default().push(replica);
    }
    let mut disagreements = Vec::new();
    for ((_, partition), replicas) in by_partition {
        let Some((first, others)) = replicas.split_first() else { continue };
        for other in others {
            if let Some(index) = first_difference(&first.chains, &other.chains) {
                disagreements.push(format!(
                    "{partition}: {} and {} differ from entry {index} on",
                    first.finding.dir, other.finding.dir
                ));
            }
        }
    }
    disagreements
}

/// Returns the first index at which both replicas have an entry of the same term with a different
/// chain hash. Entries of different terms may differ, because one of them was never acknowledged.
/// In each term, there is only one leader, and therefore one history.
fn first_difference(one: &Chains, other: &Chains) -> Option<LogIndex> {
    let differs = |(index, (term, chain)): (&LogIndex, &(Term, u64))| {
        let (other_term, other_chain) = other.get(index)?;
        (term == other_term && chain != other_chain).then_some(*index)
    };
    one.iter().find_map(differs)
}

fn print(findings: &[Finding], disagreements: &[String]) -> Result<(), CliError> {
    let rows = findings.iter().map(|finding| {
        let state = match (finding.problems.len(), finding.torn) {
            (0, false) => "ok".into(),
            (0, true) => "ok, torn end".into(),
            (count, _) => plural(count, "problem").to_uppercase(),
        };
        vec![
            finding.label(),
            finding.entries.to_string(),
            finding.records.to_string(),
            finding.end_index.to_string(),
            finding.end_offset.to_string(),
            finding.chain.clone(),
            state,
            // The name of a replica's directory would repeat the first column.
            data_dir(finding.dir.as_ref())
                .filter(|it| !it.as_os_str().is_empty())
                .map_or_else(|| finding.dir.clone(), |it| it.display().to_string()),
        ]
    });
    let header = ["PARTITION", "ENTRIES", "RECORDS", "END", "END OFFSET", "CHAIN", "STATE", "DIR"];
    table::print(&header, rows.collect())?;
    // A damaged journal is a problem of all partitions of its node.
    let alike = findings.chunk_by(|one, other| one.problems == other.problems);
    let alike = alike.filter_map(<[Finding]>::split_first);
    for (finding, others) in alike.filter(|(finding, _)| !finding.problems.is_empty()) {
        match others.len() {
            0 => output::line(&format!("\n{}:", finding.dir))?,
            count => output::line(&format!("\n{} and the next {count}:", finding.dir))?,
        }
        for problem in finding.problems.iter().take(PROBLEMS_SHOWN) {
            output::line(&format!("  {problem}"))?;
        }
        let more = finding.problems.len().saturating_sub(PROBLEMS_SHOWN);
        if more > 0 {
            output::line(&format!("  and {more} more; --json shows all"))?;
        }
    }
    for disagreement in disagreements {
        output::line(&format!("\n{disagreement}"))?;
    }
    let problems: usize = findings.iter().map(|finding| finding.problems.len()).sum();
    let (replicas, disagreements) = (findings.len(), disagreements.len());
    output::line(&format!(
        "\n{}, {}, {}",
        plural(replicas, "replica"),
        plural(problems, "problem"),
        plural(disagreements, "disagreement")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chains(entries: &[(u64, u64, u64)]) -> Chains {
        let entry = |(index, term, chain): &(u64, u64, u64)| {
            (LogIndex::new(*index), (Term::new(*term), *chain))
        };
        entries.iter().map(entry).collect()
    }

    #[test]
    fn replicas_are_compared_at_common_indexes() {
        let one = chains(&[(1, 1, 10), (2, 1, 20), (3, 1, 30)]);
        let same = chains(&[(2, 1, 20), (3, 1, 30), (4, 1, 40)]);
        assert_eq!(first_difference(&one, &same), None);
        let other = chains(&[(2, 1, 20), (3, 1, 31)]);
        assert_eq!(first_difference(&one, &other), Some(LogIndex::new(3)));
        assert_eq!(first_difference(&one, &chains(&[(9, 1, 1)])), None);
    }

    #[test]
    fn entry_replaced_by_a_later_leader_is_not_a_disagreement() {
        let one = chains(&[(1, 1, 10), (2, 1, 20)]);
        assert_eq!(first_difference(&one, &chains(&[(1, 1, 10), (2, 2, 21)])), None);
    }

    #[test]
    fn replicas_of_a_partition_have_the_same_name() {
        let id = "0d0e0f00-0000-4000-8000-000000000000-3";
        let dir = format!("data/1/partitions/{id}-00000000000000ff");
        assert_eq!(partition_name(Path::new(&dir)), id);
        assert_eq!(partition_name(Path::new("data/1/metadata")), "metadata");
    }
}
