//! Labels: settings of topics and queues that the cluster stores but does not interpret.

use std::collections::BTreeMap;

/// The start of every label's key.
pub const PREFIX: &str = "label.";

/// Size of all labels of one topic or queue. Every node keeps all labels in memory.
pub const BYTES_MAX: usize = 32 << 10;

/// The memory of a label besides its key and its value.
pub const OVERHEAD_BYTES: usize = 64;

/// Whether the key of a setting names a label.
#[must_use]
pub fn is_label(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Returns the size of the labels among some settings.
#[must_use]
pub fn bytes(settings: &BTreeMap<String, String>) -> usize {
    let labels = settings.iter().filter(|(key, _)| is_label(key));
    labels.map(|(key, value)| OVERHEAD_BYTES + key.len() + value.len()).sum()
}
