//! Compares a queue with a model of `docs/use/queues.md`, under random settings, calls, trims and
//! changes of leader.
//!
//! The model predicts what calls do. The queue may choose when it examines, expires or delivers a
//! message, so the model reads these moves from each entry and checks that its rules allow them.
//! Between rounds it checks that no move is overdue.
//!
//! `PROPTEST_RNG_SEED` is the seed of the first run, and `DURAMEN_MODEL_SEEDS` the least number of runs.
//! A failure prints the seed and the course of its run.

mod calls;
mod compare;
mod draw;
mod driver;
mod duties;
mod moves;
mod outcomes;
mod reached;
mod rules;
mod sessions;
mod state;
mod workers;

use duramen_env::{Random as _, SeededRandom};

use self::draw::Dice;
use self::driver::Driver;
use self::reached::Reached;
use self::rules::Rules;
use self::state::{Lease, Message, Model, State, Stored};
use super::*;

const RUNS: u64 = 150;

/// Further runs follow up to this number, while a setting or an outcome is not reached.
const RUNS_MAX: u64 = 1_000;

type Response = Result<Reply, QueueError>;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn queue_behaves_like_its_model() {
    let runs = variable("DURAMEN_MODEL_SEEDS", RUNS);
    let mut seed = variable("PROPTEST_RNG_SEED", 1);
    let mut reached = Reached::default();
    for count in 0..runs.max(RUNS_MAX) {
        if count >= runs && reached.missing().is_empty() {
            break;
        }
        let Ok(run) = std::panic::catch_unwind(|| Driver::new(seed, false).run()) else {
            println!("This is the run with PROPTEST_RNG_SEED={seed}:");
            Driver::new(seed, true).run();
            panic!("the failure cannot be repeated");
        };
        reached.add_run(run);
        seed = SeededRandom::new(seed).next_u64();
    }
    reached.print();
    assert_eq!(reached.missing(), [], "no run has reached these cases");
}
