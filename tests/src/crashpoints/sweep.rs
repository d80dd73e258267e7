//! Tests one trace of one subject: power failures at every point in every mode, and failing calls.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::str::FromStr;

use duramen_env::{CrashMode, DiskCall, DiskImage, Fault, SimDisk};

use super::call_name;
use super::subject::{Expected, Recovered, Step, Subject, Violation, ViolationKind};
use crate::campaign::{Figures, Finding, progress};
use crate::guard;

/// Number of attempts per point for each mode. The random modes are repeated.
const DRAWS: [(CrashMode, u64); 4] = [
    (CrashMode::KeepNone, 1),
    (CrashMode::KeepAll, 1),
    (CrashMode::KeepPrefix, 2),
    (CrashMode::KeepRandom, 3),
];

/// One in this many crashes is followed by crashes at every point of its recovery.
const NESTED_EVERY: u64 = 64;
/// One in this many crashes is followed by further operations.
const CARRY_ON_EVERY: u64 = 16;
/// Number of operations after a failed call that did not end the trace.
const STEPS_AFTER_FAULT: u64 = 12;

/// The content of all files.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Selects a single point or fault of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// The crash point with this number.
    Point(u64),
    /// A failing call, given by its kind and number.
    Fault(&'static FaultKind, u64),
}

impl fmt::Display for Only {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Point(point) => write!(f, "point:{point}"),
            Self::Fault(kind, number) => write!(f, "{}:{number}", kind.name),
        }
    }
}

impl FromStr for Only {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let violation = || format!("{text:?} is neither point:NUMBER nor KIND-OF-FAULT:NUMBER");
        let (name, number) = text.split_once(':').ok_or_else(violation)?;
        let number = number.parse().map_err(|_| violation())?;
        if name == "point" {
            return Ok(Self::Point(number));
        }
        let kind = FaultKind::ALL.iter().find(|kind| kind.name == name).ok_or_else(violation)?;
        Ok(Self::Fault(kind, number))
    }
}

/// A way in which a call can fail.
#[derive(Debug)]
pub struct FaultKind {
    name: &'static str,
    call: DiskCall,
    shape: fn(Fault) -> Fault,
}

impl PartialEq for FaultKind {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for FaultKind {}

const fn fault(name: &'static str, call: DiskCall, shape: fn(Fault) -> Fault) -> FaultKind {
    FaultKind { name, call, shape }
}

impl FaultKind {
    /// All kinds of faults.
    pub const ALL: [Self; 14] = [
        fault("sync-eio", DiskCall::Sync, |fault| fault),
        fault("sync-lies", DiskCall::Sync, Fault::lying),
        fault("sync-dir-eio", DiskCall::SyncDir, |fault| fault),
        fault("write-eio", DiskCall::Write, |fault| fault),
        fault("write-torn", DiskCall::Write, Fault::partial),
        fault("write-full", DiskCall::Write, |fault| fault.error(ErrorKind::StorageFull)),
        fault("write-torn-full", DiskCall::Write, |fault| {
            fault.error(ErrorKind::StorageFull).partial()
        }),
        fault("allocate-eio", DiskCall::Allocate, |fault| fault),
        fault("allocate-full", DiskCall::Allocate, |fault| fault.error(ErrorKind::StorageFull)),
        fault("set-len-eio", DiskCall::SetLen, |fault| fault),
        fault("rename-eio", DiskCall::Rename, |fault| fault),
        fault("remove-eio", DiskCall::Remove, |fault| fault),
        fault("open-eio", DiskCall::Open, |fault| fault),
        fault("open-full", DiskCall::Open, |fault| fault.error(ErrorKind::StorageFull)),
    ];
}

/// Counters of a test.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Crash points, which are the moments after mutating calls.
    pub points: u64,
    /// Crashes with a successful or failed recovery. Includes all modes and repetitions, faults and
    /// nested crashes.
    pub tried: u64,
    /// Crashes during a recovery.
    pub nested: u64,
    /// Calls that were made to fail.
    pub faults: u64,
    /// Crashes that lost acknowledged data.
    pub lost: u64,
    /// Crashes after which unknown data existed.
    pub changed: u64,
    /// Crashes after which damage was reported or the data could not be opened.
    pub refused: u64,
    /// Recoveries with another result at the second attempt.
    pub unstable: u64,
    /// Panics.
    pub panics: u64,
}

