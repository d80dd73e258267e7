//! The checks of Go files with gofmt and `go vet`.

use std::path::Path;
use std::process::Command;

use crate::process::{git_lines, output, succeeds};
use crate::say;

/// This module is older than the checks.
const EXEMPT: &str = "tests/compat/go/go.mod";

/// Checks the format of each module, and lints it, which also checks its types.
pub(crate) fn check(root: &Path) -> bool {
    let Some(modules) = git_lines(root, "ls-files --cached --others --exclude-standard *go.mod")
    else {
        return false;
    };
    modules.iter().filter(|file| *file != EXEMPT).all(|file| {
        let dir = root.join(file.trim_end_matches("go.mod"));
        is_formatted(&dir) && succeeds(Command::new("go").args(["vet", "./..."]).current_dir(dir))
    })
}

fn is_formatted(dir: &Path) -> bool {
    let Some(files) = output(Command::new("gofmt").arg("-l").arg(dir)) else { return false };
    for file in files.lines() {
        say(&format!("    run gofmt -w {file}"));
    }
    files.is_empty()
}
