//! The list of all that CI does not run.

use crate::compat;

/// Each name with its variables and the arguments of `cargo xtask`. `#` stands for a new seed.
const CAMPAIGNS: [(&str, &str); 36] = [
    ("sim-drawn", "sim --stop --seeds 500 --from #000"),
    // Few seeds draw these, or give them as long a time with faults.
    ("sim-records", "sim --stop --records --seeds 300 --from #000"),
    ("sim-kafka", "sim --stop --kafka --seeds 300 --from #000"),
    ("sim-queue", "sim --stop --queue --seeds 300 --from #000"),
    ("sim-group", "sim --stop --group --seeds 300 --from #000"),
    ("sim-transactions", "sim --stop --transactions --seeds 300 --from #000"),
    ("sim-appends", "sim --stop --appends --seeds 300 --from #000"),
    ("sim-native-transactions", "sim --stop --native-transactions --seeds 300 --from #000"),
    ("sim-steps", "sim --stop --steps --seeds 300 --from #000"),
    ("sim-amqp", "sim --stop --amqp --seeds 300 --from #000"),
    ("sim-servicebus", "sim --stop --servicebus --seeds 300 --from #000"),
    ("sim-clouds", "sim --stop --clouds --seeds 300 --from #000"),
    ("sim-different-nodes", "sim --stop --different-nodes --seeds 300 --from #000"),
    ("sim-mixed", "sim --stop --mixed --seeds 300 --from #000"),
    ("crashpoints", "crashpoints --traces 2 --from #"),
    ("corrupt", "corrupt --files 20000 --from #"),
    ("chaos", "chaos --rounds 180 --seed #"),
    ("chaos-namespaces", "chaos --rounds 180 --network namespaces --seed #"),
    ("chaos-scenarios", "chaos --scenario all"),
    ("powercut", "powercut --rounds 20 --seed #"),
    ("powercut-control", "powercut --control"),
    ("life", "life --rounds 20 --seed #"),
    ("groups-churn", "groups churn --records 200000 --seconds 40 --coordinator-kills 5 --seed #"),
    ("groups-moves", "groups moves"),
    ("groups-many", "groups many"),
    ("groups-zombie", "groups zombie"),
    ("queues", "queues"),
    ("hostile-grpc", "hostile --minutes 10 --seed #"),
    ("hostile-kafka", "hostile --kafka --minutes 10 --seed #"),
    ("fuzz", "fuzz --seconds 30 --seed #"),
    ("mutants", "mutants --from #000"),
    ("properties", "PROPTEST_RNG_SEED=# PROPTEST_CASES=2000 DURAMEN_FROM=# test"),
    (
        "large-logins",
        "HANDSHAKES=10000 RECONNECTS=5000 STRANGERS=10000 FLOOD_SECONDS=15 compat python test_security_load.py",
    ),
    (
        "large-operations",
        "MOVED_MEGABYTES=300 DISK_MEGABYTES=200 PARTITIONS=5000 compat python test_operations.py",
    ),
    ("large-http", "HTTP_PARTITIONS=5000 compat python test_http_scale.py"),
    (
        "large-console",
        "DURAMEN_REQUIRE_BROWSER=1 DURAMEN_CONSOLE_RECORDS=1000000 DURAMEN_CONSOLE_TAIL_RATE=50000 compat python console",
    ),
];

/// The suites that `cargo xtask compat` runs only if they are named.
const OTHER_SUITES: [&str; 4] = ["upgrade", "upgrade-2", "sick", "deploy"];

/// One command that must succeed.
pub(super) struct Proof {
    pub(super) name: String,
    line: String,
}

impl Proof {
    /// Returns the command as one would type it.
    pub(super) fn command(&self, seed: u64) -> String {
        [self.variables(seed), vec!["cargo xtask".into()], self.arguments(seed)].concat().join(" ")
    }

    pub(super) fn variables(&self, seed: u64) -> Vec<String> {
        self.words(seed).take_while(|word| word.contains('=')).collect()
    }

    pub(super) fn arguments(&self, seed: u64) -> Vec<String> {
        self.words(seed).skip_while(|word| word.contains('=')).collect()
    }

    fn words(&self, seed: u64) -> impl Iterator<Item = String> {
        self.line.split(' ').map(move |word| word.replace('#', &seed.to_string()))
    }
}

/// Returns the proofs whose names start with one of these, or all if there are none.
pub(super) fn select(names: &[String]) -> Result<Vec<Proof>, String> {
    let mut proofs = Vec::new();
    for (name, line) in CAMPAIGNS {
        proofs.push(Proof { name: name.into(), line: line.into() });
    }
    for suite in OTHER_SUITES.into_iter().chain(compat::ALL.split(',')) {
        proofs.push(Proof { name: format!("compat-{suite}"), line: format!("compat {suite}") });
    }
    for name in names {
        if !proofs.iter().any(|proof| proof.name.starts_with(name)) {
            return Err(format!("no proof starts with {name:?}"));
        }
    }
    if !names.is_empty() {
        proofs.retain(|proof| names.iter().any(|name| proof.name.starts_with(name)));
    }
    Ok(proofs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_campaign_has_a_proof() {
        let proofs = select(&[]).unwrap();
        for campaign in crate::campaigns::ALL {
            let is_run = proofs.iter().any(|proof| proof.arguments(0)[0] == campaign.name);
            assert!(is_run, "{}", campaign.name);
        }
    }

    #[test]
    fn names_select_commands_with_their_seeds() {
        let proofs = select(&["prop".into()]).unwrap();
        let commands: Vec<_> = proofs.iter().map(|proof| proof.command(7)).collect();
        assert_eq!(
            commands,
            ["PROPTEST_RNG_SEED=7 PROPTEST_CASES=2000 DURAMEN_FROM=7 cargo xtask test"]
        );
        assert!(select(&["sim".into(), "sin".into()]).is_err());
    }
}
