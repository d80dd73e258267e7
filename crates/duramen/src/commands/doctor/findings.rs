//! Collects and formats findings, grouped by their check.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::checks::{Check, Severity};
use crate::numbers::grouped;
use crate::output::printable;

/// The failed checks, most urgent first, each with a line per affected object.
#[derive(Debug, Default)]
pub(super) struct Findings(pub(super) BTreeMap<Check, Vec<String>>);

impl Findings {
    pub(super) fn add(&mut self, check: Check, affected: impl Into<String>) {
        self.0.entry(check).or_default().push(affected.into());
    }

    pub(super) fn needs_attention(&self) -> bool {
        self.0.keys().any(|check| check.severity != Severity::Note)
    }

    pub(super) fn json(&self) -> Value {
        let all = self.0.iter().map(|(check, affected)| {
            json!({
                "severity": check.severity, "check": check.name, "problem": check.problem,
                "advice": check.advice, "affected": affected,
            })
        });
        all.collect()
    }

    /// Formats each finding with at most `examples` affected objects.
    pub(super) fn text(&self, examples: usize) -> String {
        let mut text = String::new();
        for (Check { severity, problem, advice, .. }, affected) in &self.0 {
            text += &format!("{severity:?}: {problem}\n");
            for line in affected.iter().take(examples) {
                text += &format!("    {}\n", printable(line));
            }
            if let more @ 1.. = affected.len().saturating_sub(examples) {
                text += &format!("    and {} more; see --all\n", grouped(more as u64));
            }
            text += &format!("  try: {advice}\n\n");
        }
        text
    }
}
