//! Common output of all long test programs.
//!
//! A test program prints its progress to stderr and its results as the last line of stdout, as one
//! JSON object with `--json`. For every failure, it prints the cause and a command that repeats it.
//! It exits with code 1 if anything failed.

use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use serde_json::{Map, Value};

use crate::guard;

/// The results of a test program, in the order of printing.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    values: Map<String, Value>,
}

impl Figures {
    /// Adds a result. Names use `snake_case` and end with their unit, such as `virtual_s` or
    /// `worst_ms`.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) -> &mut Self {
        self.values.insert(name.to_owned(), value.into());
        self
    }

    /// Returns the results as one JSON object.
    #[must_use]
    pub fn to_json(&self) -> String {
        Value::Object(self.values.clone()).to_string()
    }

    /// Returns the results as one readable line, such as `seeds 200, virtual_s 12000, lost 0`.
    #[must_use]
    pub fn to_line(&self) -> String {
        let figure = |(name, value): (&String, &Value)| match value {
            Value::String(text) => format!("{name} {text}"),
            Value::Object(inner) => {
                let inner: Vec<_> = inner.iter().map(|(name, n)| format!("{name} {n}")).collect();
                format!("{name} ({})", inner.join(", "))
            }
            value => format!("{name} {value}"),
        };
        self.values.iter().map(figure).collect::<Vec<_>>().join(", ")
    }
}

/// A violation of a guarantee.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Description of the violation.
    pub what: String,
    /// A command that repeats it, to be run in the project's directory.
    pub repeat: String,
}

/// Prints the findings and, as the last line, the results. Returns a failure if there are findings.
pub fn finish(figures: &Figures, findings: &[Finding], json: bool) -> ExitCode {
    let exit_code = report(findings, &mut std::io::stderr().lock());
    let line = if json { figures.to_json() } else { figures.to_line() };
    drop(writeln!(std::io::stdout().lock(), "{line}"));
    exit_code
}

fn report(findings: &[Finding], to: &mut impl Write) -> ExitCode {
    for finding in findings {
        drop(writeln!(to, "FAILED: {}\n  repeat: {}", finding.what, finding.repeat));
    }
    if findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Options for the output of test programs that run many cases in one process.
#[derive(Args, Debug)]
pub struct Ending {
    /// Enable a deliberate bug first; needs a build with the feature `planted`.
    #[arg(long, value_name = "BUG")]
    planted: Option<String>,
    /// Maximum number of findings to print. The others are only counted.
    #[arg(long, default_value_t = 20)]
    findings: usize,
    /// Stop at the first finding.
    #[arg(long)]
    pub stop: bool,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

impl Ending {
    /// Enables the deliberate bug, if one was requested.
    ///
    /// # Errors
    /// The exit code, if the bug does not exist or this build has no deliberate bugs.
    pub fn plant(&self) -> Result<(), ExitCode> {
        let Some(bug) = &self.planted else { return Ok(()) };
        guard::plant(bug).map_err(|error| {
            progress(error);
            ExitCode::FAILURE
        })
    }

    /// Like [`finish`], but limits the number of printed findings.
    pub fn finish(&self, figures: &Figures, mut findings: Vec<Finding>) -> ExitCode {
        let more = findings.len().saturating_sub(self.findings);
        if more > 0 {
            findings.truncate(self.findings);
            let what = format!("and {more} more");
            findings.push(Finding { what, repeat: "the commands above".into() });
        }
        finish(figures, &findings, self.json)
    }
}

/// Prints a line about the progress to stderr.
pub fn progress(text: impl std::fmt::Display) {
    drop(writeln!(std::io::stderr().lock(), "{text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_keep_their_order() {
        let mut figures = Figures::default();
        figures.set("seeds", 3).set("lost", 0).set("faults", serde_json::json!({"kill": 2}));
        assert_eq!(figures.to_line(), "seeds 3, lost 0, faults (kill 2)");
        assert_eq!(figures.to_json(), r#"{"seeds":3,"lost":0,"faults":{"kill":2}}"#);
    }

    #[test]
    fn findings_cause_a_failure() {
        let finding = Finding { what: "lost".into(), repeat: "cargo xtask sim".into() };
        let mut printed = Vec::new();
        assert_eq!(report(&[], &mut printed), ExitCode::SUCCESS);
        assert_eq!(report(&[finding], &mut printed), ExitCode::FAILURE);
        assert_eq!(printed, b"FAILED: lost\n  repeat: cargo xtask sim\n");
    }
}
