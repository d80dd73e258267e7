//! Collects and formats findings, grouped by their check.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::checks::{self, Check, Severity};
use crate::numbers::{count, grouped};

/// The failed checks, most urgent first, each with a line per affected object.
#[derive(Debug, Default)]
pub struct Findings(pub(super) BTreeMap<Check, Vec<(Subject, String)>>);

/// The object that a line of a finding is about.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub(super) struct Subject {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
}

/// The problems of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FindingsJson {
    /// Whether there are only notes.
    healthy: bool,
    /// The most urgent one is first.
    findings: Vec<FindingJson>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct FindingJson {
    severity: Severity,
    check: &'static str,
    problem: &'static str,
    advice: &'static str,
    affected: Vec<String>,
    /// One for each line of `affected`.
    subjects: Vec<Subject>,
    /// The number of further lines.
    omitted: usize,
}

impl Subject {
    pub(super) fn node(id: u64) -> Self {
        Self { node: Some(id), ..Self::default() }
    }

    pub(super) fn topic(name: &str, partition: Option<u32>) -> Self {
        Self { topic: Some(name.to_owned()), partition, ..Self::default() }
    }

    pub(super) fn queue(name: &str) -> Self {
        Self { queue: Some(name.to_owned()), ..Self::default() }
    }

    pub(super) fn group(name: &str) -> Self {
        Self { group: Some(name.to_owned()), ..Self::default() }
    }
}

impl Findings {
    pub(super) fn add(&mut self, check: Check, affected: impl Into<String>) {
        self.add_for(check, Subject::default(), affected);
    }

    pub(super) fn add_for(&mut self, check: Check, subject: Subject, affected: impl Into<String>) {
        self.0.entry(check).or_default().push((subject, affected.into()));
    }

    /// Notes that a queue has dead letters.
    pub fn add_dead_letters(&mut self, queue: &str, dead: u64) {
        let subject = Subject::queue(queue);
        self.add_for(checks::DEAD_LETTERS, subject, format!("{queue}: {}", count(dead, "message")));
    }

    /// Warns of a transaction that has been open for long.
    pub fn add_open_transaction(&mut self, id: &str, seconds: u64) {
        self.add(checks::OPEN_TRANSACTION, format!("{id}: open for {seconds} s"));
    }

    /// Notes that something was not checked.
    pub fn add_unchecked(&mut self, what: &str) {
        self.add(checks::NOT_CHECKED, what);
    }

    /// Whether any finding is more than a note.
    pub fn needs_attention(&self) -> bool {
        self.0.keys().any(|check| check.severity != Severity::Note)
    }

    /// Whether any finding is critical.
    pub fn is_critical(&self) -> bool {
        self.0.keys().any(|check| check.severity == Severity::Critical)
    }

    /// Returns each finding with at most `examples` affected objects.
    pub fn json(&self, examples: usize) -> FindingsJson {
        let all = self.0.iter().map(|(check, lines)| {
            let (subjects, affected) = lines.iter().take(examples).cloned().unzip();
            let Check { severity, name, problem, advice } = *check;
            let omitted = lines.len().saturating_sub(examples);
            FindingJson { severity, check: name, problem, advice, affected, subjects, omitted }
        });
        FindingsJson { healthy: !self.needs_attention(), findings: all.collect() }
    }

    /// Formats each finding with at most `examples` affected objects, which `escape` makes safe.
    pub fn text(&self, examples: usize) -> String {
        let mut text = String::new();
        for (Check { severity, problem, advice, .. }, affected) in &self.0 {
            text += &format!("{severity:?}: {problem}\n");
            for (_, line) in affected.iter().take(examples) {
                text += &format!("    {}\n", crate::escape::line(line));
            }
            if let more @ 1.. = affected.len().saturating_sub(examples) {
                text += &format!("    and {} more; see --all\n", grouped(more as u64));
            }
            text += &format!("  try: {advice}\n\n");
        }
        text
    }
}
