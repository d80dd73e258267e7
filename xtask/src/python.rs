//! Virtual environments, and the checks of Python files with ruff and mypy.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{git_lines, succeeds};
use crate::say;

/// Lists the files that no check reads.
const EXEMPT: &str = ".config/python-exempt.txt";

/// Returns the interpreter of an environment in `target/compat`, and the commands that install it.
pub(crate) fn environment(root: &Path, name: &str, requirements: &str) -> (PathBuf, Vec<Command>) {
    let dir = root.join("target/compat").join(name);
    let python = dir.join("bin/python");
    let mut install = Vec::new();
    // A failed creation leaves the interpreter behind.
    if !dir.join("bin/pip").exists() {
        let mut create = Command::new("python3");
        create.args(["-m", "venv"]).arg(&dir);
        install.push(create);
    }
    let mut pip = Command::new(&python);
    pip.args("-m pip install --quiet --disable-pip-version-check --no-compile -r".split(' '));
    pip.arg(root.join(requirements));
    install.push(pip);
    (python, install)
}

/// Lints all files that are not exempt, and checks the types of those that are not tests.
pub(crate) fn check(root: &Path) -> bool {
    let Some(mut all) = git_lines(root, "ls-files --cached --others --exclude-standard *.py *.pyi")
    else {
        return false;
    };
    all.retain(|file| root.join(file).exists());
    let exempt = std::fs::read_to_string(root.join(EXEMPT)).unwrap_or_default();
    let (linted, typed) = select(&all, &exempt);
    say(&format!("    ruff reads {} files, mypy {}", linted.len(), typed.len()));
    let (python, mut install) = environment(root, "lint", ".config/python-tools.txt");
    let run = |tool: [&str; 3], files: &[&str]| {
        files.is_empty() || succeeds(Command::new(&python).current_dir(root).args(tool).args(files))
    };
    install.iter_mut().all(succeeds)
        && run(["-m", "ruff", "check"], &linted)
        && run(["-m", "mypy", "--strict"], &typed)
}

/// Returns the files to lint, and those whose types are checked.
fn select<'a>(all: &'a [String], exempt: &str) -> (Vec<&'a str>, Vec<&'a str>) {
    let new = all.iter().map(String::as_str).filter(|file| exempt.lines().all(|old| old != *file));
    let source = new.clone().filter(|file| file.split('/').all(|part| part != "tests"));
    (new.collect(), source.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_are_linted_and_new_source_is_typed() {
        let all = ["benches/old.py", "benches/old.py.py", "tests/new.py", "sdk/tests/new.py"];
        let all = all.map(String::from);
        let (linted, typed) = select(&all, "# A comment\nbenches/old.py\n");
        assert_eq!(linted, all[1..]);
        assert_eq!(typed, ["benches/old.py.py"]);
    }
}
