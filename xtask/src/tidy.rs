//! Checks rules that neither the compiler nor clippy checks: layers, sizes, names and links.

mod addresses;
mod circles;
mod commands;
mod deletions;
mod documents;
mod limits;
mod packages;
mod source;

use std::error::Error;
use std::fmt;
use std::fs;
use std::path::Path;

use crate::process::cargo_command;
use crate::say;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The file, relative to the workspace, or the package.
    place: String,
    /// The line number, starting at 1. 0 means the whole file.
    line: usize,
    rule: String,
}

impl Finding {
    fn new(place: &str, line: usize, rule: impl Into<String>) -> Self {
        Self { place: place.into(), line, rule: rule.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.place, self.rule),
            line => write!(f, "{}:{line}: {}", self.place, self.rule),
        }
    }
}

/// A text file of the workspace.
pub(crate) struct File {
    /// The path relative to the workspace, with slashes.
    path: String,
    text: String,
}

impl File {
    fn has_extension(&self, extension: &str) -> bool {
        Path::new(&self.path).extension().is_some_and(|found| found == extension)
    }
}

/// Checks all rules and prints the findings. Returns whether there are none.
pub(crate) fn passes(root: &Path) -> bool {
    match run(root) {
        Ok(findings) => {
            findings.iter().for_each(|finding| say(&finding.to_string()));
            findings.is_empty()
        }
        Err(error) => {
            say(&format!("could not check the rules: {error}"));
            false
        }
    }
}

fn run(root: &Path) -> Result<Vec<Finding>, Box<dyn Error>> {
    let mut files = Vec::new();
    collect(root, root, &mut files)?;
    let metadata = cargo_output(root, "metadata --no-deps --format-version 1")?;
    let mut findings = packages::check(&serde_json::from_str(&metadata)?);
    let sdk = cargo_output(root, "tree --locked -p duramen-client --edges no-dev --prefix none")?;
    findings.extend(packages::check_sdk(&sdk));
    let features = "tree --locked --workspace --prefix none --format {p}[{f}]";
    let of_run = cargo_output(root, &format!("{features} --edges no-dev"))?;
    findings.extend(packages::check_features(&of_run, &cargo_output(root, features)?));
    findings.extend(limits::check(&files));
    findings.extend(circles::check(&files));
    for file in &files {
        findings.extend(source::check_text(file));
        findings.extend(addresses::check(file));
        if file.has_extension("rs") {
            findings.extend(source::check_rust(file));
            findings.extend(commands::check(file));
            findings.extend(deletions::check(file));
        }
        if file.has_extension("toml") {
            findings.extend(packages::check_manifest(file));
            findings.extend(packages::check_examples(file, &files));
            findings.extend(packages::check_profile(file));
        }
        if file.has_extension("md") {
            findings.extend(documents::check(file, &files, |path| root.join(path).exists()));
        }
    }
    Ok(findings)
}

/// Reads all text files below a directory, sorted by name. Skips build output, generated code and
/// git's own files.
fn collect(root: &Path, dir: &Path, files: &mut Vec<File>) -> std::io::Result<()> {
    let mut entries = fs::read_dir(dir)?.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let kind = entry.file_type()?;
        if ["target", ".git", "node_modules", "generated", ".ruff_cache", ".mypy_cache"]
            .iter()
            .any(|name| entry.file_name() == *name)
        {
            continue;
        }
        if kind.is_dir() {
            collect(root, &path, files)?;
        } else if kind.is_file()
            // Files that are not valid UTF-8 are not text.
            && let Ok(text) = String::from_utf8(fs::read(&path)?)
        {
            let path = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
            files.push(File { path, text });
        }
    }
    Ok(())
}

/// Runs cargo with arguments that are separated by spaces, and returns its output.
fn cargo_output(root: &Path, arguments: &str) -> Result<String, Box<dyn Error>> {
    let output = cargo_command(root).args(arguments.split(' ')).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
