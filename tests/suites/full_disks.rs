//! Tests partitions whose disks are full. `DURAMEN_FULL_DISKS` sets the number of seeds.

use duramen_tests::full_disks::{Case, run};

/// Free bytes on the full disks when retention is lowered.
const FREE: [u64; 3] = [0, 60 << 10, 200 << 10];

fn seeds(default: u64) -> std::ops::Range<u64> {
    let count = std::env::var("DURAMEN_FULL_DISKS").ok().and_then(|count| count.parse().ok());
    0..count.unwrap_or(default)
}

#[test]
#[ignore = "long"]
fn partition_with_two_full_disks_accepts_records_after_retention_is_lowered() {
    for (seed, free_bytes) in seeds(6).zip(FREE.into_iter().cycle()) {
        let case = Case { seed, disks: 2, free_bytes, restart: seed % 6 >= 3 };
        let figures = run(case).unwrap_or_else(|error| panic!("{case:?}: {error}"));
        assert!(figures.before >= 100 && figures.after >= 50, "{case:?}: {figures:?}");
    }
}

#[test]
fn another_replica_leads_when_the_disk_of_the_leader_is_full() {
    for seed in seeds(2) {
        let case = Case { seed, disks: 1, free_bytes: 0, restart: false };
        let figures = run(case).unwrap_or_else(|error| panic!("{case:?}: {error}"));
        assert_eq!(figures.before, 1_000, "{case:?}");
    }
}