impl Tally {
    /// Adds the counters of another tally.
    pub fn add(&mut self, other: &Self) {
        self.points += other.points;
        self.tried += other.tried;
        self.nested += other.nested;
        self.faults += other.faults;
        self.lost += other.lost;
        self.changed += other.changed;
        self.refused += other.refused;
        self.unstable += other.unstable;
        self.panics += other.panics;
    }

    /// Adds the counters to the results.
    pub fn report(&self, traces: u64, figures: &mut Figures) {
        figures
            .set("traces", traces)
            .set("points", self.points)
            .set("crashes", self.tried)
            .set("in_recovery", self.nested)
            .set("faults", self.faults)
            .set("lost", self.lost)
            .set("changed", self.changed)
            .set("refused", self.refused)
            .set("unstable", self.unstable)
            .set("panics", self.panics);
    }
}

/// The test of one trace.
#[derive(Debug)]
pub(super) struct Sweep {
    subject: Subject,
    seed: u64,
    only: Option<Only>,
    faults_max: u64,
    tally: Tally,
    findings: Vec<Finding>,
    /// Number of mutating calls of the trace by kind, for choosing faults.
    calls: BTreeMap<DiskCall, u64>,
}

/// The place of a finding.
#[derive(Clone, Copy)]
struct Location {
    only: Only,
    operation: &'static str,
    mode: &'static str,
}

impl Sweep {
    /// Creates a test of a subject's trace, which the seed determines.
    #[must_use]
    pub(super) fn new(subject: Subject, seed: u64, only: Option<Only>, faults_max: u64) -> Self {
        let (tally, findings, calls) = (Tally::default(), Vec::new(), BTreeMap::new());
        Self { subject, seed, only, faults_max, tally, findings, calls }
    }

    /// Runs all tests.
    pub(super) fn run(&mut self) {
        match self.only {
            Some(Only::Fault(kind, number)) => {
                self.fault(kind, number);
            }
            Some(Only::Point(_)) => self.points(),
            None => {
                self.points();
                self.faults();
            }
        }
    }

    /// Returns the counters and the findings.
    #[must_use]
    pub(super) fn finish(self) -> (Tally, Vec<Finding>) {
        (self.tally, self.findings)
    }

    /// Runs the trace once and simulates a crash at every image of the disk.
    fn points(&mut self) {
        let mut trace = (self.subject.begin)(self.seed);
        trace.disk().set_images(true);
        trace.disk().set_trace(matches!(self.only, Some(Only::Point(_))));
        let mut point = 0;
        for _ in 0..self.subject.operations {
            let Step { operation, during, after, is_over, violation } = trace.step();
            let location = Location { only: Only::Point(point), operation, mode: "none" };
            if let Some(violation) = violation.or_else(|| unexpected_end(is_over)) {
                self.note(location, &violation);
                return;
            }
            let images = trace.disk().take_images();
            self.show(point, operation, &images, &trace.disk().take_trace());
            let last = images.len().saturating_sub(1);
            for (at, image) in images.iter().enumerate() {
                *self.calls.entry(image.call()).or_default() += 1;
                let expected = if at == last { &*after } else { &*during };
                self.point(point, operation, image, expected);
                point += 1;
            }
        }
    }

    /// If a single point was requested, prints the calls of its operation.
    fn show(&self, point: u64, operation: &str, images: &[DiskImage], trace: &[String]) {
        let points = point..point + images.len() as u64;
        if matches!(self.only, Some(Only::Point(only)) if points.contains(&only)) {
            progress(format_args!("points {points:?}, {operation}:"));
            trace.iter().for_each(progress);
        }
    }

