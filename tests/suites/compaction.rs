//! Tests a compacted partition under simulated faults. `DURAMEN_COMPACTION_SEEDS` sets the number of
//! seeds.

use duramen_tests::compaction::run;
use duramen_tests::processes::{say, size};

#[test]
#[ignore = "long"]
fn replicas_keep_exactly_the_last_values_under_faults() {
    let first = size("DURAMEN_FROM", 0);
    for seed in first..first + size("DURAMEN_COMPACTION_SEEDS", 2) {
        let figures = run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        say(format_args!("seed {seed}: {figures:?}"));
        assert!(figures.written > 3 * figures.kept, "seed {seed}: {figures:?}");
    }
}
