//! Tests commits with outputs on simulated clusters. `DURAMEN_PIPELINE_SEEDS` sets the number of
//! seeds.

use duramen_tests::pipeline::{calls, run};
use duramen_tests::processes::{say, size};

#[test]
fn outputs_of_a_pipeline_are_exact_under_faults() {
    let first = size("DURAMEN_FROM", 0);
    for seed in first..first + size("DURAMEN_PIPELINE_SEEDS", 1) {
        let figures = run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        say(format_args!("seed {seed}: {figures:?}"));
        assert!(figures.committed > 20 && figures.fenced + figures.failed > 0, "seed {seed}");
    }
}

#[test]
fn repeated_and_fenced_commits_store_nothing() {
    calls::repeat().unwrap();
}

#[test]
fn cancelled_commit_ends_without_its_client() {
    calls::cancel().unwrap();
}

#[test]
fn commit_with_an_invalid_or_too_large_output_stores_nothing() {
    calls::reject().unwrap();
}

#[test]
fn dropped_batch_is_read_again() {
    calls::drop_batch().unwrap();
}

#[test]
fn batch_of_a_removed_member_is_fenced_and_read_again() {
    calls::fence().unwrap();
}

#[test]
fn commit_with_outputs_needs_feature_level_six() {
    calls::old_level().unwrap();
}
