//! A short version of `cargo xtask chaos`: a few rounds of each quick fault, and the quick
//! scenarios.

use std::time::Duration;

use duramen_tests::chaos::campaign::{RunOptions, run};
use duramen_tests::chaos::scenarios::{ALL, run_one};
use duramen_tests::chaos::{LOAD, Nemesis, Network};
use duramen_tests::processes::LoadOptions;
use duramen_tests::processes::{say, size};

use crate::program;

/// Faults that are quick and have an effect even under little load.
const QUICK: [Nemesis; 11] = [
    Nemesis::KillOne,
    Nemesis::KillLeader,
    Nemesis::KillMajority,
    Nemesis::KillAll,
    Nemesis::PauseLeader,
    Nemesis::CutLeader,
    Nemesis::CutRing,
    Nemesis::CutOneWay,
    Nemesis::SlowLinks,
    Nemesis::RollingRestart,
    Nemesis::Wipe,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn acknowledged_records_survive_all_faults() {
    let nemeses = QUICK.to_vec();
    let options = RunOptions {
        program: program(),
        nodes: 3,
        rounds: size("DURAMEN_CHAOS_ROUNDS", u64::try_from(nemeses.len()).unwrap()),
        seed: size("DURAMEN_CHAOS_SEED", 1),
        nemeses,
        audit_every: 25,
        load: LoadOptions { pause: Duration::from_millis(5), ..LOAD },
        network: Network::Proxies,
    };
    let run = run(&options).await;
    say(run.figures(&options).to_line());
    assert!(run.findings.is_empty(), "{:?}", run.findings);
    assert!(run.counts.acknowledged > 0 && run.audit.alike > 0, "{run:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn scenarios_that_broke_other_systems_pass() {
    for scenario in ALL.into_iter().filter(|scenario| scenario.quick) {
        let figures = run_one(&program(), scenario, 1).await;
        let figures = figures.unwrap_or_else(|error| panic!("{}: {error}", scenario.name));
        say(format_args!("{}: {figures}", scenario.name));
    }
}

/// Repeats the network faults with namespaces, which really drop packets.
#[test]
#[ignore = "needs network namespaces"]
fn acknowledged_records_survive_packet_loss() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_duramen-campaigns"))
        .arg("chaos")
        .args(["--network", "namespaces", "--nemeses", "cut-leader,cut-one-way,cut-minority"])
        .args(["--rounds", &size("DURAMEN_CHAOS_ROUNDS", 3).to_string()])
        .env("DURAMEN_PROGRAM", program())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    say(said.lines().last().unwrap_or_default());
    assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn impossible_fault_is_a_finding() {
    let options = RunOptions {
        program: program(),
        nodes: 3,
        rounds: 1,
        seed: 1,
        nemeses: vec![Nemesis::SlowLinks],
        audit_every: 1,
        load: LOAD,
        network: Network::Namespaces,
    };
    assert!(run(&options).await.findings[0].what.contains("cannot delay packets"));
}
