//! The steps of each command. They run in order until one fails.

use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::process::{cargo, cargo_command, is_installed, output, succeeds, tool_command};
use crate::{compat, go, grpc, python, say, testing, tidy};

/// One step, with its name.
pub(crate) struct Step(&'static str, Work);

enum Work {
    /// Runs `cargo` with these arguments, which are separated by spaces.
    Cargo(&'static str),
    /// The same, but the output is printed only after a failure.
    Quiet(&'static str),
    /// Calls a function that returns whether the step has passed.
    Call(fn(&Path) -> bool),
    /// Runs some lists of steps at the same time.
    Together(&'static [&'static [Step]]),
}

const FORMAT: Step = Step("format", Work::Cargo("fmt --all"));
const RULES: Step = Step("tidy", Work::Call(tidy::passes));

/// The steps of `cargo xtask check`, starting with the fast ones. `--locked` leaves Cargo.lock
/// unchanged.
pub(crate) const CHECK: [Step; 4] = [
    Step("format", Work::Cargo("fmt --all --check")),
    RULES,
    Step("build and lints", Work::Together(&[&BUILD, &DOWNLOADS, &SIDE_LINTS])),
    // These start clusters with deadlines, so no compiler runs beside them.
    Step("all tests", Work::Together(&[&[RUST_TESTS], &[FIRST_HALF], &[SECOND_HALF]])),
];

const RUST_TESTS: Step = Step("tests", Work::Call(testing::without_examples));
const FIRST_HALF: Step =
    Step("clients and console, first half", Work::Call(|root| compat::in_check(root, "first")));
const SECOND_HALF: Step =
    Step("clients, second half", Work::Call(|root| compat::in_check(root, "second")));

const DOWNLOADS: [Step; 5] = [
    Step("Python files", Work::Call(python::check)),
    Step("protos and gRPC examples", Work::Call(grpc::check)),
    Step("Go files", Work::Call(go::check)),
    Step("licenses and bans", Work::Call(check_dependencies)),
    Step("Python clients", Work::Call(compat::install_for_check)),
];

const BUILD: [Step; 4] = [
    // `--lib` adds the extension module of the Python SDK, with the same features as the tests.
    Step("build", Work::Cargo("build --locked --workspace --tests --lib")),
    Step("examples in the documentation", Work::Quiet(testing::EXAMPLES)),
    Step("clippy", Work::Quiet("clippy --locked --workspace --all-targets -- -Dwarnings")),
    Step("documentation", Work::Call(document)),
];

/// These lack the features that the rest of the workspace enables, and have their own build directory.
const SIDE_LINTS: [Step; 4] = [
    Step(
        "SDK with default features",
        Work::Quiet("clippy --locked --profile=tool -p duramen-client -- -Dwarnings"),
    ),
    Step("released Rust SDK", Work::Call(check_released_sdk)),
    Step(
        "batches without codecs",
        Work::Quiet("clippy --locked --profile=tool -p duramen-record -- -Dwarnings"),
    ),
    Step(
        "generated code",
        Work::Quiet("run --locked --profile=tool -p xtask -F proto --bin=proto -- --check"),
    ),
];

/// The steps of `cargo xtask quick`.
pub(crate) const QUICK: [Step; 3] =
    [FORMAT, RULES, Step("tests of changed packages", Work::Call(testing::changed))];

/// The steps of `cargo xtask fix`.
pub(crate) const FIX: [Step; 2] = [
    Step("clippy --fix", Work::Cargo("clippy --fix --allow-dirty --workspace --all-targets")),
    FORMAT,
];

/// The steps of `cargo xtask proto`.
pub(crate) const PROTO: [Step; 1] =
    [Step("generate", Work::Cargo("run --locked --profile=tool -p xtask -F proto --bin=proto"))];

/// The steps of `cargo xtask tidy`.
pub(crate) const TIDY: [Step; 1] = [RULES];

/// Runs the steps until one fails. Returns whether all of them passed.
pub(crate) fn run(root: &Path, steps: &[Step]) -> bool {
    let failed = Mutex::new(Vec::new());
    run_until(&failed, root, steps);
    let failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    if !failed.is_empty() {
        say(&format!("FAILED: {}", failed.join(", ")));
    }
    failed.is_empty()
}

/// Runs steps until one of them, or one of another thread, has failed.
fn run_until(failed: &Mutex<Vec<&'static str>>, root: &Path, steps: &[Step]) {
    let failures = || failed.lock().unwrap_or_else(PoisonError::into_inner);
    for Step(name, work) in steps.iter().take_while(|_| failures().is_empty()) {
        say(&format!("==> {name}"));
        #[expect(clippy::disallowed_methods, reason = "prints the duration")]
        let start = Instant::now();
        let passed = match work {
            Work::Cargo(arguments) => succeeds(cargo_command(root).args(arguments.split(' '))),
            Work::Quiet(arguments) => output(&mut strict_cargo(root, arguments)).is_some(),
            Work::Call(function) => function(root),
            Work::Together(lists) => {
                std::thread::scope(|scope| {
                    for list in *lists {
                        scope.spawn(|| run_until(failed, root, list));
                    }
                });
                failures().is_empty()
            }
        };
        if !passed && !matches!(work, Work::Together(_)) {
            failures().push(name);
        }
        let result = if passed { "passed" } else { "FAILED" };
        say(&format!("    {name} {result}, {:.1} s", start.elapsed().as_secs_f64()));
    }
}

fn check_dependencies(root: &Path) -> bool {
    let arguments = ["deny", "--locked", "check", "licenses", "bans", "sources"];
    is_installed(root, "deny") && succeeds(cargo_command(root).args(arguments))
}

fn check_released_sdk(root: &Path) -> bool {
    succeeds(tool_command(root, "python3").arg("xtask/sdk/check.py"))
}

/// Checks the documentation. With the variables that `cargo clippy` sets, cargo finds the crates
/// already checked.
fn document(root: &Path) -> bool {
    let mut command = strict_cargo(root, "doc --locked --workspace --no-deps");
    command.env("RUSTC_WORKSPACE_WRAPPER", Path::new(&cargo()).with_file_name("clippy-driver"));
    output(command.env("CLIPPY_ARGS", "-Dwarnings__CLIPPY_HACKERY__")).is_some()
}

fn strict_cargo(root: &Path, arguments: &str) -> Command {
    let mut command = cargo_command(root);
    command.args(arguments.split(' '));
    // Read by `cargo doc` and by the examples in the documentation.
    command.env("RUSTDOCFLAGS", "-D warnings");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_in_either_list_ends_the_command() {
        const PASSES: [Step; 1] = [Step("passes", Work::Call(|_| true))];
        const FAILS: [Step; 1] = [Step("fails", Work::Call(|_| false))];
        const LATER: Step = Step("later", Work::Call(|_| unreachable!()));
        let root = Path::new(".");
        assert!(run(root, &[Step("both", Work::Together(&[&PASSES, &PASSES]))]));
        assert!(!run(root, &[Step("both", Work::Together(&[&PASSES, &FAILS])), LATER]));
        assert!(!run(root, &[Step("both", Work::Together(&[&FAILS, &PASSES])), LATER]));
    }
}
