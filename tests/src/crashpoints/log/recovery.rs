//! Opens a log after a crash and compares it with its model.

use std::hash::{Hash as _, Hasher as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{CrashMode, Disk, Random, SeededRandom, SimDisk};
use duramen_log::model::{Model, ModelError, Operation};
use duramen_log::{
    FrameKind, Log, LogError, LogIdentity, LogOptions, NewFrame, OpenError, Recovery, verify_dir,
};
use duramen_types::{ClusterId, LogIndex, NodeId, ReplicaId, Term, Timestamp};

use crate::crashpoints::subject::{Expected, Recovered, Violation, chain};

pub(super) const DIR: &str = "/logs/p0";
pub(super) const IDENTITY: LogIdentity =
    LogIdentity { cluster: ClusterId::from_bytes([9; 16]), replica: ReplicaId::new(7) };

/// The content that recovery may return, and the options to open the log with.
pub(super) struct ExpectedLog {
    pub(super) model: Model,
    pub(super) options: LogOptions,
}

impl Expected for ExpectedLog {
    fn recover(&self, disk: &SimDisk) -> Result<Recovered, Violation> {
        let (_, _, recovered) = self.open_and_check(disk, &self.model)?;
        let (first, end) = (recovered.first(), recovered.end());
        let mut hasher = std::hash::DefaultHasher::new();
        for frame in recovered.frames_from(first) {
            frame.header.chain.hash(&mut hasher);
            frame.payload.hash(&mut hasher);
        }
        Ok(format!("frames {first} to {end} ({:016x})", hasher.finish()))
    }

    fn check_usable(&self, disk: &SimDisk) -> Result<(), Violation> {
        let (log, recovery, mut model) = self.open_and_check(disk, &self.model)?;
        let term = log.last().map_or(Term::ZERO, |(term, _)| term);
        for _ in 0..4 {
            model.apply(&log, Operation::Append(vec![one_more(model.end(), term)]))?;
        }
        model.apply(&log, Operation::Sync)?;
        model.check(&log, &recovery)?;
        drop(log);
        disk.crash(CrashMode::KeepNone);
        disk.reopen();
        let (_, recovery, _) = self.open_and_check(disk, &model)?;
        match recovery.torn {
            Some(torn) => {
                Err(Violation::refused(format!("synced data is reported as torn: {torn:?}")))
            }
            None => Ok(()),
        }
    }
}

impl ExpectedLog {
    fn open_and_check(
        &self,
        disk: &SimDisk,
        model: &Model,
    ) -> Result<(Arc<Log>, Recovery, Model), Violation> {
        let opened = open(disk, self.options);
        let (log, recovery) = opened.map_err(|error| Violation::refused(chain(&error)))?;
        match model.check(&log, &recovery) {
            Ok(recovered) => Ok((log, recovery, recovered)),
            Err(error) => Err(self.explain(disk, error.into())),
        }
    }

    /// Adds the result of a verification to an error.
    fn explain(&self, sim: &SimDisk, violation: Violation) -> Violation {
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let verified = match verify_dir(&disk, Path::new(DIR), &mut |_| {}) {
            Ok(report) => {
                let (start, end) = (report.start_index, report.end_index);
                let (durable_end, problems) = (report.durable_end, report.problems);
                format!("log from {start} to {end}, durable up to {durable_end}: {problems:?}")
            }
            Err(error) => chain(&error),
        };
        let fault = open(sim, self.options).ok().and_then(|(log, _)| first_fault(&log));
        let fault = fault.as_ref().map_or_else(String::new, |fault| chain(fault));
        Violation { what: format!("{}; {verified} {fault}", violation.what), ..violation }
    }
}

/// Returns the error of the first unreadable frame.
fn first_fault(log: &Log) -> Option<LogError> {
    let first = log.start().first_index.get();
    (first..log.end_index().get())
        .map(LogIndex::new)
        .find_map(|index| log.read(index, index.next(), 1).err())
}

impl From<ModelError> for Violation {
    fn from(error: ModelError) -> Self {
        match error {
            ModelError::Log(_) | ModelError::Damaged(_) => Self::refused(chain(&error)),
            ModelError::Lost { .. } => Self::lost(error),
            ModelError::Changed { .. } => Self::changed(error),
        }
    }
}

pub(super) fn open(sim: &SimDisk, options: LogOptions) -> Result<(Arc<Log>, Recovery), OpenError> {
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let random: Arc<dyn Random> = Arc::new(SeededRandom::new(sim.mutations()));
    Log::open(&disk, &random, Path::new(DIR), IDENTITY, options)
}

fn one_more(index: u64, term: Term) -> NewFrame {
    NewFrame {
        kind: FrameKind::Data,
        term,
        leader: NodeId::new(4),
        index: LogIndex::new(index),
        records: 1,
        append_time: Timestamp::from_millis(0),
        max_timestamp: Timestamp::from_millis(0),
        payload: Bytes::from_static(b"one more"),
    }
}
