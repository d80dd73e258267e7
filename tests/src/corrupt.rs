//! Damages every region of every kind of file that a node writes, in every way, and checks the
//! result of opening and reading the files.
//!
//! A *specimen* is the disk of a node with its expected content. A *cell* is a region of one of its
//! files together with a kind of damage. Each case damages a copy of a specimen at one place of a
//! cell, then opens, reads and verifies everything. Damage may remain undetected only in regions
//! that are unused, that can be recomputed, or that have a second copy. Each such region documents
//! the reason.

mod damage;
mod log;
mod region;
mod traces;

use std::collections::BTreeMap;

use duramen_env::{Random as _, SeededRandom, SimDisk};
use serde_json::{Map, Value};

use crate::campaign::{Figures, Finding};
use crate::guard;

pub use damage::Damage;
pub use region::{Region, Why};

/// The result of damaging a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The damage was detected and classified as `damaged`, `end-lost`, `torn`, `refused` and so
    /// on.
    Detected(&'static str),
    /// The damage was not detected, but all data was correct.
    Unnoticed,
    /// Data was returned that differs from the written data.
    ServedBad(String),
    /// Acknowledged data was truncated as if it had been torn.
    CutAcknowledged(String),
}

/// A disk with its expected content.
pub trait Specimen {
    /// Its name, such as `log-closed` or `votes`.
    fn name(&self) -> &'static str;

    /// The disk. Each case damages a copy of it.
    fn disk(&self) -> &SimDisk;

    /// All regions of all files.
    fn regions(&self) -> &[Region];

    /// Opens, reads and verifies everything on a damaged copy.
    fn judge(&self, disk: &SimDisk, region: &Region) -> Verdict;

    /// Disks with files of the same name that could be confused with those of this disk.
    fn others(&self) -> &[(Damage, SimDisk)];
}

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of files to damage.
    pub files: u64,
    /// Number of the first case.
    pub from: u64,
    /// Whether to stop at the first finding.
    pub stop_early: bool,
}

/// Number of cases with the same specimens. New ones are created after them.
const CASES_PER_SEED: u64 = 2_000;

/// A prime number that does not divide the number of cells.
const CELL_STRIDE: u64 = 1_000_003;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The results.
    pub figures: Figures,
    /// Violations of guarantees.
    pub findings: Vec<Finding>,
    /// The number of cases by region, damage and result.
    pub table: BTreeMap<(String, &'static str), BTreeMap<String, u64>>,
    /// Number of files damaged up to and including the first finding.
    pub files_to_first: Option<u64>,
}

#[derive(Default)]
struct Counts {
    corrupted: u64,
    detected: u64,
    harmless: BTreeMap<String, u64>,
    undetected: u64,
    served_bad: u64,
    cut_acknowledged: u64,
    panics: u64,
}

/// Damages files. Calls `progress` for each set of specimens.
pub fn run(options: &Options, progress: &mut dyn FnMut(u64)) -> Outcome {
    let mut outcome = Outcome::default();
    let mut counts = Counts::default();
    let mut specimens = Specimens::default();
    for case in options.from..options.from.saturating_add(options.files) {
        if case % CASES_PER_SEED == 0 {
            progress(case);
        }
        specimens.renew(case / CASES_PER_SEED);
        one(case, &specimens, &mut counts, &mut outcome);
        if !outcome.findings.is_empty() {
            outcome.files_to_first.get_or_insert(counts.corrupted);
            if options.stop_early {
                break;
            }
        }
    }
    counts.report(&mut outcome.figures);
    outcome
}

/// The specimens of one seed with all their cells.
#[derive(Default)]
struct Specimens {
    seed: Option<u64>,
    all: Vec<Box<dyn Specimen>>,
    /// Specimen, regions of one class, damage.
    cells: Vec<(usize, Vec<usize>, Damage)>,
}

