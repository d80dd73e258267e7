//! A trace for logs that share a small journal. Each log has the operations and the model of a log
//! without one, and a batch counts as a sync.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{CrashMode, Disk, Random, SeededRandom, SimDisk};
use duramen_log::model::{Model, ModelError, Operation};
use duramen_log::{
    Added, FrameKind, Journal, JournalContent, JournalOwner, Log, LogError, LogIdentity,
    LogOptions, LogStart, NewFrame, ProblemClass,
};
use duramen_types::{ClusterId, LogIndex, NodeId, Offset, ReplicaId, Term, Timestamp};

use super::small_segments;
use super::subject::{Expected, Recovered, Step, Trace, Violation, chain};

const DIR: &str = "/logs";
const CLUSTER: ClusterId = ClusterId::from_bytes([6; 16]);
const LOGS: usize = 3;

/// A trace goes around the ring several times.
const RING_BYTES: u64 = 16 * 4096;

/// The expected content.
#[derive(Clone)]
struct Known {
    /// Different seeds use different nodes.
    owner: JournalOwner,
    models: Vec<Model>,
}

/// The files that a process has open.
struct Open {
    journal: Journal,
    /// The last log is not opened after every start.
    logs: Vec<Arc<Log>>,
}

struct JournalTrace {
    sim: SimDisk,
    random: SeededRandom,
    open: Option<Open>,
    known: Known,
    term: u64,
}

/// Why an operation failed.
enum Failed {
    /// Nothing has changed.
    Full,
    /// A node would stop.
    Error(String),
    Violation(Violation),
}

impl From<ModelError> for Failed {
    fn from(error: ModelError) -> Self {
        match error {
            ModelError::Log(error) => error.into(),
            difference => Self::Violation(difference.into()),
        }
    }
}

impl From<LogError> for Failed {
    fn from(error: LogError) -> Self {
        if matches!(error, LogError::Full) { Self::Full } else { Self::Error(chain(&error)) }
    }
}

impl From<Failed> for Violation {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Full => Self::refused("the disk is full"),
            Failed::Error(what) => Self::refused(what),
            Failed::Violation(violation) => violation,
        }
    }
}

fn place(owner: JournalOwner, at: usize) -> (PathBuf, LogIdentity, LogOptions) {
    let identity = LogIdentity {
        cluster: CLUSTER,
        replica: ReplicaId::new(owner.node.get() * 10 + at as u64),
    };
    let options = LogOptions { segment_bytes: 12_000, ..small_segments() };
    (Path::new(DIR).join(at.to_string()), identity, options)
}

/// Creates the journal and the logs. The seed determines the trace.
pub(super) fn begin(seed: u64) -> Box<dyn Trace> {
    const NO_FAULT: &str = "no fault was injected yet";
    let sim = SimDisk::new(seed);
    sim.set_direct(seed % 4 < 2);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let random: Arc<dyn Random> = Arc::new(SeededRandom::new(!seed));
    disk.create_dir_all(Path::new(DIR)).expect(NO_FAULT);
    disk.sync_dir(Path::new("/")).expect(NO_FAULT);
    let owner = JournalOwner { cluster: CLUSTER, node: NodeId::new(1 + seed % 2) };
    let journal = Journal::create(&disk, Path::new(DIR), owner, RING_BYTES).expect(NO_FAULT);
    let create =
        |(dir, id, options): (PathBuf, _, _)| Log::create(&disk, &random, &dir, id, options);
    let logs: Vec<_> = (0..LOGS).map(|at| create(place(owner, at)).expect(NO_FAULT)).collect();
    // A segment names no owner. Only its first chain hash tells it from that of another log.
    let start = start_at(1, 1, seed);
    logs.iter().for_each(|log| log.reset_to(start.clone()).expect(NO_FAULT));
    let known = Known { owner, models: vec![Model::new(start); LOGS] };
    let (random, open) = (SeededRandom::new(seed), Some(Open { journal, logs }));
    Box::new(JournalTrace { sim, random, open, known, term: 1 })
}

