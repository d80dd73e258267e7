//! A trace for a replica's log: random operations of all kinds, compared with a model of the log's
//! content.

mod recovery;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{CrashMode, Disk, Random, SeededRandom, SimDisk};
use duramen_log::model::{Model, ModelError, Operation};
use duramen_log::{
    Frame, FrameKind, Log, LogError, LogOptions, LogStart, NewFrame, OpenError, Recovery,
};
use duramen_types::{LogIndex, NodeId, Offset, Term, Timestamp};

use super::subject::{Step, Trace, Violation, chain};
use recovery::{DIR, ExpectedLog, IDENTITY, open};

/// A log with its model and the random generator of the trace.
struct LogTrace {
    sim: SimDisk,
    options: LogOptions,
    random: SeededRandom,
    log: Option<Arc<Log>>,
    model: Model,
    /// The model for a crash during the current operation.
    during: Option<Model>,
    term: u64,
    /// Truncated frames that still continue the log, as another replica may send them.
    cut: Vec<Frame>,
}

/// Creates a new log with these options. The seed determines the trace.
pub(super) fn begin(seed: u64, options: LogOptions) -> Box<dyn Trace> {
    let sim = SimDisk::new(seed);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let random: Arc<dyn Random> = Arc::new(SeededRandom::new(!seed));
    disk.create_dir_all(Path::new("/logs")).expect("no fault was injected yet");
    disk.sync_dir(Path::new("/")).expect("no fault was injected yet");
    let created = Log::create(&disk, &random, Path::new(DIR), IDENTITY, options);
    let log = Some(created.expect("a log can be created in an empty directory"));
    let model = Model::new(LogStart::origin());
    let random = SeededRandom::new(seed);
    Box::new(LogTrace { sim, options, random, log, model, during: None, term: 1, cut: Vec::new() })
}

/// The result of an operation.
type Done = Result<(), Failed>;

/// Why an operation failed.
enum Failed {
    /// The log returned an error.
    Log(LogError),
    /// The log could not be opened again.
    Open(OpenError),
    /// A guarantee was violated.
    Violation(Violation),
}

impl From<LogError> for Failed {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

impl From<ModelError> for Failed {
    fn from(error: ModelError) -> Self {
        match error {
            ModelError::Log(error) => Self::Log(error),
            difference => Self::Violation(difference.into()),
        }
    }
}

impl From<OpenError> for Failed {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl Trace for LogTrace {
    fn disk(&self) -> &SimDisk {
        &self.sim
    }

    fn step(&mut self) -> Step {
        let before = self.model.clone();
        let (operation, done) = self.operate();
        let (is_over, violation) = match done {
            Ok(()) => (false, None),
            Err(Failed::Log(LogError::Full)) => {
                self.model = before.clone();
                (false, None)
            }
            Err(Failed::Violation(violation)) => (true, Some(violation)),
            // A node would stop here.
            Err(_) if self.sim.faults_hit() > 0 => (true, None),
            Err(Failed::Log(error)) => (true, Some(Violation::refused(chain(&error)))),
            Err(Failed::Open(error)) => (true, Some(Violation::refused(chain(&error)))),
        };
        let expect = |model| Box::new(ExpectedLog { model, options: self.options });
        let during = expect(self.during.take().unwrap_or(before));
        Step { operation, during, after: expect(self.model.clone()), is_over, violation }
    }
}

impl LogTrace {
    fn log(&self) -> Arc<Log> {
        Arc::clone(self.log.as_ref().expect("open between operations"))
    }

    fn apply(&mut self, operation: Operation) -> Done {
        self.during = Some(self.model.during(&operation));
        Ok(self.model.apply(&self.log(), operation)?)
    }

    /// Runs a random operation.
    fn operate(&mut self) -> (&'static str, Done) {
        match self.random.below(100) {
            0..38 => ("append", self.append()),
            38..44 => ("append-canonical", self.append_canonical()),
            44..66 => ("sync", self.apply(Operation::Sync)),
            66..76 => ("commit", self.commit()),
            76..83 => ("truncate", self.truncate()),
            83..88 => ("trim", self.trim()),
            88..91 => ("roll", self.log().roll().map_err(Failed::from)),
            91 => ("reset", self.reset()),
            92 => ("shed", self.shed()),
            93..95 => ("close", self.close()),
            95..97 => ("kill", self.kill()),
            _ => ("power-cut", self.power_cut()),
        }
    }

    fn payload(&self, index: u64) -> Bytes {
        let options = &self.options;
        let most = options.inflight_bytes_max.min(options.segment_bytes) / 8;
        let len = match self.random.below(24) {
            0 => 0,
            1 if most > 8000 => 33_000,
            2..5 => self.random.below(most.min(2500)),
            _ => 10 + self.random.below(150),
        };
        let fill = u8::try_from(self.random.below(255)).unwrap_or(0) + 1;
        let mut bytes = vec![fill; usize::try_from(len).unwrap_or(0)];
        // Let some payloads end with zeros, which must not be mistaken for unwritten space.
        if index.is_multiple_of(5) {
            let half = bytes.len() / 2;
            bytes[half..].fill(0);
        }
        bytes.into()
    }

