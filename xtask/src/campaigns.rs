//! The long test programs. They are built with optimizations and receive all further arguments.

use std::path::Path;

use crate::process::{cargo_command, succeeds};

/// A long test program.
pub(crate) struct Campaign {
    pub(crate) name: &'static str,
    binary: &'static str,
    /// Arguments that precede those of the user.
    before: &'static [&'static str],
    features: &'static str,
}

const fn campaign(name: &'static str, binary: &'static str) -> Campaign {
    Campaign { name, binary, before: &[], features: "" }
}

pub(crate) const ALL: [Campaign; 11] = [
    Campaign { before: &["sweep"], ..campaign("sim", "duramen-sim") },
    campaign("crashpoints", "duramen-crashpoints"),
    campaign("corrupt", "duramen-corrupt"),
    campaign("chaos", "duramen-chaos"),
    campaign("powercut", "duramen-powercut"),
    campaign("groups", "duramen-groups"),
    campaign("queues", "duramen-queues"),
    campaign("hostile", "duramen-hostile"),
    campaign("life", "duramen-life"),
    Campaign { features: "planted", ..campaign("mutants", "duramen-mutants") },
    campaign("fuzz", "duramen-fuzz"),
];

/// The cargo arguments for building and running the test programs.
const PACKAGE: [&str; 6] =
    ["--locked", "--quiet", "--profile", "campaign", "--package", "duramen-tests"];

/// Returns the test program with this name.
pub(crate) fn find(name: &str) -> Option<&'static Campaign> {
    ALL.iter().find(|campaign| campaign.name == name)
}

/// Builds and runs a test program. Returns whether it passed.
pub(crate) fn run(root: &Path, campaign: &Campaign, arguments: &[String]) -> bool {
    // Build all programs, because some of them start others as workers.
    let mut building = cargo_command(root);
    building.arg("build").args(PACKAGE).args(["--bins", "--features", campaign.features]);
    let mut running = cargo_command(root);
    running.arg("run").args(PACKAGE).args(["--features", campaign.features]);
    running.args(["--bin", campaign.binary, "--"]).args(campaign.before).args(arguments);
    succeeds(&mut building) && succeeds(&mut running)
}