impl Trace for JournalTrace {
    fn disk(&self) -> &SimDisk {
        &self.sim
    }

    fn step(&mut self) -> Step {
        let mut during = self.known.clone();
        let before = during.clone();
        let (operation, done) = match self.open.take() {
            Some(open) => self.operate(open, &mut during),
            None if self.below(3) == 0 => ("partial-start", self.start(LOGS - 1)),
            None => ("start", self.start(LOGS)),
        };
        let (is_over, violation) = match done {
            Ok(()) => (false, None),
            Err(Failed::Full) => {
                self.known = before;
                (false, None)
            }
            Err(Failed::Error(_)) if self.sim.faults_hit() > 0 => (true, None),
            Err(failed) => (true, Some(failed.into())),
        };
        let (during, after) = (Box::new(during), Box::new(self.known.clone()));
        Step { operation, during, after, is_over, violation }
    }
}

impl JournalTrace {
    fn below(&self, end: usize) -> usize {
        usize::try_from(self.random.below(end as u64)).unwrap_or(0)
    }

    fn start(&mut self, count: usize) -> Result<(), Failed> {
        let (open, known) = self.known.open(&self.sim, count)?;
        (self.open, self.known) = (Some(open), known);
        Ok(())
    }

    fn operate(&mut self, open: Open, during: &mut Known) -> (&'static str, Result<(), Failed>) {
        let at = self.below(open.logs.len());
        let Model { committed_end, .. } = self.known.models[at];
        let (first, end) = (self.known.models[at].first(), self.known.models[at].end());
        let uncommitted = committed_end + self.random.below(end - committed_end + 1);
        let (name, operation) = match self.random.below(100) {
            0..40 => ("append", self.frames(end)),
            40..72 => {
                let done = self.batch(&open);
                self.open = Some(open);
                return ("batch", done);
            }
            72..80 => {
                let due = open.journal.due(2);
                let done = due.iter().try_for_each(|log| log.sync_journaled());
                self.open = Some(open);
                return ("release", done.map_err(Failed::from));
            }
            80..83 => ("sync", Operation::Sync),
            83..86 => ("commit", Operation::Commit(uncommitted)),
            86..92 => ("truncate", Operation::Truncate(uncommitted)),
            92..94 => {
                let index = first + self.random.below(committed_end - first + 1);
                match open.logs[at].log_start_at(LogIndex::new(index)) {
                    Ok(start) => ("trim", Operation::Trim(start)),
                    Err(error) => return ("trim", Err(error.into())),
                }
            }
            94 => ("reset", self.reset(end)),
            95..97 => {
                self.sim.kill();
                return ("kill", Ok(()));
            }
            _ => {
                self.sim.crash(CrashMode::ALL[self.below(CrashMode::ALL.len())]);
                self.sim.reopen();
                return ("power-cut", Ok(()));
            }
        };
        during.models[at] = during.models[at].during(&operation);
        let done = self.known.models[at].apply(&open.logs[at], operation);
        self.open = Some(open);
        (name, done.map_err(Failed::from))
    }

    fn frames(&mut self, end: u64) -> Operation {
        self.term += u64::from(self.below(6) == 0);
        let frames = (end..=end + self.random.below(3)).map(|index| {
            // Some batches have several blocks.
            let len = self.below(if self.below(8) == 0 { 5_000 } else { 200 });
            frame(index, self.term, vec![u8::try_from(self.below(256)).unwrap_or(0); len].into())
        });
        Operation::Append(frames.collect())
    }

    fn reset(&mut self, end: u64) -> Operation {
        self.term += 1;
        Operation::Reset(start_at(end + 1, self.term, self.random.next_u64()))
    }

