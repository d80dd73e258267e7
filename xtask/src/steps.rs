//! The steps of each command. They run in order until one fails.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::say;
use crate::tidy;

/// One step.
pub(crate) struct Step {
    name: &'static str,
    work: Work,
}

enum Work {
    /// Runs `cargo` with these arguments and environment variables.
    Cargo(&'static [&'static str], &'static [(&'static str, &'static str)]),
    /// The same, if this cargo subcommand is installed.
    IfInstalled(&'static str, &'static [&'static str]),
    /// Runs clippy on one package, without the features that the rest of the workspace enables.
    Alone(&'static str),
    /// Runs the generator of the protobuf code with these arguments.
    Proto(&'static [&'static str]),
    /// Checks the project's own rules.
    Tidy,
}

const STEP_TIDY: Step = Step { name: "tidy", work: Work::Tidy };

/// The steps of `cargo xtask check`, starting with the fast ones. `--locked` leaves Cargo.lock
/// unchanged.
pub(crate) const CHECK: [Step; 9] = [
    Step { name: "format", work: Work::Cargo(&["fmt", "--all", "--check"], &[]) },
    STEP_TIDY,
    Step { name: "generated code", work: Work::Proto(&["--check"]) },
    Step {
        name: "clippy",
        work: Work::Cargo(
            &["clippy", "--locked", "--workspace", "--all-targets", "--", "-D", "warnings"],
            &[],
        ),
    },
    Step { name: "SDK with default features", work: Work::Alone("duramen-client") },
    Step { name: "batches without codecs", work: Work::Alone("duramen-record") },
    Step { name: "tests", work: Work::Cargo(&["test", "--locked", "--workspace"], &[]) },
    Step {
        name: "documentation",
        work: Work::Cargo(
            &["doc", "--locked", "--workspace", "--no-deps"],
            &[("RUSTDOCFLAGS", "-D warnings")],
        ),
    },
    Step {
        name: "licenses and advisories",
        work: Work::IfInstalled("deny", &["deny", "--locked", "check"]),
    },
];

/// The steps of `cargo xtask fix`.
pub(crate) const FIX: [Step; 2] = [
    Step {
        name: "clippy --fix",
        work: Work::Cargo(
            &["clippy", "--fix", "--allow-dirty", "--allow-staged", "--workspace", "--all-targets"],
            &[],
        ),
    },
    Step { name: "format", work: Work::Cargo(&["fmt", "--all"], &[]) },
];

/// The steps of `cargo xtask proto`.
pub(crate) const PROTO: [Step; 1] = [Step { name: "generate", work: Work::Proto(&[]) }];

/// The steps of `cargo xtask tidy`.
pub(crate) const TIDY: [Step; 1] = [STEP_TIDY];

/// The result of a step.
enum Result {
    Passed,
    Failed,
    /// The step was not run, for this reason.
    Skipped(String),
}

/// Runs the steps until one fails. Returns whether all of them passed.
pub(crate) fn run(root: &Path, steps: &[Step]) -> bool {
    for step in steps {
        say(&format!("==> {}", step.name));
        #[expect(clippy::disallowed_methods, reason = "prints the duration")]
        let start = Instant::now();
        let result = step.work.run(root);
        let seconds = start.elapsed().as_secs_f64();
        match result {
            Result::Passed => say(&format!("    {} passed, {seconds:.1} s", step.name)),
            Result::Skipped(reason) => say(&format!("    {} SKIPPED: {reason}", step.name)),
            Result::Failed => {
                say(&format!("    {} FAILED, {seconds:.1} s", step.name));
                return false;
            }
        }
    }
    true
}

impl Work {
    fn run(&self, root: &Path) -> Result {
        match self {
            Self::Cargo(arguments, variables) => cargo(root, arguments, variables),
            Self::IfInstalled(name, arguments) => {
                if is_installed(name) {
                    cargo(root, arguments, &[])
                } else {
                    Result::Skipped(format!("cargo-{name} is not installed"))
                }
            }
            Self::Alone(package) => {
                let clippy =
                    ["clippy", "--locked", "--profile=tool", "-p", package, "--", "-Dwarnings"];
                cargo(root, &clippy, &[])
            }
            Self::Proto(arguments) => {
                let run = ["run", "--locked", "--profile=tool", "--package=xtask"];
                let generator = ["--features=proto", "--bin=proto", "--"];
                cargo(root, &[&run[..], &generator, arguments].concat(), &[])
            }
            Self::Tidy => match tidy::run(root) {
                Ok(findings) if findings.is_empty() => Result::Passed,
                Ok(findings) => {
                    findings.iter().for_each(|finding| say(&finding.to_string()));
                    Result::Failed
                }
                Err(error) => {
                    say(&format!("could not check the rules: {error}"));
                    Result::Failed
                }
            },
        }
    }
}

/// Returns a command for the cargo that runs this program.
pub(crate) fn cargo_command(root: &Path) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(root);
    command
}

fn cargo(root: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Result {
    let mut command = cargo_command(root);
    command.args(arguments).envs(variables.iter().copied());
    match command.status() {
        Ok(status) if status.success() => Result::Passed,
        Ok(_) => Result::Failed,
        Err(error) => {
            say(&format!("could not run cargo: {error}"));
            Result::Failed
        }
    }
}

fn is_installed(subcommand: &str) -> bool {
    let mut command = Command::new(format!("cargo-{subcommand}"));
    command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Runs a command. Returns whether it succeeded.
pub(crate) fn succeeds(command: &mut Command) -> bool {
    match command.status() {
        Ok(status) => status.success(),
        Err(error) => {
            say(&format!("could not run {}: {error}", command.get_program().display()));
            false
        }
    }
}

/// Returns the absolute path of the program in the variable `DURAMEN`.
pub(crate) fn given_program() -> Option<PathBuf> {
    let given = std::env::var_os("DURAMEN")?;
    Some(std::path::absolute(&given).unwrap_or_else(|_| given.into()))
}
