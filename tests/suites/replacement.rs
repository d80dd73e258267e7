//! Tests the replacement of replicas with different losses and power failures. `DURAMEN_CASES` sets
//! the number of cases, and `DURAMEN_POINTS` the number of interruptions of each change.

use std::time::Duration;

use duramen_env::{Random as _, SeededRandom};
use duramen_tests::interruptions::{self, Change};
use duramen_tests::replacement::{Case, Loss, Victim, run};

/// Number of cases without `DURAMEN_CASES`.
const CASES: u64 = 10;

/// Returns the case with this number. The cases cover all combinations of losses and victims, with
/// different times of the power failure.
fn case(number: u64) -> Case {
    let number_of = usize::try_from(number).unwrap_or(0);
    let (losses, victims) = (Loss::ALL.len(), Victim::ALL.len());
    Case {
        seed: number,
        loss: Loss::ALL[number_of % losses],
        victim: Victim::ALL[(number_of + number_of / losses) % victims],
        after: Duration::from_millis(number * 137 % 1_000),
    }
}

/// Prints the nodes' logs if `DURAMEN_LOG` is set.
fn show_logs() {
    if std::env::var_os("DURAMEN_LOG").is_some() {
        let format = tracing_subscriber::fmt().without_time().with_ansi(false);
        drop(format.with_max_level(tracing::Level::INFO).try_init());
    }
}

#[test]
#[ignore = "long"]
fn replica_is_replaced_despite_power_failures() {
    show_logs();
    let cases = std::env::var("DURAMEN_CASES").ok().and_then(|count| count.parse().ok());
    let first = std::env::var("DURAMEN_FROM").ok().and_then(|first| first.parse().ok());
    let first = first.unwrap_or(0);
    for number in first..first + cases.unwrap_or(CASES) {
        let case = case(number);
        let acknowledged = run(case).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(acknowledged >= 80, "{case}: {acknowledged} acknowledged");
    }
}

/// Measures how long a change takes, and then interrupts it at random points within this time.
fn interrupt(change: Change) -> Result<(), String> {
    show_logs();
    let run = |seed, after| {
        interruptions::run(change, seed, after)
            .map_err(|error| format!("seed {seed}, cut after {after:?}: {error}"))
    };
    let (took, random) = (run(0, None)?, SeededRandom::new(0));
    let points = std::env::var("DURAMEN_POINTS").ok().and_then(|count| count.parse().ok());
    for seed in 1..=points.unwrap_or(2) {
        let share = u32::try_from(random.below(1_000)).unwrap_or(0);
        run(seed, Some(took * share / 1_000))?;
    }
    Ok(())
}

#[test]
fn interrupted_removal_of_a_node_completes() {
    interrupt(Change::Remove).unwrap();
}

#[test]
fn interrupted_move_completes() {
    interrupt(Change::Move).unwrap();
}

#[test]
fn interrupted_growth_of_a_topic_completes() {
    interrupt(Change::Grow).unwrap();
}