    fn point(
        &mut self,
        point: u64,
        operation: &'static str,
        image: &DiskImage,
        expected: &dyn Expected,
    ) {
        let is_due = point % self.subject.stride == self.seed % self.subject.stride;
        if self.only.map_or(!is_due, |only| only != Only::Point(point)) {
            return;
        }
        self.tally.points += 1;
        for (mode, draws) in DRAWS {
            for draw in 0..draws {
                let seed = self.seed ^ point << 20 ^ draw << 60;
                let location =
                    Location { only: Only::Point(point), operation, mode: mode_name(mode) };
                let disk = image.crashed(mode, seed);
                // A single requested point is tested in every way.
                let all = self.only.is_some();
                let number = self.tally.tried + self.seed;
                let nested = all || number.is_multiple_of(NESTED_EVERY);
                let check_usable = all || number % CARRY_ON_EVERY == 1;
                self.check(location, &disk, expected, (nested, check_usable));
            }
        }
    }

    /// Recovers twice. Depending on the arguments, also tests crashes during recovery and further
    /// operations.
    fn check(
        &mut self,
        location: Location,
        disk: &SimDisk,
        expected: &dyn Expected,
        (nested, check_usable): (bool, bool),
    ) {
        self.tally.tried += 1;
        disk.set_images(nested);
        let Some(found) = self.recover(location, disk, expected) else { return };
        let images = disk.take_images();
        disk.set_images(false);
        cut(disk);
        let files = self.subject.quiet.then(|| disk.durable_files());
        let Some(again) = self.recover(location, disk, expected) else { return };
        cut(disk);
        self.compare(location, "recovering twice", &found, &again);
        let other = files.and_then(|files| other_file(&files, &disk.durable_files()));
        if let Some(path) = other {
            let what = format!("a second recovery changed {}", path.display());
            self.note(location, &Violation { kind: ViolationKind::Unstable, what });
        }
        if check_usable
            && let Err(violation) = self.guarded(location, || expected.check_usable(disk))
        {
            self.note(location, &violation);
        }
        for (at, image) in (0..).zip(&images) {
            let mode = CrashMode::ALL[at % CrashMode::ALL.len()];
            let disk = image.crashed(mode, self.seed ^ at as u64);
            self.tally.tried += 1;
            self.tally.nested += 1;
            let Some(again) = self.recover(location, &disk, expected) else { return };
            self.compare(location, "a crash in the middle of recovery", &found, &again);
        }
    }

    fn recover(
        &mut self,
        location: Location,
        disk: &SimDisk,
        expected: &dyn Expected,
    ) -> Option<Recovered> {
        match self.guarded(location, || expected.recover(disk)) {
            Ok(found) => Some(found),
            Err(violation) => {
                self.note(location, &violation);
                None
            }
        }
    }

    fn compare(&mut self, location: Location, how: &str, found: &Recovered, again: &Recovered) {
        if found != again {
            let what = format!("{how}: {again} instead of {found}");
            self.note(location, &Violation { kind: ViolationKind::Unstable, what });
        }
    }

    /// Runs code and reports a panic as a finding. If the panic ends the process, the command that
    /// repeats it is printed first.
    fn guarded<T>(
        &mut self,
        location: Location,
        work: impl FnOnce() -> Result<T, Violation>,
    ) -> Result<T, Violation> {
        match guard::run(&self.repeat(location.only), work) {
            Ok(outcome) => outcome,
            Err(panic) => {
                self.tally.panics += 1;
                Err(Violation::refused(format!("a panic: {panic}")))
            }
        }
    }

    /// Runs the trace repeatedly, each time with a different failing call.
    fn faults(&mut self) {
        for kind in &FaultKind::ALL {
            let count = self.calls.get(&kind.call).copied().unwrap_or(0);
            let stride = if self.faults_max == 0 { 1 } else { count.div_ceil(self.faults_max) };
            let stride = stride.max(1);
            let mut number = self.seed % stride;
            while number < count && self.fault(kind, number) {
                number += stride;
            }
        }
    }

