//! A cluster of different nodes is administered, upgraded, and survives a wrong clock.

use duramen_tests::different_nodes::run;

#[test]
#[ignore = "long"]
fn different_nodes_are_administered_while_one_is_missing_and_survive_a_wrong_clock() {
    for seed in 1..=2 {
        run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}
