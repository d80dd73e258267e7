//! What a trace has found so far. It outlasts a search that is cut off.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use duramen_broker::{BrokerError, PartitionName};
use duramen_env::panics::lock;
use duramen_report::trace::TraceProgress;

use super::matching::Match;
use super::partitions::place;
use crate::limits;

#[derive(Default)]
pub(super) struct Findings(Mutex<State>);

#[derive(Default)]
struct State {
    progress: TraceProgress,
    /// By their ids, because a topic and its queues can have the same message.
    matches: BTreeMap<String, Match>,
    has_too_many: bool,
    /// The limits that were reached. Other gaps must not displace them.
    stops: Vec<String>,
    gaps: BTreeSet<String>,
    has_more_gaps: bool,
}

impl Findings {
    pub(super) fn progress(&self) -> TraceProgress {
        lock(&self.0).progress
    }

    pub(super) fn set_topics(&self, topics: usize) {
        lock(&self.0).progress.topics = topics as u64;
    }

    pub(super) fn add_read(
        &self,
        name: &PartitionName,
        records: u64,
        bytes: usize,
        matches: Vec<Match>,
    ) {
        let state = &mut *lock(&self.0);
        state.progress.records = state.progress.records.saturating_add(records);
        state.progress.bytes = state.progress.bytes.saturating_add(bytes as u64);
        for mut found in matches {
            found.message.topic.clone_from(&name.topic);
            found.message.partition = name.partition.get();
            let is_full = state.matches.len() == limits::TRACE_MESSAGES;
            match state.matches.entry(found.message.id()) {
                Entry::Vacant(_) if is_full => state.has_too_many = true,
                Entry::Vacant(free) => _ = free.insert(found),
                Entry::Occupied(_) => {}
            }
        }
        state.progress.found = state.matches.len() as u64;
    }

    pub(super) fn has_too_many(&self) -> bool {
        lock(&self.0).has_too_many
    }

    pub(super) fn take_matches(&self) -> Vec<Match> {
        std::mem::take(&mut lock(&self.0).matches).into_values().collect()
    }

    /// A topic that was deleted in the meantime leaves no gap.
    pub(super) fn add_unreadable(&self, name: &PartitionName, error: &BrokerError) {
        if !matches!(error, BrokerError::UnknownTopic { .. }) {
            self.add_gap(format!("could not read {}: {}", place(name), error.describe()));
        }
    }

    pub(super) fn add_stop(&self, text: String) {
        lock(&self.0).stops.push(text);
    }

    pub(super) fn add_gap(&self, text: String) {
        let state = &mut *lock(&self.0);
        if state.gaps.len() < limits::TRACE_GAPS {
            state.gaps.insert(text);
        } else if !state.gaps.contains(&text) {
            state.has_more_gaps = true;
        }
    }

    pub(super) fn gaps(&self) -> Vec<String> {
        let state = lock(&self.0);
        let mut all: Vec<String> = state.stops.iter().chain(&state.gaps).cloned().collect();
        if state.has_more_gaps {
            all.push("there are further gaps".to_owned());
        }
        all
    }
}
