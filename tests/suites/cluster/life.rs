//! A short version of `cargo xtask life`.

use duramen_tests::life::{LifeOptions, run};
use duramen_tests::processes::{say, size};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn growing_cluster_loses_no_records_and_no_groups() {
    let rounds = size("DURAMEN_LIFE_ROUNDS", 4);
    let options = LifeOptions { program: program(), rounds, seed: size("DURAMEN_FROM", 1) };
    let (figures, findings) = run(&options).await.unwrap();
    say(format_args!("life of a cluster: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}
