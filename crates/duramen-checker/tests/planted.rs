//! The checker accepts correct histories and detects every kind of planted anomaly.

#[path = "planted/clean.rs"]
mod clean;
#[path = "planted/members.rs"]
mod members;
#[path = "planted/plant.rs"]
mod plant;
#[path = "planted/script.rs"]
mod script;

use duramen_checker::{Options, Report, check};
use proptest::prelude::{ProptestConfig, any, proptest};
use rand::SeedableRng as _;
use rand_xoshiro::Xoshiro256PlusPlus;

use clean::{Size, clean};
use plant::{KINDS, Saboteur};
use script::Script;

const SIZE: Size = Size { keys: 3, processes: 4, steps: 600 };

/// Anomalies that a correct log may have.
const ALLOWED: [&str; 3] = ["poll-skip", "nonmonotonic-poll", "int-send-skip"];

fn check_script(script: &Script) -> Report {
    check(&script.history(), &Options::default())
}

fn assert_clean(seed: u64, size: Size) {
    let report = check_script(&clean(seed, size));
    assert!(report.is_sound(), "seed {seed}: {report}");
    let mut names = report.counts.keys();
    assert!(names.all(|name| ALLOWED.contains(name)), "seed {seed}: {report}");
}

/// Plants an anomaly in the history of a seed. Tries the next seeds if the history is not suitable.
/// Returns the reports before and after.
fn planted(seed: u64, kind: &str) -> (Report, Report) {
    let planted = (0..50).find_map(|more| {
        let seed = seed.wrapping_add(more);
        let before = clean(seed, SIZE);
        let mut script = before.clone();
        let random = Xoshiro256PlusPlus::seed_from_u64(!seed);
        Saboteur { script: &mut script, random }.plant(kind)?;
        Some((check_script(&before), check_script(&script)))
    });
    planted.expect("one of the histories is suitable")
}

fn assert_reported(seed: u64, kind: &str) {
    let (before, after) = planted(seed, kind);
    assert!(after.count(kind) > before.count(kind), "seed {seed}, {kind}: {after}");
    let fails = kind != "int-send-skip";
    assert_eq!(!after.is_sound(), fails, "seed {seed}, {kind}: {after}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn correct_history_has_no_anomalies(seed in any::<u64>()) {
        assert_clean(seed, SIZE);
    }

    #[test]
    fn planted_anomaly_is_reported_under_its_name(seed in any::<u64>(), kind in 0..KINDS.len()) {
        assert_reported(seed, KINDS[kind]);
    }
}

#[test]
fn value_that_may_have_been_trimmed_is_not_planted_as_unseen() {
    assert_reported(8_780_503_420_932_670_715, "unseen");
}

#[test]
fn every_kind_of_anomaly_is_detected() {
    let mut alone = Vec::new();
    for kind in KINDS {
        for seed in 0..4 {
            let (before, after) = planted(1_000 * seed, kind);
            assert!(after.count(kind) > before.count(kind), "seed {seed}, {kind}: {after}");
            let others = after.counts.iter().filter(|(name, (_, fails))| **name != kind && *fails);
            if others.count() == 0 {
                alone.push(kind);
            }
        }
    }
    alone.dedup();
    // Some faults cause several anomalies: a lost record is also skipped by readers.
    assert!(alone.len() >= 25, "{alone:?}");
}
