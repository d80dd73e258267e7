//! Specimens of journals, votes, identities and whole nodes with their groups.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use duramen_env::{CrashMode, Disk, SimDisk};
use duramen_log::{Journal, verify_dir};

use super::{Damage, Region, Specimen, Verdict, region};
use crate::crashpoints::{Expected, SUBJECTS, ViolationKind};

/// The disk that a trace left behind.
struct TraceSpecimen {
    name: &'static str,
    disk: SimDisk,
    expected: Box<dyn Expected>,
    regions: Vec<Region>,
    others: Vec<(Damage, SimDisk)>,
}

/// The subjects other than logs, with the number of operations in their traces.
const THINGS: [(&str, u64); 4] = [("journal", 60), ("votes", 60), ("identity", 6), ("node", 90)];

/// Creates the specimens of one seed.
pub(super) fn specimens(seed: u64) -> Vec<Box<dyn Specimen>> {
    let specimen = |(name, operations)| -> Box<dyn Specimen> {
        let told = |seed| write_trace(name, seed, operations).expect("the subject exists");
        let ((disk, expected), (other, _)) = (told(seed), told(!seed));
        let regions = regions(&disk);
        let others = vec![(Damage::SwapForeign, other)];
        Box::new(TraceSpecimen { name, disk, expected, regions, others })
    };
    THINGS.map(specimen).into()
}

/// Runs a trace and makes all its data durable.
fn write_trace(name: &str, seed: u64, operations: u64) -> Option<(SimDisk, Box<dyn Expected>)> {
    let subject = SUBJECTS.iter().find(|subject| subject.name == name)?;
    let mut trace = (subject.begin)(seed);
    let mut expected = None;
    let mut left = operations;
    let mut is_recovered = true;
    while left > 0 || !is_recovered {
        let step = trace.step();
        // Do not end with a power failure, because the crash-point tests cover its effects. Until
        // the log has been recovered, damage at its end cannot be distinguished from the effects of
        // the power failure.
        is_recovered = match step.operation {
            "power-cut" => false,
            "start" => true,
            // Only this trace can go on without having opened all its logs.
            _ => is_recovered || name != "journal",
        };
        left = left.saturating_sub(1);
        expected = Some(step.after);
    }
    let disk = trace.disk().fork(seed);
    if name == "identity" {
        // Simulate a directory that has been used.
        disk.create_dir_all(Path::new("/node/partitions")).ok()?;
    }
    disk.crash(CrashMode::KeepAll);
    disk.reopen();
    Some((disk, expected?))
}

fn regions(disk: &SimDisk) -> Vec<Region> {
    let files = disk.durable_files();
    let paths: Vec<_> = files.keys().cloned().collect();
    let mut regions = Vec::new();
    let mut journaled = Vec::new();
    if let Some((path, bytes)) = files.iter().find(|(path, _)| path.ends_with(Journal::FILE)) {
        let hint = files.get(&path.with_file_name(Journal::HINT_FILE));
        regions = region::of_journal(path, bytes, hint.map_or(&[], Vec::as_slice));
        journaled = region::needed_bodies(&regions, bytes);
    }
    for (path, bytes) in &files {
        let is_segment = path.extension().is_some_and(|extension| extension == "log");
        let later = paths.iter().any(|other| {
            other > path && other.parent() == path.parent() && other.extension() == path.extension()
        });
        let frames = if is_segment { super::log::frames(disk, path) } else { Vec::new() };
        let mut own = region::of_file(path, bytes, &frames, !later);
        if is_segment
            && frames.iter().all(|frame| frame.is_trimmed || frame.is_copied(bytes, &journaled))
            && path.parent().is_some_and(|dir| relies_on_journal(disk, dir))
        {
            own.iter_mut().for_each(Region::allow_second_copy);
        }
        regions.extend(own);
    }
    // A seed picks a region by its place.
    regions.sort_by(|one, other| one.path.cmp(&other.path));
    regions
}

/// Whether a log has synced none of its frames, so that only the journal has made them durable.
fn relies_on_journal(disk: &SimDisk, dir: &Path) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    verify_dir(&disk, dir, &mut |_| {}).is_ok_and(|it| it.durable_end <= it.start_index)
}

/// Returns whether the verification of all logs finds no problems.
fn verifies(disk: &SimDisk) -> bool {
    let files = disk.durable_files();
    let segments = files.keys().filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    let dirs: BTreeSet<_> = segments.filter_map(|path| path.parent()).collect();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    dirs.into_iter().all(|dir| {
        verify_dir(&disk, dir, &mut |_| {}).is_ok_and(|report| report.problems.is_empty())
    })
}

impl Specimen for TraceSpecimen {
    fn name(&self) -> &'static str {
        self.name
    }

    fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn regions(&self) -> &[Region] {
        &self.regions
    }

    fn judge(&self, disk: &SimDisk, _: &Region) -> Verdict {
        let is_sound = verifies(&disk.fork(1));
        match self.expected.recover(disk) {
            // A node does not read everything when it starts. The scrubber verifies the rest.
            Ok(_) if !is_sound => Verdict::Detected("found by verification"),
            Ok(_) => Verdict::Unnoticed,
            Err(violation) => match violation.kind {
                ViolationKind::Refused => Verdict::Detected("refused"),
                ViolationKind::Lost | ViolationKind::Changed | ViolationKind::Unstable => {
                    Verdict::ServedBad(violation.what)
                }
            },
        }
    }

    fn others(&self) -> &[(Damage, SimDisk)] {
        &self.others
    }
}
