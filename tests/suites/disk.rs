//! Short versions of `cargo xtask crashpoints` and `cargo xtask corrupt`: power failures at every
//! point, failing calls, and damaged files. `DURAMEN_TRACES` and `DURAMEN_FILES` make them longer.

use duramen_tests::{corrupt, crashpoints};

fn size(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|size| size.parse().ok()).unwrap_or(default)
}

/// Runs a few traces of a subject.
fn sweep(subject: &str, faults_max: u64) {
    let (subject, traces) = (Some(subject.to_owned()), size("DURAMEN_TRACES", 1));
    let only = None;
    let stop_early = false;
    let options = crashpoints::Options { traces, from: 3, subject, only, faults_max, stop_early };
    let outcome = crashpoints::run(&options, &mut |_, _| {});
    let figures = outcome.figures.to_line();
    assert!(outcome.findings.is_empty(), "{figures}: {:#?}", outcome.findings);
    let crashes = figures.split(", ").find_map(|part| part.strip_prefix("crashes "));
    let crashes: u64 = crashes
        .and_then(|count| count.parse().ok())
        .expect("the results contain the number of crashes");
    assert!(crashes > 500, "too few crashes: {figures}");
}

#[test]
#[ignore = "long"]
fn log_with_small_segments_survives_every_crash_point() {
    sweep("log-small-segments", 2);
}

#[test]
fn log_with_a_low_limit_of_unsynced_data_survives_every_crash_point() {
    sweep("log-bounded-flight", 2);
}

#[test]
#[ignore = "long"]
fn journal_survives_every_crash_point() {
    sweep("journal", 2);
}

#[test]
#[ignore = "long"]
fn votes_survive_every_crash_point() {
    sweep("votes", 2);
}

#[test]
fn identity_survives_every_crash_point() {
    sweep("identity", 3);
}

#[test]
#[ignore = "long"]
fn damage_is_always_detected_and_never_served() {
    let options =
        corrupt::Options { files: size("DURAMEN_FILES", 2_500), from: 0, stop_early: false };
    let outcome = corrupt::run(&options, &mut |_| {});
    let figures = outcome.figures.to_line();
    assert!(outcome.findings.is_empty(), "{figures}: {:#?}", outcome.findings);
    assert!(outcome.table.len() > 300, "too few regions were damaged: {}", outcome.table.len());
    assert!(outcome.table.keys().any(|(region, _)| region.contains("compacted")));
    assert!(outcome.table.keys().any(|(region, _)| region.contains("journal/needed")));
}

#[test]
fn unknown_subject_does_not_pass() {
    let subject = Some("unknown".to_owned());
    let options = crashpoints::Options {
        traces: 1,
        from: 1,
        subject,
        only: None,
        faults_max: 1,
        stop_early: false,
    };
    assert!(crashpoints::run(&options, &mut |_, _| {}).findings[0].what.contains("--subject"));
}