    /// Makes all open logs durable as a node does: by a batch, or else by their own sync.
    fn batch(&mut self, open: &Open) -> Result<(), Failed> {
        let mut batch = open.journal.begin()?;
        let added: Vec<_> = open.logs.iter().map(|log| batch.add(log)).collect();
        batch.commit()?;
        open.journal.write_hint();
        for ((log, model), added) in open.logs.iter().zip(&mut self.known.models).zip(added) {
            if added != Added::Taken {
                log.sync()?;
            }
            model.durable_end = model.end();
        }
        Ok(())
    }
}

fn start_at(index: u64, term: u64, prev_chain: u64) -> LogStart {
    let (first_index, base_offset) = (LogIndex::new(index), Offset::new(index * 3));
    LogStart {
        first_index,
        base_offset,
        prev_term: Some(Term::new(term)),
        prev_chain,
        ..LogStart::origin()
    }
}

fn frame(index: u64, term: u64, payload: Bytes) -> NewFrame {
    let time = Timestamp::from_millis(1000 + i64::try_from(index).unwrap_or(0));
    NewFrame {
        kind: FrameKind::Data,
        term: Term::new(term),
        leader: NodeId::new(3),
        index: LogIndex::new(index),
        records: 2,
        append_time: time,
        max_timestamp: time,
        payload,
    }
}

impl Known {
    /// Opens the journal and the first logs like a starting process, and checks their content.
    fn open(&self, sim: &SimDisk, count: usize) -> Result<(Open, Self), Failed> {
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let random: Arc<dyn Random> = Arc::new(SeededRandom::new(sim.mutations()));
        let journal = Journal::open(&disk, Path::new(DIR), self.owner, |_| true);
        let journal = journal.map_err(|error| Failed::Error(chain(&error)))?;
        let (mut logs, mut known) = (Vec::new(), self.clone());
        for (at, model) in known.models.iter_mut().enumerate().take(count) {
            let (dir, identity, options) = place(self.owner, at);
            let opened = Log::open(&disk, &random, &dir, identity, options);
            let (log, recovery) = opened.map_err(|error| Failed::Error(chain(&error)))?;
            if !log.is_damaged() {
                journal.replay(&log)?;
            }
            *model = model.check(&log, &recovery)?;
            logs.push(log);
        }
        Ok((Open { journal, logs }, known))
    }
}

impl Expected for Known {
    fn recover(&self, sim: &SimDisk) -> Result<Recovered, Violation> {
        let (Open { logs, .. }, _) = self.open(sim, LOGS)?;
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let content = JournalContent::read(sim, Path::new(DIR));
        let content = content.map_err(|error| Violation::refused(chain(&error)))?;
        let mut text = String::new();
        for log in logs {
            let report = content.verify(&disk, log.dir(), &mut |_| {});
            let report = report.map_err(|error| Violation::refused(chain(&error)))?;
            let is_damaged = report.problems.iter().any(|it| it.class == ProblemClass::Corrupt);
            if is_damaged
                || (report.end_index, report.chain) != (log.end_index(), log.chain_at_end())
            {
                return Err(Violation::refused(format!("the verification differs: {report:?}")));
            }
            text.push_str(&format!(
                "{}..{} {:x} ",
                report.start_index, report.end_index, report.chain
            ));
        }
        Ok(text)
    }

    fn check_usable(&self, sim: &SimDisk) -> Result<(), Violation> {
        let (open, known) = self.open(sim, LOGS)?;
        let (random, term) = (SeededRandom::new(1), 1 << 40);
        let mut trace = JournalTrace { sim: sim.clone(), random, open: None, known, term };
        for (log, model) in open.logs.iter().zip(&mut trace.known.models) {
            let frames = vec![frame(model.end(), term, Bytes::from_static(b"more"))];
            model.apply(log, Operation::Append(frames)).map_err(Failed::from)?;
        }
        trace.batch(&open)?;
        sim.crash(CrashMode::KeepNone);
        sim.reopen();
        Ok(trace.known.open(sim, LOGS).map(drop)?)
    }
}
