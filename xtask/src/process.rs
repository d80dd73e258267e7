//! Starts cargo, git and other tools.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::say;

/// Returns the cargo that runs this program.
pub(crate) fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Returns a command for [`cargo`].
pub(crate) fn cargo_command(root: &Path) -> Command {
    tool_command(root, cargo())
}

/// Returns a command that finds the tools which `.ci/run` has installed.
pub(crate) fn tool_command(root: &Path, program: impl AsRef<OsStr>) -> Command {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    for tools in ["cargo", "grpcurl"] {
        path.push(":");
        path.push(root.join("target/compat").join(tools).join("bin"));
    }
    let mut command = Command::new(program);
    command.current_dir(root).env("PATH", path);
    // These describe xtask. Build scripts watch them, and would run again after each plain `cargo`.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Returns whether a subcommand of cargo is installed, and says so if it is not.
pub(crate) fn is_installed(root: &Path, subcommand: &str) -> bool {
    let mut command = cargo_command(root);
    command.args([subcommand, "--version"]).stdout(Stdio::null()).stderr(Stdio::null());
    let found = command.status().is_ok_and(|status| status.success());
    if !found {
        say(&format!("    cargo-{subcommand} is not installed; .ci/run installs it"));
    }
    found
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

/// Runs a command and returns its stdout. Prints all its output if it fails.
pub(crate) fn output(command: &mut Command) -> Option<String> {
    match command.output() {
        Ok(done) if done.status.success() => {
            return Some(String::from_utf8_lossy(&done.stdout).into_owned());
        }
        Ok(done) => say(&String::from_utf8_lossy(&[done.stdout, done.stderr].concat())),
        Err(error) => say(&format!("could not run {}: {error}", command.get_program().display())),
    }
    None
}

/// Runs git with arguments that are separated by spaces, and returns the lines of its output.
pub(crate) fn git_lines(root: &Path, arguments: &str) -> Option<Vec<String>> {
    let text = output(Command::new("git").args(arguments.split(' ')).current_dir(root))?;
    Some(text.lines().map(str::to_owned).collect())
}

/// Returns the directory to which cargo writes.
pub(crate) fn target_dir(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns the absolute path of the program in the variable `DURAMEN`.
pub(crate) fn given_program() -> Option<PathBuf> {
    let given = std::env::var_os("DURAMEN")?;
    Some(std::path::absolute(&given).unwrap_or_else(|_| given.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cargo_does_not_inherit_the_variables_that_describe_xtask() {
        assert!(std::env::var_os("CARGO_PKG_NAME").is_some());
        let mut command = tool_command(Path::new("."), "env");
        let variables = output(&mut command).unwrap();
        assert!(!variables.contains("CARGO_PKG_") && !variables.contains("CARGO_MANIFEST_"));
        assert!(variables.contains("target/compat/grpcurl/bin"));
    }
}