    /// Runs the trace once with a failing call. Returns whether the call occurred.
    fn fault(&mut self, kind: &'static FaultKind, number: u64) -> bool {
        let only = Only::Fault(kind, number);
        let mut trace = (self.subject.begin)(self.seed);
        let disk = trace.disk().clone();
        let before = disk.faults_hit();
        disk.inject((kind.shape)(Fault::new(kind.call).after(number)));
        let mut left = self.subject.operations;
        let mut last = None;
        while left > 0 {
            let repeat = self.repeat(only);
            let Ok(step) = guard::run(&repeat, || trace.step()) else {
                self.tally.panics += 1;
                let violation = Violation::refused("a panic after a failed call");
                self.note(Location { only, operation: "none", mode: "none" }, &violation);
                return true;
            };
            let hit = disk.faults_hit() > before;
            left = if hit { (left - 1).min(STEPS_AFTER_FAULT) } else { left - 1 };
            let is_over = step.is_over || step.violation.is_some();
            let step = last.insert(step);
            if let Some(violation) = step.violation.take() {
                self.note(Location { only, operation: step.operation, mode: "none" }, &violation);
                return true;
            }
            if is_over {
                break;
            }
        }
        if disk.faults_hit() == before {
            return false;
        }
        disk.clear_faults();
        self.tally.faults += 1;
        let Some(Step { operation, during, after, is_over, .. }) = last else { return true };
        let expected = if is_over { during } else { after };
        let number = self.tally.tried;
        for (at, mode) in (0..).zip([None, Some(CrashMode::KeepNone), Some(CrashMode::KeepRandom)])
        {
            let fork = disk.fork(self.seed ^ number);
            if let Some(mode) = mode {
                fork.crash(mode);
                fork.reopen();
            }
            let location = Location { only, operation, mode: mode.map_or("kill", mode_name) };
            self.check(location, &fork, &*expected, (false, (number + at).is_multiple_of(4)));
        }
        true
    }

    fn note(&mut self, location: Location, violation: &Violation) {
        match violation.kind {
            ViolationKind::Lost => self.tally.lost += 1,
            ViolationKind::Changed => self.tally.changed += 1,
            ViolationKind::Refused => self.tally.refused += 1,
            ViolationKind::Unstable => self.tally.unstable += 1,
        }
        let (subject, seed, kind) = (self.subject.name, self.seed, violation.kind);
        let Location { only, operation, mode } = location;
        let what = &violation.what;
        self.findings.push(Finding {
            what: format!(
                "{subject} seed {seed}, {only}, in {operation}, {mode}: {kind:?}: {what}"
            ),
            repeat: self.repeat(only),
        });
    }

    fn repeat(&self, only: Only) -> String {
        let (subject, seed) = (self.subject.name, self.seed);
        format!(
            "cargo xtask crashpoints --traces 1 --from {seed} --subject {subject} --only {only}"
        )
    }
}

/// A trace must not end early without a fault.
fn unexpected_end(is_over: bool) -> Option<Violation> {
    is_over.then(|| Violation::refused("the trace ended without a fault"))
}

/// Returns a file that differs or exists only in one of the sets.
fn other_file(before: &Files, after: &Files) -> Option<PathBuf> {
    let mut paths = before.keys().chain(after.keys());
    paths.find(|path| before.get(*path) != after.get(*path)).cloned()
}

/// Cuts the power and restores it.
fn cut(disk: &SimDisk) {
    disk.crash(CrashMode::KeepNone);
    disk.reopen();
}

fn mode_name(mode: CrashMode) -> &'static str {
    match mode {
        CrashMode::KeepNone => "keep-none",
        CrashMode::KeepAll => "keep-all",
        CrashMode::KeepPrefix => "keep-prefix",
        CrashMode::KeepRandom => "keep-random",
    }
}

/// Used in the list of faults.
impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, call_name(self.call))
    }
}
