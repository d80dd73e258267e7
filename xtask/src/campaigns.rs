//! The long test programs. They are built with optimizations and receive all further arguments.

use std::path::Path;

use crate::process::{cargo_command, succeeds};

/// A long test program.
pub(crate) struct Campaign {
    pub(crate) name: &'static str,
    binary: &'static str,
    subcommand: Option<&'static str>,
    features: &'static str,
}

const fn campaign(name: &'static str) -> Campaign {
    Campaign { name, binary: "duramen-campaigns", subcommand: Some(name), features: "" }
}

pub(crate) const ALL: [Campaign; 11] = [
    Campaign { binary: "duramen-sim", subcommand: Some("sweep"), ..campaign("sim") },
    campaign("crashpoints"),
    campaign("corrupt"),
    campaign("chaos"),
    campaign("powercut"),
    campaign("groups"),
    campaign("queues"),
    campaign("hostile"),
    campaign("life"),
    Campaign { features: "planted", ..campaign("mutants") },
    Campaign { binary: "duramen-fuzz", subcommand: None, ..campaign("fuzz") },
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
    running.args(["--bin", campaign.binary, "--"]).args(campaign.subcommand).args(arguments);
    succeeds(&mut building) && succeeds(&mut running)
}