impl Specimens {
    fn renew(&mut self, seed: u64) {
        if self.seed == Some(seed) {
            return;
        }
        self.seed = Some(seed);
        self.all = log::specimens(seed);
        self.all.extend(traces::specimens(seed));
        self.cells.clear();
        for (at, specimen) in self.all.iter().enumerate() {
            let mut classes: BTreeMap<String, Vec<usize>> = BTreeMap::new();
            for (number, region) in specimen.regions().iter().enumerate() {
                classes.entry(region.name()).or_default().push(number);
            }
            for regions in classes.into_values() {
                for damage in Damage::ALL {
                    self.cells.push((at, regions.clone(), damage));
                }
            }
        }
    }
}

/// Runs one case. It is not counted if the damage does not apply or changes nothing.
fn one(case: u64, specimens: &Specimens, counts: &mut Counts, outcome: &mut Outcome) {
    let draw = SeededRandom::new(case);
    // Consecutive cases use distant cells, so that even a short run covers all kinds.
    let cell = case.wrapping_mul(CELL_STRIDE) % specimens.cells.len() as u64;
    let cell = usize::try_from(cell).unwrap_or(0);
    let (specimen, regions, damage) = &specimens.cells[cell];
    let specimen = &specimens.all[*specimen];
    let region = usize::try_from(draw.below(regions.len() as u64)).unwrap_or(0);
    let region = &specimen.regions()[regions[region]];
    let disk = specimen.disk().fork(case);
    if !damage.apply(&**specimen, &disk, region, &draw) {
        return;
    }
    counts.corrupted += 1;
    let repeat = format!("cargo xtask corrupt --files 1 --from {case}");
    let verdict = guard::run(&repeat, || specimen.judge(&disk, region));
    let why = region.why(*damage);
    let name = format!("{} {}", specimen.name(), region.name());
    let class = match (&verdict, why) {
        (Err(_), _) => "panic".to_owned(),
        (Ok(Verdict::Detected(class)), _) => (*class).to_owned(),
        (Ok(Verdict::Unnoticed), Some(why)) => format!("harmless: {}", why.name()),
        (Ok(Verdict::Unnoticed), None) => "UNDETECTED".to_owned(),
        (Ok(Verdict::ServedBad(_)), _) => "SERVED BAD".to_owned(),
        (Ok(Verdict::CutAcknowledged(_)), _) => "CUT".to_owned(),
    };
    let row = outcome.table.entry((name.clone(), damage.name())).or_default();
    *row.entry(class).or_default() += 1;
    let what = match (verdict, why) {
        (Ok(Verdict::Detected(_)), _) => return counts.detected += 1,
        (Ok(Verdict::Unnoticed), Some(why)) => {
            return *counts.harmless.entry(why.name().to_owned()).or_default() += 1;
        }
        (Ok(Verdict::Unnoticed), None) => {
            counts.undetected += 1;
            "not detected".to_owned()
        }
        (Ok(Verdict::ServedBad(what)), _) => {
            counts.served_bad += 1;
            format!("wrong data returned: {what}")
        }
        (Ok(Verdict::CutAcknowledged(what)), _) => {
            counts.cut_acknowledged += 1;
            format!("acknowledged data truncated: {what}")
        }
        (Err(panic), _) => {
            counts.panics += 1;
            format!("a panic: {panic}")
        }
    };
    let (path, damage) = (region.path.display(), damage.name());
    let what = format!("case {case}, {name}, {damage} in {path}: {what}");
    outcome.findings.push(Finding { what, repeat });
}

impl Counts {
    fn report(&self, figures: &mut Figures) {
        let harmless: Map<String, Value> =
            self.harmless.iter().map(|(why, count)| (why.clone(), (*count).into())).collect();
        figures
            .set("corrupted", self.corrupted)
            .set("detected", self.detected)
            .set("harmless", harmless)
            .set("undetected", self.undetected)
            .set("served_bad", self.served_bad)
            .set("cut_acknowledged", self.cut_acknowledged)
            .set("panics", self.panics);
    }
}