    fn append(&mut self) -> Done {
        self.term += u64::from(self.random.below(12) == 0);
        let count = 1 + self.random.below(5);
        let frames: Vec<NewFrame> = (self.model.end()..self.model.end() + count)
            .map(|index| {
                let is_data = self.random.below(6) > 0;
                let time = Timestamp::from_millis(1000 + i64::try_from(index).unwrap_or(0) * 10);
                NewFrame {
                    kind: if is_data { FrameKind::Data } else { FrameKind::Internal(4) },
                    term: Term::new(self.term),
                    leader: NodeId::new(3),
                    index: LogIndex::new(index),
                    records: if is_data { 2 } else { 0 },
                    append_time: time,
                    max_timestamp: if is_data { time } else { Timestamp::MIN },
                    payload: self.payload(index),
                }
            })
            .collect();
        self.apply(Operation::Append(frames))?;
        self.cut.clear();
        Ok(())
    }

    fn append_canonical(&mut self) -> Done {
        let next = LogIndex::new(self.model.end());
        if self.cut.first().is_none_or(|frame| frame.header.index != next) {
            return self.append();
        }
        self.refuse_foreign()?;
        let count = 1 + usize::try_from(self.random.below(self.cut.len() as u64)).unwrap_or(0);
        // Do not exceed the limit of a single append.
        let mut room = self.options.inflight_bytes_max;
        let fits = |frame: &&Frame| {
            let left = room.checked_sub(frame.header.frame_bytes());
            left.inspect(|left| room = *left).is_some()
        };
        let count = self.cut[..count].iter().take_while(fits).count().max(1);
        let frames: Vec<Frame> = self.cut.drain(..count).collect();
        self.apply(Operation::AppendCanonical(frames))
    }

    /// Checks that a frame of another history is rejected and writes nothing.
    fn refuse_foreign(&self) -> Done {
        let Some(mut foreign) = self.cut.first().cloned() else { return Ok(()) };
        foreign.header.chain ^= 1;
        match self.log().append_canonical(&[foreign]) {
            Err(LogError::Diverged { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err(Failed::Violation(Violation::changed(
                "a frame of another history was accepted",
            ))),
        }
    }

    fn commit(&mut self) -> Done {
        let (from, end) = (self.model.committed_end, self.model.end());
        if end == from {
            return Ok(());
        }
        self.apply(Operation::Commit(from + 1 + self.random.below(end - from)))
    }

    fn truncate(&mut self) -> Done {
        let least = self.model.committed_end;
        let end = least + self.random.below(self.model.end() - least + 1);
        let cut = self.model.frames_from(end).to_vec();
        self.apply(Operation::Truncate(end))?;
        if !cut.is_empty() {
            self.cut = cut;
        }
        Ok(())
    }

    fn trim(&mut self) -> Done {
        let first = self.model.first();
        let index = first + self.random.below(self.model.committed_end - first + 1);
        let state = Bytes::from(format!("state at {index}, {}", self.random.next_u64()));
        let start = LogStart { state, ..self.log().log_start_at(LogIndex::new(index))? };
        self.apply(Operation::Trim(start))
    }

    fn reset(&mut self) -> Done {
        let end = self.model.end();
        let ahead = 1 + self.random.below(40);
        self.term += 1;
        let start = LogStart {
            first_index: LogIndex::new(end + ahead),
            base_offset: Offset::new((end + ahead) * 3),
            prev_term: Some(Term::new(self.term)),
            prev_chain: self.random.next_u64(),
            prev_append_time: Timestamp::from_millis(0),
            state: Bytes::from(format!("reset {}", self.random.next_u64())),
        };
        self.apply(Operation::Reset(start))?;
        self.cut.clear();
        Ok(())
    }

    fn shed(&mut self) -> Done {
        self.log().shed();
        Ok(())
    }

    fn close(&mut self) -> Done {
        self.apply(Operation::Close)?;
        self.log = None;
        let recovery = self.reopen()?;
        if !recovery.clean && self.sim.faults_hit() == 0 {
            return Err(Failed::Violation(Violation::refused(
                "a cleanly closed log needed recovery",
            )));
        }
        Ok(())
    }

    fn kill(&mut self) -> Done {
        // Data that was not written yet existed only in the process's memory.
        self.log = None;
        self.sim.kill();
        self.reopen().map(drop)
    }

    fn power_cut(&mut self) -> Done {
        let modes = CrashMode::ALL;
        let mode = modes[usize::try_from(self.random.below(4)).unwrap_or(0)];
        self.log = None;
        self.sim.crash(mode);
        self.sim.reopen();
        self.reopen().map(drop)
    }

    /// Opens the log again, checks its content and updates the model.
    fn reopen(&mut self) -> Result<Recovery, Failed> {
        let (log, recovery) = open(&self.sim, self.options)?;
        self.model = self.model.check(&log, &recovery)?;
        self.cut.clear();
        self.log = Some(log);
        Ok(recovery)
    }
}
