//! `cargo xtask test` and `quick`: runs all Rust tests, or those of the changed packages.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::process::{cargo_command, git_lines, is_installed, succeeds, target_dir};
use crate::say;

/// The arguments of cargo that run the examples in the documentation.
pub(crate) const EXAMPLES: &str = "test --locked --workspace --doc --quiet";

/// The commands of `duramen-campaigns` that probe the machine, and the tests that depend on each.
const NEEDS: [(&str, &[&str]); 2] = [
    ("has-fuse", &["powercut::cluster::", "powercut::disk::"]),
    ("has-namespaces", &["chaos::acknowledged_records_survive_packet_loss"]),
];

/// Runs the tests whose names contain one of the filters. Without a filter, it runs all tests and
/// the examples in the documentation.
pub(crate) fn all(root: &Path, filters: &[String]) -> bool {
    with_ignored(root, filters)
        && (!filters.is_empty() || succeeds(cargo_command(root).args(EXAMPLES.split(' '))))
}

/// Runs all tests but the examples in the documentation.
pub(crate) fn without_examples(root: &Path) -> bool {
    with_ignored(root, &[])
}

/// Also runs the tests that `cargo test` ignores, as far as this machine can.
fn with_ignored(root: &Path, filters: &[String]) -> bool {
    if !succeeds(cargo_command(root).args(["build", "--locked", "--workspace", "--tests"])) {
        return false;
    }
    let mut tests = runner(root, &["--workspace".into()], filters);
    tests.arg("--include-ignored");
    for (probe, names) in NEEDS {
        let probed =
            Command::new(target_dir(root).join("debug/duramen-campaigns")).arg(probe).status();
        // If the probe itself is broken, the tests must run and fail.
        if probed.is_ok_and(|status| status.code() == Some(1)) {
            say(&format!("    ignored on this machine: {}", names.join(" ")));
            tests.args(names.iter().flat_map(|name| ["--skip", name]));
        }
    }
    succeeds(&mut tests)
}

/// Runs the tests of each package that has uncommitted changes.
pub(crate) fn changed(root: &Path) -> bool {
    let lists = ["diff --name-only HEAD", "ls-files --others --exclude-standard"];
    let files: Option<Vec<_>> = lists.into_iter().map(|list| git_lines(root, list)).collect();
    let Some(files) = files.map(|lists| lists.concat()) else { return false };
    let dirs: BTreeSet<_> = files.iter().filter_map(|file| package_dir(file)).collect();
    for file in files.iter().filter(|file| package_dir(file).is_none()) {
        say(&format!("    {file} has no quick test; `cargo xtask check` tests it"));
    }
    // One build for each package: together, they would build the dependencies with other features.
    let manifests = dirs.into_iter().map(|dir| root.join(dir).join("Cargo.toml"));
    manifests
        .filter_map(|manifest| selection(&manifest))
        .all(|package| succeeds(&mut runner(root, &package, &[])))
}

/// Returns the arguments that select a package with all the code that a node uses, if it exists.
fn selection(manifest: &Path) -> Option<Vec<String>> {
    let has_server = std::fs::read_to_string(manifest).ok()?.contains("\nserver = [");
    let mut arguments = vec![format!("--manifest-path={}", manifest.display())];
    arguments.extend(has_server.then(|| "--features=server".into()));
    Some(arguments)
}

/// Returns the directory of the package whose tests read a file.
fn package_dir(file: &str) -> Option<String> {
    match file.split('/').collect::<Vec<_>>()[..] {
        ["crates", name, _, ..] => Some(format!("crates/{name}")),
        ["tests", "src" | "suites" | "Cargo.toml", ..] => Some("tests".into()),
        ["xtask", ..] => Some("xtask".into()),
        _ => None,
    }
}

fn runner(root: &Path, packages: &[String], filters: &[String]) -> Command {
    let mut command = cargo_command(root);
    if is_installed(root, "nextest") {
        // A package may have no tests, but a name that matches none is a mistake.
        let without_tests = if filters.is_empty() { "--no-tests=warn" } else { "--no-tests=fail" };
        command.args(["nextest", "run", without_tests]);
    } else {
        say("    without it, the tests have no time limit");
        command.args(["test", "--no-fail-fast"]);
    }
    command.args(["--locked", "--tests"]).args(packages).arg("--").args(filters);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_package_is_tested_with_its_code_for_servers() {
        let features = |name| {
            let manifest = crate::root().join("crates").join(name).join("Cargo.toml");
            selection(&manifest).map(|arguments| arguments[1..].join(" "))
        };
        assert_eq!(features("duramen-proto").as_deref(), Some("--features=server"));
        assert_eq!(features("duramen-types").as_deref(), Some(""));
        assert_eq!(features("deleted"), None);
    }

    #[test]
    fn files_belong_to_their_packages() {
        for (file, dir) in [
            ("crates/duramen-broker/src/a/b.rs", Some("crates/duramen-broker")),
            ("crates/duramen/Cargo.toml", Some("crates/duramen")),
            ("tests/suites/main.rs", Some("tests")),
            ("xtask/src/main.rs", Some("xtask")),
            ("tests/Cargo.toml", Some("tests")),
            ("tests/compat/conftest.py", None),
            ("README.md", None),
        ] {
            assert_eq!(package_dir(file).as_deref(), dir, "{file}");
        }
    }
}
